"""`len`, `bool` and `value` of large sets and maps neither rescan nor hold the lock throughout."""

from __future__ import annotations

import random
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from typing import Any
from unittest import mock

import pytest

import crdtsync
from crdtsync.kernels import RowSink
from crdtsync.storage.bucket import Bucket
from crdtsync.storage.bulk import SCAN_SLICE

COUNT = SCAN_SLICE + 500


@contextmanager
def rows_scanned() -> Iterator[list[Any]]:
    found: list[Any] = []
    feed_page = Bucket.feed_page

    def counting(bucket: Bucket, sink: RowSink, *arguments: Any) -> Any:
        had, rest = sink.scanned, feed_page(bucket, sink, *arguments)
        found.extend(range(sink.scanned - had))
        return rest

    with mock.patch.object(Bucket, "feed_page", counting):
        yield found


@contextmanager
def between_slices(node: crdtsync.Node, write: Callable[[], None]) -> Iterator[None]:
    """Write once, at the first pause of a long read. The write fails if the reader still holds the lock."""
    pending = [write]
    with mock.patch.object(node._store.core, "let_others_in", lambda: pending and pending.pop()()):
        yield
    assert not pending


@pytest.mark.parametrize("nested", [False, True])
def test_len_and_bool_of_a_set_do_not_rescan(node: crdtsync.Node, nested: bool) -> None:
    ids = (node.map("m") if nested else node).orset("ids")
    ids.update(range(COUNT))
    node._store.checkpoint()
    assert ids
    with rows_scanned() as rows:
        assert ids and len(rows) < 50
    assert len(ids) == COUNT
    with rows_scanned() as rows:
        ids.add(-1)
        ids.add(0)
        ids.discard(5)
        with node.batch():
            ids.update([-2, -3])
            ids.discard(-2)
        assert (len(ids), bool(ids)) == (COUNT + 1, True) and len(rows) < 50
    ids.clear()
    with rows_scanned() as rows:
        assert (len(ids), bool(ids), rows) == (0, False, [])


def test_len_counts_writes_on_both_sides_of_the_scan_position(node: crdtsync.Node) -> None:
    ids = node.orset("ids")
    ids.update(range(10, COUNT))

    def write() -> None:
        ids.update([0, 1, 2, COUNT])
        ids.discard(10)
        ids.discard(COUNT - 1)

    with between_slices(node, write):
        assert len(ids) == COUNT - 10 + 2


@pytest.mark.parametrize("kind", ["set", "map", "key"])
def test_a_large_value_is_consistent_under_concurrent_writes(node: crdtsync.Node, kind: str) -> None:
    names = [f"{number:05}" for number in range(COUNT)]
    if kind == "set":
        handle: Any = node.orset("large")
        handle.update(names)
    else:
        handle = node.map("large")
        handle.update(dict.fromkeys(names, 1))

    def write() -> None:
        with node.batch():
            handle.remove(names[0])
            handle.remove(names[-1])

    with between_slices(node, write):
        assert sorted(node.get("large") if kind == "key" else handle.value) == names[1:-1]
    assert not node._store.core.on_change


def test_equal_elements_are_noticed_across_the_slices_of_a_large_set(node: crdtsync.Node) -> None:
    members = node.orset("s")
    members.update(range(-2500, 1))
    assert members.value == set(range(-2500, 1))
    members.add(0.0)
    assert len(node.get("s")) == 2502 and isinstance(node.get("s"), list)


def test_bool_finds_an_element_among_many_tombstones(open_node: Callable[..., crdtsync.Node]) -> None:
    node = open_node(collect_interval=60.0)
    ids = node.orset("ids")
    ids.update(range(COUNT))
    ids.clear()
    assert not ids
    with between_slices(node, lambda: ids.add(0)):
        assert ids


def long_ledger(node: crdtsync.Node) -> Any:
    stock = node.ledger("stock")
    with node.batch():
        for number in range(300):
            stock.post(str(number), 1)
    node._store.checkpoint()
    return stock


def test_counting_a_ledger_again_and_asking_when_read_few_movements(node: crdtsync.Node) -> None:
    stock = long_ledger(node)
    with rows_scanned() as rows:
        assert stock.counted_at is None and len(rows) <= 1
    stock.count(5)
    with rows_scanned() as rows:
        stock.post("sale", -1)
        stock.count(7)
        assert stock.value == 7 and stock.counted_at is not None and len(rows) < 50


@pytest.mark.parametrize("in_one_batch", [False, True])
def test_a_count_includes_a_long_ledgers_movement_from_the_future(node: crdtsync.Node, in_one_batch: bool) -> None:
    stock = long_ledger(node)
    assert stock.value == 300
    with node.batch() if in_one_batch else nullcontext():
        stock.post("misdated", 10, at=time.time() + 86_400)
        stock.count(5)
    assert stock.value == 5


@pytest.mark.parametrize("element_bytes", [4, 100, 600])
def test_sets_around_the_limits_of_the_object_cache_are_read_whole(node: crdtsync.Node, element_bytes: int) -> None:
    sizes = [23, 24, 25, 150, 300, 511, 512, 513, 700, 1100]
    expected = {f"set:{size}": {f"{number:0{element_bytes}}" for number in range(size)} for size in sizes}
    for key, elements in expected.items():
        node.orset(key).update(elements)
    node._store.checkpoint()
    node._store.buckets.get("default").cache.clear()
    for key, elements in expected.items():
        ids = node.orset(key)
        assert (ids.exists, len(ids), ids.value, list(ids)) == (True, len(elements), elements, sorted(elements))
    assert {item.key: item.value for item in node.items()} == expected


def test_scans_merge_memtables_with_blocks_packed_records_and_long_keys(node: crdtsync.Node) -> None:
    rng, store = random.Random(1), node._store
    for turn in range(3):
        with node.batch():
            for _ in range(60):
                node.orset(f"k{rng.randrange(9)}").add("x" * rng.choice([1, 1, 1, 484, 600]) + str(rng.randrange(40)))
        node.update_many({f"k{rng.randrange(9)}{turn}{each}": {"a": each, "b": turn} for each in range(20)})
        node.delete(f"k{rng.randrange(9)}")
        if turn < 2:
            store.checkpoint()
    bucket = store.buckets.get("default")
    with store.lock:
        merged = dict(bucket.table_rows(b"", None, 500)) | bucket.active.rows
        expected = sorted(row for row in merged.items() if row[1] is not None)
        for start, _ in [(b"", b""), *rng.sample(expected, 30)]:
            for prefix, limit in [(b"", 1), (b"", 1000), (start[:2], 7), (start[:495], 2), (start, 3)]:
                within = [row for row in expected if row[0] >= start and row[0].startswith(prefix)]
                found, rest = [], start
                while rest is not None and len(found) < 40:
                    rows, rest = bucket.scan_page(prefix, rest, limit)
                    assert len(rows) <= limit
                    found += rows
                assert found == (within if rest is None else within[: len(found)])
