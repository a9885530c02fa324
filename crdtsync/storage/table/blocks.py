"""Stores the databases `rows` and `log` in LMDB as blocks of adjacent entries.

See blocks.pxi and block_writer.pxi in native/.

A commit repacks adjacent blocks together, so dense changes leave full pages. A scattered commit splits blocks evenly
instead, unless the remainder is under an eighth of a page: large remainders would multiply LMDB's leaves, so that each
new record would copy a leaf as well as a block.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable
from itertools import repeat
from typing import Any

import lmdb

from crdtsync.kernels import Entries, block_head, blocks_write
from crdtsync.storage.table.block_layout import SIZE_MAX
from crdtsync.storage.table.encoding import KEY_MAX, LOG, ROWS
from crdtsync.storage.table.flipped_bits import corrected

log = logging.getLogger("crdtsync.storage")
PACKED = {ROWS: "row-blocks", LOG: "log-blocks"}  # the LMDB database of each; before format 2.0, it had the same name
PAGE_HEADER = 24  # of LMDB 1, the larger one
# The most puts, bytes of puts and adjacent blocks that are merged at once. They bound the memory, and are enough to
# release the GIL.
SLICE, SLICE_BYTES, RUN = 16384, 256 << 10, 64
LAST = b"\xff" * KEY_MAX  # the LMDB key of the last block, which has no upper bound
MISPLACED = "a block of entries is missing or out of place"

Correct = Callable[[bytes], bytes]  # returns what to read instead of a corrupt block


class BadBlock(lmdb.Error):
    """A corrupt block. Readers treat it like a corrupt page."""


def block_size(env: lmdb.Environment) -> int:
    """Return the size of a block that fills one overflow page. LMDB can reuse any free page for it."""
    return min(int(env.stat()["psize"]) - PAGE_HEADER, SIZE_MAX)


class Corrections:
    """The blocks of one database in which readers have corrected a flipped bit, until a commit rewrites them."""

    def __init__(self, path: str, count: Callable[[], None]) -> None:
        self._path, self._count = path, count
        self._pending: dict[bytes, bytes] = {}  # by LMDB key: the corrupt block

    def correct(self, block: bytes) -> bytes:
        """Return a corrupt block corrected, or unchanged if that is not possible. Any thread may call this."""
        fixed = corrected(block)
        try:
            key = block_head(fixed)[1] or LAST
        except ValueError:
            return block
        if self._pending.get(key) != block:
            self._pending[key] = block
            self._count()
            log.warning("%s: corrected a flipped bit in a block. Check this machine's disk and memory.", self._path)
        return fixed

    def rewrite(self, txn: lmdb.Transaction, database: Any) -> list[bytes]:
        """Put the corrected blocks that a commit has not replaced anyway, and return their LMDB keys."""
        keys = []
        for key in list(self._pending):
            block = self._pending.pop(key)
            if txn.get(key, db=database) == block:
                txn.put(key, corrected(block), db=database)
                keys.append(key)
        return keys


def write_blocks(
    txn: lmdb.Transaction, database: Any, size: int, puts: Entries, deletes: Entries, correct: Correct = bytes
) -> list[bytes]:
    """Apply sorted changes, and return the LMDB keys that were put or deleted. Raises BadBlock, lmdb.Error."""
    if b"" in (puts.key(0), deletes.key(0)):
        raise lmdb.BadValsizeError("a key is empty")
    try:
        written, stale = blocks_write(txn.cursor(database), puts, deletes, (size, SLICE, SLICE_BYTES, RUN), correct)
    except ValueError as error:
        raise BadBlock(str(error)) from error
    deque(map(txn.delete, stale, repeat(b""), repeat(database)), maxlen=0)
    return written + stale


def block_problem(txn: lmdb.Transaction, database: Any, correct: Correct) -> str:
    """Return the first problem in a database of blocks, or "". The values inside have checksums of their own."""
    before, count = b"", 0
    for count, (key, block) in enumerate(txn.cursor(database), 1):
        try:
            low, high, _ = _corrected_head(bytes(block), correct)
        except ValueError as error:
            return f"{error} (block {count})"
        if low != before or key != (high or LAST):
            return f"{MISPLACED} (block {count})"
        before = high
    return f"{MISPLACED} (after block {count})" if before else ""


def _corrected_head(block: bytes, correct: Correct) -> tuple[bytes, bytes, int]:
    try:
        return block_head(block)
    except ValueError:
        return block_head(correct(block))
