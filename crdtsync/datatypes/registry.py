"""The registry of data types (by name and by type byte) and of operations (by name).

Reading a map's value needs every type, so that is here too.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import groupby
from typing import Any

from crdtsync.datatypes import (
    bounded,
    conditions,
    cursor,
    decimalcounter,
    entries,
    expiry,
    flag,
    gcounter,
    gset,
    ledger,
    lwwregister,
    map,
    mvregister,
    orset,
    pncounter,
    ranked,
    reservations,
    retirement,
    rights,
    sortedset,
    uploads,
)
from crdtsync.datatypes.record import Records, single
from crdtsync.datatypes.removal import DELETE as DELETE
from crdtsync.datatypes.removal import DELETE_STEP
from crdtsync.datatypes.typeinfo import TypeInfo as TypeInfo
from crdtsync.errors import InvalidValue
from crdtsync.kernels import name_prefix, row_dead
from crdtsync.rows.keys import NAME_MAX, Place, check_name
from crdtsync.rows.packed import Row


def map_value(rows: Sequence[Row], skip: int) -> dict[str, Any]:
    """Return a map as a dict: {field: value}, or {field: {type name: value}} where a field has several types."""
    plain = {}
    for field, below, start in map.by_field([row for row in rows if not row_dead(row[1])], skip):
        plain[field.decode()] = single(values_by_type(below, start))
    return plain


def values_by_type(rows: Sequence[Row], start: int) -> dict[str, Any]:
    """Return {type name: value} for the objects whose type byte is at offset `start` of their row keys."""
    return {
        TYPES[code].name: TYPES[code].plain(list(below), start + 1)
        for code, below in groupby(rows, lambda row: row[0][start : start + 1])
    }


TYPES: dict[bytes, TypeInfo] = {}
RECORDS = Records(TYPES)
_ALL = (
    cursor.TYPE,
    flag.TYPE,
    gcounter.TYPE,
    gset.TYPE,
    lwwregister.TYPE._replace(verbs=(*lwwregister.VERBS, RECORDS.assign)),
    TypeInfo(map.NAME, map.CODE, (*map.VERBS, *RECORDS.map_verbs), map_value, map_value),
    mvregister.TYPE,
    orset.TYPE,
    pncounter.TYPE,
    ranked.RANKED.type,
    ranked.MAX.type,
    ranked.MIN.type,
    ranked.FWW.type,
    ledger.TYPE,
    bounded.TYPE,
    decimalcounter.TYPE,
    sortedset.TYPE,
    reservations.TYPE,
    rights.TYPE,
    expiry.TYPE,
    retirement.TYPE,
    uploads.TYPE,
)
TYPES.update((info.code, info) for info in _ALL)
BY_NAME = {info.name: info for info in _ALL if not info.system}  # the types that users can name
TYPE_NAMES = {code: info.name for code, info in TYPES.items()}
# These are valid for any place, typed or not.
UNTYPED = {verb.name: verb for verb in (DELETE, DELETE_STEP, expiry.EXPIRE, *entries.VERBS, *conditions.VERBS)}
VERBS = {verb.name: verb for info in BY_NAME.values() for verb in info.verbs} | UNTYPED


def everything_under(key: str, type: str | None = None) -> Place:
    """Return the place at which `DELETE` removes all objects of a key, or only the one of `type`.

    Raises InvalidKey or InvalidValue.
    """
    if type is None and (prefix := name_prefix(key, b"", NAME_MAX)) is not None:
        return Place(key, (), b"", prefix, ())
    text = check_name(key)
    key, prefix = text.decode(), text + b"\0"  # a plain str, also for a subclass
    if type is None:
        return Place(key, (), b"", prefix, ())
    if type not in BY_NAME:
        raise InvalidValue(f"There is no type {type!r}.", hint=f"Types are {', '.join(sorted(BY_NAME))}.")
    code = BY_NAME[type].code
    return Place(key, (), code, prefix + code, ())
