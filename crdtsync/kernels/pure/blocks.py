"""Blocks: adjacent entries of the row table, packed into one LMDB value.

    u32 crc; u16 n; (3 + 2n) x u16 offset; low; high; prefix; n key suffixes; n values

Each offset is where one of the strings starts. A string ends where the next one starts, and the last at the end of the
block. The crc covers everything between itself and the values, which have checksums of their own.

A block holds all keys with low < key <= high. An empty `low` or `high` is no bound. Each block's `low` is the `high` of
the one before it, so a lookup that arrives at the wrong block notices that, and does not report a key as missing.
"""

from __future__ import annotations

import struct
import zlib
from bisect import bisect_left
from collections.abc import Callable
from contextlib import suppress
from itertools import accumulate, pairwise
from typing import Any

from crdtsync.kernels.pure.entries import Entries
from crdtsync.kernels.pure.table import table_read

HEAD = struct.Struct("<IH")  # crc, number of entries
FIXED = HEAD.size + 3 * 2  # bytes of a block besides its strings and the offsets of its entries
KEY_MAX = 511
SIZE_MIN, SIZE_MAX = 256, 32768  # of the size that blocks are filled to; offsets have 16 bits
MALFORMED = "a block of entries fails its checksum"
MISPLACED = "a block of entries is missing or out of place"
DISORDERED = "a block's keys are out of order"

Pair = tuple[bytes, bytes]


class Block:
    """A verified block. Its entries are sliced on demand, since a lookup needs only a few."""

    def __init__(self, data: bytes) -> None:
        """Raises ValueError."""
        crc, count = HEAD.unpack_from(data) if len(data) >= FIXED else (0, 0)
        if len(data) < FIXED + 4 * count:
            raise ValueError(MALFORMED)
        at = [*struct.unpack_from(f"<{3 + 2 * count}H", data, HEAD.size), len(data)]
        if at[0] != FIXED + 4 * count or at != sorted(at) or crc != zlib.crc32(data[4 : at[3 + count]]):
            raise ValueError(MALFORMED)
        self._data, self._at, self.count = data, at, count
        self.low, self.high, self._prefix = data[at[0] : at[1]], data[at[1] : at[2]], data[at[2] : at[3]]

    def holds(self, key: bytes) -> bool:
        """Return whether a key is within the bounds."""
        return (not self.low or key > self.low) and (not self.high or key <= self.high)

    def key(self, number: int) -> bytes:
        return self._prefix + self._data[self._at[3 + number] : self._at[4 + number]]

    def value(self, number: int) -> bytes:
        return self._data[self._at[3 + self.count + number] : self._at[4 + self.count + number]]

    def pairs(self) -> list[Pair]:
        return [(self.key(number), self.value(number)) for number in range(self.count)]


def _shared(one: bytes, other: bytes) -> bytes:
    """Return the common prefix of two keys."""
    size = min(len(one), len(other))
    different = int.from_bytes(one[:size]) ^ int.from_bytes(other[:size])
    return one[: size - (different.bit_length() + 7) // 8]


def _encode(low: bytes, high: bytes, pairs: list[Pair]) -> bytes:
    prefix = _shared(pairs[0][0], pairs[-1][0]) if pairs else b""
    strings = [low, high, prefix, *(key[len(prefix) :] for key, _ in pairs), *(value for _, value in pairs)]
    offsets = accumulate(map(len, strings[:-1]), initial=FIXED + 4 * len(pairs))
    covered = struct.pack(f"<{1 + len(strings)}H", len(pairs), *offsets) + b"".join(strings[: 3 + len(pairs)])
    return struct.pack("<I", zlib.crc32(covered)) + covered + b"".join(strings[3 + len(pairs) :])


def block_head(block: bytes) -> tuple[bytes, bytes, int]:
    """Verify a block. Return its bounds and its number of entries. Raises ValueError."""
    held = Block(block)
    return held.low, held.high, held.count


def blocks_merge(
    blocks: list[bytes], puts: Entries, deletes: Entries, spans: tuple[int, int, int, int], size: int
) -> list[Pair]:
    """Apply changes to consecutive blocks. Return (high, block) for the blocks that replace them, at least one.

    `spans` gives the start and stop index in `puts` and then in `deletes`, which are both sorted. Deletes come first,
    and the last put of a key wins. Without `blocks`, the result is a new database. Each block is filled up to `size`
    bytes, which only a block with a single entry exceeds. Raises ValueError.
    """
    if not SIZE_MIN <= size <= SIZE_MAX:
        raise ValueError("the size of a block is out of range")
    low = high = b""
    old: list[Pair] = []
    for number, block in enumerate(map(Block, blocks)):
        if number and (block.low != high or not high):
            raise ValueError(MISPLACED)
        low, high = low if number else block.low, block.high
        old += block.pairs()
    if len(low) > KEY_MAX or len(high) > KEY_MAX or any(one[0] >= other[0] for one, other in pairwise(old)):
        raise ValueError(DISORDERED)
    held = dict(old)
    for key, _ in deletes.pairs(*spans[2:]):
        held.pop(key, None)
    held.update(puts.pairs(*spans[:2]))
    if any(len(key) > KEY_MAX or key <= low or (high and key > high) for key in held):
        raise ValueError(DISORDERED)
    return _pack(low, high, sorted(held.items()), size)


def _pack(low: bytes, high: bytes, pairs: list[Pair], size: int) -> list[Pair]:
    packed: list[Pair] = []
    first = total = 0
    for number, (key, value) in enumerate(pairs):
        total += 4 + len(key) + len(value)
        bound = high if number == len(pairs) - 1 else key
        saved = (number - first) * len(_shared(pairs[first][0], key))
        if number > first and FIXED + len(low) + len(bound) + total - saved > size:
            last = pairs[number - 1][0]
            packed.append((last, _encode(low, last, pairs[first:number])))
            low, first, total = last, number, 4 + len(key) + len(value)
    return [*packed, (high, _encode(low, high, pairs[first:]))]


class BlockCursor:
    """Reads the entries of a database of blocks, with the method names of py-lmdb's cursor.

    It keeps the last block that it read, so nearby keys cost no call to LMDB. The compiled class reads that block in
    LMDB's mapping, without a copy.
    """

    def __init__(
        self,
        cursor: Any,
        closed: tuple[bytearray, bytearray],
        fault: Callable[[str], Exception],
        correct: Callable[[bytes], bytes] = bytes,
    ) -> None:
        """`cursor` is py-lmdb's. One of the two `closed` bytes must be set before its transaction or file is closed.

        `fault` returns the exception to raise for a problem. `correct` returns what to read instead of a corrupt block.
        """
        if len(closed[0]) != 1 or len(closed[1]) != 1:
            raise ValueError("each flag must be one byte")
        self._cursor, self._closed, self._fault, self._correct = cursor, closed, fault, correct
        self._block: Block | None = None
        self._at = 0
        self._stop: bytes | None = None

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a key, or None. It moves the cursor."""
        block = self._seek(key)
        return block.value(self._at) if self._at < block.count and block.key(self._at) == key else None

    def set_range(self, start: bytes, stop: bytes | None = None) -> bool:
        """Move to the first key with start <= key < stop, and return whether there is one."""
        self._seek(start)
        self._stop = stop
        return self._current() is not None

    def key(self) -> bytes:
        """Return the current key, or b"" at the end."""
        pair = self._current()
        return b"" if pair is None else pair[0]

    def rows(self, most: int, size: int, key_max: int) -> list[Pair]:
        """Move over up to `most` entries, stopping once they total `size` bytes, and return them decoded as rows.

        Like `table_read`, it stops at an entry that is corrupt, or whose key has `key_max` bytes or more.
        """
        rows: list[Pair] = []
        while len(rows) < most and size > 0 and (pair := self._current()) is not None:
            if not table_read([pair], min(key_max, KEY_MAX + 1), rows):
                break
            self._at += 1
            size -= len(pair[0]) + len(pair[1])
        return rows

    def iternext(self) -> BlockCursor:
        """Return an iterator over the pairs from the current one on, which is the cursor itself."""
        return self

    def __iter__(self) -> BlockCursor:
        return self

    def __next__(self) -> Pair:
        pair = self._current()
        if pair is None:
            raise StopIteration
        self._at += 1
        return pair

    def _check_open(self) -> None:
        if self._closed[0][0] or self._closed[1][0]:
            raise self._fault("its snapshot is closed")

    def _seek(self, key: bytes) -> Block:
        self._check_open()
        block = self._block
        if block is None or not block.holds(key):
            self._block = None
            if self._cursor.set_range(key[:KEY_MAX]):
                block = self._load()
                if len(key) > KEY_MAX and block.high == key[:KEY_MAX]:
                    block = self._load_next(block)
            elif self._cursor.first():
                raise self._fault(MISPLACED)
            else:
                block = Block(_encode(b"", b"", []))
            if not block.holds(key):
                raise self._fault(MISPLACED)
        self._block, self._at = block, bisect_left(range(block.count), key, key=block.key)
        return block

    def _load(self) -> Block:
        data = next(map(bytes, iter(self._cursor.value, None)))  # copied before another thread can unmap it
        with suppress(ValueError):
            return Block(data)
        data = bytes(self._correct(data))
        try:
            return Block(data)
        except ValueError:
            raise self._fault(MALFORMED) from None

    def _load_next(self, before: Block) -> Block:
        self._block = None
        if not self._cursor.next() or (block := self._load()).low != before.high:
            raise self._fault(MISPLACED)
        return block

    def _current(self) -> Pair | None:
        self._check_open()
        while (block := self._block) is not None and self._at == block.count:
            if not block.high or (self._stop is not None and self._stop <= block.high):
                return None
            self._block, self._at = self._load_next(block), 0
        if block is None:
            return None
        key = block.key(self._at)
        return (key, block.value(self._at)) if self._stop is None or key < self._stop else None
