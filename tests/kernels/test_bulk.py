"""The bulk kernels agree with the single-row kernels, and refuse invalid columns."""

from __future__ import annotations

import random
from array import array
from collections import ChainMap
from itertools import pairwise
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from crdtsync import kernels
from crdtsync.errors import CrdtsyncError
from crdtsync.kernels import row_cell_value, row_dead
from crdtsync.rows import values
from crdtsync.rows.keys import check_name
from tests.kernels.golden import images as golden_images
from tests.lengths import cases

INT64_MAX = 2**63 - 1
ANY = st.one_of(
    st.none(), st.booleans(), st.integers(-(2**66), 2**66),
    st.sampled_from([2**64 - 1, 2**64, -(2**63), -33, -32, 127]),
    st.floats(), st.text(max_size=40), st.text(min_size=300, max_size=300), st.binary(max_size=300), st.just("\ud800"),
    st.just([1]),
)  # fmt: skip


def column(texts: list[bytes]) -> tuple[array[int], bytes]:
    ends = array("q", [0])
    for text in texts:
        ends.append(ends[-1] + len(text))
    return ends, b"".join(texts)


@given(texts=st.lists(st.text(max_size=6) | st.sampled_from(["\ud800", "k" * 9, "ж" * 4, 7, b"x", "a\0"]), max_size=6))
@settings(max_examples=cases(300))
def test_texts_pack_validates_like_check_name(texts: list[Any]) -> None:
    offsets, data, bad = kernels.texts_pack(texts, 8)
    wrong = [number for number, text in enumerate(texts) if not is_name(text)]
    assert bad == (wrong[0] if wrong else -1)
    if bad < 0:
        assert (array("q", offsets), data) == column([text.encode() for text in texts])
        assert kernels.texts_check(offsets, data, 8) == -1


def is_name(text: Any) -> bool:
    try:
        check_name(text, most=8)
    except CrdtsyncError:
        return False
    return True


@given(ends=st.lists(st.integers(-2, 12), max_size=6), data=st.binary(max_size=12) | st.text().map(str.encode))
@settings(max_examples=cases(500))
def test_texts_check_validates_external_columns(ends: list[int], data: bytes) -> None:
    if not ends:
        with pytest.raises(ValueError, match="at least one offset"):
            kernels.texts_check(array("q"), data, 4)
        return
    are_valid = [
        0 <= start < end <= min(len(data), start + 4) and is_name(data[start:end].decode(errors="surrogateescape"))
        for start, end in pairwise(ends)
    ] or [0 <= ends[0] <= len(data)]
    assert kernels.texts_check(array("q", ends), data, 4) == (-1 if all(are_valid) else are_valid.index(False))


@given(entries=st.lists(ANY, max_size=6), most=st.sampled_from([1, 9, 30, 2**20]))
@settings(max_examples=cases(500))
def test_payloads_are_the_canonical_bytes(entries: list[Any], most: int) -> None:
    offsets, data, bad = kernels.payloads_pack(entries, most)
    if bad < 0:
        assert (array("q", offsets), data) == column([values.encode(entry, bytes_max=most) for entry in entries])
        return
    entry = entries[bad]
    try:
        packed = values.encode(entry, bytes_max=most)
    except CrdtsyncError:
        return
    assert type(entry) is list or (type(entry) is int and len(packed) > 9), "the kernel should have packed it"


NAMES = st.lists(st.sampled_from([b"a", b"b", b"ab", "ж".encode()]), max_size=8)


def step_cell(held, prefix, seq, number, steps):
    key, step = prefix + b"\0\0\0\3", steps[number]
    return (key, kernels.cell_add(held.get(key), 3, seq, max(step, 0), max(-step, 0))) if step else None


def add_element(held, prefix, seq, number, ends, elements):
    key = prefix + elements[ends[number] : ends[number + 1]]
    return key, kernels.presence_add(held.get(key), 3, seq)


def set_register(held, key, seq, number, ends, payloads, now, floor, most):
    stamp = max(now, floor + 1, kernels.row_latest(held[key])[0] + 1 if held.get(key) else 0)
    if stamp > most:
        raise OverflowError
    return key, kernels.latest_set(held.get(key), 3, seq, stamp, payloads[ends[number] : ends[number + 1]])


SINGLE_WRITES = {"cells_step": step_cell, "presences_add": add_element, "latests_set": set_register}


class BulkWriteRunner:
    """Runs a bulk write kernel on rows that are split between memtables and the row table."""

    def __init__(self, seen: list[dict[bytes, bytes | None]], below: dict[bytes, bytes]) -> None:
        self.layers, self.known = tuple(seen), below
        self.requested: list[bytes] = []

    def below(self, keys: list[bytes]) -> list[bytes | None]:
        self.requested += keys
        return [self.known.get(key) for key in keys]

    def run(self, name: str, code: bytes, seq: int, names: list[bytes], *given: Any) -> Any:
        rows = kernels.BulkRows()
        args = (rows, self.layers, self.below, code, 3, seq)
        done = getattr(kernels, name)(*args, *column(names), 0, len(names), *given)
        assert len(set(rows.keys)) == len(rows.keys) == len(rows.images) == len(rows.before)
        assert self.requested == [key for key in rows.keys if not any(key in layer for layer in self.layers)]
        for key, before in zip(rows.keys, rows.before, strict=True):
            upper = bool(self.layers) and key in self.layers[0]
            held = [layer[key] for layer in self.layers if key in layer]
            assert before == (None if upper else held[0] if held else self.known.get(key))
        written = dict(zip(rows.keys, rows.images, strict=True))
        self.check_against_single_writes(name, code, seq, names, given, done, written)
        return done, written, rows.before, rows.events

    def check_against_single_writes(self, name, code, first, names, given, done, written) -> None:
        held = ChainMap({}, *self.layers, self.known)
        stopped, events, size = -1, 0, 0
        for number, key_name in enumerate(names):
            try:
                row = SINGLE_WRITES[name](held, key_name + b"\0" + code, first + events, number, *given)
            except OverflowError:
                stopped = number
                break
            if row is not None:
                held[row[0]] = row[1]
                events, size = events + 1, size + len(row[0]) + len(row[1])
        assert done == (stopped, events, size)
        assert stopped >= 0 or written == held.maps[0]


def run_twice(name: str, code: bytes, names: list[bytes], *given: Any) -> Any:
    """Run a kernel on an empty bucket, then again on its rows spread over all storage levels."""
    first = BulkWriteRunner([], {}).run(name, code, 1, names, *given)
    # the call may have stopped at a row
    rows = [(key, image) for key, image in first[1].items() if image is not None]
    # None marks a deleted row
    upper: dict[bytes, bytes | None] = dict(rows[::3]) | {key: None for key, _ in rows[3::4]}
    lower = {key: image for key, image in rows[1::3] if image is not None}
    below = {key: image for key, image in rows[2::3] if image is not None}
    return first, BulkWriteRunner([upper, lower], below).run(name, code, 50, names, *given)


@given(names=NAMES, data=st.data())
@settings(max_examples=cases(200))
def test_cells_step_agrees_with_cells_sum(names: list[bytes], data: st.DataObject) -> None:
    amounts = st.integers(-5, 5) | st.sampled_from([INT64_MAX, -INT64_MAX, 2**62])
    steps = array("q", data.draw(st.lists(amounts, min_size=len(names), max_size=len(names))))
    first, _ = run_twice("cells_step", b"p", names, steps)
    (stopped, events, size), rows, before, keys = first
    assert events <= len(keys)
    assert not any(before), "no row existed before"
    assert list(rows) == list(dict.fromkeys(keys))
    if stopped < 0:
        assert events == len(keys)
        assert size >= sum(len(key) + len(image) for key, image in rows.items())
        assert events == sum(step != 0 for step in steps)
        out = array("q", bytes(8 * len(names)))
        assert kernels.cells_sum((rows,), None, b"p", [9, 3], *column(names), 0, len(names), out) == -1
        for name, total in zip(names, out, strict=True):
            assert total == sum(step for other, step in zip(names, steps, strict=True) if other == name)


def test_cells_sum_reports_overflow() -> None:
    rows: dict[bytes, bytes | None] = {}
    for actor in (1, 2):
        put, steps = kernels.BulkRows(), array("q", [1, 2**62])
        kernels.cells_step(put, (), None, b"g", actor, 1, *column([b"a", b"b"]), 0, 2, steps)
        rows |= zip(put.keys, put.images, strict=True)
    out = array("q", [0, 0])
    assert kernels.cells_sum((rows,), None, b"g", [1, 2], *column([b"a", b"b"]), 0, 2, out) == 1
    assert kernels.cells_sum((rows,), None, b"g", [1], *column([b"a", b"b"]), 0, 2, out) == -1
    assert list(out) == [1, 2**62]


@pytest.mark.parametrize("count", [1, 5, 90, 5_000, 50_000])
def test_rows_are_found_in_memtables_of_any_size(count: int) -> None:
    """Cover the dict layouts: indexes of one, two and four bytes, deleted entries, and collision chains."""
    rng = random.Random(count)
    names = [b"%d" % rng.getrandbits(40) for _ in range(count)]
    upper: dict[bytes, bytes | None] = {name + b"\0l": b"upper " + name for name in names}
    lower: dict[bytes, bytes | None] = {name + b"\0l": b"lower " + name for name in names[::2]}
    for name in names[::3]:
        del upper[name + b"\0l"]
    for name in names[::5]:
        upper[name + b"\0l"] = None
    requested = [*names, *(b"not " + name for name in names)]
    rng.shuffle(requested)
    rowkeys = [name + b"\0l" for name in requested]
    wanted = [upper[key] if key in upper else lower.get(key) for key in rowkeys]
    assert kernels.images_of((upper, lower), None, b"l", *column(requested), 0, len(requested)) == wanted
    missed: list[bytes] = []
    found = kernels.images_of(({}, lower, upper), missed.append, b"l", *column(requested), 0, len(requested))
    assert found == [lower[key] if key in lower else upper.get(key) for key in rowkeys]
    assert missed == [key for key in rowkeys if key not in upper and key not in lower]


@given(names=NAMES, data=st.data())
@settings(max_examples=cases(100))
def test_presences_and_registers(names: list[bytes], data: st.DataObject) -> None:
    payloads = data.draw(st.lists(st.binary(max_size=5), min_size=len(names), max_size=len(names)))
    first, _ = run_twice("presences_add", b"o", names, *column(payloads))
    assert set(first[1]) == {name + b"\0o" + payload for name, payload in zip(names, payloads, strict=True)}
    for now, floor, most in ((10, 3, 2**64 - 1), (0, 2**40, 2**40 + 3), (0, 0, 1)):
        first, _ = run_twice("latests_set", b"l", names, *column(payloads), now, floor, most)
        assert set(first[1]) <= {name + b"\0l" for name in names}
        assert first[0][0] >= 0 or None not in first[1].values()
        layers = ({b"a\0l": None}, first[1])
        assert kernels.images_of(layers, None, b"l", *column(names), 0, len(names)) == [
            None if name == b"a" else first[1].get(name + b"\0l") for name in names
        ]


def test_many_calls_on_the_same_rows() -> None:
    """Rows are still found after the index grows, whichever call first added them."""
    names = [b"%d" % (number * number % 1500) for number in range(4000)]
    made = []
    for expected in (0, 10, 5000):
        rows, done, seq = kernels.BulkRows(expected), [], 1
        for first in range(0, 4000, 700):
            last = min(first + 700, 4000)
            args = (rows, ({},), None, b"p", 7, seq, *column(names), first, last, array("q", [1, -2] * 2000))
            done.append(kernels.cells_step(*args))
            seq += done[-1][1]
        made.append((done, rows.keys, rows.images, rows.before, rows.events))
    assert all(one == made[0] for one in made)
    _, keys, images, _, events = made[0]
    assert keys == list(dict.fromkeys(name + b"\0p\0\0\0\x07" for name in names)) and len(events) == 4000
    assert sum(map(row_cell_value, images)) == -2000


def test_inconsistent_columns_are_refused() -> None:
    ends, data = column([b"a", b"b"])
    for bad in ((array("q", [0, 9, 2]), data), (array("q", [0, -1, 2]), data), (array("q", [2, 1, 2]), data)):
        with pytest.raises(ValueError, match="offset"):
            kernels.images_of((), None, b"l", *bad, 0, 2)
    for first, last in ((0, 3), (-1, 1), (2, 1)):
        with pytest.raises(ValueError, match="requested rows"):
            kernels.images_of((), None, b"l", ends, data, first, last)
    with pytest.raises((IndexError, ValueError)):
        kernels.cells_step(kernels.BulkRows(), (), None, b"p", 3, 1, ends, data, 0, 2, array("q", [1]))
    with pytest.raises((IndexError, ValueError)):
        kernels.cells_sum((), None, b"p", [3], ends, data, 0, 2, array("q", [1]))
    with pytest.raises((TypeError, ValueError, BufferError)):
        kernels.cells_sum((), None, b"p", [3], ends, data, 0, 2, bytes(16))


IMAGES = golden_images(kernels)
BY_KIND = {kind: [image for image in IMAGES.values() if image[0] == kind] for kind in range(4)}


@st.composite
def listings(draw: st.DrawFn) -> list[tuple[bytes, bytes]]:
    """Draw sorted rows for objects of every type under a few names, including maps."""
    rows: dict[bytes, bytes] = {}
    for _ in range(draw(st.integers(0, 8))):
        name = draw(st.sampled_from([b"a", b"b", "ж".encode()]))
        code = draw(st.sampled_from([b"p", b"g", b"l", b"f", b"o"]))
        inner = draw(st.sampled_from([b"", b"", b"mfield\0"]))
        kind = {b"p": 3, b"g": 3, b"l": 2}.get(code, 0)
        tail = {3: bytes((0, 0, 0, draw(st.integers(0, 3)))), 0: b"x" if code == b"o" else b""}.get(kind, b"")
        rows[name + b"\0" + inner + code + tail] = draw(st.sampled_from(BY_KIND[kind]))
    return sorted(rows.items())


@given(rows=listings(), most=st.integers(0, 4), complete=st.booleans())
@settings(max_examples=cases(300))
def test_listings_are_gathered(rows: list[tuple[bytes, bytes]], most: int, complete: bool) -> None:
    for code in (b"p", b"g"):
        offsets, data, found, used, bad = kernels.cells_gather(rows, code, most, complete)
        assert len(found) // 8 == len(offsets) // 8 - 1 <= most
        if most == 4 and bad < 0:
            last = rows[-1][0][: rows[-1][0].index(0) + 2] if rows and not complete else b""
            incomplete = sum(key.startswith(last) for key, _ in rows) if last.endswith(code) else 0
            assert used == len(rows) - incomplete, "only a possibly incomplete counter is left for the next call"
        if most == 4 and complete and bad < 0:
            wanted = {key[: key.index(0)] for key, image in rows if key[key.index(0) + 1 :][:1] == code}
            assert set(texts_of(offsets, data)) <= wanted
            for name, value in zip(texts_of(offsets, data), array("q", found), strict=True):
                cells = [image for key, image in rows if key.startswith(name + b"\0" + code)]
                assert value == sum(map(row_cell_value, cells)) and not all(map(row_dead, cells))
    for code in (b"l", b"f"):
        offsets, data, images, used = kernels.singles_gather(rows, code, most)
        assert len(images) == len(offsets) // 8 - 1 <= most
        listed = [(key[:-2], image) for key, image in rows[:used] if key[key.index(0) :] == b"\0" + code]
        assert list(zip(texts_of(offsets, data), images, strict=True)) == [
            (name, image) for name, image in listed if not row_dead(image)
        ]


def texts_of(offsets: bytes, data: bytes) -> list[bytes]:
    return [data[start:end] for start, end in pairwise(array("q", offsets))]


def key_of(row: tuple[bytes, bytes | None]) -> bytes:
    return row[0]


LAYER = st.dictionaries(st.binary(max_size=2), st.none() | st.binary(max_size=2), max_size=8)


@given(layers=st.lists(LAYER, max_size=3), horizon=st.none() | st.binary(max_size=2))
@settings(max_examples=cases(300))
def test_listings_are_merged(layers: list[dict[bytes, bytes | None]], horizon: bytes | None) -> None:
    merged: dict[bytes, bytes | None] = {}
    for layer in layers:
        merged |= layer
    wanted = [(key, image) for key, image in sorted(merged.items(), key=key_of) if image is not None]
    found = kernels.listings_merge([sorted(layer.items(), key=key_of) for layer in layers], horizon)
    assert found == [row for row in wanted if horizon is None or row[0] <= horizon]
