"""Keeps the history up to date; see `store/logs/trends.py`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from typing import Any, TypeVar

import msgspec

from crdtsync import errors
from crdtsync.hub.kit.gauges import Gauge
from crdtsync.hub.operations.partitions import in_partition
from crdtsync.hub.operations.reading import Row
from crdtsync.hub.operations.status import status
from crdtsync.hub.runtime.alerts.figures import counts_of_step, sample_fields
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.store.logs import metrics, trends
from crdtsync.hub.store.logs.trends import FIELDS_MAX, FlowStep, Level, Levels
from crdtsync.hub.store.state import PAUSED, State

PEAK_FACTOR = 1.05  # smaller growth within a step is not worth a write

T = TypeVar("T")
Steps = dict[tuple[str, str], FlowStep]  # by flow and direction


class Sampler:
    """Stores a step after each sample, so that another node or a restarted hub can continue that step."""

    def __init__(self, config: HubConfig, store: State) -> None:
        """`config` is the whole file."""
        self._store = store
        count = max((each.partitions for each in config.entities.values() if each.is_partitioned), default=0)
        self._parts: list[int | None] = [None, *range(count)]
        readers = (flow for flow in config.flows if flow.inbound and not flow.movements)
        self._readers = {(flow.entity, flow.system): flow.name for flow in readers}
        self._ends: dict[int | None, dict[str, int]] = {}  # by partition, where its change log ended last time
        self._start = max(trends.recorded_steps(store), default=None)
        self._calm_since: float | None = None  # the time of the last look at the flows, if none was behind

    def record(self, gauges: Iterable[Gauge]) -> bool:
        """Add a sample to the present step.  Returns whether a new step has begun."""
        store, now = self._store, self._store.clock.time()
        start, before = trends.step_of(now), self._start
        if before is not None and before != start:
            self._update(before, [], [])
            trends.trim(store, now)
        if before != start or not self._is_idle():
            flows = status(store)["flows"]
            self._update(start, flows, list(self._samples()))
            self._calm_since = None if any(row["lag"] or _seconds_behind(row) for row in flows) else now
        self._note_levels(list(gauges), now)
        self._start = start
        return before != start

    def _note_levels(self, gauges: list[Gauge], now: float) -> None:
        stored = trends.load_levels(self._store, trends.step_of(now))
        levels = Levels(now, {}) if stored is None else msgspec.structs.replace(stored, by_key=dict(stored.by_key))
        for gauge in gauges:
            level = levels.by_key.setdefault(gauge.key, Level(gauge.used, gauge.limit))
            if gauge.used > PEAK_FACTOR * level.highest:
                levels.by_key[gauge.key] = level._replace(peak=gauge.used)
        if levels != stored:
            trends.save_levels(self._store, levels)

    def _is_idle(self) -> bool:
        """Return whether nothing has happened since the last sample.  This check costs far less than the status."""
        if self._calm_since is None or len(self._parts) > 1:
            return False
        return not (any(metrics.minutes(self._store, self._calm_since)) or any(self._store.bucket.keys(PAUSED)))

    def _update(self, start: int, flows: list[Row], samples: list[Any]) -> None:
        stored = trends.load_flows(self._store, start)
        steps: Steps = {(each.flow, each.direction): msgspec.structs.replace(each) for each in stored}
        self._add_counts(steps, start)
        for row in flows:
            if (seconds := _seconds_behind(row)) or row["lag"]:
                step = _step(steps, row["name"], row["direction"])
                step.lag, step.lag_seconds = max(step.lag, row["lag"] or 0), max(step.lag_seconds, seconds)
        for entity, system, records, filled in samples:
            if records and (flow := self._readers.get((entity, system))):
                step = _step(steps, flow, "in")
                fields = Counter(step.filled)
                fields.update(filled)
                step.sampled, step.filled = step.sampled + records, dict(list(fields.items())[:FIELDS_MAX])
        if list(steps.values()) != stored:
            trends.save_flows(self._store, start, steps.values())

    def _add_counts(self, steps: Steps, start: int) -> None:
        """Counts only grow, so lower ones mean that a partition has not answered, and the stored ones stay."""
        sums: Steps = {}
        for part in self._parts:
            for each in msgspec.convert(self._ask(part, counts_of_step, start) or [], list[FlowStep]):
                total = _step(sums, each.flow, each.direction)
                total.count, total.errors = total.count + each.count, total.errors + each.errors
                total.changes += each.changes
                total.busy_minutes = max(total.busy_minutes, each.busy_minutes)
                total.latency = dict(Counter(total.latency) + Counter(each.latency))
        for key, total in sums.items():
            if total.count >= (step := _step(steps, *key)).count:
                for name in ("count", "errors", "changes", "busy_minutes", "latency"):
                    setattr(step, name, getattr(total, name))

    def _samples(self) -> Iterator[Any]:
        for part in self._parts:
            if (found := self._ask(part, sample_fields, self._ends.get(part))) is not None:
                self._ends[part] = found[0]
                yield from found[1]

    def _ask(self, partition: int | None, function: Callable[..., T], argument: Any) -> T | None:
        """Call a function in a partition.  Returns None if that does not answer, which the status reports."""
        if partition is None:
            return function(self._store, argument)
        try:
            return in_partition(self._store, partition, function, argument)
        except errors.Closed:
            raise
        except errors.CrdtsyncError:
            return None


def _step(steps: Steps, flow: str, direction: Any) -> FlowStep:
    return steps.setdefault((flow, direction), FlowStep(flow, direction))


def _seconds_behind(row: Row) -> float:
    """Return a flow's delay.  The time since the last read counts only with a backlog, or if the flow does not run."""
    has_backlog = row["lag"] or (row["source_backlog"] or {}).get("size")
    return float(row["freshness"] or 0) if has_backlog or row["state"] != "running" else 0
