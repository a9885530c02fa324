"""Many simulated nodes that all write, on a network that loses messages: rounds until all agree, and what that costs.

Time is virtual, so the figures are the same on any machine; a seed repeats them exactly.  The scale study has the rest:
`crdtsync simulate --nodes`.
"""

from __future__ import annotations

from math import ceil

import msgspec

from crdtsync.devtools.bench.results import Check, Sample, Unit
from crdtsync.devtools.bench.sample import Task
from crdtsync.devtools.sim import study

UNITS = {
    "rounds": Unit("", what="gossip rounds (mean time between pulls) from the last write until all agree"),
    "rounds_of": Unit("", what="rounds until so many in a hundred nodes have everything"),
    "pulls_of_last": Unit("", what="pulls that the last node has made since the last write"),
    "failed_of_last": Unit("", what="those of them that came to nothing"),
    "redundancy": Unit("", what="rows sent to rows that were news to their receiver"),
    "messages": Unit("1/s", what="messages sent by a node in a second while all write"),
    "bytes": Unit("B/s", what="bytes sent by a node in a second while all write"),
}
SHARES = (10, 50, 90, 99, 100)


class Params(msgspec.Struct, forbid_unknown_fields=True):
    """`nodes` that make one write a second each, for `seconds`; a share `loss` of all messages is lost."""

    nodes: int
    seconds: float
    loss: float


def measure(task: Task, params: Params) -> Sample:
    """One sample."""
    found = study.measure(task.seed, params.nodes, params.loss, params.seconds, recovery=False)
    figures = {"redundancy": found.redundancy, "messages": found.messages, "bytes": found.bytes}
    if found.rounds is not None:
        last = found.arrivals[-1]
        figures = {"rounds": found.rounds, **figures, "pulls_of_last": last.pulls, "failed_of_last": last.pulls_failed}
        for share in SHARES:
            figures[f"rounds_of@{share}"] = found.arrivals[ceil(params.nodes * share / 100) - 1].rounds
    return Sample(figures, [Check("all clocks are equal in time, and all digests", found.agreed)])


def verify(task: Task, params: Params) -> list[Check]:
    """There is no process."""
    return []
