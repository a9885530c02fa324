"""The packed records of a snapshot are read, sent and validated like the rows that they stand for."""

from __future__ import annotations

import random

import pytest

from crdtsync import kernels
from crdtsync.kernels import Entries, latest_set, presence_add, records_rows, rows_pack, rows_size
from tests.kernels.encodings import record_pack
from tests.kernels.test_blocks import Pairs, cursor_of, merge
from tests.kernels.test_packing import BUCKET, STAMP, puts_of, random_records

KEY_MAX = 495


def gathered(pairs: list[tuple[bytes, bytes]]) -> list[tuple[bytes, bytes]]:
    return list(kernels.listing_gather(Entries(pairs)).pairs())


def some_records(seed: int) -> tuple[dict[bytes, bytes], Pairs]:
    records = random_records(random.Random(seed), [b"key %02d" % number for number in range(30)])
    return records, sorted(zip(*records_rows(records), strict=True))


@pytest.mark.parametrize("seed", range(3))
def test_rows_become_the_records_that_wrote_them_and_survive_the_column(seed: int) -> None:
    records, rows = some_records(seed)
    listing, other = gathered(rows), (b"z\0l", latest_set(None, 5, 1, STAMP, b"\1"))
    assert listing == list(records.items()) and kernels.listing_rows(listing) == rows
    plain, packed, actors = kernels.listing_split(Entries([*listing, other]))
    assert (list(plain.pairs()), list(packed.pairs()), actors) == ([other], listing, {0, 200})
    assert kernels.listing_reach(Entries([*listing, other]), rows_size(rows)) == (len(listing), rows_size(rows))
    column, count = kernels.records_pack(listing, {0: 1, 200: 0})
    assert kernels.records_unpack(column, [200, 0]) == records
    last, _, checked, _ = kernels.records_check(column, 2, 2 * STAMP, 1000)
    assert max(last) == checked == count == len(rows)


@pytest.mark.parametrize(
    "second",
    [
        (b"k\0mb\0l", latest_set(None, 1, 3, STAMP, b"\1")),
        (b"k\0mb\0l", latest_set(None, 1, 1, STAMP, b"\1")),
        (b"k\0mb\0l", latest_set(None, 2, 2, STAMP, b"\1")),
        (b"k\0mb\0l", latest_set(None, 1, 2, STAMP + 1, b"\1")),
        (b"k\0mb\0l", latest_set(None, 1, 2, STAMP, None)),
        (b"k\0mb\0l", latest_set(latest_set(None, 2, 1, 1, b"\1"), 1, 2, STAMP, b"\1")),
        (b"k\0mb\0mc\0l", latest_set(None, 1, 2, STAMP, b"\1")),
        (b"k\0mb\0f", presence_add(None, 1, 2)),
    ],
    ids=["gap", "same event", "actor", "stamp", "deleted", "context", "nested", "flag"],
)
def test_a_map_that_no_single_write_has_made_stays_rows(second: tuple[bytes, bytes]) -> None:
    first, packed = (b"k\0ma\0l", latest_set(None, 1, 1, STAMP, b"\1")), record_pack(1, 1, STAMP, [(b"a", b"\1")])
    assert gathered([first, second]) == [first, second]
    assert gathered([(b"k\0m", packed), second]) == [first, second]


@pytest.mark.parametrize(("count", "pairs"), [(256, 1), (257, 257)])
def test_a_very_wide_map_stays_rows(count: int, pairs: int) -> None:
    listing = [(b"k\0m", record_pack(0, 1, STAMP, [(b"%d" % number, b"\1") for number in range(count)]))]
    assert len(gathered(listing)) == len(gathered(kernels.listing_rows(listing))) == pairs


@pytest.mark.parametrize("seed", range(3))
def test_a_cursor_lists_the_rows_of_any_range(seed: int) -> None:
    (records, rows), rng = some_records(seed), random.Random(seed)
    blocks = merge([], puts_of(records)[0], [], 4000)
    for _ in range(5):
        start, stop, size = rng.randrange(20), -rng.randint(1, 20), rng.randrange(1, 2000)
        cursor, listing = cursor_of(blocks), []
        cursor.set_range(BUCKET + rows[start][0], BUCKET + rows[stop][0])
        while page := list(cursor.rows(7, size, KEY_MAX, True).pairs()):
            assert len(page) <= 7 and rows_size(kernels.listing_rows(page[:-1])) < size
            listing += page
        assert len(listing) < len(rows[start:stop])
        assert kernels.listing_rows(listing) == rows[start:stop]


def test_a_damaged_column_is_refused_or_stands_for_valid_rows() -> None:
    fields = [(b"a", b"\xa2hi"), (b"b", b"\x90"), ("ü".encode(), b"\1")]
    listing = [(b"k%d\0m" % number, record_pack(0, 1 + 3 * number, STAMP, fields)) for number in range(2)]
    column, _ = kernels.records_pack(listing, {0: 0})
    for at in range(len(column)):
        for bad in (column[:at], *(column[:at] + bytes([byte]) + column[at + 1 :] for byte in b"\0\1\2\4am\x80\xff")):
            try:
                checked = kernels.records_check(bad, 1, STAMP, 100)
            except ValueError:
                continue
            rows = kernels.listing_rows(list(kernels.records_unpack(bad, [0]).items()))
            keys, images = rows_pack(rows, {0: 0})
            last, unclear, _, _, ascending = kernels.part_check(len(rows), keys, images, 1, STAMP, 1, 100)
            assert ascending and (checked[0], len(checked[1])) == (last, len(unclear))
            assert kernels.part_distinct(0, b"", bad) == kernels.part_distinct(len(rows), images)


@pytest.mark.parametrize(("first", "overlap"), [(1, True), (2, True), (3, False)])
def test_puts_overlap_if_two_records_share_an_event(first: int, overlap: bool) -> None:
    fields = [(b"a", b"\1"), (b"b", b"\1")]
    records = {b"j\0m": record_pack(0, 1, STAMP, fields), b"k\0m": record_pack(0, first, STAMP, fields)}
    puts = kernels.Entries()
    puts.add(puts_of(records)[1])
    assert kernels.puts_overlap(puts) == overlap
