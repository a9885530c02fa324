"""Blocks: adjacent entries of the row table, packed into one LMDB value.

    u32 crc; u16 n; (3 + 2n) x u16 offset; shapes; low; high; prefix; n key suffixes; n values

Each offset is where one of the strings starts. A string ends where the next one starts, and the last at the end of the
block. The crc covers everything between itself and the values, which have checksums of their own.

`shapes` is empty unless the block has a packed entry (see packed_entries.py). It then has n x u16, the offset of each
entry's shape or 0, and each distinct shape once, after its length as u16. Only this module sees packed entries: a merge
packs the entries that it adds, and unpacks those among which a change falls, and a cursor reads them unpacked.

A block holds all keys with low < key <= high. An empty `low` or `high` is no bound. Each block's `low` is the `high` of
the one before it, so a lookup that arrives at the wrong block notices that, and does not report a key as missing.
"""

from __future__ import annotations

import struct
import zlib
from bisect import bisect_left, bisect_right
from collections.abc import Callable
from contextlib import suppress
from itertools import accumulate, pairwise
from operator import itemgetter
from typing import Any

from crdtsync.kernels.pure.columns import PASSED_MAX, rows_newer
from crdtsync.kernels.pure.entries import Entries
from crdtsync.kernels.pure.packed_entries import (
    KEY_MAX,
    MALFORMED,
    ROW_KEY_MAX,
    Item,
    item_keys,
    item_of_put,
    item_pairs,
    items_pack,
)
from crdtsync.kernels.pure.record_chunks import listing_reach, record_of
from crdtsync.kernels.pure.table import PREFIX, table_read

HEAD = struct.Struct("<IH")  # crc, number of entries
FIXED = HEAD.size + 3 * 2  # bytes of a block besides its strings and the offsets of its entries
SIZE_MIN, SIZE_MAX = 256, 32768  # of the size that blocks are filled to; offsets have 16 bits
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
        if at[0] < FIXED + 4 * count or at != sorted(at) or crc != zlib.crc32(data[4 : at[3 + count]]):
            raise ValueError(MALFORMED)
        self._data, self._at, self.count = data, at, count
        self._shapes = _shapes(data[: at[0]], count)
        self.low, self.high, self._prefix = data[at[0] : at[1]], data[at[1] : at[2]], data[at[2] : at[3]]

    def holds(self, key: bytes) -> bool:
        """Return whether a key is within the bounds."""
        return (not self.low or key > self.low) and (not self.high or key <= self.high)

    def key(self, number: int) -> bytes:
        return self._prefix + self._data[self._at[3 + number] : self._at[4 + number]]

    def item(self, number: int) -> Item:
        value = self._data[self._at[3 + self.count + number] : self._at[4 + self.count + number]]
        return Item(self.key(number), value, self._shapes[number] if self._shapes else b"")

    def pairs(self) -> list[Pair]:
        """Return all entries, unpacked. Raises ValueError."""
        return [pair for number in range(self.count) for pair in item_pairs(self.item(number))]


def _shapes(head: bytes, count: int) -> list[bytes]:
    """Return each entry's shape, or [] if none is packed. `head` is the block up to its strings. Raises ValueError."""
    first = FIXED + 6 * count
    if len(head) == FIXED + 4 * count:
        return []
    if len(head) < first:
        raise ValueError(MALFORMED)
    places = struct.unpack_from(f"<{count}H", head, FIXED + 4 * count)
    shapes = {at: shape_at(head, at) for at in set(places)}
    if any(at and (at < first or not shape) for at, shape in shapes.items()):
        raise ValueError(MALFORMED)
    return [shapes[at] for at in places]


def shape_at(head: bytes, at: int) -> bytes:
    """Return the shape at an offset, or b"" if there is none."""
    end = at + 2 + int.from_bytes(head[at : at + 2], "little")
    return head[at + 2 : end] if at and end <= len(head) else b""


def _shared(one: bytes, other: bytes) -> bytes:
    """Return the common prefix of two keys."""
    size = min(len(one), len(other))
    different = int.from_bytes(one[:size]) ^ int.from_bytes(other[:size])
    return one[: size - (different.bit_length() + 7) // 8]


def _encode(low: bytes, high: bytes, items: list[Item]) -> bytes:
    prefix, shapes = _shared(items[0].key, items[-1].key) if items else b"", _encode_shapes(items)
    strings = [low, high, prefix, *(item.key[len(prefix) :] for item in items), *(item.value for item in items)]
    offsets = accumulate(map(len, strings[:-1]), initial=FIXED + 4 * len(items) + len(shapes))
    covered = struct.pack(f"<{1 + len(strings)}H", len(items), *offsets) + shapes + b"".join(strings[: 3 + len(items)])
    return struct.pack("<I", zlib.crc32(covered)) + covered + b"".join(strings[3 + len(items) :])


def _encode_shapes(items: list[Item]) -> bytes:
    places, shapes = {b"": 0}, b""
    for item in items:
        if item.shape not in places:
            places[item.shape] = FIXED + 6 * len(items) + len(shapes)
            shapes += struct.pack("<H", len(item.shape)) + item.shape
    return shapes and struct.pack(f"<{len(items)}H", *(places[item.shape] for item in items)) + shapes


def block_head(block: bytes) -> tuple[bytes, bytes, int]:
    """Verify a block. Return its bounds and its number of entries, of which a packed one is one. Raises ValueError."""
    held = Block(block)
    return held.low, held.high, held.count


def blocks_merge(
    blocks: list[bytes], puts: Entries, deletes: Entries, spans: tuple[int, int, int, int], size: int
) -> list[Pair]:
    """Apply changes to consecutive blocks. Return (high, block) for the blocks that replace them, at least one.

    `spans` gives the start and stop index in `puts` and then in `deletes`, which are both sorted. Deletes come first,
    and the last put of a key wins. Without `blocks`, the result is a new database. Each block is filled up to `size`
    bytes, which only a block with a single entry, or with none and long bounds, exceeds. Raises ValueError.
    """
    if not SIZE_MIN <= size <= SIZE_MAX:
        raise ValueError("the size of a block is out of range")
    low = high = b""
    old: list[Item] = []
    for number, block in enumerate(map(Block, blocks)):
        if number and (block.low != high or not high):
            raise ValueError(MISPLACED)
        low, high = low if number else block.low, block.high
        old += map(block.item, range(block.count))
    if len(low) > KEY_MAX or len(high) > KEY_MAX or any(one.key >= other.key for one, other in pairwise(old)):
        raise ValueError(DISORDERED)
    added = [item_of_put(*pair) for pair in puts.pairs(*spans[:2])]
    items = _changed(old, added, [key for key, _ in deletes.pairs(*spans[2:])])
    if any(len(item.key) > KEY_MAX or (high and item.key > high) for item in items):
        raise ValueError(DISORDERED)
    if items and item_keys(items[0])[0] <= low:
        raise ValueError(DISORDERED)
    return _pack(low, high, items, size)


def _changed(old: list[Item], puts: list[Item], deletes: list[bytes]) -> list[Item]:
    """Return the items after the changes, in order."""
    ranges = sorted([(key, key) for key in deletes] + [(item_keys(item)[0], item.key) for item in puts])
    reached = list(accumulate((last for _, last in ranges), max))  # the highest key of the ranges so far
    held: list[Item] = []
    fresh, gone = {item.key for item in puts}, set(deletes)
    for item in old:
        begun = bisect_right(ranges, item.key, key=itemgetter(0)) if item.shape else 0
        if begun and reached[begun - 1] >= item_keys(item)[0]:
            held += _unpacked([item])
            fresh.update(item_keys(item))
        else:
            held.append(item)
    held = sorted([item for item in held if item.key not in gone] + puts, key=itemgetter(0))
    if any(one.key >= item_keys(other)[0] for one, other in pairwise(held) if one.shape or other.shape):
        if not any(item.shape for item in puts):
            raise ValueError(DISORDERED)
        return _changed(old, _unpacked(puts), deletes)  # a packed put has another entry among its own
    return items_pack(list({item.key: item for item in held}.values()), fresh)


def _unpacked(items: list[Item]) -> list[Item]:
    return [Item(*pair) for item in items for pair in item_pairs(item)]


def _pack(low: bytes, high: bytes, items: list[Item], size: int) -> list[Pair]:
    packed: list[Pair] = []
    first = total = 0
    shapes: set[bytes] = set()
    for number, (key, value, shape) in enumerate(items):
        total += 4 + len(key) + len(value) + (2 + len(shape) if shape and shape not in shapes else 0)
        places = 2 * (number + 1 - first) if shape or shapes else 0
        bound = high if number == len(items) - 1 else key
        saved = (number - first) * len(_shared(items[first].key, key))
        if number > first and FIXED + len(low) + len(bound) + total + places - saved > size:
            last = items[number - 1].key
            packed.append((last, _encode(low, last, items[first:number])))
            low, first, shapes = last, number, set()
            total = 4 + len(key) + len(value) + (2 + len(shape) if shape else 0)
        if shape:
            shapes.add(shape)
    return [*packed, (high, _encode(low, high, items[first:]))]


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
        self._at = self._inner = 0  # the current item, and the current one of the entries that it stands for
        self._pairs: list[Pair] = []  # those entries, once they are needed
        self._stop: bytes | None = None

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a key, or None. It moves the cursor."""
        block = self._seek(key)
        found, value = self._pair(block) if self._at < block.count else (None, None)
        return value if found == key else None

    def set_range(self, start: bytes, stop: bytes | None = None) -> bool:
        """Move to the first key with start <= key < stop, and return whether there is one."""
        self._seek(start)
        self._stop = stop
        return self._current() is not None

    def key(self) -> bytes:
        """Return the current key, or b"" at the end."""
        pair = self._current()
        return b"" if pair is None else pair[0]

    def rows(
        self, most: int, size: int, key_max: int, packed: bool = False, clock: dict[int, int] | None = None
    ) -> list[Pair]:
        """Move over up to `most` entries, stopping once they total `size` bytes, and return them decoded as rows.

        Like `table_read`, it stops at an entry that is corrupt, or whose key has `key_max` bytes or more.
        With `packed`, it returns a listing (see record_chunks.py), with a packed record for each entry that allows it.
        With `clock`, it passes over the rows that `rows_newer` would drop, which count for neither limit. It still
        returns the last of every PASSED_MAX consecutive ones, which bounds the time of a call.
        """
        rows: list[Pair] = []
        passed = 0
        while len(rows) < most and size > 0 and (pair := self._current()) is not None:
            if packed and (record := self._take_record(key_max)) is not None:
                size -= listing_reach([record], size)[1]
                rows.append(record)
                continue
            if not table_read([pair], min(key_max, KEY_MAX + 1), rows):
                break
            self._advance()
            if clock is not None and passed + 1 < PASSED_MAX and not rows_newer(rows[-1:], clock):
                rows.pop()
                passed += 1
            else:
                size, passed = size - len(pair[0]) - len(pair[1]), 0
        return rows

    def _take_record(self, key_max: int) -> Pair | None:
        """Move past the current item and return it, if it is unread, in range and can be a packed record."""
        assert self._block is not None
        item, rows = self._block.item(self._at), list[Pair]()
        if self._inner or not item.shape or key_max <= PREFIX + ROW_KEY_MAX:
            return None
        if self._stop is not None and item.key >= self._stop:
            return None
        record = record_of(rows) if table_read(self._pairs, key_max, rows) == len(self._pairs) else None
        if record is not None:
            self._at, self._pairs = self._at + 1, []
        return record

    def iternext(self) -> BlockCursor:
        """Return an iterator over the pairs from the current one on, which is the cursor itself."""
        return self

    def __iter__(self) -> BlockCursor:
        return self

    def __next__(self) -> Pair:
        pair = self._current()
        if pair is None:
            raise StopIteration
        self._advance()
        return pair

    def _advance(self) -> None:
        self._inner += 1
        if self._inner == len(self._pairs):
            self._at, self._inner, self._pairs = self._at + 1, 0, []

    def _pair(self, block: Block) -> Pair:
        if not self._pairs:
            try:
                self._pairs = item_pairs(block.item(self._at))
            except ValueError:
                raise self._fault(MALFORMED) from None
        return self._pairs[self._inner]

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
        self._inner, self._pairs = 0, []
        while self._at < block.count and self._pair(block)[0] < key:
            self._inner += 1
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
        pair = self._pair(block)
        return pair if self._stop is None or pair[0] < self._stop else None
