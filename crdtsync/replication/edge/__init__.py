"""Edge nodes: replicas that dial a server, hold some buckets, and are not in the member list.

An edge node (the *device*) and a member (the *server*) exchange deltas in a *session*, which lasts as long as its link
and covers a fixed set of bucket patterns. Both ends run the same session code, with different `Rules`.
docs/design/edge.md explains the protocol.

Rules
-----
- Only durable state is sent, in both directions.
- A device cannot change the member list, raise a GC horizon or make a server resync.
- A lease only delays garbage collection. Safety never depends on it: a device that is behind a GC horizon fetches the
  bucket again and replays its own writes.
- What every server has lost, a device hands back, with its deletions: see docs/design/restores.md.
- Lost, duplicated and reordered messages cost time, never correctness.

Modules
-------
    session, rules      one end of a session; what differs between the two ends
    reports             the acknowledged exchange of version vectors
    sender, receiver    pushes and offers; fetching and applying
    reads               the reads that the sessions of one node share
    server, admission   the server's component of `Engine`; its checks of a device's Hello, and the device's rights
    leases              the server's leases, and their part in causal stability
    engine              the device's engine
    routes, uplinks     which servers a device dials; the life cycle of its links
    succession          when it moves to a cluster that was restored or rolled back
    departure           when it may leave
    uplink, status      its end of one session; its status and progress reports
    holdings            the device's persistent state: what it holds, what is pending, how stale it is
"""
