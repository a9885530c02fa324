"""Postpones the deletions that a restored hub reads again, until it has read the log to its end.

The hub has carried most of them out long ago, and the row may be back since, with new children.  To repeat such a
deletion would destroy that row in the other systems.  So only a deletion that is a row's last event counts.  If the row
comes back, the record lives on as after an insert that replaces a row, and its counters move by the difference.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Event
from crdtsync.hub.mapping.pages import Arrival, Reading
from crdtsync.hub.records.work import Work
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import Version
from crdtsync.hub.store.state import State

POSTPONED = state.ROOT + "postponed-deletions/"  # + digest of flow/key: a `Deletion`


class Deletion(NamedTuple):
    version: Version
    time: float
    is_own: bool
    transaction: str


def _prefix(flow: str) -> str:
    return f"{POSTPONED}{state.digest(flow)[:12]}/"


def drop_leftovers(store: State, flows: Iterable[str]) -> None:
    """Remove the deletions of all other flows, which the hub no longer reads."""
    kept = tuple(map(_prefix, flows))
    store.rows.delete_all([key for key in store.bucket.keys(POSTPONED) if not key.startswith(kept)])


class OldDeletions:
    """Keeps the postponed deletions of one flow.  They are stored with the log's position."""

    def __init__(self, route: Route) -> None:
        self._route, self.prefix = route, _prefix(route.flow.name)

    def postpone(self, work: Work, key: str, arrival: Arrival) -> None:
        event = arrival.event
        work.late[self.prefix + key] = list(Deletion(arrival.version, arrival.time, event.own, event.transaction))

    def withdraw(self, work: Work, key: str, later: Reading) -> Reading | None:
        """End the deletion under a key at which a row has appeared since.  Return it if that is another row."""
        if (stored := work.get(self.prefix + key)) is None or later.arrival.version <= Deletion(*stored).version:
            return None
        work.late[self.prefix + key] = None
        if later.old_key in (None, key):
            return None
        deletion = Deletion(*stored)
        # The original of the hub's own deletion may be in a lost log.  Its move to this key shows that there was one.
        deletion = deletion._replace(is_own=deletion.is_own and not later.arrival.event.own)
        event, origin = self._event(key, deletion), later.arrival.origin
        return Reading(
            Arrival(event, origin, deletion.time, deletion.version, later.arrival.correlation), later.flow, key
        )

    def remaining(self, store: State) -> Iterator[tuple[str, Event]]:
        """Yield each deletion as an event, with the key of its row in the store."""
        return ((self.prefix + key, self._event(key, Deletion(*row))) for key, row in store.rows.items(self.prefix))

    def _event(self, key: str, deletion: Deletion) -> Event:
        return Event(
            self._route.flow.resource,
            self._route.mapper.key_data(key),
            deleted=True,
            time=deletion.time,
            version=deletion.version,
            own=deletion.is_own,
            type="delete",
            transaction=deletion.transaction,
        )
