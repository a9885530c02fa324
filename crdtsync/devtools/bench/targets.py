"""Evaluation of targets: one row each, with the figure, the peer's figure, their ratio and the result."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import msgspec

from crdtsync.devtools.bench.drivers import driver
from crdtsync.devtools.bench.plots import number
from crdtsync.devtools.bench.results import Measured, Run
from crdtsync.devtools.bench.stats import summary
from crdtsync.devtools.bench.workload import FULL, Target, Workload, find, names

REPETITIONS_MIN = 5  # repetitions below which a median of timings is only indicative
KEEPS = ("memory", "process", "disk")  # durability levels, weakest first


class Verdict(msgspec.Struct, frozen=True):
    """One row of the table of targets."""

    id: str
    what: str
    workload: str
    wanted: str
    figure: float | None
    unit: str
    writes: str  # semantics and durability of the evaluated system's writes
    peer: str  # the peer's title
    peer_writes: str
    peer_figure: float | None
    ratio: float | None
    met: str  # yes | no | not judged: ...
    size: str = ""  # size of the run; empty if there is none
    samples: int = 0  # number of samples behind the median


def verdicts(runs: Iterable[Run]) -> list[Verdict]:
    """Evaluate all targets of these runs in id order, each against the run that fits it best."""
    groups: dict[str, list[Run]] = {}
    for run in runs:
        groups.setdefault(run.workload.name, []).append(run)
    return ordered(
        verdict(fitting(group, target), target) for group in groups.values() for target in group[0].workload.targets
    )


def fitting(runs: Sequence[Run], target: Target) -> Run:
    """Pick a workload's run for a target: prefer the target's size, then more repetitions, then full size."""
    return max(runs, key=lambda run: (run.size == target.size, run.repetitions, run.size == FULL))


def complete(runs: Sequence[Run]) -> list[Verdict]:
    """Return `verdicts(runs)` plus a row for each target of the packaged workloads that were not run."""
    there = {run.workload.name for run in runs}
    absent = [each for each in map(find, names()) if each.name not in there]
    return ordered([*verdicts(runs), *(unmeasured(each, target) for each in absent for target in each.targets)])


def ordered(rows: Iterable[Verdict]) -> list[Verdict]:
    """Sort rows by id, with the E and P targets first."""
    return sorted(rows, key=lambda row: (row.id[0] not in "EP", row.id[0], int("0" + row.id[1:]), row.workload))


def unmeasured(workload: Workload, target: Target) -> Verdict:
    """Return the row of a target that has no run."""
    unit = driver(workload.driver).UNITS[target.figure.partition("@")[0]].unit
    bound, reason = wanted(target, unit), f"not judged: {workload.name} was not run"
    return Verdict(target.id, target.what, workload.name, bound, None, unit, "", "", "", None, None, reason)


def verdict(run: Run, target: Target) -> Verdict:
    """Evaluate one target."""
    ours, peer = run.systems.get(target.system), run.systems.get(target.peer)
    size_fits = target.size in ("", run.size)  # a figure from another size would mislead
    mine = median(ours, target.figure) if size_fits else None
    theirs = median(peer, target.peer_figure or target.figure) if peer is not None and peer.counts else None
    ratio = mine / theirs if mine is not None and theirs else None
    unit = run.unit(target.figure).unit
    value = ratio if target.relative else mine
    reason = why_not_judged(run, target, ours, peer, value)
    met = f"not judged: {reason}" if reason else "yes" if holds(target, value) else "no"
    return Verdict(
        target.id, target.what, run.workload.name, wanted(target, unit), mine, unit,
        describe_writes(run, ours, target.figure), peer.title if peer is not None else target.peer,
        describe_writes(run, peer, target.peer_figure or target.figure) if theirs is not None else "", theirs,
        ratio, met, run.size, 0 if ours is None else len(ours.values(target.figure)),
    )  # fmt: skip


def describe_writes(run: Run, measured: Measured | None, figure: str) -> str:
    """Describe a system's write semantics, and the durability of the writes that a figure counts."""
    if measured is None:
        return ""
    waits = run.unit(figure).synced and measured.keeps != "disk"
    return f"{measured.semantics}; {measured.durability}{', and is waited for' if waits else ''}"


def median(measured: Measured | None, figure: str) -> float | None:
    """Return the median of a figure, or None if it was not measured."""
    values = measured.values(figure) if measured is not None else []
    return summary(values).median if values else None


def why_not_judged(run: Run, target: Target, ours: Measured | None, peer: Measured | None, value: float | None) -> str:
    """Return why this run cannot evaluate a target, or "" if it can."""
    for system in (target.system, target.peer if target.relative else ""):
        if system in run.skipped:  # possibly after some samples
            return f"{system} was skipped, {run.skipped[system]}"
    if ours is None or (target.relative and peer is None):
        return f"{target.system if ours is None else target.peer} was not run"
    for measured in filter(None, (ours, peer if target.relative else None)):
        if not measured.right:
            return f"{measured.title} gave wrong results"
        if measured.faults:
            return f"{measured.title}: {measured.faults[0]}"
    if target.size and run.size != target.size:
        return f"needs size {target.size}, but the run has size {run.size}"
    peer_level = durability_level(run, peer, target.peer_figure or target.figure) if target.relative else 0
    if durability_level(run, ours, target.figure) < peer_level:
        return f"{target.peer} has stronger durability"
    samples = min(len(measured.samples) for measured in filter(None, (ours, peer if target.relative else None)))
    if samples < target.repetitions:
        return f"{samples} of {target.repetitions} required repetitions"
    return "" if value is not None else f"there is no figure {target.figure}"


def durability_level(run: Run, measured: Measured | None, figure: str) -> int:
    """Return the durability of the writes that a figure counts, as an index into KEEPS."""
    if measured is None or run.unit(figure).synced:
        return len(KEEPS) - 1
    return KEEPS.index(measured.keeps)


def holds(target: Target, value: float | None) -> bool:
    """Return whether a value is within a target's bounds."""
    if value is None:
        return False
    return (target.least is None or value >= target.least) and (target.most is None or value <= target.most)


def wanted(target: Target, unit: str) -> str:
    """Format a target's bounds."""
    suffix = f" x {target.peer}" if target.relative else f" {unit}" if unit else ""
    bounds = [(">=", target.least), ("<=", target.most)]
    return " and ".join(f"{sign} {number(bound)}{suffix}" for sign, bound in bounds if bound is not None)
