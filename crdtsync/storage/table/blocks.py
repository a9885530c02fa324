"""Stores the databases `rows` and `log` in LMDB as blocks of adjacent entries. See kernels/pure/blocks.py.

A block's LMDB key is its upper bound, so the first LMDB key at or after a key leads to the block that holds it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

import lmdb

from crdtsync.kernels import Entries, block_head, blocks_merge
from crdtsync.kernels.pure.blocks import MISPLACED, SIZE_MAX
from crdtsync.storage.table.encoding import KEY_MAX, LOG, ROWS
from crdtsync.storage.table.kv import Pairs

PACKED = {ROWS: "row-blocks", LOG: "log-blocks"}  # the LMDB database of each; before format 2.0, it had the same name
LAST = b"\xff" * KEY_MAX  # the LMDB key of the last block, which has no upper bound
PAGE_HEADER = 24  # of LMDB 1, the larger one
SLICE = 2048  # most puts per kernel call, which bounds its memory and how long it holds the GIL
FULL = 0.9  # a block that is this full is not repacked with its neighbor, which would move all later bounds

Touched = Callable[[Iterable[bytes]], None]


class BadBlock(lmdb.Error):
    """A corrupt block. Readers treat it like a corrupt page."""


def block_size(env: lmdb.Environment) -> int:
    """Return the size of a block that fills one overflow page. LMDB can reuse any free page for it."""
    return min(int(env.stat()["psize"]) - PAGE_HEADER, SIZE_MAX)


class BlockWriter:
    """Applies one commit's changes to a database of blocks.

    It puts each LMDB key once: py-lmdb's verifier rejects a value that shrank within a transaction.
    """

    def __init__(self, txn: lmdb.Transaction, database: Any, size: int, touched: Touched | None = None) -> None:
        """`touched` is called with the LMDB keys that are about to be put or deleted."""
        self._txn, self._database, self._size, self._touched = txn, database, size, touched
        self._cursor = txn.cursor(database)
        # Consecutive new blocks with their upper bounds. The last bound is the key of a block that LMDB still has.
        self._held: Pairs = []

    def write(self, puts: Entries, deletes: Entries) -> None:
        """Apply sorted entries. Raises BadBlock, lmdb.Error."""
        if b"" in (puts.key(0), deletes.key(0)):
            raise lmdb.BadValsizeError("a key is empty")
        put = delete = 0
        try:
            while (key := _least(puts.key(put), deletes.key(delete))) is not None:
                high = self._hold(key)
                put_stop = puts.after(high) if high else len(puts)
                if put_stop > put + SLICE:
                    put_stop, high = put + SLICE, puts.key(put + SLICE - 1) or b""
                delete_stop = deletes.after(high) if high else len(deletes)
                blocks = [block for _, block in self._held]
                self._held = blocks_merge(blocks, puts, deletes, (put, put_stop, delete, delete_stop), self._size)
                put, delete = put_stop, delete_stop
            self._finish()
        except ValueError as error:
            raise BadBlock(str(error)) from error

    def _hold(self, key: bytes) -> bytes:
        """Store the blocks that are complete, and hold the one that `key` belongs to. Return the last upper bound."""
        held = self._held
        if held:
            done = next((at for at, (high, _) in enumerate(held) if not high or key <= high), len(held))
            if done < len(held):
                self._store(done)
                return held[-1][0]
        if not self._cursor.set_range(key[:KEY_MAX]):
            if self._cursor.first():
                raise BadBlock(MISPLACED)
            return b""
        low, high, block = self._read()
        if key <= low:
            raise BadBlock(MISPLACED)
        if held and low == held[-1][0] and len(held[-1][1]) < FULL * self._size:
            self._join(high, block)
        elif held and low == held[-1][0]:
            self._store(len(held))
            held.append((high, block))
        else:
            self._finish()
            held.append((high, block))
        return high

    def _read(self) -> tuple[bytes, bytes, bytes]:
        """Return the bounds of the block at the cursor, and the block."""
        key, block = map(bytes, self._cursor.item())
        low, high, _ = block_head(block)
        if key != (high or LAST):
            raise BadBlock(MISPLACED)
        return low, high, block

    def _join(self, high: bytes, block: bytes) -> None:
        """Hold the next block together with the last one, whose bound then disappears."""
        self._store(len(self._held) - 1)
        bound = self._held[0][0]
        if self._touched is not None:
            self._touched([bound])
        self._txn.delete(bound, b"", self._database)
        self._held.append((high, block))

    def _finish(self) -> None:
        """Store all held blocks. A last one that is empty, or fits into the next, is merged with that."""
        held = self._held
        if held and held[-1][0] and len(held[-1][1]) < self._size // 2:
            bound, last = held[-1]
            if not (self._cursor.set_key(bound) and self._cursor.next()):
                raise BadBlock(MISPLACED)
            _, high, block = self._read()
            if len(last) + len(block) <= self._size or not block_head(last)[2]:
                self._join(high, block)
                held[:] = blocks_merge([last, block], Entries(), Entries(), (0, 0, 0, 0), self._size)
        self._store(len(held))

    def _store(self, count: int) -> None:
        """Put the first `count` held blocks."""
        if count:
            pairs = [(high or LAST, block) for high, block in self._held[:count]]
            if self._touched is not None:
                self._touched([key for key, _ in pairs])
            self._cursor.putmulti(pairs)
            del self._held[:count]


def _least(one: bytes | None, other: bytes | None) -> bytes | None:
    return other if one is None or (other is not None and other < one) else one


def block_problem(txn: lmdb.Transaction, database: Any) -> str:
    """Return the first problem in a database of blocks, or "". The values inside have checksums of their own."""
    before, count = b"", 0
    for count, (key, block) in enumerate(txn.cursor(database), 1):
        try:
            low, high, _ = block_head(bytes(block))
        except ValueError as error:
            return f"{error} (block {count})"
        if low != before or key != (high or LAST):
            return f"{MISPLACED} (block {count})"
        before = high
    return f"{MISPLACED} (after block {count})" if before else ""
