"""Notices two records of an API that have the same key, as two contacts can have one email address.

They would overwrite each other in the hub, and the deletion of one would take the other's row.  So the record that the
hub has seen first owns the key, and the other is a dead letter for as long as the owner has it.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from crdtsync.hub.connector import Event, Notes
from crdtsync.hub.connectors.http.rest import refs
from crdtsync.hub.connectors.http.rest.finder import values_in
from crdtsync.hub.connectors.http.rest.resource import Resource, Unreadable
from crdtsync.hub.connectors.http.rest.values import Record


class UnstoredNotes(Notes):
    """For a command, which sees the hub's owners but may have no right to change its state."""

    def __init__(self, stored: Notes) -> None:
        super().__init__()
        self._stored = stored

    def get(self, name: str) -> Any:
        return self._values[name] if name in self._values else self._stored.get(name)


class Owners:
    def __init__(self, resource: Resource, notes: Notes) -> None:
        self._resource, self._flow, self._notes = resource, resource.flow, notes

    def check(self, events: Sequence[Event]) -> None:
        """Give an error to each event whose key another record owns.  Raises Unavailable."""
        present = {each.ref: each.data for each in events if not each.error}
        for event in events:
            if event.error or not (name := self._name_of(event.data)):
                continue
            owner = self._notes.get(name)
            if (
                owner is None
                or refs.id_in(owner) == refs.id_in(event.ref)
                or not self._still_owns(owner, name, present)
            ):
                self.claim(event.data, event.ref)
                continue
            event.error = (
                f"The records {refs.id_in(owner)} and {refs.id_in(event.ref)} of {self._flow.system} have the same "
                f"`{'` and `'.join(self._flow.key_paths)}`, so only the first is kept in step. Change or delete one of "
                "the two there. If this letter is left then, drop it."
            )

    def claim(self, record: Record, ref: str) -> None:
        if (name := self._name_of(record)) and self._notes.get(name) != ref:
            self._notes.put(name, ref)

    def release(self, record: Record) -> None:
        if name := self._name_of(record):
            self._notes.put(name, None)

    def _name_of(self, record: Record) -> str:
        """Return the name of the note about a record's key, or "" if the flow does not take the record."""
        values = values_in(record, self._flow.key_paths) if self._resource.is_taken(record) else None
        return f"owners/{self._flow.entity}/{self._flow.resource}/{values!r}" if values else ""

    def _still_owns(self, owner: str, name: str, present: dict[str, Record]) -> bool:
        resource, record = self._resource, present.get(owner)
        if record is None:
            try:  # a single read would also find a record that has left the listing
                reading = resource.read_in_listing([owner])[0] if resource.options.may_filter else None
                record = (reading or resource.read_anyhow(owner)).record
            except Unreadable:
                return False
        return record is not None and self._name_of(record) == name
