"""SVG plots without a plotting library: bars of medians with their range, and latency by percentile."""

from __future__ import annotations

import html
import math
from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

from crdtsync.devtools.bench.stats import Summary

WIDTH, LEFT, RIGHT = 940, 400, 110  # px: total width, margin for names, margin for values
BAR, GAP = 22, 10  # px
HEIGHT, BOTTOM = 260, 40  # px of a line chart
DASHES = ("", "6 3", "2 3")  # one pattern per timed quantity of a system
COLOURS = ("#0b6e99", "#c2571a", "#3d7a3d", "#7a3d78", "#8a7a1f", "#555555", "#b03a48", "#2f4b7c")


def number(value: float) -> str:
    """Format a figure for display, with at least three significant digits."""
    if value == 0 or 0.01 <= abs(value) < 100:
        return f"{value:.3g}"
    return f"{value:,.0f}" if abs(value) >= 100 else f"{value:.2e}"


def bars(figures: Mapping[str, Summary], unit: str) -> str:
    """Draw horizontal bars of medians, each with a line from the lowest to the highest repetition."""
    most = max((each.high for each in figures.values()), default=0.0) or 1.0
    height = len(figures) * (BAR + GAP) + GAP
    parts = [_begin(height)]
    for at, (name, each) in enumerate(figures.items()):
        y = GAP + at * (BAR + GAP)
        low, middle, high = (_x(value / most) for value in (each.low, each.median, each.high))
        parts += [
            f'<text x="{LEFT - 8}" y="{y + 16}" text-anchor="end">{html.escape(name)}</text>',
            f'<rect x="{LEFT}" y="{y}" width="{middle - LEFT:.1f}" height="{BAR}" fill="{COLOURS[at % 8]}"/>',
            f'<line x1="{low:.1f}" x2="{high:.1f}" y1="{y + BAR / 2}" y2="{y + BAR / 2}" stroke="#000"/>',
            f'<text x="{max(high, middle) + 6:.1f}" y="{y + 16}">{number(each.median)} {html.escape(unit)}</text>',
        ]
    return "".join([*parts, "</svg>"])


def curves(latencies: Mapping[tuple[str, str], Sequence[tuple[float, float]]]) -> str:
    """Draw a line of (percentile, ms) for each (system, timed quantity).

    The x axis counts nines, and the time axis is logarithmic.
    """
    points = [ms for line in latencies.values() for _, ms in line if ms > 0]
    if not points:
        return ""
    low, high = math.floor(math.log10(min(points))), math.ceil(math.log10(max(points)) + 1e-9)
    span = max(1, high - low)
    parts = [_begin(HEIGHT + BOTTOM + 18 * len(latencies)), *_grid(low, span)]
    systems = list(dict.fromkeys(system for system, _ in latencies))
    times = list(dict.fromkeys(what for _, what in latencies))
    for at, ((system, what), line) in enumerate(latencies.items()):
        colour, dashes = COLOURS[systems.index(system) % 8], DASHES[times.index(what) % 3]
        places = " ".join(
            f"{_x(_nines(percentile) / 4):.1f},{_y((math.log10(ms) - low) / span):.1f}"
            for percentile, ms in line if ms > 0
        )  # fmt: skip
        y = HEIGHT + BOTTOM + 18 * at
        parts += [
            f'<polyline points="{places}" fill="none" stroke="{colour}" stroke-width="2" stroke-dasharray="{dashes}"/>',
            f'<line x1="{LEFT - 40}" x2="{LEFT - 8}" y1="{y - 4}" y2="{y - 4}" stroke="{colour}" stroke-width="2" '
            f'stroke-dasharray="{dashes}"/>',
            f'<text x="{LEFT}" y="{y}" fill="{colour}">{html.escape(f"{system}: {what}")}</text>',
        ]
    return "".join([*parts, "</svg>"])


class Axis(NamedTuple):
    """An axis: the labelled values, and a function that gives a value's position from 0 to 1."""

    ticks: Sequence[float]
    share: Callable[[float], float]


def sweeps(lines: Mapping[str, Sequence[tuple[float, Summary]]], unit: str, over: str = "") -> str:
    """Draw medians against a size, with a bar from lowest to highest at each point.

    The axes are logarithmic, unless `over` names what the points count.
    """
    points = sorted({at for line in lines.values() for at, _ in line})
    values = [value for line in lines.values() for _, each in line for value in (each.low, each.high) if value > 0]
    if not values:
        return ""
    across, up = (_count_axis(points), _linear_axis(max(values))) if over else (_log_axis(points), _log_axis(values))
    parts = [_begin(HEIGHT + BOTTOM + 18 * len(lines)), *_sweep_grid(across, up, unit, over)]

    def place(at: float, value: float) -> tuple[float, float]:
        return _x(across.share(at)), _y(up.share(value))

    for index, (name, line) in enumerate(lines.items()):
        colour, y = COLOURS[index % 8], HEIGHT + BOTTOM + 18 * index
        middle = " ".join("{:.1f},{:.1f}".format(*place(at, each.median)) for at, each in line)
        parts.append(f'<polyline points="{middle}" fill="none" stroke="{colour}" stroke-width="2"/>')
        for at, each in line:
            (x, bottom), (_, top) = place(at, each.low), place(at, each.high)
            parts.append(f'<line x1="{x:.1f}" x2="{x:.1f}" y1="{bottom:.1f}" y2="{top:.1f}" stroke="{colour}"/>')
        parts.append(f'<text x="{LEFT}" y="{y}" fill="{colour}">{html.escape(name)}</text>')
    return "".join([*parts, "</svg>"])


def _log_axis(values: Sequence[float]) -> Axis:
    """Return an axis of whole decades that holds all values."""
    logs = [math.log10(max(value, 1e-9)) for value in values]
    low = math.floor(min(logs))
    span = max(1, math.ceil(max(logs) - 1e-9) - low)
    ticks = [10.0 ** (low + step) for step in range(span + 1)]
    return Axis(ticks, lambda value: (math.log10(max(value, ticks[0])) - low) / span)


def _linear_axis(most: float) -> Axis:
    """Return an axis from zero, in at most five round steps."""
    decade = 10.0 ** math.floor(math.log10(most / 5))
    step = next(decade * factor for factor in (1, 2, 5, 10, 20) if decade * factor * 5 >= most)
    ticks = [step * number for number in range(math.ceil(most / step) + 1)]
    return Axis(ticks, lambda value: value / ticks[-1])


def _count_axis(points: Sequence[float]) -> Axis:
    """Return a linear axis with a label at each of the sorted points."""
    return Axis(points, lambda at: (at - points[0]) / (points[-1] - points[0] or 1))


def _sweep_grid(across: Axis, up: Axis, unit: str, over: str) -> list[str]:
    lines = []
    for value in up.ticks:
        y, label = _y(up.share(value)), html.escape(f"{value:,.10g} {unit}")
        lines.append(f'<line x1="{LEFT}" x2="{WIDTH - RIGHT}" y1="{y:.1f}" y2="{y:.1f}" stroke="#ddd"/>')
        lines.append(f'<text x="{LEFT - 8}" y="{y + 4:.1f}" text-anchor="end">{label}</text>')
    for at in across.ticks:
        x = _x(across.share(at))
        lines.append(f'<text x="{x:.1f}" y="{HEIGHT + 18}" text-anchor="middle">{at:,g}</text>')
    if over:
        lines.append(f'<text x="{WIDTH - RIGHT + 20}" y="{HEIGHT + 18}">{html.escape(over)}</text>')
    return lines


def _grid(low: int, span: int) -> list[str]:
    lines = []
    for step in range(span + 1):
        y = _y(step / span)
        lines.append(f'<line x1="{LEFT}" x2="{WIDTH - RIGHT}" y1="{y:.1f}" y2="{y:.1f}" stroke="#ddd"/>')
        lines.append(f'<text x="{LEFT - 8}" y="{y + 4:.1f}" text-anchor="end">{10.0 ** (low + step):g} ms</text>')
    for nines, label in enumerate(("0 %", "90 %", "99 %", "99.9 %")):
        lines.append(f'<text x="{_x(nines / 4):.1f}" y="{HEIGHT + 18}" text-anchor="middle">{label}</text>')
    return lines


def _nines(percentile: float) -> float:
    """Return 0 for 0 %, 1 for 90 %, 2 for 99 %, and so on up to 4."""
    return min(4.0, -math.log10(max(1e-4, 1 - percentile / 100)))


def _x(share: float) -> float:
    return LEFT + share * (WIDTH - LEFT - RIGHT)


def _y(share: float) -> float:
    return 12 + (1 - share) * (HEIGHT - 12)


def _begin(height: int) -> str:
    return (
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {height}" width="{WIDTH}" height="{height}" '
        'font-family="sans-serif" font-size="13">'
    )
