"""Blocks hold what a dict would, and any change to their structure is detected."""

from __future__ import annotations

import struct
import zlib
from bisect import bisect_left
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from crdtsync.kernels import BlockCursor, Entries, block_head, blocks_merge, blocks_write, latest_set, presence_add
from crdtsync.storage.table.block_layout import block_pairs
from tests.kernels.encodings import encode_row

Pairs = list[tuple[bytes, bytes]]
LAST, SIZE = b"\xff" * 511, 256
SCATTERED_RUNS = 64  # as in native/block_writer.pxi
STEMS = st.sampled_from([b"", b"shared by many", b"\0" * 300, b"\xff" * 508])
KEYS = st.builds(bytes.__add__, STEMS, st.lists(st.sampled_from(b"\0ab\xff"), min_size=1, max_size=3).map(bytes))
VALUES = st.binary(max_size=30) | st.sampled_from([b"v" * 300, b"w" * 70_000])
PAIRS = st.lists(st.tuples(KEYS, VALUES), max_size=40)
SOME = [(b"key %02d" % number, b"value %d" % number) for number in range(0, 80, 2)]


def sorted_changes(puts: Pairs, deletes: list[bytes]) -> tuple[Any, Any]:
    new, gone = Entries(), Entries()
    new.add(puts)
    gone.add_keys(deletes)
    new.sort()
    gone.sort()
    return new, gone


def merge(blocks: Pairs, puts: Pairs, deletes: list[bytes], size: int = SIZE) -> Pairs:
    new, gone = sorted_changes(puts, deletes)
    old, spans = [block for _, block in blocks], (0, len(puts), 0, len(deletes))
    return list(blocks_merge(old, new, gone, spans, size))


class ListCursor:
    """What the kernels need of py-lmdb's cursor."""

    def __init__(self, blocks: Pairs) -> None:
        self.blocks, self.at = [(high or LAST, block) for high, block in blocks], 0

    def set_range(self, key: bytes) -> bool:
        self.at = bisect_left(self.blocks, (key,))
        return self.at < len(self.blocks)

    def first(self) -> bool:
        return self.set_range(b"")

    def next(self) -> bool:
        self.at += 1
        return self.at < len(self.blocks)

    def value(self) -> memoryview:
        return memoryview(self.blocks[self.at][1])

    def item(self) -> tuple[bytes, bytes]:
        return self.blocks[self.at]

    def set_key(self, key: bytes) -> bool:
        return self.set_range(key) and self.blocks[self.at][0] == key

    def put(self, key: bytes, value: bytes) -> None:
        replaced = self.set_key(key)
        self.blocks[self.at : self.at + replaced] = [(key, value)]


def write(
    blocks: Pairs, puts: Pairs, deletes: list[bytes], most: int = 64, size: int = SIZE
) -> tuple[Pairs, list[bytes]]:
    """Return the blocks after `blocks_write`, by their LMDB keys, and the keys that it put."""
    cursor, changes = ListCursor(blocks), sorted_changes(puts, deletes)
    written, stale = blocks_write(cursor, *changes, (size, most, 4 * size, most), bytes)
    return [pair for pair in cursor.blocks if pair[0] not in stale], written


def cursor_of(blocks: Pairs, closed: tuple[bytearray, bytearray] | None = None) -> Any:
    closed = closed or (bytearray(1), bytearray(1))
    return BlockCursor(ListCursor(blocks), closed, LookupError)


def read_all(blocks: Pairs) -> Pairs:
    cursor = cursor_of(blocks)
    cursor.set_range(b"")
    return list(cursor.iternext())


def check_blocks(blocks: Pairs, expected: Pairs, size: int = SIZE) -> None:
    """Assert that the blocks cover all keys once, are not too large, and hold these entries in the specified layout."""
    heads = [block_head(block) for _, block in blocks]
    assert [low for low, _, _ in heads] + [b""] == [b""] + [high for _, high, _ in heads]
    for (bound, block), (low, high, count) in zip(blocks, heads, strict=True):
        assert (bound or LAST) == (high or LAST) and (len(block) <= size or count <= 1)
        assert all(low < key <= (high or LAST) for key, _ in block_pairs(block))
    assert [pair for _, block in blocks for pair in block_pairs(block)] == read_all(blocks) == expected


def test_a_block_has_the_specified_bytes() -> None:
    covered = struct.pack("<8H", 2, 20, 20, 20, 24, 25, 27, 30) + b"key " + b"a" + b"bc"
    block = struct.pack("<I", zlib.crc32(covered)) + covered + b"one" + b"2"
    assert merge([], [(b"key bc", b"2"), (b"key a", b"one")], []) == [(b"", block)]


@given(PAIRS, PAIRS, st.lists(KEYS), st.lists(KEYS | st.sampled_from([b"", LAST + b"x"]), min_size=2, max_size=8))
def test_blocks_hold_what_a_dict_would(first: Pairs, second: Pairs, deletes: list[bytes], probes: list[bytes]) -> None:
    model = {key: value for key, value in first if key not in deletes} | dict(second)
    blocks = merge(merge([], first, []), second, deletes)
    check_blocks(blocks, sorted(model.items()))
    cursor = cursor_of(blocks)
    for key, stop in zip(probes + [probe + b"\0" for probe in model], probes[1:] + list(model), strict=False):
        assert cursor.get(key) == model.get(key)
        expected = sorted(pair for pair in model.items() if key <= pair[0] < stop)
        assert cursor.set_range(key, stop) == bool(expected)
        assert cursor.key() == (expected[0][0] if expected else b"")
        assert list(cursor) == expected


def test_a_merge_that_is_large_enough_to_release_the_gil_holds_its_entries_and_detects_damage() -> None:
    pairs = [(b"key %06d" % number, b"%d" % number * 20) for number in range(6000)]
    blocks = merge(merge([], pairs[::2], []), pairs[1::2], [pairs[2][0]])
    check_blocks(blocks, pairs[:2] + pairs[3:])
    *intact, (high, block) = blocks
    with pytest.raises(ValueError, match="fails its checksum"):
        merge([*intact, (high, b"?" + block)], [], [])
    with pytest.raises(ValueError, match="out of place"):
        merge(intact[:5] + intact[6:], [], [])
    with pytest.raises(ValueError, match="out of order"):
        merge(intact, [(b"z", b"")], [])


def test_a_flipped_bit_is_detected_or_changes_one_value() -> None:
    blocks = merge([], SOME, [])
    high, block = blocks[1]
    values = sum(len(value) for _, value in block_pairs(block))
    for bit in range(8 * len(block)):
        flipped = bytearray(block)
        flipped[bit // 8] ^= 1 << bit % 8
        damaged = [blocks[0], (high, bytes(flipped)), *blocks[2:]]
        if bit // 8 >= len(block) - values:
            found = read_all(damaged)
            assert [key for key, _ in found] == [key for key, _ in SOME] and len(set(found) - set(SOME)) == 1
            continue
        with pytest.raises(LookupError, match="fails its checksum"):
            cursor_of(damaged).get(high)
        with pytest.raises(ValueError, match="fails its checksum"):
            merge(damaged, [], [])
        with pytest.raises(ValueError, match="fails its checksum"):
            block_head(bytes(flipped))


def test_a_missing_block_is_not_read_as_missing_keys() -> None:
    blocks = merge([], SOME, [])
    assert len(blocks) > 2
    for at, (_, block) in enumerate(blocks):
        rest = blocks[:at] + blocks[at + 1 :]
        with pytest.raises(LookupError, match="missing or out of place"):
            cursor_of(rest).get(block_pairs(block)[0][0])
        with pytest.raises(LookupError, match="missing or out of place"):
            read_all(rest)


@given(st.lists(st.tuples(st.integers(4, 150), st.integers(0, 255)), max_size=3), st.integers(0, 255))
def test_malformed_blocks_with_a_valid_checksum_are_refused_or_read_as_laid_out(
    edits: list[tuple[int, int]], size: int
) -> None:
    block = bytearray(merge([], SOME[:10], [])[0][1])
    for at, byte in edits:
        block[at] = byte
    struct.pack_into("<I", block, 0, zlib.crc32(block[4 : struct.unpack_from("<H", block, 6 + 2 * 13)[0]]))
    try:
        merged = merge([(b"", bytes(block[:size]))], [(b"key 03", b"new")], [])
    except ValueError:
        return
    expected = dict(block_pairs(bytes(block[:size]))) | {b"key 03": b"new"}
    assert [pair for _, each in merged for pair in block_pairs(each)] == sorted(expected.items())


@pytest.mark.parametrize("flag", [0, 1])
def test_a_cursor_does_not_read_its_block_after_a_close(flag: int) -> None:
    closed = bytearray(1), bytearray(1)
    cursor = cursor_of(merge([], SOME, []), closed)
    assert cursor.set_range(b"")
    closed[flag][0] = 1
    for read in (cursor.key, cursor.__next__, lambda: cursor.get(SOME[0][0])):
        with pytest.raises(LookupError, match="closed"):
            read()


@given(PAIRS, PAIRS, st.lists(KEYS), st.sampled_from([1, 3, 64]))
def test_the_writer_puts_each_block_once(first: Pairs, second: Pairs, deletes: list[bytes], most: int) -> None:
    model = {key: value for key, value in first if key not in deletes} | dict(second)
    blocks, written = write(write([], first, [], most)[0], second, deletes, most)
    assert len(set(written)) == len(written)
    check_blocks(blocks, sorted(model.items()))


@pytest.mark.parametrize(("fields", "is_evened"), [(1, False), (6, True), (10, True)])
def test_a_scattered_commit_splits_blocks_evenly_after_its_first_runs(fields: int, is_evened: bool) -> None:
    size = 1024
    first = [(b"key %05d" % number, bytes(50)) for number in range(0, 12000, 2)]
    second = [(b"key %05d %d" % (number, at), bytes(20)) for number in range(1, 12000, 120) for at in range(fields)]
    before, _ = write([], first, [], size=size)
    blocks, written = write(before, second, [], size=size)
    assert len(set(written)) == len(written)
    check_blocks(blocks, sorted(first + second), size)
    last_small = max(key for key, block in blocks[:-1] if len(block) < size // 2)
    assert (last_small < second[SCATTERED_RUNS * fields][0]) == is_evened


def test_a_writer_refuses_a_missing_or_corrupt_block() -> None:
    blocks, _ = write([], SOME, [])
    corrupt = [(key, b"\xff\xff" + block[2:]) for key, block in blocks]
    for damaged, problem in ((blocks[1:], "out of place"), (blocks[:-1], "out of place"), (corrupt, "checksum")):
        with pytest.raises(ValueError, match=problem):
            write(damaged, [(b"key 01", b"new"), (b"key 79", b"new")], [])


def test_rows_are_decoded_up_to_a_limit_a_long_key_or_a_corrupt_row() -> None:
    rows = [(b"row %02d" % number + b"x" * 40 * (number == 20), b"image %02d" % number) for number in range(40)]
    pairs = [(b"\0\0\0\1" + key, encode_row(b"\0\0\0\1" + key, image)) for key, image in rows]
    pairs[30] = pairs[30][0], pairs[30][1][:-1] + b"?"
    cursor = cursor_of(merge([], pairs, []))
    cursor.set_range(b"")
    assert cursor.rows(3, 1000, 50) == rows[:3] and cursor.rows(99, 24, 50) == rows[3:5]
    assert cursor.rows(99, 1000, 50) == rows[5:20] and cursor.key() == pairs[20][0]
    assert cursor.rows(99, 1000, 51) == rows[20:30] and cursor.key() == pairs[30][0]
    cursor.set_range(pairs[31][0], pairs[38][0])
    assert cursor.rows(99, 1000, 50) == rows[31:38] and cursor.key() == b""


@pytest.mark.parametrize("are_packed", [False, True])
def test_known_rows_are_passed_over_but_still_verified(are_packed: bool) -> None:
    if are_packed:
        rows = [(b"k\0m%03d\0l" % seq, latest_set(None, 1, seq, 7, b"\1")) for seq in range(1, 101)]
    else:
        rows = [(b"k\0o%03d" % seq, presence_add(None, 1, seq)) for seq in range(1, 101)]
    pairs = [(b"\0\0\0\1" + key, encode_row(b"\0\0\0\1" + key, image)) for key, image in rows]
    pairs[9] = pairs[9][0], pairs[9][1][:-1] + b"?"
    cursor = cursor_of(merge([], pairs, []))
    cursor.set_range(b"")
    assert cursor.rows(99, 1000, 50, clock={1: 97}) == [] and cursor.key() == pairs[9][0]
    cursor.set_range(pairs[10][0])
    assert cursor.rows(1, 1000, 50, clock={1: 97}) == [rows[41]]
    assert cursor.rows(99, 1000, 50, clock={1: 97}) == [rows[73], *rows[97:]]
