"""Memtable writes and lookups give the same results in both implementations."""

from __future__ import annotations

import random
from types import SimpleNamespace
from typing import Any

import pytest

from crdtsync.kernels.pure.keys import keys_between, keys_bounds
from crdtsync.kernels.pure.memtable import (
    layer_find,
    layer_last,
    layer_log,
    layer_put,
    layer_rows,
    layer_scan,
    layers_newer,
)
from crdtsync.kernels.pure.state import BucketState, LayerState
from crdtsync.storage import memtable
from tests.kernels.golden import IDS, images
from tests.laws import implementations, load

IMPLEMENTATIONS: dict[str, Any] = {
    "pure": SimpleNamespace(
        layer_put=layer_put, layer_find=layer_find, layer_log=layer_log, layer_rows=layer_rows, layer_scan=layer_scan,
        layers_newer=layers_newer, LayerState=LayerState, BucketState=BucketState,
    )
}  # fmt: skip
if "native" in implementations():
    IMPLEMENTATIONS["native"] = load("native")


def empty(impl: Any) -> Any:
    """Return an empty memtable state."""
    layer = impl.LayerState()
    layer.loose, layer.origin, layer.log, layer._fresh, layer._ragged = {}, {}, {}, [], set()
    layer.records, layer.pending = {}, None
    return layer


def filled(impl: Any, seed: int) -> Any:
    """Return a memtable after several rounds of random puts of every row kind, each on top of the previous rows."""
    rng, k, layer = random.Random(seed), load("pure"), empty(impl)
    shapes = list(images(k).values())
    held: dict[bytes, bytes | None] = {}
    for _ in range(6):
        chosen: dict[bytes, bytes | None] = {}
        for _ in range(20):
            image = rng.choice(shapes)
            key = b"%d %d" % (rng.randrange(8), k.row_kind(image))
            old = held.get(key)
            joined = k.row_repair(old, image, IDS) if old is not None and k.row_kind(image) != 3 else image
            chosen[key] = rng.choice((joined, joined, joined, None))
        columns = list(chosen), list(chosen.values()), [held.get(key) for key in chosen]
        impl.layer_put(layer, *columns)
        if rng.random() < 0.7:
            impl.layer_log(layer, *columns)
        held |= chosen
        if rng.random() < 0.3:
            layer.pending = {}  # the state after the digest has been requested
    return layer


def test_implementations_agree_on_puts() -> None:
    for seed in range(30):
        layers = [filled(impl, seed) for impl in IMPLEMENTATIONS.values()]
        states = [
            (list(layer.rows.items()), layer.origin, layer.pending, layer.log, layer._ragged, layer._fresh)
            for layer in layers
        ]  # fmt: skip
        assert all(one == states[0] for one in states) and layers[0].log


@pytest.mark.skipif("native" not in IMPLEMENTATIONS, reason="built without a compiler: CRDTSYNC_PURE=1")
def test_implementations_agree_on_lookups() -> None:
    from crdtsync import _native

    class Compiled(_native.BucketState):
        def below_many(self, keys: list[bytes]) -> list[bytes | None]:
            return [b"below " + key for key in keys]

    for frozen, dirty in ((None, False), (None, True), (empty(_native), False)):
        bucket = Compiled()
        bucket.active, bucket.frozen, bucket.table_dirty = empty(_native), frozen, dirty
        bucket.active.loose = {b"here": b"image", b"gone": None}
        keys = [b"here", b"gone", b"elsewhere"]
        found = _native.layer_find(bucket, keys)
        assert found == layer_find(bucket, keys)
        assert found == [b"image", None, b"below elsewhere" if dirty or frozen is not None else None]


def test_rows_are_returned_in_key_order() -> None:
    for impl in IMPLEMENTATIONS.values():
        layer = filled(impl, 1)
        keys = sorted(layer.rows)[2:]
        assert impl.layer_rows(layer, keys) == [(key, layer.rows[key]) for key in keys]
        with pytest.raises(KeyError, match="elsewhere"):
            impl.layer_rows(layer, [keys[0], b"elsewhere"])


@pytest.mark.parametrize("impl", IMPLEMENTATIONS.values(), ids=IMPLEMENTATIONS)
def test_a_scan_returns_the_newer_rows_in_bounded_steps(impl: Any) -> None:
    k = load("pure")
    rows = {b"%d" % seq: k.presence_add(None, (1, 70)[seq % 2], seq) for seq in range(1, 201)} | {b"gone": None}
    steps = list(impl.layer_scan(rows, {1: 196, 70: 195}, 2))
    assert [[key for key, _ in step] for step in steps] == [[], [], [], [b"197", b"198"], [b"199", b"200"], []]
    assert [row for step in impl.layer_scan(rows, {}, 7) for row in step] == list(rows.items())[:-1]


@pytest.mark.parametrize("impl", IMPLEMENTATIONS.values(), ids=IMPLEMENTATIONS)
def test_newer_rows_come_once_from_the_upper_memtable(impl: Any) -> None:
    bucket, (old, new, newer) = impl.BucketState(), (load("pure").presence_add(None, 1, seq) for seq in (1, 2, 3))
    bucket.active, bucket.frozen = empty(impl), empty(impl)
    bucket.active.loose = {b"both": newer, b"known": old, b"gone": None}
    bucket.frozen.loose = {b"both": new, b"gone": new, b"frozen": new}
    keys = [b"both", b"known", b"gone", b"both", b"frozen"] * 20
    assert impl.layers_newer(bucket, keys, {1: 1}, 2**64 - 1) == [(b"both", newer), (b"frozen", new)]
    assert impl.layers_newer(bucket, keys, {1: 1}, 3) == [(b"both", newer)]
    with pytest.raises(KeyError, match="elsewhere"):
        impl.layers_newer(bucket, [b"elsewhere"], {}, 99)


def test_columns_of_unequal_length_are_refused() -> None:
    for impl in IMPLEMENTATIONS.values():
        for columns in (([b"k"], [], []), ([b"k"], [None], []), ([], [None], [None])):
            for call in (impl.layer_put, impl.layer_log):
                with pytest.raises(ValueError, match="lists differ in length"):
                    call(empty(impl), *columns)


def test_put_needs_no_previous_value_for_rows_in_the_memtable() -> None:
    for impl in IMPLEMENTATIONS.values():
        layer = empty(impl)
        impl.layer_put(layer, [b"a"], [b"1"], [None])
        layer.pending = {}
        impl.layer_put(layer, [b"a", b"b"], [b"2", b"3"], [None, b"0"])
        impl.layer_put(layer, [b"a", b"b", b"c"], [b"4", b"5", b"6"], [None, None, None])
        assert layer.pending == {b"a": b"1", b"b": b"0", b"c": None}
        assert layer.origin == {b"b": b"0"}


@pytest.mark.parametrize("which", implementations())
def test_keys_between_agrees_with_its_reference(which: str) -> None:
    rng, kernel = random.Random(2), keys_between if which == "pure" else load(which).keys_between
    keys = [bytes(rng.choices(b"\0a\xff", k=rng.randrange(4))) for _ in range(100)]
    assert kernel([b"a", b"c", b"b", b"a"], 1, b"a", b"c", 5) == [b"b", b"a"]
    for _ in range(300):
        arguments = keys, rng.randrange(-2, 103), rng.choice(keys), rng.choice(keys), rng.choice((0, 3, 200))
        assert kernel(*arguments) == keys_between(*arguments)


@pytest.mark.parametrize("which", implementations())
def test_keys_bounds_agrees_with_its_reference(which: str) -> None:
    rng, kernel = random.Random(2), keys_bounds if which == "pure" else load(which).keys_bounds
    keys = [bytes(rng.choices(b"\0a\xff", k=rng.randrange(4))) for _ in range(100)]
    assert kernel([b"x", b"c", b"a", b"b", b"d", b"e"], 1, 2) == [(b"a", b"c"), (b"b", b"d")]
    for _ in range(300):
        arguments = keys, rng.randrange(103), rng.choice((1, 3, 50, 100, 200))
        assert kernel(*arguments) == keys_bounds(*arguments)


def test_a_narrow_range_of_a_growing_memtable_is_listed_without_sorting_it() -> None:
    rng, layer = random.Random(4), memtable.Memtable()

    def add_and_list(ranges: list[tuple[bytes, bytes]]) -> None:
        keys = [rng.randbytes(4) for _ in range(2 * memtable.MANY)]
        layer.add_rows(keys, [None] * len(keys), [None] * len(keys), None)  # type: ignore[arg-type]
        for start, stop in ranges:
            assert list(layer.keys(start, stop)) == sorted(key for key in layer.rows if start <= key < stop)

    narrow = [(bytes([first]), bytes([first + 1])) for first in range(2 * memtable.PASSES_MAX)]
    for _ in range(3):
        add_and_list([*narrow[: memtable.PASSES_MAX + 1], (b"\0a", b"\0z")])
    assert layer._sorted == 0
    add_and_list(narrow)
    add_and_list([(b"a", b"z"), *narrow])
    assert layer._sorted == len(layer.rows)


def test_many_narrow_ranges_are_listed_during_a_load_without_sorting_it() -> None:
    layer = memtable.Memtable()
    for page in range(6):
        keys = [b"record:%d" % number for number in range(page * 3001, (page + 1) * 3001)]
        keys += [b"~%d/%d" % (number, page) for number in range(40)]
        layer.add_rows(keys, [None] * len(keys), [None] * len(keys), None)  # type: ignore[arg-type]
        for start, stop in [(b"record:300", b"record:301"), *((b"~%d/" % n, b"~%d0" % n) for n in range(page * 8))]:
            assert list(layer.keys(start, stop)) == sorted(key for key in layer.rows if start <= key < stop)
    assert layer._sorted == 0


@pytest.mark.parametrize("which", implementations())
def test_last_events_cover_the_rows_and_no_more(which: str) -> None:
    rng, k, kernel = random.Random(3), load("pure"), layer_last if which == "pure" else load(which).layer_last
    shapes = [*images(k).values(), None]
    for _ in range(50):
        rows, last = rng.sample(shapes, rng.randrange(5)), {1: 3}
        dots = [(1, 3), *(dot for image in rows if image is not None for dot in k.row_context(image))]
        kernel(rows, last)
        assert last == dict(sorted(dots))
