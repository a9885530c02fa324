"""A checkpoint encodes the changed rows so that they read back, and the readers stop at corruption."""

from __future__ import annotations

import random
import sys
from typing import Any, NamedTuple

import pytest

from crdtsync import kernels
from crdtsync.kernels import LOG_KEY, PLAIN_MAX, TableChanges, row_dead, row_log_dots, rows_digest
from crdtsync.storage.table.encoding import decode_log, decode_row, physical
from tests.kernels.golden import IDS, images
from tests.lengths import cases


def random_changes(rng: random.Random) -> tuple[dict[bytes, bytes | None], dict[bytes, bytes | None]]:
    """Return random rows of every shape, some with keys too long for LMDB, and their previous encodings (or None)."""
    shapes = list(images(kernels).values())
    rows: dict[bytes, bytes | None] = {}
    origin: dict[bytes, bytes | None] = {}
    for _ in range(400):
        image = rng.choice(shapes)
        others = [other for other in shapes if kernels.row_kind(other) == kernels.row_kind(image)]
        size = rng.choice((5, 30, PLAIN_MAX - 1, PLAIN_MAX, PLAIN_MAX + 1, 2000))
        key = rng.randbytes(size)
        rows[key] = rng.choice((image, image, image, None))
        origin[key] = rng.choice((None, *others))
        if rng.random() < 0.3 and rows[key] is not None and kernels.row_kind(image) != 3:
            origin[key] = kernels.row_repair(rng.choice(others), image, IDS)
    return rows, origin


class EncodedChanges(NamedTuple):
    """`TableChanges` as lists, in output order."""

    rows: list[tuple[bytes, bytes]]
    log: list[tuple[bytes, bytes]]
    marks: list[tuple[bytes, bytes]]
    gone: list[bytes]
    stale: list[bytes]
    alive: list[bytes]


def encode_changes(number: int, rows: Any, origin: Any) -> tuple[Any, EncodedChanges]:
    out = TableChanges(*(kernels.Entries() for _ in range(6)))
    counts = kernels.table_rows(number, rows, origin, out, physical)
    pairs = [list(entries.pairs(0, len(entries))) for entries in out]
    return counts, EncodedChanges(pairs[0], pairs[1], pairs[2], *(list(entries) for entries in out[3:]))


def check_changes(number: int, rows: Any, origin: Any) -> None:
    """Assert that the encoded changes are those that the rows and their previous versions call for."""
    (more, dead, size, digest), out = encode_changes(number, rows, origin)
    new, old = ({key: image for key, image in each.items() if image is not None} for each in (rows, origin))
    is_dead, was_dead = ({key for key, image in each.items() if row_dead(image)} for each in (new, old))
    events, known = ({(key, dot) for key in each for dot in row_log_dots(each[key])} for each in (new, old))
    assert (more, dead) == (len(new) - len(old), len(is_dead) - len(was_dead))
    assert size == sum(len(key) + len(image) for key, image in new.items())
    assert digest == (rows_digest(list(new.items())) - rows_digest(list(old.items()))) % 2**128 != 0
    assert [decode_row(*pair) for pair in out.rows] == list(new.items())
    assert [key for key, _ in out.rows] == [physical(number, key) for key in new]
    assert out.gone == [physical(number, key) for key in rows if key not in new]
    logged = sorted((LOG_KEY.pack(number, *dot), physical(number, key)) for key, dot in events - known)
    assert sorted((key, decode_log(key, value)) for key, value in out.log) == logged
    assert sorted(out.stale) == sorted(LOG_KEY.pack(number, *dot) for _, dot in known - events)
    assert sorted(out.marks) == sorted((physical(number, key), b"") for key in is_dead - was_dead)
    assert sorted(out.alive) == sorted(physical(number, key) for key in was_dead - is_dead)


def test_encoded_changes_match_the_changed_rows() -> None:
    for seed in range(8):
        rng = random.Random(seed)
        check_changes(rng.choice((1, 2**32 - 1)), *random_changes(rng))


@pytest.mark.long
def test_slices_that_are_encoded_without_the_gil_give_the_same_changes_and_errors() -> None:
    rng = random.Random(3)
    rows, origin = {}, {}
    for _ in range(8):
        some, old = random_changes(rng)
        rows, origin = rows | some, origin | old
    rows[b""] = kernels.presence_add(None, 1, 1)  # too short for the compiled hash
    check_changes(1, rows, origin)
    for broken, problem in ((b"", "empty"), (b"\x09", "unknown row kind"), (b"\2\1\1", "cut off")):
        with pytest.raises(ValueError, match=problem):
            encode_changes(1, rows | {b"last": broken}, origin)


def sample_pairs(rng: random.Random, written: list[tuple[bytes, bytes]], head: int) -> list[tuple[bytes, bytes]]:
    """Pick up to eight pairs. Half of the time, corrupt one or truncate it within the `head` bytes of its header."""
    pairs = rng.sample(written, min(8, len(written)))
    if rng.random() < 0.5:
        at = rng.randrange(len(pairs))
        key, value = pairs[at]
        broken = bytearray(value)
        broken[rng.randrange(len(broken))] ^= 1 << rng.randrange(8)
        pairs[at] = rng.choice(((key, bytes(broken)), (key, value[: rng.randrange(head)]), (key[:3], value)))
    return pairs


def read_with(kernel: Any, pairs: list[tuple[bytes, bytes]], most: int, kept: list[Any]) -> tuple[int, list[Any]]:
    """Return how far a read kernel gets, and `kept` plus what it read."""
    return kernel(pairs, most, kept), kept


def test_rows_are_read_up_to_corruption_or_a_long_key() -> None:
    rng = random.Random(3)
    for _ in range(cases(60)):
        rows, origin = random_changes(rng)
        _, out = encode_changes(9, rows, origin)
        pairs = sample_pairs(rng, out.rows, 6)
        result = read_with(kernels.table_read, pairs, 495, [(b"kept", b"")])
        good = [decode_row(*pair) if len(pair[0]) < 495 else None for pair in pairs]
        until = good.index(None) if None in good else len(good)
        assert result == (until, [(b"kept", b""), *good[:until]])


def test_pairs_take_stops_at_the_count_and_size_limits() -> None:
    take = kernels.pairs_take
    pairs = [(b"k%d" % number, b"x" * 98) for number in range(10)]  # 100 bytes each
    rest = iter(pairs)
    assert take(rest, 3, 10_000) == (pairs[:3], True)
    assert take(rest, 9, 101) == (pairs[3:5], True)
    assert take(rest, 9, 1) == (pairs[5:6], True)
    assert take(rest, 0, 10_000) == take(rest, 9, 0) == ([], True)
    assert take(rest, 9, 10_000) == (pairs[6:], False)
    assert take(rest, 9, 10_000) == ([], False)


def test_the_log_is_read_up_to_corruption_or_a_long_key() -> None:
    rng = random.Random(4)
    for _ in range(cases(60)):
        rows, origin = random_changes(rng)
        _, out = encode_changes(9, rows, origin)
        pairs = sample_pairs(rng, out.log, 4)
        result = read_with(kernels.log_read, pairs, 511, [])
        good = [decode_log(*pair) if len(pair[0]) == 16 else None for pair in pairs]
        short = [key is not None and len(key) < 511 for key in good]
        until = short.index(False) if False in short else len(good)
        assert result == (until, [key[4:] for key in good[:until] if key is not None])


def test_one_row_is_read_unless_it_is_corrupt_or_has_a_long_key() -> None:
    rng = random.Random(5)
    for _ in range(cases(60)):
        rows, origin = random_changes(rng)
        keys = [key for key, image in rows.items() if image is not None]
        _, out = encode_changes(9, {key: rows[key] for key in keys}, origin)
        at = rng.randrange(len(keys))
        (pair,) = sample_pairs(rng, [out.rows[at]], 6)
        number = rng.choice((9, 9, 9, 10))
        good = number == 9 and len(keys[at]) <= PLAIN_MAX and decode_row(out.rows[at][0], pair[1]) is not None
        assert kernels.row_read(number, keys[at], pair[1]) == (rows[keys[at]] if good else None)


def test_packed_entries_have_one_format_and_read_back() -> None:
    pairs = [(b"k", b"vw"), (b"", b""), (b"x" * 511, bytes(70_000)), (b"last", b"")]
    entries = kernels.Entries()
    entries.add(pairs)
    assert kernels.entries_pack(entries, 0, 2) == b"\1\0\2\0\0\0kvw" + bytes(6)
    for start, stop in ((0, 4), (-3, 9), (1, 3), (2, 2), (3, 1), (0, -1)):
        again = kernels.Entries()
        kernels.entries_unpack(kernels.entries_pack(entries, start, stop), again)
        assert list(again.pairs(0, 9)) == list(entries.pairs(start, stop))
        selected = entries.select([range(start, stop), range(1)])
        assert list(selected.pairs(0, 9)) == [*entries.pairs(start, stop), pairs[0]]
    for truncated in (b"\1", b"\1\0\2\0\0\0kv", b"\xff" * 6):
        with pytest.raises(ValueError, match="truncated"):
            kernels.entries_unpack(truncated, entries)
    entries.add([(bytes(1 << 16), b"")])
    with pytest.raises(ValueError, match="too long"):
        kernels.entries_pack(entries, 0, 9)


def test_rows_of_several_slices_are_encoded_once_in_order() -> None:
    rows = {b"%d\0l" % seq: kernels.latest_set(None, 1, seq, 5, b"x") for seq in range(1, 12_100)}
    del rows[b"7\0l"]  # leaves a hole in the dict
    origin = {key: kernels.latest_set(None, 2, 1, 4, b"old") for key in list(rows)[::50]}
    check_changes(1, rows, origin)


def test_encoding_refuses_other_types_and_a_changing_dict_and_keeps_no_reference() -> None:
    out = TableChanges(*(kernels.Entries() for _ in range(6)))
    image = kernels.latest_set(None, 1, 1, 5, b"x")
    references = sys.getrefcount(image)
    for key, new, old in ((None, None, None), ("text", None, None), (b"b", 5, None), (b"b", None, 5)):
        with pytest.raises(TypeError):
            kernels.table_rows(1, {b"a": image, key: new}, {b"a": image, key: old}, out, physical)
    rows = {bytes(1000): image, b"a": image}
    with pytest.raises(RuntimeError, match="changed size"):
        kernels.table_rows(1, rows, {}, out, lambda number, key: rows.clear() or physical(number, key))
    assert sys.getrefcount(image) == references
