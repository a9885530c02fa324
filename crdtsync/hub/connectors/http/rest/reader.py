"""Makes events of a resource's listings and of single reads."""

from __future__ import annotations

from collections.abc import Sequence

from crdtsync.hub.connector import Event, Notes
from crdtsync.hub.connectors.directions import is_two_way
from crdtsync.hub.connectors.http.paging import Listed
from crdtsync.hub.connectors.http.records import search
from crdtsync.hub.connectors.http.rest import absence, refs, shape
from crdtsync.hub.connectors.http.rest.owners import Owners, UnstoredNotes
from crdtsync.hub.connectors.http.rest.pairs import Pairs
from crdtsync.hub.connectors.http.rest.resource import Reading, Resource, Unreadable
from crdtsync.hub.connectors.http.rest.reused_ids import ReusedIds
from crdtsync.hub.connectors.http.rest.values import Record, with_value
from crdtsync.hub.kit import expressions
from crdtsync.hub.spec import Flow


class Reader:
    def __init__(self, resource: Resource, flows: Sequence[Flow], notes: Notes, *, is_hub: bool) -> None:
        self.resource, self._flow = resource, resource.flow
        self.pairs = Pairs(notes, self._flow) if shape.is_paired(self._flow) else None
        self.parents = [(path, Pairs(notes, parent)) for path, parent in shape.references(self._flow, flows)]
        owners = Owners(resource, notes if is_hub else UnstoredNotes(notes))
        self.owners = owners if shape.needs_unique_keys(self._flow, flows) else None
        self.is_scan_in_doubt = False  # the last one.  Verification then asks a person before it deletes
        self._references, self._is_read = shape.reference_paths(self._flow), is_two_way(self._flow, flows)
        self.reused_ids = ReusedIds(self._flow, notes if is_hub else UnstoredNotes(notes))

    def events(self, page: Listed) -> list[Event]:
        """Raises Unavailable."""
        return self._checked([self._identified(event) for event in self.resource.poller.events(page)])

    def event(self, reading: Reading) -> Event:
        """For a record that the hub writes, which therefore owns its key.  Raises Unavailable."""
        event = self._event(reading)
        if self.owners is not None and reading.record is not None and not event.error:
            self.owners.claim(reading.record, event.ref)
        if reading.record is not None and not event.error:
            self.reused_ids.accept(event.ref, reading.record)
        return self._translated([event])[0]

    def _event(self, reading: Reading) -> Event:
        if reading.record is None:
            ref = reading.ref
            return Event(self._flow.resource, {}, deleted=True, time=reading.time, current=True, ref=ref, aliases=[ref])
        return self._identified(self.resource.poller.event(reading.record, reading.time))

    def _identified(self, event: Event) -> Event:
        resource, options = self.resource, self.resource.options
        if (ref := resource.ref_of(event.data)) is not None:
            event.ref, event.aliases = ref, [ref]
        elif resource.own_id_of(event.data) is not None:
            event.error = f"The record has no `{options.parent_field}`. Give `list` the parent's placeholder."
        elif not event.error:
            event.error = f"The record has no `{options.id_field}`. Set `id_field` to the API's own id."
        return event

    def _checked(self, events: list[Event]) -> list[Event]:
        if self.owners is not None:
            self.owners.check([event for event in events if not event.deleted])
        self.reused_ids.check(events)
        return self._translated(events)

    def with_null_references(self, record: Record) -> Record:
        """Many APIs show a reference that is not set as an empty text, or as 0."""
        translated = dict(self.parents)
        for expression, path in self._references.items():
            value, pairs = search(expression, record), translated.get(expression)
            if value == "" or (refs.text_of(value) == "0" and pairs is not None and pairs.key_of("0") is None):
                record = with_value(record, path, None)
        return record

    def _translated(self, events: list[Event]) -> list[Event]:
        """With the hub's keys in place of generated ids."""
        known = [event for event in events if event.ref is not None and event.data]
        for event in known:
            event.data = self.with_null_references(event.data)
        for path, pairs in self.parents:
            ids = [(event, id) for event in known if (id := refs.text_of(search(path, event.data))) is not None]
            if self._is_read:
                keys = pairs.keys_of({id: None for _, id in ids})
            else:  # the answer to a write must give no key to a parent that the hub may yet find by `unique`
                keys = {id: pairs.key_of(id) or id for _, id in ids}
            for event, id in ids:
                event.data = with_value(event.data, expressions.plain_path(path) or (), keys[id])
        if self.pairs is not None:
            keys = self.pairs.keys_of({event.ref: None if event.deleted else event.data for event in known})
            id_path = expressions.plain_path(self.resource.options.id_field) or ()
            for event in known:
                event.data = with_value(event.data, id_path, keys[event.ref])
        return events

    def fetch(self, wanted: Sequence[str], *, is_hint: bool = False) -> list[Event]:
        """It leaves out the records whose absence cannot be believed.  Raises Unavailable.

        `is_hint`: the refs are ids from webhooks, so they may be no ids of this resource.
        """
        readings = self._read(wanted, is_hint=is_hint)
        doubted = [each.ref for each in readings if each.record is None and not each.is_replaced]
        events = {each.ref: self._event(each) for each in readings if each.record is not None or each.is_replaced}
        if doubted and (absence.login_works(self.resource, is_read=True) or (self.is_scan_in_doubt and not is_hint)):
            events |= {each.ref: self._event(each) for each in self._read(doubted, is_hint=is_hint)}
        return self._checked([events[ref] for ref in dict.fromkeys(wanted) if ref in events])

    def _read(self, wanted: Sequence[str], *, is_hint: bool) -> list[Reading]:
        if self.resource.calls.read is None:
            return self.resource.read_in_listing(list(wanted))
        read = self._hinted if is_hint else self.resource.read
        answers = [(each, self.resource.api.login_number) for ref in wanted if (each := read(ref))]
        for reading, login in answers:  # after the last, so that one proof serves all
            self.resource.require_login(reading, login)
        return [reading for reading, _ in answers]

    def _hinted(self, id: str) -> Reading | None:
        """One odd id must not hold up the inbox.  What it stands for is left to polls and verification."""
        try:
            return self.resource.read(id)
        except Unreadable:
            return None
