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
from itertools import accumulate, pairwise
from typing import Any

from crdtsync.kernels.pure.entries import Entries

HEAD = struct.Struct("<IH")  # crc, number of entries
FIXED = HEAD.size + 3 * 2  # bytes of a block besides its strings and the offsets of its entries
KEY_MAX = 511
SIZE_MIN, SIZE_MAX = 256, 32768  # of the size that blocks are filled to; offsets have 16 bits
MALFORMED = "a block of entries fails its checksum"
MISPLACED = "a block of entries is missing or out of place"
DISORDERED = "a block's keys are out of order"

Pair = tuple[bytes, bytes]


def _strings(block: bytes) -> list[bytes]:
    """Split a block into its strings. Raises ValueError."""
    crc, count = HEAD.unpack_from(block) if len(block) >= FIXED else (0, 0)
    if len(block) < FIXED + 4 * count:
        raise ValueError(MALFORMED)
    offsets = [*struct.unpack_from(f"<{3 + 2 * count}H", block, HEAD.size), len(block)]
    if (
        offsets[0] != FIXED + 4 * count
        or offsets != sorted(offsets)
        or crc != zlib.crc32(block[4 : offsets[3 + count]])
    ):
        raise ValueError(MALFORMED)
    return [block[start:end] for start, end in pairwise(offsets)]


def decode_block(block: bytes) -> tuple[bytes, bytes, list[Pair]]:
    """Return the bounds and the entries of a block. Raises ValueError."""
    low, high, prefix, *rest = _strings(block)
    count = len(rest) // 2
    return low, high, [(prefix + suffix, value) for suffix, value in zip(rest[:count], rest[count:], strict=True)]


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
    low, high, _, *rest = _strings(block)
    return low, high, len(rest) // 2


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
    for number, block in enumerate(blocks):
        start, end, pairs = decode_block(block)
        if number and (start != high or not high):
            raise ValueError(MISPLACED)
        low, high = low if number else start, end
        old += pairs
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

    def __init__(self, cursor: Any, closed: tuple[bytearray, bytearray], fault: Callable[[str], Exception]) -> None:
        """`cursor` is py-lmdb's. One of the two `closed` bytes must be set before its transaction or file is closed.

        `fault` returns the exception to raise for a problem.
        """
        if len(closed[0]) != 1 or len(closed[1]) != 1:
            raise ValueError("each flag must be one byte")
        self._cursor, self._closed, self._fault = cursor, closed, fault
        self._low = self._high = b""
        self._pairs: list[Pair] | None = None
        self._at = 0
        self._stop: bytes | None = None

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a key, or None. It moves the cursor."""
        found = self._seek(key)[self._at : self._at + 1]
        return found[0][1] if found and found[0][0] == key else None

    def set_range(self, start: bytes, stop: bytes | None = None) -> bool:
        """Move to the first key with start <= key < stop, and return whether there is one."""
        self._seek(start)
        self._stop = stop
        return self._current() is not None

    def key(self) -> bytes:
        """Return the current key, or b"" at the end."""
        pair = self._current()
        return b"" if pair is None else pair[0]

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

    def _holds(self, key: bytes) -> bool:
        return (not self._low or key > self._low) and (not self._high or key <= self._high)

    def _seek(self, key: bytes) -> list[Pair]:
        self._check_open()
        pairs = self._pairs
        if pairs is None or not self._holds(key):
            self._pairs = None
            if self._cursor.set_range(key if len(key) <= KEY_MAX else key[:KEY_MAX]):
                pairs = self._load()
                if len(key) > KEY_MAX and self._high == key[:KEY_MAX]:
                    pairs = self._load_next()
            elif self._cursor.first():
                raise self._fault(MISPLACED)
            else:
                self._low, self._high, pairs = b"", b"", []
            if not self._holds(key):
                raise self._fault(MISPLACED)
        self._pairs, self._at = pairs, bisect_left(pairs, (key,))
        return pairs

    def _load(self) -> list[Pair]:
        view = self._cursor.value()
        self._check_open()
        try:
            self._low, self._high, pairs = decode_block(bytes(view))
        except ValueError:
            raise self._fault(MALFORMED) from None
        return pairs

    def _load_next(self) -> list[Pair]:
        high, self._pairs = self._high, None
        if not self._cursor.next():
            raise self._fault(MISPLACED)
        pairs = self._load()
        if self._low != high:
            raise self._fault(MISPLACED)
        return pairs

    def _current(self) -> Pair | None:
        self._check_open()
        while self._pairs is not None and self._at == len(self._pairs):
            if not self._high or (self._stop is not None and self._stop <= self._high):
                return None
            self._pairs, self._at = self._load_next(), 0
        if self._pairs is None or (self._stop is not None and self._pairs[self._at][0] >= self._stop):
            return None
        return self._pairs[self._at]
