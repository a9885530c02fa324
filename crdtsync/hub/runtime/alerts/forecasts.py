"""Warns of a slot, a disk or a range of ids that will be full.

The free space must have shrunk in both halves of a period, and the slower half gives the rate.  So one burst, such as
a migration, predicts nothing.  The longer the growth has lasted, the further ahead the warning looks.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import pairwise

from crdtsync.hub.kit.gauges import Gauge
from crdtsync.hub.store.logs.trends import STEP, Level, Levels
from crdtsync.hub.tasks.lifecycle import alerts
from crdtsync.hub.tasks.lifecycle.alerts import Alert
from crdtsync.hub.tasks.lifecycle.conditions import HOUR

DAY = 24 * HOUR
HORIZONS = {
    STEP: 2 * HOUR,
    HOUR: 12 * HOUR,
    12 * HOUR: 3 * DAY,
    3 * DAY: 30 * DAY,
}  # half of the period: how far to look
NEARLY_FULL = {"slot": 0.75, "disk": 0.9, "ids": 1.0}  # the share that warns even without growth
LOG_BYTES_ASSUMED = 10 << 30  # for a slot without a limit; `hub check` recommends this limit
LASTING_FACTOR = 2  # a warning ends only once the forecast is this many times the horizon
LASTING_MARGIN = 0.05  # and once the share is this far below NEARLY_FULL

History = Callable[[float], Levels | None]  # returns the levels of the step that contains a time


def forecast(gauge: Gauge, now: float, history: History, *, has_begun: bool) -> Alert | None:
    """Return the gauge's warning, if any.  `has_begun` says that the previous forecast was a warning."""
    if not gauge.remedy:
        return None
    level = Level(gauge.used, gauge.limit)
    seconds = _seconds_left(gauge.key, level, now, history, LASTING_FACTOR if has_begun else 1)
    nearly_full = NEARLY_FULL[gauge.kind] - (LASTING_MARGIN if has_begun else 0)
    if seconds is None and gauge.used < nearly_full * _limit(level):
        return None
    outlook = "" if seconds is None or _room(level) <= 0 else f" At its pace it {_ending(gauge)} in {_about(seconds)}."
    kind, system = alerts.KINDS[gauge.kind], "" if gauge.kind == "disk" else gauge.owner
    return kind.alert(f"{_state(gauge)}{outlook} {gauge.remedy}", system, gauge.name or gauge.owner, gauge.remedy)


def _seconds_left(key: str, level: Level, now: float, history: History, factor: float) -> float | None:
    """Return the shortest forecast that is within its horizon."""
    found = []
    for half, horizon in HORIZONS.items():
        earlier = [levels for back in (2 * half, half) if (levels := history(now - back)) and key in levels.by_key]
        points = [*((each.time, _room(each.by_key[key])) for each in earlier), (now, _room(level))]
        paces = [(before - after) / max(end - start, 1) for (start, before), (end, after) in pairwise(points)]
        if len(paces) == 2 and min(paces) > 0 and _room(level) < min(paces) * horizon * factor:
            found.append(_room(level) / min(paces))
    return min(found, default=None)


def _limit(level: Level) -> int:
    return LOG_BYTES_ASSUMED if level.limit is None else level.limit


def _room(level: Level) -> int:
    return _limit(level) - level.used


def _state(gauge: Gauge) -> str:
    if gauge.kind == "ids":
        return f"The sequence {gauge.name} in {gauge.owner} has {max((gauge.limit or 0) - gauge.used, 0):,} ids left."
    if gauge.kind == "disk":
        return f"The disk of the node {gauge.owner} has {_size((gauge.limit or 0) - gauge.used)} free."
    limit = "" if gauge.limit is None else f", of at most {_size(gauge.limit)}"
    return f"The slot {gauge.name} in {gauge.owner} retains {_size(gauge.used)} of log{limit}."


def _ending(gauge: Gauge) -> str:
    if gauge.limit is None:
        return f"reaches {_size(LOG_BYTES_ASSUMED)}"
    return "runs out" if gauge.kind == "ids" else "is full"


def _size(number: int) -> str:
    return f"{number / 2**30:,.1f} GiB" if number >= 2**30 else f"{number / 2**20:,.0f} MiB"


def _about(seconds: float) -> str:
    unit, name = next((each for each in ((DAY, "days"), (HOUR, "hours")) if seconds >= 2 * each[0]), (60, "minutes"))
    return f"about {max(round(seconds / unit), 2)} {name}"
