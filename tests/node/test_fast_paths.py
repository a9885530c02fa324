"""The fast paths and their caches match the slow path in rows, WAL contents, values and errors."""

from __future__ import annotations

import datetime
import inspect
import os
import random
import tempfile
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from decimal import Decimal
from functools import partial
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import crdtsync
from crdtsync import kernels
from crdtsync.datatypes.record import single
from crdtsync.datatypes.registry import TYPES, values_by_type
from crdtsync.errors import BatchTooLarge, Closed, CrdtsyncError, FieldTypeError, Forked, RowDamaged
from crdtsync.handles import records
from crdtsync.node.bucket import Bucket
from crdtsync.node.local import LocalReplica
from crdtsync.storage.bucket import Bucket as Rows
from crdtsync.storage.store import Store
from crdtsync.storage.table.encoding import ROWS, physical
from crdtsync.storage.table.kv import MemoryMap
from crdtsync.storage.wal.disk import MemoryDisk
from crdtsync.storage.writes import LocalWrites
from tests.lengths import cases
from tests.node.declining import NO_RECORDS, without_drafts
from tests.platforms.marks import needs
from tests.storage.helpers import NOW, check_invariants, open_store, open_store_on, publish, pull, rows_of

pytestmark = pytest.mark.slow

KEYS = ("a", "ab", "é")
FIELDS = ("", "f", "fm", "ü")
PATHS = [(key, *fields) for key in KEYS for fields in ((), *((field,) for field in FIELDS), ("f", "f"), ("fm", ""))]
PLAIN = st.sampled_from(
    [None, True, 0, -3, -200, 70_000, 2**63, 2**70, 1.5, "", "ä" * 40, "x" * 300, b"b", [1], datetime.date(2020, 1, 2)]
) | st.sampled_from([Decimal("-1.50"), Decimal("Infinity"), datetime.datetime(2020, 1, 2, 3, tzinfo=datetime.UTC)])
RECORD = st.dictionaries(
    st.sampled_from(FIELDS), st.recursive(PLAIN, partial(st.dictionaries, st.sampled_from(FIELDS)), max_leaves=3)
)
WRITE = st.tuples(
    st.sampled_from(PATHS),
    st.one_of(
        st.tuples(st.just("map"), st.just("update"), RECORD),
        st.tuples(st.just("map"), st.just("update"), RECORD),
        st.tuples(st.just("map"), st.just("__setitem__"), st.sampled_from([*FIELDS, "\0", 1]), PLAIN | RECORD),
        st.tuples(st.just("map"), st.just("remove"), st.sampled_from(FIELDS)),
        st.tuples(st.sampled_from(["lwwregister", "mvregister", "maxregister"]), st.just("set"), st.integers(0, 1)),
        st.tuples(st.just("pncounter"), st.just("increment"), st.sampled_from([1, -2, 2**63 - 1])),
        st.tuples(st.just("gcounter"), st.just("increment"), st.just(2**62)),
        st.tuples(st.just("orset"), st.sampled_from(["add", "discard"]), st.integers(0, 20)),
        st.tuples(st.just("orset"), st.just("update"), st.sampled_from([range(20), range(600)])),
        st.sampled_from([("flag", "enable"), ("flag", "disable"), ("pncounter", "reset"), ("map", "clear")]),
    ),
)
STEP = st.one_of(
    st.tuples(st.just("write"), WRITE),
    st.tuples(st.just("write"), WRITE),
    st.tuples(st.just("batch"), st.lists(WRITE, max_size=6)),
    st.tuples(st.just("remote"), WRITE),
    st.tuples(st.just("delete"), st.sampled_from(KEYS)),
    st.tuples(st.just("read"), st.sampled_from(KEYS)),
    st.tuples(st.just("read"), st.sampled_from(KEYS)),
    st.tuples(st.sampled_from(["checkpoint", "freeze", "collect"]), st.none()),
)


def bucket_on(store: Store) -> Bucket:
    """Return the default bucket of a store without background threads."""
    return Bucket(LocalReplica(store, store.config), "default", queries=None)


def outcome(call: Callable[[], Any]) -> str:
    """Return the result or error as text. A repr distinguishes 1 from True and shows dict order."""
    try:
        return repr(call())
    except (CrdtsyncError, KeyError) as error:
        return f"{type(error).__name__}: {error}"


def handle_at(bucket: Bucket, path: tuple[str, ...], kind: str) -> Any:
    owner: Any = bucket
    for name in path[:-1]:
        owner = owner.map(name)
    return getattr(owner, kind)(path[-1])


class Replica:
    """A store that is written through handles."""

    def __init__(self, store: Store, fast: bool) -> None:
        self.store, self.fast, self.bucket = store, fast, bucket_on(store)
        self.notified: list[list[bytes]] = []
        self.kept: dict[tuple[tuple[str, ...], str], Any] = {}
        store.core.on_change.append(lambda name, keys, local: self.notified.append(list(keys)))
        if not fast:
            self.bucket.writer = mock.Mock(**{"write.return_value": 0})

    @contextmanager
    def kernels(self) -> Iterator[None]:
        with ExitStack() as patches:
            if not self.fast:
                patches.enter_context(without_drafts())
                patches.enter_context(mock.patch.object(records, "FAST", NO_RECORDS))
            yield

    def write(self, write: Any) -> None:
        path, (kind, method, *arguments) = write
        handle = handle_at(self.bucket, path, kind)
        call = getattr(type(handle), method)
        if not self.fast:
            handle._hot, call = None, inspect.unwrap(call)
        call(handle, *arguments)

    def batch(self, writes: list[Any]) -> None:
        with self.bucket.batch():
            for write in writes:
                self.write(write)

    def delete(self, key: str) -> None:
        self.bucket.delete(key)

    def checkpoint(self, nothing: None) -> None:
        self.store.checkpoint()

    def freeze(self, nothing: None) -> None:
        """Freeze the memtable by making a checkpoint fail."""
        with mock.patch.object(self.store.core.table, "commit", side_effect=OSError("refused by the test")):
            self.store.checkpoint()

    def collect(self, nothing: None) -> None:
        self.store.gc.collect("default", self.store.buckets.clock("default"), 2**63)

    def read(self, key: str) -> None:
        """Check that every way of reading the key agrees with a scan of the bucket."""
        rows = self.store.buckets.get("default")
        if not self.fast or rows is None:
            return
        for path in (path for path in PATHS if path[0] == key):
            for kind in ("map", "lwwregister", "pncounter", "gcounter", "flag", "orset"):
                handle = self.kept.setdefault((path, kind), handle_at(self.bucket, path, kind))
                prefix = handle._place.prefix
                scanned = rows.scan(prefix, limit=10**6)
                expected = TYPES[handle.CODE].value(scanned, len(prefix))
                assert repr(handle.value) == repr(handle.value) == repr(expected)
                assert handle.exists == any(not kernels.row_dead(image) for _, image in scanned)
                if not path[1:] and kind in ("map", "lwwregister"):
                    assert repr(self.bucket.read_many([key], type=kind).tolist()) == repr([expected])
                if kind == "orset":
                    assert (len(handle), bool(handle)) == (len(expected), bool(expected))
            live = [row for row in rows.scan(prefix[:-1], limit=10**6) if not kernels.row_dead(row[1])]
            found = values_by_type(live, len(prefix) - 1)
            expected = single(found, "absent")
            owner = handle_at(self.bucket, path[:-1], "map") if path[1:] else self.bucket
            assert repr(owner.get(path[-1], "absent")) == repr(expected)
            if path[1:]:
                item = outcome(partial(owner.__getitem__, path[-1]))
                assert item == (repr(expected) if found else f"KeyError: {path[-1]!r}")
        assert rows.cache.size <= max(rows.cache.bytes_max, 1000)


@settings(max_examples=cases(240))
@given(st.lists(STEP, min_size=8, max_size=30), st.sampled_from([0, 1500, 1 << 20]), st.booleans())
def test_fast_and_slow_paths_agree(steps: list[Any], cache: int, on_disk: bool) -> None:
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stores:
        fast = Replica(open_store(Path(directory, "fast") if on_disk else None, cache_bytes_max=cache), True)
        slow, peer = Replica(open_store(), False), Replica(open_store(seed=2, now=NOW + 1), True)
        for replica in (fast, slow, peer):
            stores.callback(replica.store.abandon)
            publish(replica.store)
            replica.bucket.flag("first").enable()
        for action, argument in [*steps, *(("read", key) for key in KEYS)]:
            if action == "remote":
                outcome(partial(peer.write, argument))
                pull(fast.store, peer.store), pull(slow.store, peer.store)
            elif action == "read":
                fast.read(argument)
            else:
                with slow.kernels():
                    expected = outcome(partial(getattr(slow, action), argument))
                assert outcome(partial(getattr(fast, action), argument)) == expected
        assert rows_of(fast.store) == rows_of(slow.store)
        assert {key for keys in fast.notified for key in keys} == {key for keys in slow.notified for key in keys}
        check_invariants(fast.store)


@pytest.mark.long
@pytest.mark.parametrize("fields", [1, 7, 8, 64 * 512])  # more than 64 records would be a page
def test_a_record_writes_the_same_wal_bytes_on_both_paths(fields: int) -> None:
    disks = []
    for fast in (True, False):
        disk = MemoryDisk()
        store = open_store_on(disk, MemoryMap(), segment_bytes=1 << 24)
        replica, record = Replica(store, fast), {str(number): number for number in range(min(fields, 512))}
        replica.bucket.flag("first").enable()
        with replica.bucket.batch() if fast else replica.kernels():  # a small batch is applied by its draft alone
            replica.bucket.update_many({f"k{number}": record for number in range(fields // len(record))})
        disks.append({name: disk.read(name) for name in disk.list()})
    assert disks[0] == disks[1]


def test_common_calls_need_no_scan_and_no_transaction(open_node: Callable[..., crdtsync.Node]) -> None:
    node = open_node(checkpoint_interval=60.0, collect_interval=60.0)
    node.map("old").update({"name": "Ada", "tags": ["x"], "address": {"city": "London"}})
    node.map("old").pncounter("visits").increment()
    node._store.checkpoint()
    with mock.patch.object(Rows, "feed_page") as scan, mock.patch.object(LocalWrites, "transact") as transact:
        node.map("new").update({"name": "Alan", "born": datetime.date(1912, 6, 23), "address": {"city": "Wilmslow"}})
        node.map("old")["name"] = "Lovelace"
        node.map("old").pncounter("visits").increment()
        node.map("old").lwwregister("title").set("Countess")
        assert node.get("old") == node.map("old").value == {
            "address": {"city": "London"}, "name": "Lovelace", "tags": ["x"], "title": "Countess", "visits": 2,
        }  # fmt: skip
        assert node.map("new")["address"] == {"city": "Wilmslow"}
    assert not scan.called and not transact.called


def test_readers_share_no_mutable_value(node: crdtsync.Node) -> None:
    record = {"list": [1], "map": {"x": 1}}
    handle, register = node.map("k"), node.lwwregister("r")
    handle.update(record)
    register.set([1])
    for found in (handle.value, node.get("k")):
        found["list"].append(2)
        found["map"].clear()
    register.value.append(2)
    assert (handle.value, node.get("k"), register.value) == (record, record, [1])


def test_a_reused_handle_sees_lock_free_increments_and_expiry(node: crdtsync.Node) -> None:
    reader, writer = node.pncounter("c"), node.pncounter("c")
    for round in range(1, 4):
        for _ in range(5):
            writer.increment()
        assert reader.value == reader.value == 5 * round
    node.expire("c", 100)
    assert reader.value == node.get("c") == 15
    with mock.patch.object(node._store.core.hybrid, "_now_ms", lambda: 2**42):
        assert (reader.value, node.get("c")) == (0, None)


@needs("fork")
def test_cached_values_are_refused_after_a_fork_and_a_close(open_node: Callable[..., crdtsync.Node]) -> None:
    node = open_node()
    counter, record = node.pncounter("c"), node.map("m")
    counter.increment()
    record["f"] = 1
    calls = [
        lambda: counter.value, lambda: record.value, lambda: record["f"], lambda: node.get("m"),
        lambda: node.lwwregister("r").value, lambda: record.update({"f": 1}), lambda: bool(record),
    ]  # fmt: skip

    def all_raise(error: type[Exception]) -> bool:
        return all(outcome(call).startswith(error.__name__) for call in calls)

    assert [call() for call in calls] == [1, {"f": 1}, 1, {"f": 1}, None, None, True] and counter.value == 1
    child = os.fork()
    if child == 0:
        os._exit(not all_raise(Forked))
    assert os.waitpid(child, 0)[1] == 0
    node.close()
    assert all_raise(Closed)


def test_a_corrupt_row_is_reported_instead_of_skipped() -> None:
    table = MemoryMap()
    store = open_store_on(MemoryDisk(), table)
    bucket = bucket_on(store)
    bucket.map("m").update({"a": 1, "b": 2})
    store.checkpoint()
    rows = store.core.named["default"]
    key = physical(rows.number, b"m\0mb\0l")
    table.database(ROWS)[key] = table.database(ROWS)[key][:-1] + b"\x03"
    rows.cache.clear()
    for call in (lambda: bucket.get("m"), lambda: bucket.map("m").value, lambda: bucket.map("m").update({"b": 3})):
        with pytest.raises(RowDamaged):
            call()


def test_long_row_keys_and_large_maps_take_the_slow_path(open_node: Callable[..., crdtsync.Node]) -> None:
    node = open_node()
    expected = {"k" * 255: {"f" * 255: {"b": 1, "a": 2}}, "large": {str(number): number for number in range(600)}}
    node.update_many(expected)
    for _ in range(2):
        assert {key: node.get(key) for key in expected} == expected
        node._store.checkpoint()
        node._store.core.named["default"].cache.clear()
    node.map("large").gcounter("counter").increment()
    with pytest.raises(FieldTypeError):
        node.map("large")["counter"] = 5


def test_an_oversized_record_leaves_the_open_batch_unchanged(node: crdtsync.Node) -> None:
    with node.batch():
        node.map("small").update({"a": 1, "b": 2})
        with pytest.raises(BatchTooLarge):
            node.map("large").update(dict.fromkeys("abcde", "x" * 1_000_000))
    assert list(node.keys()) == ["small"]


def test_threads_see_complete_records_while_the_cache_evicts(open_node: Callable[..., crdtsync.Node]) -> None:
    node, torn = open_node(cache_bytes_max=20_000, checkpoint_interval=0.01), []

    def work(thread: int) -> None:
        for number in range(1500):
            node.map(f"k{number % 50}").update(dict.fromkeys("abcd", f"{thread} {number}"))
            found = node.get(f"k{number * 7 % 50}", {})
            if len(set(found.values())) > 1 or len(found) not in (0, 4):
                torn.append(found)

    threads = [threading.Thread(target=work, args=(number,)) for number in range(3)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert not torn
    check_invariants(node._store)


@pytest.mark.parametrize("cache", [30_000, 1 << 24])
def test_large_batches_keep_cached_keys_exact(open_node: Callable[..., crdtsync.Node], cache: int) -> None:
    node, rng = open_node(cache_bytes_max=cache), random.Random(cache)
    names = [f"{start}{number}" for start in ("k", "é", "世") for number in range(100)]
    maps: dict[str, dict[str, int]] = {name: {} for name in names}
    registers = dict.fromkeys(names)
    for number in range(12):
        fields = {name: dict.fromkeys(rng.sample("abcde", rng.randint(1, 5)), number) for name in rng.sample(names, 90)}
        written = rng.sample(names, 90)
        with node.batch():
            node.update_many(fields)
            node.set_many(written, [number] * len(written))
        registers |= dict.fromkeys(written, number)
        for name, record in fields.items():
            maps[name] |= record
        if number % 4 == 1:
            node._store.checkpoint()
        read = rng.sample(names, 150)
        assert node.read_many(read, type="map").tolist() == [maps[name] for name in read]
        assert [node.lwwregister(name).value for name in read] == [registers[name] for name in read]
