"""Applies one commit's changes to an LMDB database of blocks. See blocks.py for the blocks themselves.

A block's LMDB key is its upper bound, so the first LMDB key at or after a key leads to the block that holds it.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable
from typing import Any

from crdtsync.kernels.pure.blocks import MISPLACED, SIZE_MIN, Pair, block_head, blocks_merge
from crdtsync.kernels.pure.entries import Entries
from crdtsync.kernels.pure.packed_entries import KEY_MAX, item_keys, item_of_put

LAST = b"\xff" * KEY_MAX  # the LMDB key of the last block, which has no upper bound
# Runs of adjacent blocks after which a commit counts as scattered. One with fewer may append, so blocks stay full.
SCATTERED_RUNS = 64
EVEN_PERCENT = 54  # of two blocks' bytes, the limit for each when they are evened out; above half, so that two suffice
Correct = Callable[[bytes], bytes]  # returns what to read instead of a corrupt block


def blocks_write(
    cursor: Any, puts: Entries, deletes: Entries, limits: tuple[int, int, int, int], correct: Correct
) -> tuple[list[bytes], list[bytes]]:
    """Apply sorted changes through py-lmdb's cursor. Return the LMDB keys that were put, and those to be deleted.

    Adjacent blocks are repacked together, so they stay full. Each LMDB key is put once: py-lmdb's verifier rejects a
    value that shrank within a transaction.

    `limits` has the size that blocks are filled to, and then the most puts, bytes of puts and adjacent blocks that are
    merged at once. Raises ValueError for a corrupt block, and what the cursor raises.
    """
    return _BlockWriter(cursor, puts, deletes, limits, correct).write()


def verified(block: bytes, correct: Correct) -> tuple[bytes, bytes, bytes]:
    """Return a block's bounds and the block, which is corrected if necessary. Raises ValueError."""
    try:
        low, high, _ = block_head(block)
    except ValueError:
        block = correct(block)
        low, high, _ = block_head(block)
    return low, high, block


class _BlockWriter:
    """One call of `blocks_write`."""

    def __init__(
        self, cursor: Any, puts: Entries, deletes: Entries, limits: tuple[int, int, int, int], correct: Correct
    ) -> None:
        self._cursor, self._puts, self._deletes, self._correct = cursor, puts, deletes, correct
        self._size, self._slice_puts, self._slice_bytes, self._run_blocks = limits
        self._put = self._delete = 0  # how many of each have been applied
        self._runs = 0  # of adjacent blocks that have been finished
        self._held: list[Pair] = []  # adjacent blocks that have yet to be stored, with their upper bounds
        self._stale: set[bytes] = set()  # LMDB keys that were read and have not been put again
        self._written: list[bytes] = []

    def write(self) -> tuple[list[bytes], list[bytes]]:
        puts, deletes, held = self._puts, self._deletes, self._held
        key = _least(_first_key(puts, 0), deletes.key(0))
        while key is not None:
            is_begun = bool(held) and key <= held[-1][0]  # a packed put reaches from the held blocks into the next
            low, high, block = self._read_next(held[-1][0]) if is_begun else self._find(key)
            if held and low != held[-1][0]:
                self._finish_run()
            elif held and not is_begun and (len(held) >= self._run_blocks or len(block) > self._size):
                self._apply()
                self._store(len(held) - 1)
            held.append((high, block))
            self._stale.add(high or LAST)
            key = _least(_first_key(puts, puts.after(high)), deletes.key(deletes.after(high))) if high else None
        if held:
            self._finish_run()
        return self._written, sorted(self._stale)

    def _find(self, key: bytes) -> tuple[bytes, bytes, bytes]:
        """Return the bounds of the block that a key belongs to, and the block."""
        if self._cursor.set_range(key[:KEY_MAX]):
            found = self._read()
            if found[0] < key and (not found[1] or key <= found[1]):
                return found
        elif not self._cursor.first():  # a new database
            return b"", b"", blocks_merge([], self._puts, self._deletes, (0, 0, 0, 0), self._size)[0][1]
        raise ValueError(MISPLACED)

    def _read_next(self, bound: bytes) -> tuple[bytes, bytes, bytes]:
        """Like `_find`, for the block after the one with this upper bound."""
        if not (self._cursor.set_key(bound) and self._cursor.next()) or (found := self._read())[0] != bound:
            raise ValueError(MISPLACED)
        return found

    def _read(self) -> tuple[bytes, bytes, bytes]:
        key, block = map(bytes, self._cursor.item())
        low, high, block = verified(block, self._correct)
        if key != (high or LAST):
            raise ValueError(MISPLACED)
        return low, high, block

    def _apply(self) -> None:
        """Apply all changes that belong to the held blocks. At least the last block stays held."""
        puts, deletes, held = self._puts, self._deletes, self._held
        high = held[-1][0]
        put_stop, delete_stop = (puts.after(high), deletes.after(high)) if high else (len(puts), len(deletes))
        most, size = self._slice_puts, self._slice_bytes
        while (stop := puts.reach(self._put, min(self._put + most, put_stop), size)) < put_stop:
            last = puts.key(stop - 1) or b""
            self._merge(stop, deletes.after(last), self._size)
            self._store(bisect_left(held, (last,), hi=len(held) - 1))
        self._merge(put_stop, delete_stop, self._size)

    def _merge(self, put_stop: int, delete_stop: int, size: int) -> None:
        blocks, spans = [block for _, block in self._held], (self._put, put_stop, self._delete, delete_stop)
        self._held[:] = blocks_merge(blocks, self._puts, self._deletes, spans, size)
        self._put, self._delete = put_stop, delete_stop

    def _finish_run(self) -> None:
        """Change and store the held blocks. A small last one is evened out, or merged with the next if it fits."""
        self._apply()
        bound, last = self._held[-1]
        is_small = bool(bound) and len(last) < self._size // 2
        self._runs += 1
        if is_small and self._runs > SCATTERED_RUNS and len(self._held) > 1 and len(last) >= self._size // 8:
            self._even_out()
        elif is_small:
            _, high, block = self._read_next(bound)
            if len(last) + len(block) <= self._size or not block_head(last)[2]:
                self._store(len(self._held) - 1)
                self._held.append((high, block))
                self._merge(self._put, self._delete, self._size)
        self._store(len(self._held))

    def _even_out(self) -> None:
        """Repack the last two blocks into about equal ones.

        LMDB stores a block of under half a page in its leaf. Many such blocks multiply the leaves, and a scattered
        commit then copies one for nearly every block that it changes.
        """
        self._store(len(self._held) - 2)
        both = sum(len(block) for _, block in self._held)
        self._merge(self._put, self._delete, max(min(both * EVEN_PERCENT // 100, self._size), SIZE_MIN))

    def _store(self, count: int) -> None:
        """Put the first `count` held blocks."""
        for high, block in self._held[:count]:
            key = high or LAST
            self._cursor.put(key, block)
            self._written.append(key)
            self._stale.discard(key)
        del self._held[:count]


def _first_key(puts: Entries, number: int) -> bytes | None:
    """Return the first key that a put stands for, or None if there is no such put."""
    return next((item_keys(item_of_put(*pair))[0] for pair in puts.pairs(number, number + 1)), None)


def _least(one: bytes | None, other: bytes | None) -> bytes | None:
    return other if one is None or (other is not None and other < one) else one
