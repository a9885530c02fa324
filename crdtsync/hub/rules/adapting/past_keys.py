"""Remembers which key each row of a table had at each point of the log.

A row of stock holds its product's id.  A query for that id finds the present SKU, of which the hub knows nothing while
the change of SKU is further on in the log.
"""

from __future__ import annotations

import threading
from bisect import bisect_right
from collections.abc import Iterable
from typing import Any

from crdtsync.hub.connector import Event, Notes
from crdtsync.hub.kit.spelling import joined_key, key_text
from crdtsync.hub.spec import Lookup

KEYS_MAX = 32  # of one row.  The earlier ones serve a log that is read again, or that is behind a scan

History = list[list[Any]]  # of a row: each key with the version that first showed it, oldest first


class PastKeys:
    """Has the notes for the table in which a lookup finds its values."""

    def __init__(self, notes: Notes, lookup: Lookup) -> None:
        self._notes, self._lookup = notes, lookup
        self._lock = notes.shared("past keys", threading.Lock)  # the stream and a scan can note the same row

    def note(self, events: Iterable[Event]) -> None:
        """Take untranslated events of the log or of a scan.  Those of other tables are ignored."""
        table, id, column = self._lookup.table, self._lookup.id, self._lookup.value
        for event in events:
            if event.resource == table and event.version is not None and id in event.data and column in event.data:
                key = None if event.deleted else event.data[column]
                self._note(self._name(event.data[id]), event.version, key)

    def key_at(self, id: Any, version: float, present: Any) -> Any:
        """Return the key that a row had, or None if it had none.  That of an unknown row is its `present` one."""
        history: History | None = self._notes.get(self._name(id))
        return history[max(_count_until(history, version) - 1, 0)][1] if history else present

    def _note(self, name: str, version: float, key: Any) -> None:
        with self._lock:
            history: History = self._notes.get(name) or []
            place = _count_until(history, version)
            if not place or history[place - 1][1] != key:
                self._notes.put(name, [*history[:place], [version, key], *history[place:]][-KEYS_MAX:])

    def _name(self, id: Any) -> str:
        return f"keys of {joined_key([self._lookup.table, self._lookup.value, key_text(id).rstrip(' ')])}"


def _count_until(history: History, version: float) -> int:
    return bisect_right(history, version, key=lambda entry: entry[0])
