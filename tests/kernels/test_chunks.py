"""Column-wise chunk kernels: the same rows and joins as row by row, and only canonical data passes the fast check."""

from __future__ import annotations

import math
import sys
from typing import Any

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from crdtsync import kernels
from crdtsync.kernels import CELL, LATEST, VALUES
from crdtsync.rows import values
from tests.kernels.histories import IDS, KINDS, History, Step, row_key, steps
from tests.kernels.merging import bucket_with, merged
from tests.kernels.test_columns import NAMES, actor_table
from tests.lengths import cases

STAMP_LAST, DEPTH_MAX, BYTES_MAX = 1000, 2, 64
NUMBERS = st.integers(-(2**63), 2**64 - 1) | st.floats(allow_nan=False)
PLAIN = st.none() | st.booleans() | NUMBERS | st.text() | st.binary()
EDGES = [
    *(sign * 2**bits + more for bits in (5, 7, 8, 15, 16, 31, 32, 62) for sign in (1, -1) for more in (-1, 0, 1)),
    2**63 - 1, 2**63, 2**64 - 1, -(2**63), 0.0, -0.0, 1.5, math.inf, -math.inf, None, True, False,
    *(kind * size for kind in ("x", b"x") for size in (0, 1, 31, 32, 255, 256, 65535, 65536)), "é€😀", "a\0b",
]  # fmt: skip


def checked(rows: list[tuple[bytes, bytes]], actors: int = 1, bytes_max: int = BYTES_MAX) -> Any:
    columns = kernels.rows_pack(rows, {actor: actor for actor in range(actors)})
    return kernels.part_check(len(rows), *columns, actors, STAMP_LAST, DEPTH_MAX, bytes_max)


def passes(key: bytes, image: bytes, bytes_max: int = BYTES_MAX) -> bool:
    return checked([(key, image)], bytes_max=bytes_max)[1] == []


def value_passes(value: bytes, bytes_max: int = 2**20) -> bool:
    return passes(b"k\0l", kernels.latest_set(None, 0, 1, 1, value), bytes_max)


@pytest.mark.parametrize("kind", KINDS)
@given(steps=steps(), names=st.lists(NAMES, min_size=1, max_size=3, unique=True))
@settings(max_examples=cases(60))
def test_chunk_rows_are_mapped_to_local_actor_indexes(kind: int, steps: list[Step], names: list[str]) -> None:
    states = History(kind).play(steps).states
    rows = [(name.encode() + key[1:], images[-1]) for name in sorted(names) for key, images in states.items()]
    positions, mapping = actor_table(rows)
    columns = kernels.rows_pack(rows, positions)
    keys, images = kernels.part_rows(len(rows), *columns, mapping).columns()
    assert list(zip(keys, images, strict=True)) == rows
    last, *_ = kernels.part_check(len(rows), *columns, len(mapping), STAMP_LAST, DEPTH_MAX, BYTES_MAX)
    dots = [dot for _, image in rows for dot in kernels.row_context(image)]
    assert last == [max(seq for actor, seq in dots if actor == local) for local in mapping]
    packed = kernels.pairs_pack(keys, images)
    head = b"\xdc" + (2 * len(rows)).to_bytes(2, "big")
    assert msgspec.msgpack.decode(head + packed) == [item for row in rows for item in row]


@pytest.mark.parametrize("kind", KINDS)
@given(steps=steps(), clock=st.dictionaries(st.integers(0, 5), st.integers(1, 5)))
@settings(max_examples=cases(60))
def test_a_merge_is_the_join_of_every_row(kind: int, steps: list[Step], clock: dict[int, int]) -> None:
    pairs = []
    for images in History(kind).play(steps).states.values():
        pairs += [(mine, theirs) for mine in (None, *images[:5]) for theirs in images[:5]]
    keys = [b"%d" % number for number in range(len(pairs))]
    current, incoming = [mine for mine, _ in pairs], [theirs for _, theirs in pairs]
    found = merged(current, incoming, clock, IDS, 3)
    joined = [kernels.row_join(mine, theirs, clock, IDS) for mine, theirs in pairs]
    changed = [number for number, image in enumerate(joined) if image is not None]
    assert found[:3] == tuple([column[n] for n in changed] for column in (keys, joined, current))
    stamps = [kernels.row_latest(incoming[n])[0] for n in changed] if kind == LATEST else []
    assert found[3] == sum(stamp > 3 for stamp in stamps)
    clashes = [n for n in changed if current[n] is not None and kernels.row_conflict(current[n], incoming[n])]
    assert list(found[4]) == [at for n in clashes for at in (changed.index(n), n)]
    assert found[5] == []  # correct replicas never contradict each other
    unstored = [theirs for n, (mine, theirs) in enumerate(pairs) if mine is None and n not in changed]
    assert found[6] == list(filter(kernels.row_dead, unstored))


def test_a_long_merge_finds_each_row_and_reuses_its_key() -> None:
    keys = [b"k%d\0l" % number for number in range(1500)]
    mine = {key: kernels.latest_set(None, 0, seq, 1, b"\1") for seq, key in enumerate(keys, 1) if seq % 3}
    theirs = [(key, kernels.latest_set(None, 1, seq, 2, b"\2")) for seq, key in enumerate(keys, 1)]
    changed, images, before, *_ = kernels.rows_merge(bucket_with(mine), kernels.Entries(theirs), {0: 1500}, IDS, 9)
    assert changed == keys and before == [mine.get(key) for key in keys]
    assert images == [kernels.row_join(mine.get(key), image, {0: 1500}, IDS) for key, image in theirs]
    if sys.version_info < (3, 14):  # see native/dicts.pxd
        assert all(one is other for one, other in zip(changed, keys, strict=True) if one in mine)


def test_contradictions_are_detected() -> None:
    def register(seq: int, stamp: int, value: bytes) -> bytes:
        image: bytes = kernels.latest_set(None, 0, seq, stamp, value)
        return kernels.row_repair(image, kernels.latest_set(None, 1, seq, 0, b"x"), IDS) if seq == 2 else image

    def cell(p: int, seq: int = 3) -> bytes:
        image: bytes = kernels.cell_add(kernels.cell_add(None, 0, 1, 1, 0), 0, seq, p, 0)
        return image

    def multi(value: bytes, other: int) -> bytes:
        image, beside = kernels.values_set(None, 0, 1, value), kernels.values_set(None, other, 1, b"x")
        both: bytes = kernels.row_repair(image, beside, IDS)
        return both

    cleared = kernels.values_set(kernels.values_set(None, 2, 1, b"z"), 2, 2, None)
    pairs = [
        (register(1, 5, b"a"), register(2, 5, b"b")), (register(1, 5, b"a"), register(2, 6, b"b")),
        (cell(5), kernels.cell_add(cell(3, 2), 0, 4, 1, 0)), (cell(5), kernels.cell_add(cell(5), 0, 4, 1, 0)),
        (multi(b"a", 1), kernels.row_repair(multi(b"b", 1), cleared, IDS)), (multi(b"a", 1), multi(b"b", 2)),
    ]  # fmt: skip
    mine, theirs = [one for one, _ in pairs], [other for _, other in pairs]
    assert merged(mine, theirs, {}, IDS, 9)[5] == [(b"%d" % at, *pairs[at]) for at in (0, 2, 4)]


@pytest.mark.parametrize("value", EDGES, ids=lambda value: repr(value)[:24])
def test_scalars_pass_only_in_canonical_form(value: Any) -> None:
    assert value_passes(values.encode(value))
    if isinstance(value, (int, str, bytes)) and not isinstance(value, bool):
        for data in longer_forms(value):
            assert not value_passes(data)


def longer_forms(value: int | str | bytes) -> list[bytes]:
    """Return the non-canonical MessagePack encodings of a value."""
    plain = values.encode(value)
    forms = []
    if isinstance(value, int):
        for tag, size, signed in (
            (0xCC, 1, False), (0xCD, 2, False), (0xCE, 4, False), (0xCF, 8, False),
            (0xD0, 1, True), (0xD1, 2, True), (0xD2, 4, True), (0xD3, 8, True),
        ):  # fmt: skip
            try:
                forms.append(bytes((tag,)) + value.to_bytes(size, "big", signed=signed))
            except OverflowError:
                continue
    else:
        data = value.encode() if isinstance(value, str) else value
        tags = (0xD9, 0xDA, 0xDB) if isinstance(value, str) else (0xC4, 0xC5, 0xC6)
        for tag, size in zip(tags, (1, 2, 4), strict=True):
            if len(data) < 256**size:
                forms.append(bytes((tag,)) + len(data).to_bytes(size, "big") + data)
    return [form for form in forms if form != plain]


@given(value=st.binary(min_size=1, max_size=12) | PLAIN.map(lambda value: values.encode(value)), cut=st.integers(0, 3))
@settings(max_examples=cases(500))
def test_values_that_pass_are_canonical(value: bytes, cut: int) -> None:
    for data in (value, value[: len(value) - cut], value + b"\0" * cut):
        if data and value_passes(data):
            assert values.encode(values.decode(data)) == data


def test_rows_that_need_a_full_check_are_reported() -> None:
    flag, sale = kernels.presence_add(None, 0, 1), values.encode("sale")
    assert passes(b"k\0f", flag) and passes(b"k\0o" + sale, flag)
    assert passes(b"k\0ma\0mb\0f", flag) and not passes(b"k\0ma\0mb\0mc\0f", flag)
    assert not passes(b"k\0o" + values.encode(("a", 1)), flag) and not passes(b"k\0s\xa2a", flag)
    assert not passes(b"k\0o\xa1\xff", flag)
    assert not passes(b"k\0o" + values.encode("x" * 70), flag)
    up, down = kernels.cell_add(None, 0, 1, 1, 0), kernels.cell_add(None, 0, 1, 0, 1)
    assert passes(row_key(CELL), down)
    assert passes(b"k\0g\0\0\0\0", up) and not passes(b"k\0g\0\0\0\0", down)
    assert passes(row_key(LATEST), kernels.latest_set(None, 0, 1, STAMP_LAST, sale))
    assert not passes(row_key(LATEST), kernels.latest_set(None, 0, 1, STAMP_LAST + 1, sale))
    assert passes(row_key(LATEST), kernels.latest_set(None, 0, 1, 1, None))
    assert passes(row_key(VALUES), kernels.values_set(None, 0, 1, sale))
    assert not passes(row_key(VALUES), kernels.values_set(None, 0, 1, values.encode([1])))


def test_ascending_key_order_is_detected() -> None:
    flag, cells = kernels.presence_add(None, 0, 1), [kernels.cell_add(None, actor, 1, 1, 0) for actor in range(2)]
    names = [b"a\0f", b"ab\0f", b"ab\0oe", b"b\0f"]
    assert checked([(name, flag) for name in names])[2:] == (b"a\0f", b"b\0f", True)
    for order in ((0, 0), (1, 0), (2, 1), (3, 2), (0, 2, 1)):
        assert not checked([(names[number], flag) for number in order])[4]
    rows = [(row_key(CELL, 0), cells[0]), (row_key(CELL, 1), cells[1])]
    assert checked(rows, 2)[2:] == (b"k\0p", b"k\0p", True)
    assert not checked(rows[::-1], 2)[4]
    assert checked([])[1:] == ([], b"", b"", True)


def test_columns_of_unequal_length_are_refused() -> None:
    with pytest.raises(ValueError, match="lists differ in length"):
        kernels.pairs_pack([b"k"], [])
    assert kernels.pairs_pack([b"k"], [None]) == b"\xc4\x01k\xc0"
    assert kernels.pairs_pack([b"k"], [None], b"", {b"p": b"r"}) == b"\xc4\x01k\xc0\xc4\x01p\xc4\x01r"
    assert kernels.pairs_pack([b"k"], [None], b"head") == b"head\xc4\x01k\xc0"
    for size in (255, 256, 65535, 65536):
        assert kernels.pairs_pack([b"k"], [b"x" * size])[3:] == msgspec.msgpack.encode(b"x" * size)


@pytest.mark.parametrize("seqs", [[1, 2, 300], [2, 1, 300], [1, 300, 300], [300, 1, 300]])
def test_registers_that_share_an_event_are_detected_in_any_order(seqs: list[int]) -> None:
    rows = [(b"k%d\0l" % at, kernels.latest_set(None, 0, seq, 1, b"\1")) for at, seq in enumerate(seqs)]
    assert kernels.part_distinct(len(rows), kernels.rows_pack(rows, {0: 0})[1]) == (len(set(seqs)) == len(seqs))


@pytest.mark.parametrize(("before", "after"), [(0, 127), (127, 0), (127, 128), (128, 127), (300, 70000)])
def test_a_register_moves_to_an_actor_of_any_width(before: int, after: int) -> None:
    columns = kernels.rows_pack([(b"k\0l", kernels.latest_set(None, before, 200, 5, b"\1"))], {before: 0})
    assert kernels.part_rows(1, *columns, [after]).columns() == (
        [b"k\0l"],
        [kernels.latest_set(None, after, 200, 5, b"\1")],
    )
