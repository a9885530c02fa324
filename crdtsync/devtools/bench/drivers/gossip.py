"""Convergence rounds and traffic of many simulated nodes that all write, on a network that loses messages.

Time is virtual, so the figures are the same on any machine, and a seed reproduces them exactly. For more scenarios, run
the scale study: `crdtsync simulate --nodes`.
"""

from __future__ import annotations

from math import ceil

import msgspec

from crdtsync.devtools.bench.results import Check, Sample, Unit
from crdtsync.devtools.bench.sample import Task
from crdtsync.devtools.sim import study

UNITS = {
    "rounds": Unit("", what="gossip rounds (mean anti-entropy intervals) from the last write to convergence"),
    "rounds_of": Unit("", what="rounds until this percentage of the nodes has caught up"),
    "pulls_of_last": Unit("", what="anti-entropy requests of the slowest node since the last write"),
    "failed_of_last": Unit("", what="how many of those requests failed"),
    "redundancy": Unit("", what="rows sent per row that was new to its receiver"),
    "messages": Unit("1/s", what="messages sent per node per second while all write"),
    "bytes": Unit("B/s", what="bytes sent per node per second while all write"),
}
SHARES = (10, 50, 90, 99, 100)


class Params(msgspec.Struct, forbid_unknown_fields=True):
    """`nodes` each write once a second for `seconds`. The share `loss` of all messages is lost."""

    nodes: int
    seconds: float
    loss: float


def measure(task: Task, params: Params) -> Sample:
    """Take one sample."""
    found = study.measure(task.seed, params.nodes, params.loss, params.seconds, recovery=False)
    figures = {"redundancy": found.redundancy, "messages": found.messages, "bytes": found.bytes}
    if found.rounds is not None:
        last = found.arrivals[-1]
        figures = {"rounds": found.rounds, **figures, "pulls_of_last": last.pulls, "failed_of_last": last.pulls_failed}
        for share in SHARES:
            figures[f"rounds_of@{share}"] = found.arrivals[ceil(params.nodes * share / 100) - 1].rounds
    return Sample(figures, [Check("version vectors converge in time, and digests are equal", found.agreed)])


def verify(task: Task, params: Params) -> list[Check]:
    """Not called: the nodes are simulated."""
    return []
