"""Writes to memtables and lookups in them, compared with plain dicts."""

from __future__ import annotations

import random
from typing import Any

import pytest

from crdtsync import kernels
from crdtsync.storage import memtable
from tests.kernels.golden import IDS, images


def empty() -> Any:
    """Return an empty memtable state."""
    layer = kernels.LayerState()
    layer.loose, layer.origin, layer.log, layer._fresh, layer._ragged = {}, {}, {}, [], set()
    layer.records, layer.pending = {}, None
    return layer


def log_dots(image: bytes | None) -> set[tuple[int, int]]:
    return set() if image is None else set(kernels.row_log_dots(image))


def filled(seed: int) -> Any:
    """Return a memtable after several rounds of random puts of every row kind, each on top of the previous rows.

    After each round, it asserts that the memtable holds what plain dicts do.
    """
    rng, layer = random.Random(seed), empty()
    shapes = list(images(kernels).values())
    held = {
        b"%d %d" % (number, kernels.row_kind(image)): image for number in range(3) for image in shapes
    }  # in the table
    rows, origin, pending, log = {}, {}, None, {}
    for _ in range(6):
        chosen: dict[bytes, bytes | None] = {}
        for _ in range(20):
            image = rng.choice(shapes)
            key = b"%d %d" % (rng.randrange(8), kernels.row_kind(image))
            old = held.get(key)
            joined = kernels.row_repair(old, image, IDS) if old is not None and kernels.row_kind(image) != 3 else image
            chosen[key] = rng.choice((joined, joined, joined, None))
        columns = list(chosen), list(chosen.values()), [held.get(key) for key in chosen]
        kernels.layer_put(layer, *columns)
        origin |= {key: held[key] for key in chosen if key not in rows and key in held}
        if pending is not None:
            pending = {key: held.get(key) for key in chosen} | pending
        if rng.random() < 0.7:
            kernels.layer_log(layer, *columns)
            for key, image in chosen.items():
                for actor, seq in log_dots(image) - log_dots(held.get(key)):
                    log.setdefault(actor, {})[seq] = key
        held |= chosen
        rows |= chosen
        assert (layer.rows, layer.origin, layer.pending, layer.log) == (rows, origin, pending, log)
        assert layer._fresh == list(layer.rows) == list(rows) and layer._ragged == set(log)
        if rng.random() < 0.3:
            layer.pending, pending = {}, {}  # the state after the digest has been requested
    return layer


def test_puts_keep_the_previous_versions_and_log_the_new_events() -> None:
    for seed in range(30):
        layer = filled(seed)
        assert layer.log and layer.origin


def test_a_lookup_goes_below_only_if_anything_is_there() -> None:
    class Bucket(kernels.BucketState):
        def below_many(self, keys: list[bytes]) -> list[bytes | None]:
            return [b"below " + key for key in keys]

    for frozen, dirty in ((None, False), (None, True), (empty(), False)):
        bucket = Bucket()
        bucket.active, bucket.frozen, bucket.table_dirty = empty(), frozen, dirty
        bucket.active.loose = {b"here": b"image", b"gone": None}
        keys = [b"here", b"gone", b"elsewhere"]
        found = kernels.layer_find(bucket, keys)
        assert found == [b"image", None, b"below elsewhere" if dirty or frozen is not None else None]


def test_the_first_layer_with_a_key_wins_even_if_its_row_is_collected() -> None:
    layers = {b"both": b"upper", b"gone": None}, {}, {b"both": b"lower", b"gone": b"stale", b"lower": b"only"}
    images, places = kernels.layers_find(kernels.BucketState(), layers, [b"both", b"gone", b"nowhere", b"lower"] * 20)
    assert images == [b"upper", None, None, b"only"] * 20 and places == list(range(2, 80, 4))


def test_rows_are_returned_in_key_order() -> None:
    layer = filled(1)
    keys = sorted(layer.rows)[2:]
    assert kernels.layer_rows(layer, keys) == [(key, layer.rows[key]) for key in keys]
    with pytest.raises(KeyError, match="elsewhere"):
        kernels.layer_rows(layer, [keys[0], b"elsewhere"])


def test_a_scan_returns_the_newer_rows_in_bounded_steps() -> None:
    rows = {b"%d" % seq: kernels.presence_add(None, (1, 70)[seq % 2], seq) for seq in range(1, 201)} | {b"gone": None}
    steps = list(kernels.layer_scan(rows, {1: 196, 70: 195}, 2))
    assert [[key for key, _ in step] for step in steps] == [[], [], [], [b"197", b"198"], [b"199", b"200"], []]
    assert [row for step in kernels.layer_scan(rows, {}, 7) for row in step] == list(rows.items())[:-1]


def test_newer_rows_come_once_from_the_upper_memtable() -> None:
    bucket, (old, new, newer) = kernels.BucketState(), (kernels.presence_add(None, 1, seq) for seq in (1, 2, 3))
    bucket.active, bucket.frozen = empty(), empty()
    bucket.active.loose = {b"both": newer, b"known": old, b"gone": None}
    bucket.frozen.loose = {b"both": new, b"gone": new, b"frozen": new}
    keys = [b"both", b"known", b"gone", b"both", b"frozen"] * 20
    assert list(kernels.layers_newer(bucket, keys, {1: 1}, 2**64 - 1).pairs()) == [(b"both", newer), (b"frozen", new)]
    assert list(kernels.layers_newer(bucket, keys, {1: 1}, 3).pairs()) == [(b"both", newer)]
    with pytest.raises(KeyError, match="elsewhere"):
        kernels.layers_newer(bucket, [b"elsewhere"], {}, 99)


def test_columns_of_unequal_length_are_refused() -> None:
    for columns in (([b"k"], [], []), ([b"k"], [None], []), ([], [None], [None])):
        for call in (kernels.layer_put, kernels.layer_log):
            with pytest.raises(ValueError, match="lists differ in length"):
                call(empty(), *columns)


def test_put_needs_no_previous_value_for_rows_in_the_memtable() -> None:
    layer = empty()
    kernels.layer_put(layer, [b"a"], [b"1"], [None])
    layer.pending = {}
    kernels.layer_put(layer, [b"a", b"b"], [b"2", b"3"], [None, b"0"])
    kernels.layer_put(layer, [b"a", b"b", b"c"], [b"4", b"5", b"6"], [None, None, None])
    assert layer.pending == {b"a": b"1", b"b": b"0", b"c": None}
    assert layer.origin == {b"b": b"0"}


def test_keys_between_returns_the_first_keys_of_a_range() -> None:
    rng = random.Random(2)
    keys = [bytes(rng.choices(b"\0a\xff", k=rng.randrange(4))) for _ in range(100)]
    assert kernels.keys_between([b"a", b"c", b"b", b"a"], 1, b"a", b"c", 5) == [b"b", b"a"]
    for _ in range(300):
        first, start, stop, most = rng.randrange(-2, 103), rng.choice(keys), rng.choice(keys), rng.choice((0, 3, 200))
        within = [key for key in keys[max(first, 0) :] if start <= key < stop]
        assert kernels.keys_between(keys, first, start, stop, most) == within[:most]


def test_keys_bounds_returns_the_least_and_greatest_of_each_full_group() -> None:
    rng = random.Random(2)
    keys = [bytes(rng.choices(b"\0a\xff", k=rng.randrange(4))) for _ in range(100)]
    assert kernels.keys_bounds([b"x", b"c", b"a", b"b", b"d", b"e"], 1, 2) == [(b"a", b"c"), (b"b", b"d")]
    for _ in range(300):
        first, size = rng.randrange(103), rng.choice((1, 3, 50, 100, 200))
        groups = [keys[start : start + size] for start in range(first, len(keys) - size + 1, size)]
        assert kernels.keys_bounds(keys, first, size) == [(min(group), max(group)) for group in groups]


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


def test_last_events_cover_the_rows_and_no_more() -> None:
    rng = random.Random(3)
    shapes = [*images(kernels).values(), None]
    for _ in range(50):
        rows, last = rng.sample(shapes, rng.randrange(5)), {1: 3}
        dots = [(1, 3), *(dot for image in rows if image is not None for dot in kernels.row_context(image))]
        kernels.layer_last(rows, last)
        assert last == dict(sorted(dots))
