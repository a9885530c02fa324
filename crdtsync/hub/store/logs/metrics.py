"""The hub's history of counts and latencies, by minute.

Each run of a hub writes its own row for each minute, so nodes and restarts never overwrite each other.  Rows hold
counts and histograms, which add up, and percentiles are computed from the sums.  Keys sort newest first.
"""

from __future__ import annotations

import heapq
import itertools
import threading
from collections import defaultdict
from collections.abc import Iterator
from typing import Any

from crdtsync.hub.store import state
from crdtsync.hub.store.logs.histogram import Histogram
from crdtsync.hub.store.logs.stats import Stats, Totals
from crdtsync.hub.store.state import State

LAST_MINUTE = 0xFFFFFFFF
PREFIXES = (state.METRICS, state.WIDE_METRICS)
ERRORS = ("quarantined", "dead")  # outcomes that leave a dead letter
SETBACKS = ("retried", "failed")  # outcomes after which the hub tries again


class Recorder:
    """Stores what `stats` has counted since the last call under the current minute."""

    def __init__(self, store: State, stats: Stats) -> None:
        self._clock = store.clock
        self._logs, self._stats, self._lock = store.logs, stats, threading.Lock()
        self._key, self._minute, self._updates = "", -1, 0
        self._before = self._stored = Totals()  # at the start of the row, and at its last write

    def record(self, now: float | None = None) -> None:
        minute = int((self._clock.time() if now is None else now) // 60)
        with self._lock:
            if (updates := self._stats.updates) == self._updates:
                return
            totals = self._stats.totals()
            totals.webhooks.clear()
            if totals != self._stored:
                if minute != self._minute:
                    self._key = f"{state.METRICS}{LAST_MINUTE - minute:08x}/{self._clock.unique_id()}"
                    self._minute, self._before = minute, self._stored
                self._logs.put(self._key, _difference(totals, self._before))
            self._stored, self._updates = totals, updates


def _difference(now: Totals, before: Totals) -> list[Any]:
    latencies = []
    for key, histogram in now.latencies.items():
        earlier = before.latencies.get(key, Histogram())
        if histogram != earlier:
            latencies.append([key, *histogram.since(earlier).as_row()])
    return [list((now.outcomes - before.outcomes).items()), list((now.conflicts - before.conflicts).items()), latencies]


def minute_of(name: str) -> int:
    """The start of a row's minute in seconds since 1970, from its key without the prefix."""
    return (LAST_MINUTE - int(name[:8], 16)) * 60


def minutes(store: State, since: float = 0) -> Iterator[tuple[int, Totals]]:
    """(start, the totals of all nodes) for each minute with activity, newest first."""
    stored = heapq.merge(*map(store.logs.items, PREFIXES), key=lambda row: row[0])
    for start, rows in itertools.groupby(stored, lambda row: minute_of(row[0])):
        if start + 60 <= since:
            return
        totals = Totals()
        for _, row in rows:
            totals.add_row(row)
        yield start, totals


def add(totals: Totals, more: Totals) -> None:
    totals.add_row(more.as_row())


def combined(histograms: list[Histogram]) -> Histogram:
    found = Histogram()
    for histogram in histograms:
        found.add(histogram)
    return found


def percentile(histogram: Histogram, share: float) -> float | None:
    """Seconds; None without samples."""
    return histogram.percentile(share)


def summary(totals: Totals, flow: str = "", direction: str = "") -> dict[str, Any]:
    """Counts and percentiles of all flows or of one.

    The latency is from the change in the source to the target, and for the direction `in` from arrival to the store.
    """
    outcomes: dict[str, int] = {}
    for (name, way, outcome), number in sorted(totals.outcomes.items()):
        if flow in ("", name) and direction in ("", way):
            outcomes[outcome] = outcomes.get(outcome, 0) + number
    wanted = "apply" if direction == "in" else "total"
    latency = combined([h for (name, stage), h in totals.latencies.items() if flow in ("", name) and stage == wanted])
    seconds = {f"p{rank}_ms": percentile(latency, rank / 100) for rank in (50, 95, 99)}
    return {
        "count": sum(number for outcome, number in outcomes.items() if outcome not in SETBACKS),
        "errors": sum(outcomes.get(outcome, 0) for outcome in ERRORS),
        "retries": sum(outcomes.get(outcome, 0) for outcome in SETBACKS),
        **{name: None if value is None else round(value * 1000, 1) for name, value in seconds.items()},
        "outcomes": outcomes,
    }


def by_flow(totals: Totals) -> Iterator[dict[str, Any]]:
    """The summary of each flow and direction."""
    of_flow: dict[str, Totals] = defaultdict(Totals)
    for key, number in totals.outcomes.items():
        of_flow[key[0]].outcomes[key] = number
    for (flow, stage), histogram in totals.latencies.items():
        of_flow[flow].latencies[flow, stage] = histogram
    for flow, direction in sorted({key[:2] for key in totals.outcomes}):
        yield {"flow": flow, "direction": direction, **summary(of_flow[flow], flow, direction)}
