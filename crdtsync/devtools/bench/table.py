"""The table of targets as text cells and footnotes, shared by the terminal, Markdown and HTML reports."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from crdtsync.devtools.bench.plots import number
from crdtsync.devtools.bench.targets import NOT_JUDGED, Verdict

COLUMNS = ("id", "measure", "crdtsync", "peer", "ratio", "goal", "samples: range", "met")


def cells(row: Verdict) -> list[str]:
    """Return one target's cells, in the order of COLUMNS."""
    peer = row.peer if row.peer_figure is None else f"{row.peer} {quantity(row.peer_figure, row.unit)}"
    met = f"{row.met}{', scaled down' if row.scaled else ''}" if row.judged else NOT_JUDGED
    ours, ratio = quantity(row.figure, row.unit), quantity(row.ratio, "")
    return [row.target.id, row.target.what, ours, peer, ratio, goal(row), _samples(row.samples), met]


def footnotes(rows: Sequence[Verdict]) -> list[str]:
    """Say why targets were not judged and how they were scaled down. Targets with the same reason share a line."""
    reasons: dict[str, list[str]] = {}
    for row in rows:
        if not row.judged:
            reasons.setdefault(f"{row.met}.", []).append(row.target.id)
        elif row.scaled:
            text = f"scaled down: {row.scaled}. `crdtsync bench run {row.workload}` runs the full size."
            reasons.setdefault(text, []).append(row.target.id)
    return [f"{ids(each)} {reason}" for reason, each in reasons.items()]


def ids(each: Iterable[str]) -> str:
    """List ids once each, in their order."""
    return ", ".join(dict.fromkeys(each))


def goal(row: Verdict) -> str:
    """Format a target's bounds. Those of a ratio have no unit."""
    unit = "" if row.target.relative else row.unit
    bounds = (("≥", row.target.least), ("≤", row.target.most))
    return " and ".join(f"{sign} {quantity(bound, unit)}" for sign, bound in bounds if bound is not None)


def quantity(value: float | None, unit: str) -> str:
    """Format a figure with its unit, or return "" for None."""
    if value is None:
        return ""
    return f"{number(value)}/s" if unit in ("1/s", "rows/s") else f"{number(value)} {unit}".rstrip()


def _samples(values: Sequence[float]) -> str:
    return f"{len(values)}: {number(min(values))} to {number(max(values))}" if len(values) > 1 else str(len(values))
