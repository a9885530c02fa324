"""Replication of one node, as a sans-IO engine. It has no sockets, clocks, threads or randomness of its own.

`engine.Engine` is a state machine over a store. The caller feeds it events and the time from one thread, and carries
out the effects that it returns. `Node` and the simulator run the same engine.

Driving the engine
------------------
    receive(link, message, now, wall_ms)     a message arrived
    local(now, buckets)                      a local write committed
    link_up, link_down, connect_failed       a connection opened, closed or could not be made
    resolved(name, addresses, now)           a DNS name was looked up
    tick(now, wall_ms)                       run the timers that are due
    next_wakeup()                            the deadline for the next `tick`
    take_effects()                           what to do now, in order; `driver.Driver` does it

A link is a connection, identified by a number that the transport chooses. `now` is monotonic time in seconds. `wall_ms`
is Unix time in milliseconds; it affects only register timestamps, skew warnings and the collection of deleted
registers. The event loop is:

    while running:
        driver.apply(engine.take_effects())
        due = engine.next_wakeup()
        ...  # wait for an event until `due`, and pass it to the engine
        if now() >= due:
            engine.tick(now(), wall_ms())

How data moves
--------------
Each bucket has a version vector. A delta holds the rows that a given vector lacks, plus the sender's vector.

1. Push: a writer sends a small delta to its peers right after a write.
2. Anti-entropy: heartbeats carry version vectors, and a node that is behind pulls the delta, in chunks.
3. Snapshot transfer: a delta too large for memory is replaced by a scan that the receiver stages on disk.
4. Garbage collection: a tombstone is dropped once all holders have it on disk. This advances the GC horizon.
5. Full resync: a node that was evicted, or is behind a GC horizon, replaces its state with a member's.

Rules
-----
- A delta's rows and version vector are applied atomically, and only if the receiver covers the delta's base.
- Effects are ordered. Nothing after a `Persist` may happen until the store is durable.
- Peers are untrusted. Invalid input is logged and counted, and aborts the transfer or closes the link. It never raises
  from `receive` and never changes state.
- The same inputs and random seed give the same effects.

Modules
-------
    engine, context     entry points and construction of the components; the state that they share
    replica             the protocol's safety rules over a store, without peers or timers: read this first
    messages, validate  the messages and their stateless validation
    peers               per-link and per-peer state, and the link and node state machines
    links/              dialing, handshake, heartbeats, failure detection, summaries for spokes
    cluster/            member list, founding, join and full resync, eviction, placement, mixed versions, clones
    sync/               pushes, pulls, snapshot transfers, repair of corrupt rows
    edge/               edge nodes: their own engine, and the server's side of their sessions
    gc, lost_events     garbage collection; detection of tokens that can never be satisfied
    timekeeper          the correction of a wall clock that differs from the cluster's
    retirement          when ended actors leave the version vectors, and their counter cells are folded
    store_protocol      what the engine needs from a store
    effects, driver     the engine's output, and the code that carries it out
    status              the status report

Identifiers that follow wire fields
-----------------------------------
    clock, synced       version vector; its durable prefix
    target, floor       the sender's version vector; GC horizon
    start, instance     incarnation number; random id that distinguishes two copies of one data directory
    Announce, Part      heartbeat; chunk of a transfer
    scan, scan_clock    snapshot transfer; the version vector at which it began (T0)
    starting_over       doing a full resync
    damaged             has quarantined corrupt rows
"""
