"""The overview plot: each target's result relative to its goal, on one logarithmic axis, as SVG."""

from __future__ import annotations

import html
import math
from collections.abc import Iterator, Sequence

from crdtsync.devtools.bench.table import goal, quantity
from crdtsync.devtools.bench.targets import NOT_JUDGED, Verdict

WIDTH, LEFT, RIGHT = 1260, 570, 930  # px: total width, and where the axis begins and ends
TOP, ROW, BAR, BOTTOM = 48, 22, 14, 52  # px
DOUBLINGS = 3  # on each side of the goal; a longer bar ends at the edge
MET, MISSED, FAINT = "#0b6e99", "#c2571a", "#666"
TITLE = "Each result relative to its goal"
LEGEND = "Thin lines span the samples. A circle marks a floor. * Scaled down. Bars end at a factor of 8."


def overview(rows: Sequence[Verdict]) -> str:
    """Draw a bar from the goal to each result: to the right if it is better than the goal, else to the left."""
    end = TOP + len(rows) * ROW
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {end + BOTTOM}" width="{WIDTH}" role="img" '
        f'font-family="sans-serif" font-size="13" fill="#222"><title>{TITLE}</title>',
        '<rect width="100%" height="100%" fill="#fff"/>',  # readable on a dark page
        *(
            f'<rect y="{TOP + at * ROW}" width="{WIDTH}" height="{ROW}" fill="#f4f5f7"/>'
            for at in range(0, len(rows), 2)
        ),
        *_axis(end),
        *(part for at, row in enumerate(rows) for part in _row(row, TOP + at * ROW + ROW // 2)),
    ]
    return "\n".join([*parts, "</svg>\n"])


def margin(row: Verdict, value: float) -> float:
    """Return the factor by which a value is better than the target's nearest bound: below 1 if it is worse."""
    least, most = row.target.least, row.target.most
    above = value / least if least else math.inf
    below = most / value if most is not None and value > 0 else math.inf
    return min(above, below)


def _axis(end: int) -> Iterator[str]:
    yield _text(10, 20, TITLE, 'font-weight="bold" font-size="15"')
    yield _text(_x(1) - 10, TOP - 8, "← short of the goal", f'text-anchor="end" fill="{MISSED}"')
    yield _text(_x(1) + 10, TOP - 8, "beyond the goal →", f'fill="{MET}"')
    yield _text(RIGHT + 16, TOP - 8, "result", f'fill="{FAINT}"')
    yield _text(WIDTH - 10, TOP - 8, "goal", f'text-anchor="end" fill="{FAINT}"')
    for power in range(-DOUBLINGS, DOUBLINGS + 1):
        x, label = _x(2.0**power), "goal" if not power else f"{'1/' if power < 0 else ''}{2 ** abs(power)}"
        yield f'<line x1="{x}" x2="{x}" y1="{TOP}" y2="{end + 4}" stroke="{"#ddd" if power else "#222"}"/>'
        yield _text(x, end + 18, label, 'text-anchor="middle"')
    yield _text(10, end + 42, LEGEND, f'fill="{FAINT}" font-size="12"')


def _row(row: Verdict, y: int) -> Iterator[str]:
    yield _text(10, y + 4, row.target.id, 'font-weight="bold"')
    yield _text(44, y + 4, row.target.what + " *" * bool(row.scaled))
    yield _text(WIDTH - 10, y + 4, goal(row), f'text-anchor="end" fill="{FAINT}"')
    if not row.judged or row.value is None:
        yield _text(RIGHT + 16, y + 4, NOT_JUDGED, f'fill="{FAINT}"')
        return
    colour = MET if row.met == "yes" else MISSED
    left, right = sorted((_x(1), _x(margin(row, row.value))))
    yield f'<rect x="{left}" y="{y - BAR // 2}" width="{max(right - left, 1):.1f}" height="{BAR}" fill="{colour}"/>'
    if len(row.samples) > 1:
        places = [_x(margin(row, value)) for value in row.samples]
        yield f'<line x1="{min(places)}" x2="{max(places)}" y1="{y}" y2="{y}" stroke="#000"/>'
    if row.target.floor is not None:
        yield f'<circle cx="{_x(margin(row, row.target.floor))}" cy="{y}" r="4" fill="#fff" stroke="#000"/>'
    result = quantity(row.value, f"\N{MULTIPLICATION SIGN} {row.peer}" if row.target.relative else row.unit)
    yield _text(RIGHT + 16, y + 4, result, f'fill="{colour}"')


def _x(factor: float) -> float:
    doublings = math.log2(min(max(factor, 2.0**-DOUBLINGS), 2.0**DOUBLINGS))
    return round(LEFT + (doublings / DOUBLINGS + 1) / 2 * (RIGHT - LEFT), 1)


def _text(x: float, y: float, text: str, attributes: str = "") -> str:
    return f'<text x="{x}" y="{y}" {attributes}>{html.escape(text)}</text>'
