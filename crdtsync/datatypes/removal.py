"""Deletion of a key, a field or an object: atomically, or in steps if it is too large for one batch."""

from __future__ import annotations

from itertools import pairwise

from crdtsync.datatypes import races
from crdtsync.datatypes.escrow import ACTOR_BYTES
from crdtsync.errors import InvalidValue
from crdtsync.kernels import CELL, row_dead
from crdtsync.rows import values
from crdtsync.rows.keys import Place
from crdtsync.rows.packed import Row
from crdtsync.rows.txn import ROW_BYTES, SLICE, VALUE, Txn, Verb, remove_below, remove_row, size_limit

STEP_BYTES = 128 * 1024  # approximate size of the tombstones that one step writes


def delete(txn: Txn, place: Place, nothing: None) -> None:
    """Remove everything at a place (observed-remove)."""
    races.mark_deletion(txn, place)
    remove_below(txn, place.prefix)


def delete_step(txn: Txn, place: Place, payload: bytes) -> bytes | None:
    """Remove some rows after a cursor (None to start). Returns the next cursor, or None when done."""
    cursor = values.load(payload)
    if cursor is not None and type(cursor) is not bytes:
        raise InvalidValue("The argument of delete_step must be None or the previous step's result.", hint="")
    return remove_some(txn, place.prefix, cursor)


def remove_some(txn: Txn, prefix: bytes, cursor: bytes | None) -> bytes | None:
    """Like `delete_step`, for the rows under a prefix."""
    rows, size = txn.scan(prefix, b"" if cursor is None else prefix + cursor, SLICE), 0
    budget = min(STEP_BYTES, size_limit(txn) // 2)
    ends = _step_ends(rows)
    for at, (rowkey, image) in enumerate(rows[: max(ends, default=-1) + 1]):
        if not row_dead(image):
            remove_row(txn, rowkey, image)
            size += len(rowkey) + len(txn.get(rowkey) or b"") + ROW_BYTES
        if size > (budget if at in ends else 1.5 * budget):
            return rowkey[len(prefix) :]
    return rows[max(ends)][0][len(prefix) :] if len(rows) == SLICE else None


def _step_ends(rows: list[Row]) -> set[int]:
    """Return the positions after which a step may end: not within a counter, unless that fills the slice.

    A fold moves amounts between a counter's cells, so it is exact only against a reset of all of them.
    """
    ends = {
        at
        for at, ((rowkey, image), (following, _)) in enumerate(pairwise(rows))
        if image[0] != CELL or rowkey[:-ACTOR_BYTES] != following[:-ACTOR_BYTES]
    }
    if rows and (len(rows) < SLICE or rows[-1][1][0] != CELL or not ends):
        ends.add(len(rows) - 1)
    return ends


DELETE = Verb("delete", delete, writes=False, bulk=True)
DELETE_STEP = Verb("delete_step", delete_step, VALUE, writes=False, bulk=True, returns=True)
