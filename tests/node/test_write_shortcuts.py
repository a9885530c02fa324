"""The Bloom filters, record operations and lock-free steps of several counters give the results of the slow path."""

from __future__ import annotations

import random
from collections.abc import Callable
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

import crdtsync
from crdtsync.errors import BatchMisuse, BatchTooLarge, CounterOverflow, FieldTypeError, InvalidKey, InvalidValue
from crdtsync.storage.table.kv import MemoryMap
from crdtsync.storage.wal.disk import MemoryDisk
from tests.node.test_fast_paths import Replica, bucket_on, outcome
from tests.storage.helpers import (
    NOW,
    bucket_of,
    check_invariants,
    element,
    open_store,
    open_store_on,
    publish,
    pull,
    register,
    rows_of,
    state_of,
)

# -- counters in turn

COUNTERS = [("a",), ("b",), ("c",), ("long" * 80,), ("m", "f"), ("m", "g")]


def random_step(rng: random.Random) -> tuple[str, Any]:
    path, chance = rng.choice(COUNTERS), rng.random()
    if chance < 0.9:
        return "write", (path, ("pncounter", rng.choice(["increment", "decrement"]), rng.choice([1, 300, 2**59])))
    if chance < 0.93:
        return "write", (path, ("pncounter", "reset"))
    if chance < 0.95:
        return "write", (("m",), ("map", "__setitem__", "f", chance))
    return rng.choice([("checkpoint", None), ("freeze", None), ("collect", None), ("delete", path[0])])


@pytest.mark.parametrize("seed", range(10))
def test_counters_in_turn_agree_with_the_slow_path_and_survive_a_kill(seed: int) -> None:
    rng, disk, table = random.Random(seed), MemoryDisk(), MemoryMap()
    fast, slow = Replica(open_store_on(disk, table), True), Replica(open_store(), False)
    fast.store.core.on_change.clear()  # a listener makes every step take the lock
    for _ in range(150):
        action, argument = random_step(rng)
        for _ in range(rng.choice([1, 1, 1, 1, 2, 12])):
            with slow.kernels():
                expected = outcome(lambda: getattr(slow, action)(argument))  # noqa: B023
            assert outcome(lambda: getattr(fast, action)(argument)) == expected  # noqa: B023
    fast.write((("a",), ("flag", "enable"))), slow.write((("a",), ("flag", "enable")))
    for name in "xyzxyzxyzzy":
        for replica in (fast, slow):
            replica.write(((name,), ("pncounter", "increment", 1)))
    killed = MemoryDisk()
    killed.files = {name: bytearray(data) for name, data in disk.files.items()}
    assert state_of(fast.store) == state_of(slow.store)
    check_invariants(fast.store)
    assert rows_of(open_store_on(killed, table)) == rows_of(slow.store)


def test_counters_in_turn_take_no_lock_and_every_reader_sees_them() -> None:
    store = open_store(segment_bytes=1 << 21)
    bucket = bucket_on(store)
    counters = [bucket.pncounter(f"c{number}") for number in range(5000)]  # more than can be open at once
    for counter in counters:
        counter.increment()
    assert counters[1].value == 1
    rows = bucket_of(store)
    for counter in counters[:10]:
        counter.increment()
    assert sum(rows.clock.values()) == 5001  # only the first step has reached the memtable
    assert (counters[1].value, sum(rows.clock.values())) == (2, 5010)
    for counter in counters:
        counter.decrement(2)
    assert [counter.value for counter in counters] == [0] * 10 + [-1] * 4990
    check_invariants(store)


def test_counters_in_turn_keep_their_buckets_limits_and_watchers(node: crdtsync.Node) -> None:
    counters = [node.bucket(name).pncounter(key) for name in ("one", "two") for key in ("a", "b", "watched")]
    twin = node.bucket("one").pncounter("b")
    for counter in [*counters, twin] * 3:
        counter.increment()
    twin.decrement(3)
    with node.bucket("one").watch("watched") as watcher:
        for counter in counters:
            counter.increment()
        change = watcher.next(30)
        assert change is not None and change.key == "watched"
    counters[0].increment()
    with pytest.raises(CounterOverflow):
        counters[1].increment(2**63 - 1)
    assert [counter.value for counter in counters] == [5, 4, 4, 4, 4, 4]


# -- the Bloom filters


def test_new_keys_are_not_looked_up_in_the_table() -> None:
    store = open_store(segment_bytes=1 << 20)
    bucket = bucket_on(store)
    for number in range(3000):  # fills the filter's first level
        bucket.lwwregister(f"old{number}").set(number)
    store.checkpoint()
    rows, old = bucket_of(store), [register(f"old{number}") for number in range(3000)]
    assert rows.objects.possible(rows, old) == old
    assert len(rows.objects.possible(rows, [register(f"new{number}") for number in range(3000)])) < 60
    with mock.patch.object(rows, "_snapshot") as snapshot, mock.patch.object(store.core, "reader") as reader:
        bucket.lwwregister("register").set(1)
        bucket.map("record").update({"f": 1})
    assert not snapshot.called and not reader.called


@pytest.mark.parametrize("cache", [0, 64, 1 << 20], ids=["no filter", "a filter that overflows", "a filter"])
def test_rows_from_every_source_are_found_in_the_table(tmp_path: Path, cache: int) -> None:
    store, peer = open_store(tmp_path, cache_bytes_max=cache), open_store(seed=2, now=NOW + 1)
    publish(store, peer)
    bucket, keys = bucket_on(store), [f"k{number}" for number in range(60)]
    for key in keys:
        bucket_on(peer).lwwregister(f"remote {key}").set(key)
        bucket.lwwregister(f"single {key}").set(key)
        with bucket.batch():
            bucket.lwwregister(f"batched {key}").set(key)
    pull(store, peer)
    bucket.set_many([f"bulk {key}" for key in keys], keys)
    for _ in range(2):
        store.checkpoint()
        bucket_of(store).cache.clear()
        for source in ("remote", "single", "batched", "bulk"):
            assert [bucket.lwwregister(f"{source} {key}").value for key in keys] == keys
            assert [bucket.get(f"{source} {key}") for key in keys] == keys
        store.close()
        bucket = bucket_on(store := open_store(tmp_path, cache_bytes_max=cache))
    store.close()


def test_new_elements_are_not_looked_up_in_the_table() -> None:
    store, peer = open_store(segment_bytes=1 << 20), open_store(seed=2, now=NOW + 1)
    publish(store, peer)
    tags = bucket_on(store).orset("tags")
    tags.update(f"old{number}" for number in range(3000))
    store.checkpoint()
    rows, old = bucket_of(store), [element("tags", f"old{number}") for number in range(3000)]
    assert rows.objects.possible(rows, old) == old
    assert len(rows.objects.possible(rows, [element("tags", f"new{number}") for number in range(3000)])) < 60
    bucket_on(peer).orset("tags").add("remote")
    with mock.patch.object(rows, "below_many") as merged, mock.patch.object(store.core, "reader") as reader:
        tags.add("local")
        pull(store, peer)
    assert not merged.called and not reader.called
    assert "local" in tags and "remote" in tags


@pytest.mark.parametrize("cache", [0, 256, 1 << 20], ids=["no filter", "a filter that overflows", "a filter"])
def test_elements_from_every_source_are_found_in_the_table(cache: int) -> None:
    store, peer = open_store(cache_bytes_max=cache), open_store(seed=2, now=NOW + 1)
    publish(store, peer)
    mine, theirs = bucket_on(store), bucket_on(peer)
    items: list[Any] = [*range(40), "ends like a field\0l", b""]
    for item in items:
        theirs.orset("remote").add(item)
        mine.orset("single").add(item)
        mine.map("nested").orset("field").add(item)
        with mine.batch():
            mine.orset("batched").add(item)
    mine.orset("updated").update(items)
    pull(store, peer)
    pull(peer, store)
    store.checkpoint()
    bucket_of(store).cache.clear()
    for name in ("remote", "single", "batched", "updated"):
        for item in items:
            theirs.orset(name).remove(item)
    for item in items:
        theirs.map("nested").orset("field").remove(item)
    pull(store, peer)  # a removal that missed its row would leave the row's event in the log and in the digest
    check_invariants(store)
    assert bucket_of(store).digest() == bucket_of(peer).digest() == 0
    assert bucket_of(store).count() == 5 * len(items)


# -- record operations


def test_a_request_id_matches_however_the_record_was_given(node: crdtsync.Node) -> None:
    record = {"a": 1, "b": "two"}
    with node.bucket("default").batch(request_id="r") as first:
        node.map("k").update(record)
    with node.batch(request_id="r") as second:
        node.map("k")["a"], node.map("k")["b"] = record.values()
    assert (first.repeated, second.repeated) == (False, True)
    with pytest.raises(BatchMisuse), node.bucket("default").batch(request_id="r"):
        node.map("k").update({"a": 1, "b": "three"})


def test_a_record_is_copied_when_it_is_given(node: crdtsync.Node) -> None:
    record = {"n": 0}

    def reused() -> Any:
        for record["n"] in range(3):
            yield f"many{record['n']}", record

    node.update_many(reused())
    with node.batch():
        for key, given in reused():
            node.map(f"batched {key}").update(given)
    for start in ("many", "batched many"):
        assert [node.get(f"{start}{number}") for number in range(3)] == [{"n": 0}, {"n": 1}, {"n": 2}]


def test_records_that_need_the_slow_path_keep_their_order(node: crdtsync.Node) -> None:
    node.map("k").update({"b": {"inner": 1}})
    node.map("timed").update({"a": 0}, ttl=3600)
    with node.bucket("default").batch():
        node.map("new").update({"a": 1})
        node.map("k").update({"a": 1, "b": 2, "c": 3})  # "b" changes its type
        node.map("k").update({"c": 4})
    node.update_many([("new", {"a": 2}), ("timed", {"a": 1, "b": 2}), ("new", {"a": 3})])
    assert node.get_many(["new", "k", "timed"]) == [{"a": 3}, {"a": 1, "b": 2, "c": 4}, {"a": 1, "b": 2}]
    with pytest.raises(FieldTypeError), node.bucket("default").batch():
        node.map("other").update({"a": 1})
        node.map("other").pncounter("a").increment()
    assert "other" not in node


@pytest.mark.parametrize(
    ("key", "record", "error"),
    [
        ("", {"a": 1}, InvalidKey),
        (1, {"a": 1}, InvalidKey),
        ("k", {"a\0": 1}, InvalidKey),
        ("k", {"\ud800": 1}, InvalidKey),
        ("k", {"a" * 5000: 1}, InvalidKey),
        ("k", {"a": float("nan")}, InvalidValue),
    ],
)
def test_a_bad_record_changes_nothing(node: crdtsync.Node, key: Any, record: Any, error: type[Exception]) -> None:
    with pytest.raises(error):
        node.update_many([("good", {"a": 1}), (key, record)])
    assert list(node.keys()) == []


def test_a_full_batch_counts_the_fields_of_its_records(open_node: Callable[..., crdtsync.Node]) -> None:
    node, record = open_node(), dict.fromkeys("abcd", "x" * 100_000)
    with pytest.raises(BatchTooLarge, match="over 41 operations"), node.batch():
        for number in range(11):
            node.map(f"k{number}").update(record)


# -- system rows


@pytest.mark.parametrize("deadlines", [3, 300])
def test_a_few_system_rows_are_scanned_without_sorting_the_memtable(deadlines: int) -> None:
    store = open_store(segment_bytes=1 << 20)
    bucket, scans = bucket_on(store), []
    for turn in range(2):
        for number in reversed(range(deadlines)):
            bucket.lwwregister(f"timed{turn}-{number}").set(number, ttl=60)
        bucket.set_many([f"k{turn}-{number}" for number in range(1500)], list(range(1500)))
        scans.append(bucket_of(store).scan(b"\0"))
        layer = bucket_of(store).active
        assert (layer._sorted < len(layer.rows)) == (deadlines == 3)
    assert len(scans[0]) == deadlines
    assert scans[1] == [row for row in rows_of(store).items() if row[0].startswith(b"\0")]


# -- dirty bytes


@pytest.mark.parametrize("batched", [False, True])
def test_the_rows_that_a_memtable_replaces_count_as_dirty(batched: bool) -> None:
    store = open_store()
    bucket = bucket_on(store)
    bucket.lwwregister("k").set("x" * 10_000)
    store.checkpoint()
    for value in range(2):
        if batched:
            bucket.set_many(["k"], [value])
        else:
            bucket.lwwregister("k").set(value)
    assert 10_000 < store.core.dirty < 11_000
    store.checkpoint()
    assert store.core.dirty == 0
