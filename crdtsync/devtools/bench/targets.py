"""Evaluation of targets: one row each, with the figure, the peer's figure, their ratio and the result."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from string import digits

import msgspec

from crdtsync.devtools.bench.drivers import driver
from crdtsync.devtools.bench.results import Measured, Run
from crdtsync.devtools.bench.stats import summary
from crdtsync.devtools.bench.workload import FULL, QUICK, Target, Workload, packaged, suite

NOT_JUDGED = "not judged"
KEEPS = ("memory", "process", "disk")  # durability levels, weakest first


class Verdict(msgspec.Struct, frozen=True):
    """A target and what one run measured for it."""

    target: Target
    workload: str
    unit: str
    met: str  # yes | no | not judged: ...
    figure: float | None = None
    peer: str = ""  # the peer's name for readers
    peer_figure: float | None = None
    ratio: float | None = None
    samples: tuple[float, ...] = ()  # what the goal applies to, in each repetition
    scaled: str = ""  # how the run was smaller than the target says
    outdated: bool = False  # whether the workload's method has changed since the run
    note: str = ""  # what a reader must know to compare the figures

    @property
    def value(self) -> float | None:
        """What the goal applies to: the ratio of the medians, or the median."""
        return self.ratio if self.target.relative else self.figure

    @property
    def judged(self) -> bool:
        """Whether the run decides the target."""
        return self.met in ("yes", "no")

    @property
    def floor_met(self) -> bool:
        """Whether the target has a floor, and the run shows that the value is no worse."""
        floor, value = self.target.floor, self.value
        if floor is None or value is None or not self.judged:
            return False
        return value >= floor if self.target.most is None else value <= floor


def verdicts(runs: Iterable[Run]) -> list[Verdict]:
    """Evaluate all targets of these runs in id order, each against the run that fits it best."""
    groups: dict[str, list[Run]] = {}
    for run in runs:
        groups.setdefault(run.workload.name, []).append(run)
    return ordered(
        verdict(fitting(group, target), target) for group in groups.values() for target in group[0].workload.targets
    )


def fitting(runs: Sequence[Run], target: Target) -> Run:
    """Pick a workload's run for a target: prefer the target's size and scale, then more repetitions, then full size."""
    return max(
        runs, key=lambda run: (run.size == target.size, not scaled(run, target), run.repetitions, run.size == FULL)
    )


def complete(runs: Sequence[Run]) -> list[Verdict]:
    """Return `verdicts(runs)` plus a row for each target of the suite's workloads that were not run."""
    there = {run.workload.name for run in runs}
    absent = [each for each in suite() if each.name not in there]
    return ordered([*verdicts(runs), *(unmeasured(each, target) for each in absent for target in each.targets)])


def ordered(rows: Iterable[Verdict]) -> list[Verdict]:
    """Sort rows by id, with S2 before S10."""
    return sorted(rows, key=lambda row: (row.target.id.rstrip(digits), len(row.target.id), row.target.id, row.workload))


def unmeasured(workload: Workload, target: Target) -> Verdict:
    """Return the row of a target that has no run."""
    unit = driver(workload.driver).UNITS[target.figure.partition("@")[0]].unit
    reason = f"the workload `{workload.name}` was not run"
    return Verdict(target, workload.name, unit, f"{NOT_JUDGED}: {reason}", peer=target.against)


def verdict(run: Run, target: Target) -> Verdict:
    """Evaluate one target."""
    ours, peer = run.systems.get(target.system), run.systems.get(target.peer)
    size_fits = target.size in ("", run.size)  # a figure from another size would mislead
    mine = ours.values(target.figure) if ours is not None and size_fits else []
    theirs = peer.values(target.peer_figure or target.figure) if peer is not None and peer.counts else []
    figure, peer_figure = median(mine), median(theirs)
    ratio = figure / peer_figure if figure is not None and peer_figure else None
    value = ratio if target.relative else figure
    reason = why_not_judged(run, target, ours, peer, value)
    met = f"{NOT_JUDGED}: {reason}" if reason else "yes" if holds(target, value) else "no"
    samples = [one / other for one, other in zip(mine, theirs, strict=False) if other] if target.relative else mine
    return Verdict(
        target, run.workload.name, run.unit(target.figure).unit, met, figure,
        target.against or (peer.title if peer is not None else target.peer), peer_figure, ratio, tuple(samples),
        scaled(run, target), outdated(run), run.workload.note,
    )  # fmt: skip


def scaled(run: Run, target: Target) -> str:
    """Describe the parameters that were smaller than a target says, or return ""."""
    used = {name: float(run.params.get(name, full)) for name, full in target.scale.items()}
    return ", ".join(
        f"`{name}` is {used[name]:,.0f} instead of {full:,}" for name, full in target.scale.items() if used[name] < full
    )


def outdated(run: Run) -> bool:
    """Return whether a run is of an earlier revision of a packaged workload."""
    current = packaged(run.workload)
    return current is not None and run.workload.revision < current.revision


def median(values: Sequence[float]) -> float | None:
    """Return the median of a figure, or None if it was not measured."""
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
    if run.size == QUICK:
        return "the quick size only checks that a workload runs"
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
