"""Restores the UPDATE with which the hub has moved a row to a key in another partition.

The log shows it as a DELETE and an INSERT, and the first would pass for the application's deletion of the record.  The
same goes for the rows that ON UPDATE CASCADE takes along.  Only the transactions of `renames.py` are looked at.
"""

from __future__ import annotations

from typing import Any

from crdtsync.hub.connector import Event
from crdtsync.hub.connectors.postgres.pgoutput import Decoder
from crdtsync.hub.connectors.postgres.rows import Source

KeyParts = set[tuple[str, str]]  # the old and the new text of each part of a key that has changed


class PartitionMoves:
    def __init__(self, decoder: Decoder) -> None:
        self._decoder = decoder
        self._changed: dict[str, KeyParts] = {}  # what the hub itself has changed, by transaction

    def join(self) -> list[int]:
        """Join the halves among the decoder's events.  Return the indexes of deletions whose insert may yet come."""
        decoder = self._decoder
        if not decoder.old_keys:
            return []
        sources = {source.resource: source for source in decoder.sources if source.splits_moves}
        deletions: dict[tuple[str, str, bool], Event] = {}
        joined = set()
        for event in (each for each in decoder.events if each.transaction in decoder.old_keys):
            source, group = sources.get(event.resource), (event.transaction, event.resource, event.own)
            if source and event.deleted:
                deletions[group] = event
            elif source and event.type == "insert" and group in deletions:
                deletion = deletions.pop(group)
                if event.own or self._is_cascade(source, deletion, event):
                    _make_update(source, deletion, event)
                    joined.add(id(deletion))
            if event.own and event.previous:
                self._changed.setdefault(event.transaction, set()).update(_changed_parts(event.previous, event))
        decoder.events = [event for event in decoder.events if id(event) not in joined]
        self._forget_committed()
        waiting = {id(event) for event in deletions.values() if event.transaction in decoder.old_keys}
        return [index for index, event in enumerate(decoder.events) if id(event) in waiting]

    def _is_cascade(self, source: Source, deletion: Event, insert: Event) -> bool:
        parts = _changed_parts(_key_of(source, deletion), insert)
        return bool(parts) and parts <= self._changed.get(insert.transaction, set())

    def _forget_committed(self) -> None:
        decoder = self._decoder
        for transaction in list(decoder.old_keys):
            if not (decoder.in_transaction and transaction == decoder.transaction_id):
                del decoder.old_keys[transaction]
                self._changed.pop(transaction, None)


def _key_of(source: Source, event: Event) -> dict[str, Any]:
    return {name: event.data[name] for name in source.keys if name in event.data}


def _changed_parts(previous: dict[str, Any], event: Event) -> KeyParts:
    return {(str(old), str(event.data[name])) for name, old in previous.items() if event.data.get(name, old) != old}


def _make_update(source: Source, deletion: Event, insert: Event) -> None:
    """Turn the insert into the event that a change of key within one partition would have had."""
    insert.type, insert.old, insert.current = "update", source.old_values(deletion.data), False
    insert.previous = None
    if _changed_parts(previous := _key_of(source, deletion), insert):
        insert.previous, insert.replaces = previous, source.always_unique
