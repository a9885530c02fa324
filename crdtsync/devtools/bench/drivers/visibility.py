"""Time from a write in one process until it is visible at another replica, under a fixed open-loop load."""

from __future__ import annotations

import time
from typing import Any

import msgspec

from crdtsync.devtools.bench import histograms
from crdtsync.devtools.bench.adapters import open_adapter
from crdtsync.devtools.bench.adapters.pairs import Load, Written
from crdtsync.devtools.bench.histograms import POINTS
from crdtsync.devtools.bench.open_loop import behind_schedule
from crdtsync.devtools.bench.results import Check, Sample, Unit
from crdtsync.devtools.bench.sample import Task

UNITS = {
    "behind": Unit("s", what="how late the last writes began"),
    "writer_cpu": Unit("", what="share of a core that the writer's process used"),
    **{f"due_{at}": Unit("ms", what=f"from when a write was due until it was seen, {at}") for at in POINTS},
    **{f"begun_{at}": Unit("ms", what=f"from when a write began until it was seen, {at}") for at in POINTS},
}
POLL_SECONDS = 0.05  # seconds without a probe after which the writer is polled
QUIET = 10.0  # seconds without a probe, once the writer is done, after which the wait ends


class Params(msgspec.Struct, forbid_unknown_fields=True):
    """`rate` writes per second for `seconds`, after `warm_up` seconds, with a timed probe every `probe_every` ms."""

    rate: float
    seconds: float
    warm_up: float
    probe_every: int
    bulk: int = 0  # rows sent to a new third node during the load


def measure(task: Task, params: Params) -> Sample:
    """Take one sample."""
    pair = open_adapter(task.system, task.place)
    try:
        before, _ = observe(pair, Load(params.rate, params.warm_up, params.probe_every, 0))
        bulk = pair.begin_bulk(task.place / "third", params.bulk) if params.bulk else None
        written, seen = observe(pair, Load(params.rate, params.seconds, params.probe_every, 10**8))
        early = bulk is not None and bulk.has_result()
        settled, total = pair.settled(), pair.total()
        bulk_there = bulk is None or pair.bulk_arrived(bulk)
    finally:
        pair.close()
    sample = sample_of(written, seen, params.seconds, [
        Check("both replicas are equal", settled),
        Check("every increment is counted at the reader", total == before.steps + written.steps),
        Check("the third node holds the same", bulk_there),
        Check("every probe was seen", seen.keys() >= written.probes.keys(), f"{len(seen)} of {len(written.probes)}"),
    ])  # fmt: skip
    if early:
        sample.faults.append("the third node had its rows before the load was over")
    return sample


def observe(pair: Any, load: Load) -> tuple[Written, dict[str, int]]:
    """Run one load. Return the writer's report and the time at which each probe was first seen."""
    seen: dict[str, int] = {}
    written: Written | None = None
    pair.writer.send("load", *load)
    last = time.monotonic()
    while written is None or (seen.keys() < written.probes.keys() and time.monotonic() < last + QUIET):
        for key in pair.seen(POLL_SECONDS):
            seen.setdefault(key, time.monotonic_ns())
            last = time.monotonic()
        if written is None and pair.writer.has_result():
            written, last = pair.writer.result(), time.monotonic()
    return written, seen


def sample_of(written: Written, seen: dict[str, int], seconds: float, checks: list[Check]) -> Sample:
    """Build a sample from the latencies of the probes that were seen."""
    due, begun = histograms.empty(), histograms.empty()
    for key, (was_due, began) in written.probes.items():
        if key in seen:
            histograms.record(due, seen[key] - was_due)
            histograms.record(begun, seen[key] - began)
    figures = {
        **histograms.percentiles(due, "due"), **histograms.percentiles(begun, "begun"), "behind": written.behind,
        "writer_cpu": written.cpu_seconds / seconds,
    }  # fmt: skip
    packed = {"due": histograms.packed(due), "begun": histograms.packed(begun)}
    return Sample(figures, checks, packed, behind_schedule(written.behind, seconds))


def verify(task: Task, params: Params) -> list[Check]:
    """Not called: the system was closed."""
    return []
