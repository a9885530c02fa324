"""Deleting a key, a field or an object: at once, or in steps when it has more rows than one batch may."""

from __future__ import annotations

from typing import Any

from crdtsync.datatypes import map, orset, pncounter
from crdtsync.errors import InvalidValue
from crdtsync.kernels import row_dead
from crdtsync.rows import values
from crdtsync.rows.keys import Place
from crdtsync.rows.txn import ROW_BYTES, SLICE, VALUE, Txn, Verb, bound_of, remove_below, remove_row

STEP_BYTES = 128 * 1024  # of tombstones that one step writes, about


def delete_step(txn: Txn, place: Place, payload: bytes) -> bytes | None:
    """Remove some rows behind a cursor (None: the beginning).  Returns the next cursor, or None at the end."""
    cursor = values.load(payload)
    if cursor is not None and type(cursor) is not bytes:
        raise InvalidValue("The argument of delete_step is None, or what the step before returned.", hint="")
    return remove_some(txn, place.prefix, cursor)


def remove_some(txn: Txn, prefix: bytes, cursor: bytes | None) -> bytes | None:
    """As `delete_step`, for the rows below a prefix."""
    rows, size = txn.scan(prefix, b"" if cursor is None else prefix + cursor, SLICE), 0
    budget = min(STEP_BYTES, bound_of(txn) // 2)
    for rowkey, image in rows:
        if not row_dead(image):
            remove_row(txn, rowkey, image)
            size += len(rowkey) + len(txn.get(rowkey) or b"") + ROW_BYTES
            if size > budget:
                return rowkey[len(prefix) :]
    return rows[-1][0][len(prefix) :] if len(rows) == SLICE else None


DELETE = Verb("delete", lambda txn, place, _: remove_below(txn, place.prefix), writes=False, bulk=True)
DELETE_STEP = Verb("delete_step", delete_step, VALUE, writes=False, bulk=True, returns=True)


def removed_by(verb: Verb, place: Place, argument: Any) -> Place | None:
    """The place that an operation empties, if that is all it does; DELETE_STEP there has the same effect."""
    if verb in (map.REMOVE, map.DELETE_FIELD):
        return place.slot(argument)
    return place if verb in (DELETE, map.CLEAR, orset.CLEAR, pncounter.RESET) else None
