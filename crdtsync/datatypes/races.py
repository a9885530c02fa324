"""Tells a hub what a program has done to a record without knowing of the hub's own write.

The record's map does not show that. A register keeps only the later of two concurrent writes, and a deletion leaves the
fields that it has not seen. So a deletion leaves a mark, and the node at which the two sides meet writes a *note*.
`storage/sync/races.py` finds those meetings, and `hub/stages/merge/races.py` reads the notes and deletes them.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from hashlib import sha256
from typing import NamedTuple

from crdtsync.datatypes import lwwregister
from crdtsync.rows import keys, values
from crdtsync.rows.hub_keys import HUB_RACES, entity_of
from crdtsync.rows.txn import Txn, first_live

DELETED = "~deleted"  # a field that never has a value. Its tombstone says that the whole record was deleted
_MARK = keys.top("k", keys.MAP).inside(DELETED, lwwregister.CODE).prefix[1:]  # the end of its row key


class Write(NamedTuple):
    """A write to a register in a record's map."""

    path: tuple[str, ...]  # the field, and the fields of nested maps
    ms: int
    payload: bytes | None  # None has removed the value


def is_hubs_field(get: Callable[[bytes], bytes | None], rowkey: bytes) -> bool:
    """Return whether a row is a register in the map of a hub's record. `get` looks up a row."""
    if entity_of(get, rowkey) is None:
        return False
    parsed = keys.parse(rowkey)
    return bool(parsed.fields) and parsed.code == lwwregister.CODE


def mark_deletion(txn: Txn, place: keys.Place) -> None:
    """Leave the tombstone of `DELETED` if the place, which is about to be emptied, is a hub's record."""
    is_record = not place.fields and place.code in (b"", keys.MAP) and entity_of(txn.get, place.prefix) is not None
    record = keys.top(place.name, keys.MAP) if is_record else None
    if record is not None and first_live(txn, record.prefix) is not None:
        lwwregister.write(txn, record.inside(DELETED, lwwregister.CODE), None)


def is_deletion_mark(get: Callable[[bytes], bytes | None], rowkey: bytes) -> bool:
    return rowkey.endswith(_MARK) and entity_of(get, rowkey) is not None


def note(txn: Txn, record: str, writes: Sequence[Write], merged: bytes | None = None) -> None:
    """Note one side's writes. `merged` is the encoded merged state of that side, if a hub has written there too.

    Every node gives the note of the same writes the same name. Each value has a row of its own, so it fits any size and
    depth.
    """
    about = values.encode([record, [[list(each.path), each.ms, each.payload is not None] for each in writes]])
    name = f"{HUB_RACES}{sha256(record.encode()).hexdigest()[:16]}/{sha256(about).hexdigest()[:16]}"
    rows = {name: about, f"{name}=": merged} | {f"{name}={at}": each.payload for at, each in enumerate(writes)}
    for row, payload in rows.items():
        if payload is not None:
            lwwregister.write(txn, keys.top(row, lwwregister.CODE), payload)
