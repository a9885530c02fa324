"""Reads the store's notes of the programs' writes that were concurrent with the hub's own write of the same field.

The record's map keeps only one of the two.  The node at which they meet notes the program's; see `datatypes/races.py`.
"""

from __future__ import annotations

from collections.abc import Iterator
from hashlib import sha256
from typing import Any, NamedTuple

from crdtsync.hub.store.state import State

RACES = "~hub/races/"  # as in rows/hub_keys.py, which the hub may not import
VALUE = "="  # ends the name of the row that has a note's value


class Race(NamedTuple):
    row: str  # the note's
    record: str  # such as `product:A-1`
    field: str
    time: float
    value: Any

    @property
    def rows(self) -> tuple[str, str]:
        return self.row, self.row + VALUE


def races_of(store: State, record: str = "") -> Iterator[Race]:
    """Yield the notes about a record, or about all."""
    prefix = record and f"{sha256(store.names.stored_name(record).encode()).hexdigest()[:16]}/"
    for row in (each for each in store.bucket.keys(RACES + prefix) if not each.endswith(VALUE)):
        if (about := store.bucket.lwwregister(row).value) is not None:
            name, field, ms = about
            yield Race(row, name, field, ms / 1000, store.bucket.lwwregister(row + VALUE).value)
