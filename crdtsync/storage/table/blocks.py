"""Stores the databases `rows` and `log` in LMDB as blocks of adjacent entries. See kernels/pure/blocks.py.

A block's LMDB key is its upper bound, so the first LMDB key at or after a key leads to the block that holds it.
"""

from __future__ import annotations

import logging
from bisect import bisect_left
from collections import deque
from collections.abc import Callable
from itertools import repeat
from typing import Any

import lmdb

from crdtsync.kernels import Entries, block_head, blocks_merge
from crdtsync.kernels.pure.blocks import MISPLACED, SIZE_MAX
from crdtsync.storage.table.encoding import KEY_MAX, LOG, ROWS
from crdtsync.storage.table.flipped_bits import corrected
from crdtsync.storage.table.kv import Pairs

Correct = Callable[[bytes], bytes]
log = logging.getLogger("crdtsync.storage")
PACKED = {ROWS: "row-blocks", LOG: "log-blocks"}  # the LMDB database of each; before format 2.0, it had the same name
LAST = b"\xff" * KEY_MAX  # the LMDB key of the last block, which has no upper bound
PAGE_HEADER = 24  # of LMDB 1, the larger one
# The most puts, bytes of puts and adjacent blocks in one kernel call. They bound its memory, and are enough for it to
# release the GIL.
SLICE, SLICE_BYTES, RUN = 16384, 256 << 10, 64


class BadBlock(lmdb.Error):
    """A corrupt block. Readers treat it like a corrupt page."""


def block_size(env: lmdb.Environment) -> int:
    """Return the size of a block that fills one overflow page. LMDB can reuse any free page for it."""
    return min(int(env.stat()["psize"]) - PAGE_HEADER, SIZE_MAX)


def _verified(block: bytes, correct: Correct) -> tuple[bytes, bytes, bytes]:
    """Return a block's bounds and the block, which is corrected if necessary. Raises ValueError."""
    try:
        low, high, _ = block_head(block)
    except ValueError:
        block = correct(block)
        low, high, _ = block_head(block)
    return low, high, block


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


class BlockWriter:
    """Applies one commit's changes to a database of blocks. Adjacent blocks are repacked together, so they stay full.

    It puts each LMDB key once: py-lmdb's verifier rejects a value that shrank within a transaction.
    """

    def __init__(
        self, txn: lmdb.Transaction, database: Any, size: int, puts: Entries, deletes: Entries, correct: Correct = bytes
    ) -> None:
        """`puts` and `deletes` must be sorted."""
        self._txn, self._database, self._size, self._cursor = txn, database, size, txn.cursor(database)
        self._puts, self._deletes, self._correct = puts, deletes, correct
        self._put = self._delete = 0  # how many of each have been applied
        self._held: Pairs = []  # adjacent blocks that have yet to be stored, with their upper bounds
        self._stale: set[bytes] = set()  # LMDB keys that were read and have not been put again
        self._written: list[bytes] = []

    def write(self) -> list[bytes]:
        """Apply the changes, and return the LMDB keys that were put or deleted. Raises BadBlock, lmdb.Error."""
        puts, deletes, held = self._puts, self._deletes, self._held
        key = _least(puts.key(0), deletes.key(0))
        if key == b"":
            raise lmdb.BadValsizeError("a key is empty")
        try:
            while key is not None:
                low, high, block = self._find(key)
                if held and low != held[-1][0]:
                    self._finish_run()
                elif len(held) >= RUN or (held and len(block) > self._size):
                    self._apply()
                    self._store(len(held) - 1)
                held.append((high, block))
                self._stale.add(high or LAST)
                key = _least(puts.key(puts.after(high)), deletes.key(deletes.after(high))) if high else None
            if held:
                self._finish_run()
        except ValueError as error:
            raise BadBlock(str(error)) from error
        stale = sorted(self._stale)
        deque(map(self._txn.delete, stale, repeat(b""), repeat(self._database)), maxlen=0)
        return self._written + stale

    def _find(self, key: bytes) -> tuple[bytes, bytes, bytes]:
        """Return the bounds of the block that a key belongs to, and the block."""
        if self._cursor.set_range(key[:KEY_MAX]):
            found = self._read()
            if found[0] < key and (not found[1] or key <= found[1]):
                return found
        elif not self._cursor.first():  # a new database
            return b"", b"", blocks_merge([], self._puts, self._deletes, (0, 0, 0, 0), self._size)[0][1]
        raise BadBlock(MISPLACED)

    def _read(self) -> tuple[bytes, bytes, bytes]:
        key, block = map(bytes, self._cursor.item())
        low, high, block = _verified(block, self._correct)
        if key != (high or LAST):
            raise BadBlock(MISPLACED)
        return low, high, block

    def _apply(self) -> None:
        """Apply all changes that belong to the held blocks. At least the last block stays held."""
        puts, deletes, held = self._puts, self._deletes, self._held
        high = held[-1][0]
        put_stop, delete_stop = (puts.after(high), deletes.after(high)) if high else (len(puts), len(deletes))
        while (stop := puts.reach(self._put, min(self._put + SLICE, put_stop), SLICE_BYTES)) < put_stop:
            last = puts.key(stop - 1) or b""
            self._merge(stop, deletes.after(last))
            self._store(bisect_left(held, (last,), hi=len(held) - 1))
        self._merge(put_stop, delete_stop)

    def _merge(self, put_stop: int, delete_stop: int) -> None:
        blocks, spans = [block for _, block in self._held], (self._put, put_stop, self._delete, delete_stop)
        self._held[:] = blocks_merge(blocks, self._puts, self._deletes, spans, self._size)
        self._put, self._delete = put_stop, delete_stop

    def _finish_run(self) -> None:
        """Change and store the held blocks. A last one that is empty, or fits into the next, is merged with that."""
        self._apply()
        bound, last = self._held[-1]
        if bound and len(last) < self._size // 2:
            if not (self._cursor.set_key(bound) and self._cursor.next()):
                raise BadBlock(MISPLACED)
            _, high, block = self._read()
            if len(last) + len(block) <= self._size or not block_head(last)[2]:
                self._store(len(self._held) - 1)
                self._held.append((high, block))
                self._merge(self._put, self._delete)
        self._store(len(self._held))

    def _store(self, count: int) -> None:
        """Put the first `count` held blocks."""
        pairs = [(high or LAST, block) for high, block in self._held[:count]]
        self._cursor.putmulti(pairs)
        keys = [key for key, _ in pairs]
        self._written += keys
        self._stale.difference_update(keys)
        del self._held[:count]


def _least(one: bytes | None, other: bytes | None) -> bytes | None:
    return other if one is None or (other is not None and other < one) else one


def block_problem(txn: lmdb.Transaction, database: Any, correct: Correct) -> str:
    """Return the first problem in a database of blocks, or "". The values inside have checksums of their own."""
    before, count = b"", 0
    for count, (key, block) in enumerate(txn.cursor(database), 1):
        try:
            low, high, _ = _verified(bytes(block), correct)
        except ValueError as error:
            return f"{error} (block {count})"
        if low != before or key != (high or LAST):
            return f"{MISPLACED} (block {count})"
        before = high
    return f"{MISPLACED} (after block {count})" if before else ""
