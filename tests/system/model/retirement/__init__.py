"""An executable model of actor retirement and counter folding; docs/design/retirement.md explains the rules.

`python -m tests.system.model.retirement FIRST LAST` runs one random schedule per seed. A schedule mixes increments and
resets (a deletion is the same events as a reset), lost and delayed messages, crashes, restored copies, clones, joiners,
evictions and competing authors. Any actor may be retired, even one that still writes. After every step, each counter
must equal the sum of the increments that its replica has and that none of its resets has seen.

    replica    rows, short vectors, the steps of a retirement, and a switch for each rule
    world      the cluster, its faults and the oracle
    schedule   the random scheduler

Membership is simpler than in the parent package: member lists are totally ordered, and spread with messages.

Limits
------
A reset is exact against a fold only if it has seen all the folded cells. One that has not can still reach a fold after
two faults: its writer loses it or is cut off from the cluster before the proposal, and a replica that holds both the
reset and the marker does so too. The replicas still converge, but the reset removes all of the folded amount or none.
The oracle excuses exactly that case (`World.excused`), and a story shows it.

A fold that leaves with a clone, an old copy or an evicted node can overlap its successor's. That is exact unless a
retired actor has also written again in between. The oracle does not excuse it; it is too rare for 10,000 schedules.
The store rules it out by folding less than the model does; see `crdtsync.storage.fold`.
"""
