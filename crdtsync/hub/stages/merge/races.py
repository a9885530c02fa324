"""Reads the store's notes of the programs' writes that were concurrent with the hub's own write to the same record.

The record's map does not show those.  The node at which they meet notes them; see `datatypes/races.py`.
"""

from __future__ import annotations

from collections.abc import Iterator
from copy import deepcopy
from hashlib import sha256
from itertools import groupby
from typing import Any, NamedTuple

from crdtsync.hub.store.state import State

RACES = "~hub/races/"  # as in rows/hub_keys.py, which the hub may not import
DELETED = "~deleted"  # as in datatypes/races.py: a removal of this field is the deletion of the record
PART = "="  # follows a note's name in the names of its other rows


class Write(NamedTuple):
    path: list[str]  # within the field; empty unless that is a nested map
    is_removal: bool
    value: Any


class Race(NamedTuple):
    """One side's change of a field."""

    field: str
    time: float
    writes: list[Write]

    def value(self, earlier: Any) -> Any:
        """Return the field's value at that side.  `earlier` is the nested map that a program has last written."""
        whole = next((write for write in self.writes if not write.path), None)
        if whole is not None and not whole.is_removal:
            return whole.value
        value = deepcopy(earlier) if whole is None and isinstance(earlier, dict) else {}
        for write in sorted(self.writes, key=lambda write: not write.is_removal):
            if write.path:
                _apply(value, write, write.path)
        return value or None


class Note(NamedTuple):
    record: str  # such as `product:A-1`
    races: list[Race]
    merged: bytes | None  # the side's merged row, if a hub has written there too; empty if that has removed the row
    rows: list[str]  # the note's own


def notes_of(store: State, record: str = "") -> Iterator[Note]:
    """Yield the notes about a record, or about all."""
    register = store.bucket.lwwregister
    prefix = record and f"{sha256(store.names.stored_name(record).encode()).hexdigest()[:16]}/"
    for row in (each for each in store.bucket.keys(RACES + prefix) if PART not in each):
        if (about := register(row).value) is None:
            continue
        name, entries = about
        races, rows = [], [f"{row}{PART}{at}" for at in range(len(entries))]
        for field, some in groupby(zip(entries, rows, strict=True), lambda each: each[0][0][0]):
            found = [(ms, Write(path[1:], not is_set, register(key).value)) for (path, ms, is_set), key in some]
            races.append(Race(field, max(ms for ms, _ in found) / 1000, [write for _, write in found]))
        yield Note(store.names.whole_name(name), races, register(row + PART).value, [row, row + PART, *rows])


def _apply(value: dict[str, Any], write: Write, path: list[str]) -> None:
    """A nested map exists only while it has a field."""
    name, *rest = path
    if rest:
        inner = value[name] if isinstance(value.get(name), dict) else {}
        _apply(inner, write, rest)
        if inner:
            value[name] = inner
        elif value.get(name) is inner:
            del value[name]
    elif write.is_removal:
        value.pop(name, None)
    else:
        value[name] = write.value
