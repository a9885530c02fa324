"""The series of the last week, for graphs.  `runtime/alerts/sampler.py` records them."""

from __future__ import annotations

from collections import defaultdict
from dataclasses import dataclass, field

from crdtsync.hub.operations.description import describe
from crdtsync.hub.operations.errors import NotFound, Rejected
from crdtsync.hub.operations.reading import Row, instant
from crdtsync.hub.store.logs import trends as stored
from crdtsync.hub.store.logs.histogram import Histogram
from crdtsync.hub.store.logs.trends import FlowStep, Levels
from crdtsync.hub.store.state import State

HOURS_MAX = 168
STEP_MINUTES = (15, 30, 60, 180, 360)
FIGURES = ("count", "errors", "lag", "lag_seconds", "p50_ms", "p95_ms", "empty_share")


@dataclass
class Point:
    """Some flows in some steps."""

    count: int = 0
    errors: int = 0
    lags: dict[int, dict[str, int]] = field(default_factory=dict)  # by step and queue
    lag_seconds: float = 0
    latency: Histogram = field(default_factory=Histogram)
    values: int = 0  # the sampled ones
    empty: int = 0

    def add(self, start: int, step: FlowStep, system: str, *, with_latency: bool = True) -> None:
        """The inbound flows of a system share one inbox, which counts once."""
        self.count += step.count
        self.errors += step.errors
        lags, queue = self.lags.setdefault(start, {}), f"in/{system}" if step.direction == "in" else f"out/{step.flow}"
        lags[queue] = max(lags.get(queue, 0), step.lag)
        self.lag_seconds = max(self.lag_seconds, step.lag_seconds)
        if with_latency:
            self.latency.add(Histogram(step.latency))
        values = step.sampled * len(step.filled)
        self.values += values
        self.empty += values - sum(step.filled.values())

    def figures(self) -> tuple[float | None, ...]:
        """Return them in the order of FIGURES."""
        seconds = map(self.latency.percentile, (0.5, 0.95))
        p50, p95 = (None if each is None else round(each * 1000, 1) for each in seconds)
        empty_share = round(self.empty / self.values, 4) if self.values else None
        lag = max((sum(lags.values()) for lags in self.lags.values()), default=0)
        return self.count, self.errors, lag, self.lag_seconds, p50, p95, empty_share


def trends(store: State, hours: int = HOURS_MAX, step_minutes: int = 60, system: str = "") -> Row:
    """Return the `total`, the `systems` and the `levels` as lists that go with `times`, oldest first.

    With a `system` it has only that one, and also its `flows`.  A figure is None where no hub ran, or where there was
    nothing to measure.  Raises NotFound and Rejected.
    """
    hub, seconds = describe(store), 60 * step_minutes
    if step_minutes not in STEP_MINUTES or not 1 <= hours <= HOURS_MAX:
        steps = ", ".join(map(str, STEP_MINUTES))
        raise Rejected(f"The history has 1 to {HOURS_MAX} hours, in steps of one of these minutes: {steps}.")
    if system and system not in hub.systems:
        raise NotFound(f"The hub has no system {system!r}.", hint=f"It has: {', '.join(hub.systems)}.")
    last = int(store.clock.time() // seconds) * seconds
    times = range(last - (3600 * hours - 1) // seconds * seconds, last + seconds, seconds)
    flows = [flow for flow in (*hub.flows, *hub.partitioned_flows) if system in ("", flow.system)]
    ways = [(flow, way) for flow in flows for way, has in (("in", flow.inbound), ("out", flow.outbound)) if has]
    system_of = {flow.name: flow.system for flow in flows}
    points: dict[tuple[str, ...], dict[int, Point]] = defaultdict(lambda: defaultdict(Point))
    for start, step in stored.all_flows(store, times[0]):
        if step.flow in system_of:
            time, owner = start - start % seconds, system_of[step.flow]
            points["total",][time].add(start, step, owner, with_latency=step.direction == "out")
            points["system", owner, step.direction][time].add(start, step, owner)
            if system:
                points["flow", step.flow, step.direction][time].add(start, step, owner)
    levels = _highest_levels(store, times)

    def series(*key: str) -> Row:
        rows = [points[key][time].figures() if time in levels else (None,) * len(FIGURES) for time in times]
        return {name: [row[place] for row in rows] for place, name in enumerate(FIGURES)}

    systems = dict.fromkeys((flow.system, way) for flow, way in ways)
    return {
        "step_seconds": seconds,
        "times": [instant(time) for time in times],
        "total": series("total"),
        "systems": [{"name": name, "direction": way, **series("system", name, way)} for name, way in systems],
        "flows": [
            {"name": flow.name, "system": system, "direction": way, **series("flow", flow.name, way)}
            for flow, way in (ways if system else ())
        ],
        "levels": [row for row in _levels(levels, times) if system in ("", row["owner"])],
    }


def _highest_levels(store: State, times: range) -> dict[int, Levels]:
    found: dict[int, Levels] = {}
    for start, levels in stored.all_levels(store, times[0]):
        kept = found.setdefault(start - start % times.step, levels).by_key
        for key, level in levels.by_key.items():
            kept[key] = max(level, kept.get(key, level), key=lambda each: each.highest)
    return found


def _levels(levels: dict[int, Levels], times: range) -> list[Row]:
    rows = []
    for key in sorted({key for each in levels.values() for key in each.by_key}):
        kind, owner, name = key.split("/", 2)
        found = [levels[time].by_key.get(key) if time in levels else None for time in times]
        figures = {"used": [each and each.highest for each in found], "limit": [each and each.limit for each in found]}
        rows.append(
            {"kind": kind, "owner": owner, "name": name, "unit": "ids" if kind == "ids" else "bytes", **figures}
        )
    return rows
