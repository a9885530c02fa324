"""Makes events of a resource's listings and of single reads."""

from __future__ import annotations

import time
from collections.abc import Sequence

from crdtsync.hub.connector import Event, Notes
from crdtsync.hub.connectors.http.paging import Listed
from crdtsync.hub.connectors.http.records import search
from crdtsync.hub.connectors.http.rest import shape
from crdtsync.hub.connectors.http.rest.pairs import Pairs
from crdtsync.hub.connectors.http.rest.resource import Reading, Resource, Unreadable
from crdtsync.hub.connectors.http.rest.values import with_value
from crdtsync.hub.kit import expressions
from crdtsync.hub.spec import Flow


class Reader:
    def __init__(self, resource: Resource, flows: Sequence[Flow], notes: Notes) -> None:
        self.resource, self._flow = resource, resource.flow
        self.pairs = Pairs(notes, self._flow) if shape.is_paired(self._flow) else None
        self.parents = [(path, Pairs(notes, parent)) for path, parent in shape.references(self._flow, flows)]
        self.has_listed_nothing = False  # in its last scan.  The hub then asks a person before it deletes

    def events(self, page: Listed) -> list[Event]:
        """Raises Unavailable."""
        return self._translated([self._identified(event) for event in self.resource.poller.events(page)])

    def event(self, reading: Reading) -> Event:
        """Raises Unavailable."""
        if reading.record is None:
            id = reading.id
            return Event(self._flow.resource, {}, deleted=True, time=reading.time, current=True, ref=id, aliases=[id])
        return self._translated([self._identified(self.resource.poller.event(reading.record, reading.time))])[0]

    def _identified(self, event: Event) -> Event:
        if (id := self.resource.id_of(event.data)) is not None:
            event.ref, event.aliases = id, [id]
        elif not event.error:
            event.error = f"The record has no `{self.resource.options.id_field}`. Set `id_field` to the API's own id."
        return event

    def _translated(self, events: list[Event]) -> list[Event]:
        """With the hub's keys in place of generated ids."""
        known = [event for event in events if event.ref is not None]
        for path, pairs in self.parents:
            ids = [(event, str(id)) for event in known if type(id := search(path, event.data)) in (int, str)]
            keys = pairs.keys_of({id: None for _, id in ids})
            for event, id in ids:
                event.data = with_value(event.data, expressions.plain_path(path) or (), keys[id])
        if self.pairs is not None:
            keys = self.pairs.keys_of({event.ref: event.data for event in known})
            id_path = expressions.plain_path(self.resource.options.id_field) or ()
            for event in known:
                event.data = with_value(event.data, id_path, keys[event.ref])
        return events

    def fetch(self, ids: Sequence[str], *, is_hint: bool = False) -> list[Event]:
        """It leaves out the absent records while the API shows none at all.  Raises Unavailable.

        `is_hint`: the ids are from webhooks, so they may be no ids of this resource.
        """
        resource = self.resource
        if resource.calls.read is None:
            readings = self._in_listing(ids)
        else:
            readings = [each for id in ids if (each := self._hinted(id) if is_hint else resource.read(id))]
        if any(each.record is None for each in readings) and not (self.has_listed_nothing or resource.shows_records()):
            readings = [each for each in readings if each.record is not None]
        return [self.event(each) for each in readings]

    def _hinted(self, id: str) -> Reading | None:
        """One odd id must not hold up the inbox.  What it stands for is left to polls and verification."""
        try:
            return self.resource.read(id)
        except Unreadable:
            return None

    def _in_listing(self, ids: Sequence[str]) -> list[Reading]:
        poller, wanted, found, absent_at = self.resource.poller, set(ids), {}, time.time()
        for number, (page, _) in enumerate(poller.pages(poller.url)):
            absent_at = absent_at if number else self.resource.time_of_absence(page.response, page.asked)
            for record in page.records:
                if (id := self.resource.id_of(record)) is not None and id in wanted:
                    found[id] = Reading(id, record, page.asked)
        return [found.get(id) or Reading(id, None, absent_at) for id in ids]
