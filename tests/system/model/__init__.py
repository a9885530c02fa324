"""An executable model of the replication protocol. It is small, slow and meant to be read.

The model is the protocol's specification. Each rule is marked RULE, usually with what would break without it.

`python -m tests.system.model FIRST LAST` runs one random schedule for each seed from FIRST up to, but excluding, LAST.
A schedule mixes batches; pushes that are lost, duplicated, reordered or delayed; interrupted pulls and snapshots;
partitions; crashes that lose unsynced writes, even those that peers have seen; restored backups; clock skew; joiners
with and without data; leaves and evictions; corrupt rows; and garbage collection. It then heals the cluster. An oracle
that has seen every operation checks the replicas after every step.

Reading order
-------------
    rows, members, messages    version vectors, rows and their merge; member records; what replicas exchange
    node                       one replica and its durable state, made of the next six modules
    writing                    local operations and batches
    transfers                  serving and applying deltas and snapshots
    stability                  member lists, heartbeats and garbage collection by causal stability
    absence, voting            failure detection; eviction by majority vote
    recovery                   installing a sponsor's state, rescue files, repair of corrupt rows
    bootstrap                  exchanges between two replicas: handshake, join, full resync, snapshot transfer, leave
    world, schedule            the oracle; the random scheduler
    rules                      switches that disable one rule at a time
    lockstep, lockstep_votes,  the real store and `Replica`, run beside the model and compared with it
    translate

test_model.py shows that random schedules detect most disabled rules, usually within tens of seeds. test_stories.py has
scripted schedules for the rare cases.

Terms
-----
    actor, dot        a writer that lives for one incarnation; (actor, seq), which identifies one event
    clock             version vector; `disk["clock"]` is its durable prefix
    base, target      the version vector that a delta builds on; the sender's version vector
    floor             GC horizon
    start             incarnation number
    epoch             the version of a node's membership, raised each time it joins or resyncs
    counted           a member or joiner: garbage collection waits for it, and it counts towards the size of a quorum
    sponsor           the member that admits a joiner or a resyncing node, and sends it the state
    private store     a store that has never been in a cluster; joining publishes its rows
    part              chunk of a transfer
    scan, T0          snapshot transfer; the version vector at which it began
    dead, damaged     a tombstone; a quarantined corrupt row
    rescue file       the local writes that a full resync would otherwise discard

Two limits
----------
- If every remaining member has a quarantined row that no other can repair, there is no state to resync from. No rule
  can fix that, so the scheduler avoids it as an operator would (`Schedule.serving`).
- The log lists only the winning write of a register. If that row is quarantined, the writes that the winner overwrote
  are forgotten with it, by design.
"""
