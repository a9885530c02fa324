"""`Entries` returns the added pairs in key order."""

from __future__ import annotations

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from crdtsync.kernels import Entries

KEYS = st.lists(st.binary(max_size=20) | st.sampled_from([b"", b"a" * 7, b"a" * 8, b"a" * 9, b"a" * 8 + b"\0"]))
PREFIXES = st.sampled_from([b"", b"shared by all", b"\0" * 300, b"\xff" * 8])


@given(KEYS, PREFIXES, st.integers(0, 50))
def test_entries_are_read_in_key_order_and_duplicates_in_insertion_order(
    keys: list[bytes], prefix: bytes, extra: int
) -> None:
    entries = Entries()
    pairs = [(prefix + key, b"%d" % number * extra) for number, key in enumerate(keys)]
    half = len(pairs) // 2
    entries.add(pairs[:half])
    entries.sort()
    entries.add(pairs[half:])
    entries.sort()
    expected = sorted(pairs[:half], key=lambda pair: pair[0]) + pairs[half:]
    expected.sort(key=lambda pair: pair[0])
    assert len(entries) == len(pairs)
    for _ in range(2):
        assert list(entries.pairs(0, len(pairs))) == expected
        assert list(entries) == [key for key, _ in expected]
    assert list(entries.pairs(half, len(pairs) + 5)) == expected[half:]
    assert list(entries.pairs(-3, half)) == expected[:half]
    for key in (b"", prefix, *(prefix + key for key in keys), prefix + b"a" * 8, b"\xff" * 9):
        assert entries.after(key) == sum(other <= key for other, _ in expected)


def test_add_keys_stores_empty_values() -> None:
    entries = Entries()
    entries.add_keys([b"b", b"a"])
    entries.sort()
    assert list(entries.pairs(0, 2)) == [(b"a", b""), (b"b", b"")]


def test_reach_counts_entries_up_to_a_size() -> None:
    entries = Entries()
    entries.add([(b"a", b"1234"), (b"b", b""), (b"c", b"1234")])
    assert [entries.reach(0, 3, size) for size in (0, 1, 5, 6, 7, 99)] == [0, 1, 1, 2, 3, 3]
    assert [entries.reach(*within, 99) for within in ((1, 2), (-1, 9), (3, 9))] == [2, 3, 3]


def test_many_large_entries_are_sorted() -> None:
    rng = random.Random(1)
    entries, pairs = Entries(), {}
    for _ in range(50):
        some = {rng.randbytes(rng.choice((3, 8, 500))): rng.randbytes(rng.choice((0, 10, 100_000))) for _ in range(40)}
        some = {key: value for key, value in some.items() if key not in pairs}
        pairs.update(some)
        entries.add(list(some.items()))
    entries.sort()
    assert list(entries.pairs(0, len(entries))) == sorted(pairs.items())


@pytest.mark.parametrize("size", [255, 256, 257, 3000])
@pytest.mark.parametrize("width", [1, 2, 7, 9, 12])
def test_long_lists_are_sorted_whatever_prefix_their_keys_share(size: int, width: int) -> None:
    rng = random.Random(size * width)
    for letters in (bytes(range(256)), b"\0\xff", b"ab"):
        keys = [b"the same" + bytes(rng.choices(letters, k=rng.choice((width, width // 2)))) for _ in range(size)]
        entries = Entries()
        entries.add([(key, b"%d" % number) for number, key in enumerate(keys)])
        entries.sort()
        expected = sorted(((key, b"%d" % number) for number, key in enumerate(keys)), key=lambda pair: pair[0])
        assert list(entries.pairs(0, size)) == expected
        entries.sort()
        assert list(entries.pairs(0, size)) == expected


def test_non_bytes_are_refused_and_add_nothing() -> None:
    entries = Entries()
    for bad in ("a", None, 3):
        with pytest.raises(TypeError):
            entries.add([(bad, b"")])
        with pytest.raises(TypeError):
            entries.add([(b"", bad)])
        with pytest.raises(TypeError):
            entries.add_keys([bad])
    assert len(entries) == 0 and list(entries) == []


@pytest.mark.parametrize("depth", [1, 3, 7])
def test_keys_with_long_common_parts_are_sorted_stably(depth: int) -> None:
    """Each part of a key needs another round of the radix sort. A key may end where another has NUL bytes."""
    rng, entries = random.Random(depth), Entries()
    parts = [b"a" * 12] * 8 + [b"b" * 12, bytes(12)]
    ends = [b"", b"\0", b"\0\0", b"1", b"22", b"333"]
    pairs = [(b"".join(rng.choices(parts, k=depth)) + rng.choice(ends), b"%d" % number) for number in range(5000)]
    entries.add(pairs)
    entries.sort()
    assert list(entries.pairs(0, len(entries))) == sorted(pairs, key=lambda pair: pair[0])


def pages_of_keys(generator: random.Random, pages: int, length: int, fields: int, step: int) -> list[bytes]:
    """Pages of ascending record numbers as text, from several tables, with each record's fields in one random order."""
    names = generator.sample(range(fields), fields)
    keys: list[bytes] = []
    for _ in range(pages):
        table, first = generator.choice([b"lines", b"orders", b"~state"]), generator.randrange(2000)
        numbers = range(first, first + length * step, step)
        keys += [b"%s:%d\0%d" % (table, number, name) for number in numbers for name in names]
    return keys


@pytest.mark.parametrize(
    ("pages", "length", "fields", "step"),
    [
        (1, 300, 1, 1), (1, 200, 7, 1), (12, 150, 7, 1),  # one run or several, with duplicates
        (4, 20, 64, 1), (4, 20, 65, 1), (4, 10, 200, 1),  # records about as wide as an entry may move back
        (30, 400, 1, 3), (300, 10, 1, 1),  # runs that interleave, and runs that are too short
    ],
)  # fmt: skip
def test_nearly_sorted_entries_are_sorted_stably(pages: int, length: int, fields: int, step: int) -> None:
    for seed in range(3):
        keys = pages_of_keys(random.Random(seed), pages, length, fields, step)
        pairs = [(key, b"%d" % number) for number, key in enumerate(keys)]
        entries = Entries()
        entries.add(pairs)
        entries.sort()
        assert list(entries.pairs(0, len(pairs))) == sorted(pairs, key=lambda pair: pair[0])
