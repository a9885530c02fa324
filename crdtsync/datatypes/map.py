"""Map: objects of any type under field names. The map itself has no row.

A field exists while it has a live row, and its value is that of the object in it. If concurrent writes left objects of
several types in a field, its value is a dict from type name to value.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import groupby

from crdtsync.datatypes import removal
from crdtsync.rows.keys import MAP, Place
from crdtsync.rows.packed import Row
from crdtsync.rows.txn import FIELD, Txn, Verb, first_live, remove_below

NAME = "map"
CODE = MAP


def remove(txn: Txn, place: Place, field: bytes) -> None:
    """Remove everything in a field (observed-remove). Creates no event if the field is absent."""
    remove_below(txn, place.field(field))


def delete_field(txn: Txn, place: Place, field: bytes) -> None:
    """Like `remove`, but raise KeyError if the field is absent."""
    if first_live(txn, place.field(field)) is None:
        raise KeyError(field.decode())
    remove(txn, place, field)


def by_field(rows: Sequence[Row], skip: int) -> Iterator[tuple[bytes, list[Row], int]]:
    """Group the rows of a map by field. Yields (field, its rows, offset of the type byte in their row keys)."""
    for field, below in groupby(rows, lambda row: row[0][skip : row[0].index(0, skip)]):
        yield field, list(below), skip + len(field) + 1


VERBS = (
    REMOVE := Verb("map.remove", remove, FIELD, writes=False, bulk=True),
    DELETE_FIELD := Verb("map.delete_field", delete_field, FIELD, writes=False, bulk=True),
    CLEAR := Verb("map.clear", removal.delete, writes=False, bulk=True),
)
