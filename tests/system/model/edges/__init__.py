"""An executable model of edge nodes: leases, and the replay of unsent writes. docs/design/replay.md explains the rules.

`python -m tests.system.model.edges FIRST LAST` runs one random schedule per seed. A schedule mixes writes to all four
row kinds, lost and delayed messages, lease expiry, edges that move between servers, crashes and power cuts on both
sides, clones, old copies and restored backups of an edge, writes during a refetch, collection, and counter folding.
After every step, a replica must show the result of exactly the events that its version vector covers. At the end all
replicas agree, hold every write that reached a disk, and have collected their tombstones.

    replica    what servers and edges share: rows, local writes, deltas, and a switch for each rule
    server     leases, stability with a server standing in for its edges, collection and folding
    edge       the notes of sent cells, and the replay
    world      the exchanges between replicas, the faults and the oracle
    schedule   the random scheduler

The servers are fixed members, and vectors are complete. The parent package and `retirement` model the rest.

Limits
------
- The value of a counter that a replay reports as inexact is not checked, except that all replicas agree on it.
- A restamp is a new write. It can beat a deletion of the original that was made with a slow clock, or offline on
  another copy of the same edge.
"""
