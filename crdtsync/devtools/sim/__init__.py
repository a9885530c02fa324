"""The deterministic simulator: the production store and engine on a simulated network, disk and clock.

    crdtsync simulate --seed N [--trace]       one run, optionally with its trace
    crdtsync simulate --seeds A..B --jobs 2    many runs and a table of their faults; --report DIR saves it
    crdtsync simulate --fleet                  3 servers with up to 250 edge nodes, and their traffic

`run(seed)` draws a `Plan` (which faults occur, and how often) from the seed and runs a cluster under it, checking
invariants after every step. It then stops the faults and waits for the replicas to converge.

Main modules:

- `world`, `network`, `disk`: virtual time and the simulated environment.
- `node`, `replica`, `cluster`: a node's process, its state, and the operator's actions on all nodes.
- `plan`, `faults`, `placement`, `workload`, `extended`: the faults and the client operations of a run.
- `checkers`, `history`, `models`, `sessions`, `positions`, `stock`, `indexes`: the invariants and their models.
- `sweeps`, `renewals`, `mirror`: the removal of expired keys, and what it owes to renewals and to the feed.
- `retirements`, `replays`: the events that nodes write on their own, which the checkers must know too.
- `runner`, `campaign`, `shrink`: one run, many runs, and the reduction of a failing run.
- `scale`, `study`, `fleet`: traffic and convergence of large clusters, and of many edge nodes.

The same seed gives the same trace hash. Adding, removing or reordering a random draw changes the run of every seed,
including the regression seeds, so give a new feature its own generator.
"""

from __future__ import annotations

from crdtsync.devtools.sim.runner import Verdict, run

__all__ = ["Verdict", "run"]
