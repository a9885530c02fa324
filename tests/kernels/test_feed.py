"""The change feed kernels, compared with simple reference results."""

from __future__ import annotations

import random
from typing import Any

import pytest

from crdtsync import kernels
from crdtsync.kernels import LOG_KEY, PrefixFilter, encode_log
from crdtsync.rows import values
from tests.kernels.encodings import encode_row

HEAD = b"\0\0\0\1"


def test_the_filter_matches_like_startswith() -> None:
    rng, held, prefixes = random.Random(1), PrefixFilter(), list[bytes]()

    def text(most: int) -> bytes:
        return bytes(rng.choices(b"ab\0", k=rng.randrange(most)))

    for _ in range(600):
        if prefixes and rng.random() < 0.5:
            held.remove(prefixes.pop(rng.randrange(len(prefixes))))
        else:
            prefixes.append(text(5))
            held.add(prefixes[-1])
        rowkeys = [text(7) for _ in range(rng.choice((5, 5, 40)))]
        matching = {p: [key for key in rowkeys if key.startswith(p) and key[:1] > b"\0"] for p in prefixes}
        assert held.matches(rowkeys) == {prefix: keys for prefix, keys in matching.items() if keys}
        assert held.wants(rowkeys[0]) == any(rowkeys[0] in keys for keys in matching.values())
        assert held.prefixes == tuple(sorted(set(prefixes)))
    with pytest.raises(KeyError):
        held.remove(b"never")
    with pytest.raises(ValueError, match="too long"):
        held.add(b"x" * 257)


def test_many_prefixes_match_adjacent_rows_that_begin_alike() -> None:
    rng = random.Random(2)
    for _ in range(40):
        held, prefixes = PrefixFilter(), {bytes(rng.choices(b"ab\0", k=rng.randrange(5))) for _ in range(30)}
        for prefix in prefixes:
            held.add(prefix)
        rowkeys = [bytes(rng.choices(b"ab\0", k=rng.randrange(7))) for _ in range(600)]
        rowkeys[:400] = sorted(rowkeys[:400], reverse=rng.random() < 0.5)
        matching = {p: [key for key in rowkeys if key.startswith(p) and key[:1] > b"\0"] for p in prefixes}
        assert held.matches(rowkeys) == {prefix: keys for prefix, keys in matching.items() if keys}


def test_objects_are_listed_once() -> None:
    new_objects = PrefixFilter.new_objects
    rowkeys = [b"\0C\2c\0", b"a\0mf\0l", b"a\0mg\0mh\0o\1", b"b\0l", b"a\0mg\0mh\0o\2", b"a\0l"]
    assert new_objects(rowkeys, b"a", False, set()) == [(b"a\0mf\0l", 1), (b"a\0mg\0mh\0o", 2), (b"a\0l", 5)]
    assert new_objects(rowkeys, b"", True, {b"b\0l"}) == [(b"a\0m", 1), (b"a\0l", 5)]
    for bad in (b"a", b"a\0", b"a\0mf", b"a\0mf\0"):
        with pytest.raises(ValueError):
            new_objects([bad], b"", False, set())


def test_table_reads_stop_at_corruption_and_at_the_limits() -> None:
    rows = [(b"a\0mf\0l", b"one"), (b"a\0mg\0l", b"two"), (b"b\0l", b"three")]
    pairs = [(HEAD + key, encode_row(HEAD + key, image)) for key, image in rows]

    def read(heads: list[bytes], most: int, size: int) -> Any:
        return PrefixFilter.table_objects(
            lambda key: (pair for pair in pairs if pair[0] >= key), HEAD, heads, most, size
        )

    heads, unread = [b"a\0m", b"a\0o", b"b\0l"], ([], 0, False)
    assert read(heads, 2, 99) == [(rows[:2], 18, True), ([], 0, True), (rows[2:], 8, True)]
    assert read(heads, 2, 18) == [(rows[:2], 18, True)]
    assert read(heads, 1, 99)[0] == read(heads, 2, 17)[0] == read([b"x" * 491], 2, 99)[0] == unread
    pairs[1] = pairs[1][0], pairs[1][1] + b"x"
    assert read(heads, 2, 99)[0] == unread
    log = [(at := LOG_KEY.pack(1, 2, seq), encode_log(at, HEAD + b"a\0l")) for seq in (7, 2**40, 2**41)]
    corrupt, end = (log[2][0], log[1][1]), LOG_KEY.pack(2, 0, 0)
    cases = (log, end, 2, None), (log, log[2][0], 9, None), ([*log[:2], corrupt], end, 9, corrupt)
    for entries, stop, most, odd in cases:
        seqs, rowkeys = list[int](), list[bytes]()
        assert PrefixFilter.log_entries(iter(entries), stop, most, seqs, rowkeys) == odd
        assert (seqs, rowkeys) == ([7, 2**40], [b"a\0l"] * 2)


def test_flat_records() -> None:
    record = {f"f{size}": "é" * size for size in (0, 15, 16, 127, 128)} | {"": None, "n": 160, "b": b"\xa1x"}
    rows = [
        (b"k\0m" + field.encode() + b"\0l", kernels.latest_set(None, at % 3, at + 1, 100 + at, values.encode(value)))
        for at, (field, value) in enumerate(record.items())
    ]
    rows.insert(0, (b"k\0mgone\0l", kernels.latest_set(None, 9, 1, 500, None)))
    flag = (b"k\0mx\0f", kernels.presence_add(None, 0, 1))
    fields = ["f0", "other"]
    for _ in range(2):
        assert PrefixFilter.flat_record(rows, 3, rows[1][0], values.load, fields) == (record, 500, 9)
    assert PrefixFilter.flat_record(rows, 3, b"collected", values.load, fields) is None
    for other in (flag, (b"k\0mx\0my\0l", rows[1][1])):
        assert PrefixFilter.flat_record([*rows, other], 3, rows[1][0], values.load, fields) is None
    assert PrefixFilter.newest_register([*rows, flag], rows[1][0]) == (500, 9)
    assert PrefixFilter.newest_register([*rows, flag], flag[0]) is None
