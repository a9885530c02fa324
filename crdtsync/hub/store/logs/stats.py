"""Counters and latency histograms of this node's hub, since it started."""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from crdtsync.hub.store.logs.histogram import Histogram
from crdtsync.hub.tasks.steps import Signal

CHANGES = (("in", "applied"), ("out", "delivered"))  # the directions and outcomes that change a record


@dataclass
class Totals:
    """Outcomes of events read: applied, unchanged, duplicate, filtered, ignored, quarantined, dry_run.

    Of writes: delivered, retried, dead, dry_run.  Of either: failed, for each time that the system was unavailable.
    Stages: `detect` (change to arrival), `apply` (arrival to store), `deliver` (the write call), `total` (change in
    the source to the target).
    """

    outcomes: Counter[tuple[str, str, str]] = field(default_factory=Counter)  # (flow, "in" or "out", outcome)
    conflicts: Counter[tuple[str, str]] = field(default_factory=Counter)  # (entity, kind)
    webhooks: Counter[tuple[str, int]] = field(default_factory=Counter)  # (system, HTTP status)
    latencies: dict[tuple[str, str], Histogram] = field(default_factory=dict)  # (flow, stage)

    def as_row(self) -> list[Any]:
        """For `codec.pack`.  It leaves out the webhooks."""
        latencies = [(key, *each.as_row()) for key, each in self.latencies.items()]
        return [list(self.outcomes.items()), list(self.conflicts.items()), latencies]

    def add_row(self, row: list[Any]) -> None:
        """Add those of a partition, or of a row in `metrics.py`."""
        outcomes, conflicts, latencies = row
        self.outcomes.update({tuple(key): count for key, count in outcomes})
        self.conflicts.update({tuple(key): count for key, count in conflicts})
        for (flow, stage), counts, total in latencies:
            self.latencies.setdefault((flow, stage), Histogram()).add(Histogram.from_row(counts, total))


class Receipts(NamedTuple):
    """Says how a node has answered a system's latest webhooks.  It is a list in the heartbeat."""

    accepted_at: float = 0
    refusals: int = 0  # since then
    refused_since: float = 0
    refused_at: float = 0
    status: int = 0  # of the last refusal


class Stats:
    """Any thread may call."""

    def __init__(self) -> None:
        self._lock, self._totals = threading.Lock(), Totals()
        self.updates = 0  # of all but the webhooks, so that a reader can tell cheaply that nothing has changed
        self._receipts: dict[str, Receipts] = {}
        self.counted = Signal()  # is set by each `count`

    def count(self, flow: str, direction: str, outcome: str, number: int = 1) -> None:
        with self._lock:
            self._totals.outcomes[flow, direction, outcome] += number
            self.updates += 1
        self.counted.set()

    def sum_of(self, outcomes: Iterable[tuple[str, str, str]]) -> int:
        """Each is a flow, a direction and an outcome."""
        with self._lock:
            return sum(self._totals.outcomes[each] for each in outcomes)

    def conflict(self, entity: str, kind: str) -> None:
        with self._lock:
            self._totals.conflicts[entity, kind] += 1
            self.updates += 1

    def webhook(self, system: str, status: int) -> None:
        with self._lock:
            self._totals.webhooks[system, status] += 1

    def note_receipt(self, system: str, status: int, now: float) -> None:
        with self._lock:
            if status < 400:
                self._receipts[system] = Receipts(now)
            else:
                last = self._receipts.get(system, Receipts())
                self._receipts[system] = Receipts(
                    last.accepted_at, last.refusals + 1, last.refused_since or now, now, status
                )

    def receipts(self) -> dict[str, list[float]]:
        with self._lock:
            return {system: list(each) for system, each in self._receipts.items()}

    def latency(self, flow: str, stage: str, seconds: Iterable[float], weight: int = 1) -> None:
        values = sorted(seconds)
        with self._lock:
            if (histogram := self._totals.latencies.get((flow, stage))) is None:
                histogram = self._totals.latencies[flow, stage] = Histogram()
            histogram.observe(values, weight)
            self.updates += 1

    def totals(self) -> Totals:
        """A copy."""
        with self._lock:
            now = self._totals
            latencies = {key: one.copy() for key, one in now.latencies.items()}
            return Totals(Counter(now.outcomes), Counter(now.conflicts), Counter(now.webhooks), latencies)
