"""The table of targets as text cells and footnotes, shared by the terminal, Markdown and HTML reports."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from crdtsync.devtools.bench.plots import number
from crdtsync.devtools.bench.targets import NOT_JUDGED, Verdict

COLUMNS = ("id", "measure", "crdtsync", "peer", "ratio", "floor", "goal", "samples: range", "met")
OUTDATED = "The method of the benchmark has changed since this result was measured."


def cells(row: Verdict) -> list[str]:
    """Return one target's cells, in the order of COLUMNS."""
    peer = row.peer if row.peer_figure is None else f"{row.peer} {quantity(row.peer_figure, row.unit)}"
    ours, ratio = quantity(row.figure, row.unit), quantity(row.ratio, "")
    return [row.target.id, row.target.what, ours, peer, ratio, floor(row), goal(row), _samples(row.samples), _met(row)]


def footnotes(rows: Sequence[Verdict]) -> list[str]:
    """Return the caveats of the rows, such as that a run was scaled down. Targets with the same caveat share a line."""
    reasons: dict[str, list[str]] = {}
    for row in rows:
        if not row.judged:
            reason = row.met.removeprefix(f"{NOT_JUDGED}: ")
            reasons.setdefault(f"Not judged ({reason}).", []).append(row.target.id)
        elif row.scaled:
            text = f"The run was scaled down ({row.scaled}). `crdtsync bench run {row.workload}` runs the full size."
            reasons.setdefault(text, []).append(row.target.id)
        if row.outdated:
            reasons.setdefault(OUTDATED, []).append(row.target.id)
        if row.note and row.peer_figure is not None:
            reasons.setdefault(row.note, []).append(row.target.id)
    return [f"{ids(each)}: {reason}" for reason, each in reasons.items()]


def ids(each: Iterable[str]) -> str:
    """List ids once each, in their order."""
    return ", ".join(dict.fromkeys(each))


def goal(row: Verdict) -> str:
    """Format a target's bounds. Those of a ratio have no unit."""
    unit = "" if row.target.relative else row.unit
    bounds = (("≥", row.target.least), ("≤", row.target.most))
    return " and ".join(f"{sign} {quantity(bound, unit)}" for sign, bound in bounds if bound is not None)


def floor(row: Verdict) -> str:
    """Format a target's floor like its goal, or return "" if it has none."""
    if row.target.floor is None:
        return ""
    sign = "≥" if row.target.most is None else "≤"
    return f"{sign} {quantity(row.target.floor, '' if row.target.relative else row.unit)}"


def quantity(value: float | None, unit: str) -> str:
    """Format a figure with its unit, or return "" for None."""
    if value is None:
        return ""
    return f"{number(value)}/s" if unit in ("1/s", "rows/s") else f"{number(value)} {unit}".rstrip()


def _met(row: Verdict) -> str:
    if not row.judged:
        return NOT_JUDGED
    met = "floor only" if row.met == "no" and row.floor_met else row.met
    return f"{met}, scaled down" if row.scaled else met


def _samples(values: Sequence[float]) -> str:
    return f"{len(values)}: {number(min(values))} to {number(max(values))}" if len(values) > 1 else str(len(values))
