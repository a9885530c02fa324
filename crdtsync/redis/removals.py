"""Commits the work of a script that only deletes, if it is too large for one batch.

The script's transaction is discarded, and the rows that it has removed are removed again in several batches. The
server's thread does nothing else meanwhile, so the node's Redis clients still see one step.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from itertools import pairwise
from typing import TYPE_CHECKING, Any

from crdtsync.datatypes import expiry
from crdtsync.datatypes.escrow import ACTOR_BYTES
from crdtsync.errors import CrdtsyncError, NotDurable
from crdtsync.kernels import CELL, LATEST, VALUES, latest_set, row_dead, row_kind, row_latest
from crdtsync.redis.database import Database
from crdtsync.rows.keys import name_of
from crdtsync.rows.packed import Row
from crdtsync.rows.txn import ROW_BYTES, remove_row

if TYPE_CHECKING:
    from crdtsync.storage.txn import Txn

PARTLY_REMOVED = "Some of it may have been removed; repeat the command to remove the rest."


class LargeRemoval(Exception):
    """It discards a transaction, and carries the result of its work and its tombstones."""

    def __init__(self, result: Any, tombstones: list[Row]) -> None:
        self.result, self.tombstones = result, tombstones


def tombstones_beyond(txn: Txn, batch_max: int) -> list[Row]:
    """Return the rows of a transaction if they are all tombstones, and too many for a batch. Otherwise return none."""
    rows = [(rowkey, image) for rowkey, image in txn.rows.items() if image is not None]
    is_large = sum(map(_size_of, rows)) > batch_max
    return rows if is_large and all(row_dead(image) for _, image in rows) else []


def remove_in_batches(database: Database, tombstones: list[Row]) -> None:
    """Raises NotDurable if it has taken effect in part, and any other error only if it has not."""
    # The deadlines go last, so that a crash leaves no data without its deadline.
    rows = sorted(tombstones, key=lambda row: row[0].startswith(expiry.HEAD))
    for number, part in enumerate(_parts(rows, database.batch_max // 4)):
        try:
            database.local.change(database.name, partial(_remove, database, part))
        except CrdtsyncError as error:
            if number == 0 and error.changed == CrdtsyncError.changed:
                raise
            raise NotDurable(error.message, hint=error.hint, changed=PARTLY_REMOVED) from error


def _size_of(row: Row) -> int:
    return len(row[0]) + len(row[1]) + ROW_BYTES


def _parts(rows: list[Row], size: int) -> Iterator[list[Row]]:
    """Yield parts of about `size` bytes. Only a large key is divided, and never between the cells of a counter."""
    start = used = 0
    for end, (row, (following, _)) in enumerate(pairwise(rows), 1):
        used += _size_of(row)
        if used < size or (row[1][0] == CELL and row[0][:-ACTOR_BYTES] == following[:-ACTOR_BYTES]):
            continue
        if used > 2 * size or name_of(row[0]) != name_of(following):
            yield rows[start:end]
            start, used = end, 0
    yield rows[start:]


def _remove(database: Database, tombstones: list[Row], txn: Txn) -> None:
    database.local.check_membership()
    txn.preload([rowkey for rowkey, _ in tombstones])
    for rowkey, tombstone in tombstones:
        image = txn.get(rowkey)
        if image is not None and not row_dead(image):
            remove_row(txn, rowkey, image)
        elif row_kind(tombstone) == LATEST:  # it wins over the writes that have not arrived yet
            stamp = txn.stamp(0 if image is None else row_latest(image)[0])
            txn.put(rowkey, latest_set(image, *txn.next_event(), stamp, None))
        elif row_kind(tombstone) == VALUES and rowkey.startswith(expiry.RESTARTS):
            expiry.put_tombstone(txn, rowkey)
