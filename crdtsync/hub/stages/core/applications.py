"""What the logs show of the applications that write beside the hub.  It lasts only while the hub runs."""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from itertools import combinations, filterfalse, groupby, islice
from operator import attrgetter

from crdtsync.hub.connector import Event
from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.spec import Flow
from crdtsync.support.clock import Clock

ACTIVE_SECONDS = 60.0  # for which a write or a lock of an application counts
SAMPLE_EVENTS = 100  # of each page
LEAD_MAX = 50  # transactions, after which an application's new order has replaced its old one


class Applications:
    """Knows where applications write, and in which order their transactions take the tables."""

    def __init__(self, flows: Iterable[Flow], clock: Clock) -> None:
        self._clock = clock
        self._readers = grouped((flow for flow in flows if flow.inbound), lambda flow: f"{flow.system}/{flow.resource}")
        self._active_at: dict[str, float] = {}  # by system
        self._leads: dict[tuple[str, str], int] = {}  # how much more often one entity came before another than after

    def note_events(self, system: str, events: Sequence[Event]) -> None:
        """Learn from a page of a database's log."""
        if sample := list(islice(filterfalse(attrgetter("own"), events), SAMPLE_EVENTS)):
            self.note_active(system)
        for transaction, changes in groupby(sample, attrgetter("transaction")):
            resources = dict.fromkeys(event.resource for event in changes) if transaction else ()
            entities = [flow.entity for name in resources for flow in self._readers.get(f"{system}/{name}", ())]
            for first, second in combinations(dict.fromkeys(entities), 2):
                lead = min(self._leads.get((first, second), 0) + 1, LEAD_MAX)
                self._leads[first, second], self._leads[second, first] = lead, -lead

    def note_active(self, system: str) -> None:
        self._active_at[system] = self._clock.monotonic()

    def is_active(self, system: str) -> bool:
        return self._clock.monotonic() < self._active_at.get(system, -math.inf) + ACTIVE_SECONDS

    def in_order(self, entities: Iterable[str]) -> list[str]:
        """Sort entities so that few transactions disagree.  Where none says anything, they keep their order."""
        rest, ordered = list(dict.fromkeys(entities)), []
        against = {entity: sum(self._lead(other, entity) for other in rest) for entity in rest}
        while rest:
            ordered.append(first := min(rest, key=against.__getitem__))
            rest.remove(first)
            for entity in rest:
                against[entity] -= self._lead(first, entity)
        return ordered

    def _lead(self, first: str, second: str) -> int:
        return max(self._leads.get((first, second), 0), 0)
