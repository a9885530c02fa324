"""The change feed of an embedded node: backlogs, retention and consumer internals."""

from __future__ import annotations

import asyncio
import itertools
import pickle
import random
import shutil
import time
import typing
from pathlib import Path
from typing import Any

import pytest

import crdtsync
from crdtsync import Change, Node
from crdtsync.backup import restore
from crdtsync.errors import BatchMisuse, ConsumerMisuse, InvalidToken, TokenTooOld
from crdtsync.node import consumer_lags, consumers
from crdtsync.node import watcher as watching
from crdtsync.testing import Cluster
from tests.node.test_watching import drain
from tests.system.integration.waiting import until


def collect(node: Node) -> None:
    store = node.local.store
    store.gc.collect("default", store.buckets.clock("default"), 1 << 63)


def fill(node: Node, count: int, prefix: str = "k") -> list[str]:
    names = [f"{prefix}{number:05}" for number in range(count)]
    with node.batch():
        for name in names:
            node.lwwregister(name).set(name)
    return names


def keys_of(consumer: Any) -> list[str]:
    found: list[str] = []
    while batch := consumer.next(0):
        found += [change.key for change in batch]
    return found


@pytest.mark.parametrize("crash", [False, True])
def test_a_token_survives_gc_and_a_restart(open_node: Any, tmp_path: Path, crash: bool) -> None:
    node = open_node(checkpoint_interval=1000.0)
    node.map("user:1").lwwregister("name").set("x")
    node.flag("other").enable()
    token, began = node.token(), time.time_ns() // 10**6
    node.delete("user:1")
    node.delete("other")
    collect(node)
    assert node.local.store.core.named["default"].count() == 0
    if not crash:
        node.close()
    shutil.copytree(tmp_path / "a", tmp_path / "copy")
    (change,) = drain(open_node("copy").watch("user:", after=token))
    assert change[1:6] == ("user:1", "lwwregister", ("name",), None, True)
    assert change.node == node.name and change.time_exact and change.time_ms is not None and change.time_ms >= began


def test_a_restored_store_refuses_tokens_from_before_a_collected_deletion(open_node: Any, tmp_path: Path) -> None:
    node = open_node()
    node.flag("f").enable()
    node.backup(tmp_path / "first")
    node.flag("g").enable()
    clocks = node.sessions.read(node.token())
    node.delete("g")
    node.backup(tmp_path / "full")
    collect(node)
    node.flag("h").enable()
    node.backup(tmp_path / "more", since=tmp_path / "full")
    restore([tmp_path / "full", tmp_path / "more"], tmp_path / "restored")
    restored = open_node("restored", new_cluster=True)
    with pytest.raises(TokenTooOld):
        restored.watch(after=restored.sessions.token_of(clocks))


def test_deletions_from_before_the_first_peer_are_not_skipped_on_that_peer(open_node: Any) -> None:
    a = open_node("a")
    a.flag("f").enable()
    old = a.token()
    a.delete("f")
    collect(a)
    a.close()
    a = open_node("a", listen="127.0.0.1:0")
    b = open_node("b", listen="127.0.0.1:0", join=[a.address])
    watcher = a.watch(after=old)
    with pytest.raises(InvalidToken):
        b.watch(after=watcher.token)
    (change,) = drain(watcher)
    assert change.deleted and drain(b.watch(after=change.token)) == []


def test_a_long_backlog_is_paged_and_survives_a_flood_of_writes(
    open_node: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watching, "PAGE", 10)
    node = open_node(watch_pending_max=20)
    token = node.token()
    names = fill(node, 100)
    watcher = node.watch(after=token)
    first = [watcher.next(0) for _ in range(35)]
    assert len(watcher._current) < 10
    assert [change.key for change in drain(node.watch(after=first[-1].token))] == names[30:]
    more = fill(node, 100, "more")
    assert [change.key for change in drain(watcher)] == names[35:] + more
    assert watcher.token == node.token()


def test_a_change_is_a_tuple_of_seven_fields(node: Node) -> None:
    with node.watch() as watcher:
        node.pncounter("c").increment()
        (change,) = drain(watcher)
    assert len(change) == len(Change._fields) == 7 and change == Change(*change) == tuple(change)
    assert (Change(*change).node, Change(*change).time) == (None, None)
    assert pickle.loads(pickle.dumps(change)).time == change.time is not None
    assert (change.node, change.time_exact) == (node.name, False)


def test_writes_to_other_keys_reach_no_watcher(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    noted: list[str] = []
    note = watching.Watcher._note
    monkeypatch.setattr(watching.Watcher, "_note", lambda self, *rest: (noted.append(self.prefix), note(self, *rest)))
    watchers = [node.watch(f"user:{number}:") for number in range(300)] + [node.watch("user:7")]
    fill(node, 10, "user")
    node.lwwregister("user:300:name").set(1)
    assert noted == []
    node.lwwregister("user:7:name").set(1)
    assert sorted(noted) == ["user:7", "user:7:"]
    watchers[7].close()
    node.lwwregister("user:7:name").set(2)
    assert noted[2:] == ["user:7"]


def test_a_consumer_beyond_retention_gets_a_new_snapshot(open_node: Any) -> None:
    node = open_node(feed_bytes_max=1)
    names = fill(node, 5)
    consumer = node.consumer("c", batch_size=2)
    assert keys_of(consumer) == names
    consumer.commit()
    node.delete(names[0])
    collect(node)
    assert [info.state for info in node.consumers()] == ["expired"]
    for reader in (consumer, node.consumer("c", batch_size=2)):
        batches = list(iter(lambda reader=reader: reader.next(0), None))
        assert [(b.snapshot_start, b.snapshot, b.snapshot_end) for b in batches] == [
            (True, True, False), (False, True, True),
        ]  # fmt: skip
        assert [change.key for batch in batches for change in batch] == names[1:]
    reader.commit()
    assert [info[3:5] for info in node.consumers()] == [("streaming", 0)]


def test_a_consumer_moves_to_another_member_with_its_cursor(open_node: Any) -> None:
    fast = {"listen": "127.0.0.1:0", "collect_interval": 0.05, "heartbeat_interval": 0.05}
    a = open_node("a", name="a", **fast)
    b = open_node("b", name="b", join=[a.address], **fast)
    names = fill(a, 3)
    consumer = a.consumer("c", "k")
    assert keys_of(consumer) == names
    consumer.commit()
    a.delete(names[0])
    b.pncounter("k-new").increment()
    until(lambda: b.local.store.buckets.floor("default"), what="nothing was collected")
    batch = b.consumer("c", "k").next(0)
    assert not batch.snapshot
    assert {(change.key, change.deleted, change.node) for change in batch} == {
        (names[0], True, "a"), ("k-new", False, "b"),
    }  # fmt: skip


def test_an_idle_consumer_commits_past_other_keys_but_not_past_its_own(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(consumers, "IDLE_EVENTS", 10)
    consumer = node.consumer("c", "mine", snapshot=False)
    fill(node, 20)
    before = sum(node.clock().values())
    for _ in range(3):
        assert consumer.next(0) is None
    assert sum(node.clock().values()) == before + 1
    node.flag("mine").enable()
    assert keys_of(consumer) == ["mine"]
    fill(node, 20)
    assert consumer.next(0) is None
    assert keys_of(node.consumer("c", "mine")) == ["mine"], "it has not been committed"


def test_a_waiting_consumer_skips_other_keys_without_reading_them(node: Node) -> None:
    reader = node.consumer("c", "mine", snapshot=False).reader
    with reader.listening(lambda: None):
        assert reader.read() is None
        fill(node, 3000)
        assert reader.read() is None and reader.position.token == node.token()
        assert isinstance(reader._scan, consumers.LogScan) and reader._scan.scanned == 0
        node.flag("mine").enable()
        fill(node, 3000)
        assert [change.key for change in reader.read() or ()] == ["mine"]


@pytest.mark.long
def test_batches_are_bounded_in_bytes_and_a_large_object_appears_once(node: Node) -> None:
    consumer = node.consumer("c", snapshot=False)
    for number in range(10):
        node.lwwregister(f"big{number}").set(bytes(1_000_000))
    node.orset("set").update(range(6000))
    batches = list(iter(lambda: consumer.next(0), None))
    assert [len(batch) for batch in batches] == [5, 5, 1]
    assert batches[-1].changes[0].value == set(range(6000))


def test_a_lag_that_is_not_counted_is_an_upper_bound(node: Node) -> None:
    node.consumer("c", "other:", snapshot=False)
    fill(node, 30)
    (counted,), (bound,) = node.consumers(), node.consumers(count=False)
    assert (counted.lag, counted.lag_exact) == (0, True)
    assert (bound.name, bound.lag >= 30, bound.lag_exact) == ("c", True, False)


def test_a_long_lag_is_an_upper_bound(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(consumer_lags, "LAG_EVENTS", 1)
    node.consumer("c", snapshot=False)
    fill(node, 3000)
    (info,) = node.status()["consumers"]
    assert (info["name"], info["lag"], info["lag_exact"]) == ("c", 3000, False)


@pytest.mark.long
def test_an_idle_consumer_has_no_lag_however_many_nodes_have_written():
    with Cluster(10) as cluster:
        nodes = list(cluster)
        first = nodes[0]
        first.consumer("c", "other:", snapshot=False)
        for node in nodes:
            node.flag(node.name).enable()
        until(lambda: len(list(first.keys())) == 10)
        assert [(info.lag, info.lag_exact) for info in first.consumers()] == [(0, True)]


def test_idle_consumers_of_one_prefix_share_a_scan_and_come_before_long_backlogs(node, monkeypatch):
    node.consumer("absent", snapshot=False)
    node.consumer("behind", "other:", snapshot=False)
    node.flag("other:1").enable()
    fill(node, 9000)
    for number in range(50):
        node.consumer(f"idle{number}", "other:", snapshot=False)
        node.flag(f"flag{number}").enable()
    assert [info.lag for info in node.consumers()] == [9051, 1, *[0] * 50]

    times = itertools.count(step=consumer_lags.LAG_SECONDS / 3)  # which allows three steps
    monkeypatch.setattr(type(node.local.clock), "processor_time", lambda _: next(times))
    assert [info.lag_exact for info in node.consumers()] == [False, False, *[True] * 50]


def test_the_asyncio_consumer_loses_nothing_when_it_is_cancelled(node: Node) -> None:
    async def main() -> None:
        async with node.aio.consumer("c", snapshot=False) as consumer:
            node.flag("a").enable()
            task = asyncio.create_task(consumer.next())
            await asyncio.sleep(0)
            task.cancel()
            await consumer.commit()
            assert await consumer.lag() == 1
            asyncio.get_running_loop().call_later(0.02, node.flag("b").enable)
            seen: list[str] = []
            async for batch in consumer:
                async with node.aio.batch():
                    seen += [change.key for change in batch]
                    await consumer.commit()
                if "b" in seen:
                    break
            assert seen == ["a", "b"] and await consumer.lag() == 0
            asyncio.get_running_loop().call_later(0.02, consumer.close)
            assert await consumer.next() is None

    asyncio.run(main())


def mirror(node, index, commit=True, batches=1000):
    """Apply a consumer's batches to a dict, as the manual does."""
    with node.consumer("mirror", prefix="p:", records=True, batch_size=2) as consumer:
        while batches and (batch := consumer.next(0)) is not None:
            batches -= 1
            if batch.snapshot_start:
                index.clear()
            for change in batch:
                index.pop(change.key, None) if change.deleted else index.update({change.key: change.value})
            if commit:
                consumer.commit()


def test_a_started_snapshot_continues_on_a_member_that_could_stream():
    settings, index = {"listen": "127.0.0.1:0", "collect_interval": 0.02, "heartbeat_interval": 0.05}, {}
    with crdtsync.open(None, **settings) as old:
        old.update_many({f"p:{number}": {"v": number} for number in range(6)})
        mirror(old, index)
        old.delete("p:0")
        until(lambda: old.status()["counters"].get("rows_collected"), what=30)
        with crdtsync.open(None, join=old.address, **settings) as new:
            mirror(new, index, commit=False, batches=1)
            assert len(index) == 2
            old.wait_for(new.token(), 30)
            mirror(old, index)
    assert sorted(index) == [f"p:{number}" for number in range(1, 6)]


def test_stale_values_from_a_lagging_member_are_replaced(crdtsync_cluster):
    cluster = a, b = crdtsync_cluster(2)
    mirror(a, index := {})
    a.map("p:1").update({"v": 1})
    cluster.wait_converged()
    cluster.partition(0)
    a.delete("p:1")
    mirror(a, index)
    time.sleep(0.005)  # wait for the next timestamp
    mirror(b, index, commit=False)
    assert "p:1" in index
    cluster.heal()
    cluster.wait_converged()
    mirror(b, index)
    assert index == {}


def test_a_change_is_annotated_with_its_seven_fields():
    assert tuple(typing.get_type_hints(crdtsync.Change)) == tuple(crdtsync.Change.__annotations__)
    assert tuple(crdtsync.Change.__annotations__) == crdtsync.Change._fields


@pytest.mark.parametrize("seed", range(8))
def test_a_consumer_reports_exactly_the_writes_that_it_does_not_ignore(open_node: Any, seed: int) -> None:
    rng, node = random.Random(seed), open_node(checkpoint_interval=1000.0)
    consumer = node.consumer("c", "k", snapshot=False, records=True, batch_size=3)
    expected: list[str] = []
    found: list[str] = []
    for number in range(100):
        names = [f"k{number}-{part}" for part in range(rng.randrange(4))]
        with node.batch() as batch:
            for name in names:
                node.map(name).update({"a": 1, "b": 2})
        if rng.random() < 0.6:
            consumer.ignore(batch)
            names = names[: rng.randrange(2)]
            for name in names:
                node.map(name)["a"] = 3
        expected += names
        if rng.random() < 0.05:
            node.local.store.checkpoint()
        if rng.random() < 0.3:
            found += [change.key for change in consumer.next(0) or ()]
            consumer.commit()
    assert found + keys_of(consumer) == expected


@pytest.mark.parametrize("records", [False, True])
def test_keys_only_names_the_same_objects_without_reading_them(open_node: Any, records: bool) -> None:
    node = open_node()
    consumers = [node.consumer(name, "k", records=records, batch_size=3) for name in ("whole", "named")]
    for number in range(2):  # a snapshot, then the log
        for key in range(7):
            node.map(f"k{key}").update({"a": number, "b": number})
        node.lwwregister("k-last").set(number)
        node.lwwregister("other").set(number)
        if number:
            node.delete("k3", "map")
        whole = [change for batch in iter(lambda: consumers[0].next(0), None) for change in batch]
        named = [change for batch in iter(lambda: consumers[1].next(0, keys_only=True), None) for change in batch]
        assert [change[:4] for change in named] == [change[:4] for change in whole]
        assert {(change.value, change.deleted) for change in named} == {(None, False)}
        assert any(change.deleted for change in whole) == bool(number)
    consumers[1].commit()
    assert consumers[1].lag() == 0


def test_ignored_writes_give_one_empty_batch_to_commit(open_node: Any) -> None:
    node = open_node()
    consumer = node.consumer("c", snapshot=False)
    with node.batch() as batch:
        node.lwwregister("k").set(1)
    consumer.ignore(batch)
    assert (len(consumer.next(0)), consumer.next(0), consumer.lag()) == (0, None, 1)
    consumer.rewind()
    assert keys_of(consumer) == ["k"]
    with node.batch() as batch:
        node.lwwregister("k").set(2)
    consumer.ignore(batch)
    consumer.commit(consumer.next(0))
    assert consumer.lag() == 0


def test_a_consumer_ignores_only_ended_batches_of_its_node_and_bucket(open_node: Any) -> None:
    node = open_node()
    consumer = node.consumer("c")
    with node.batch() as batch:
        node.bucket("other").flag("k").enable()
        with pytest.raises(BatchMisuse):
            consumer.ignore(batch)
    with crdtsync.open(None) as other, other.batch() as foreign:
        other.flag("k").enable()
    for wrong in (batch, foreign):
        with pytest.raises(ConsumerMisuse, match="own node and bucket"):
            consumer.ignore(wrong)


def test_a_consumer_that_listens_is_told_of_changes_and_its_lag_needs_no_scan(monkeypatch):
    with crdtsync.open(None) as node, node.consumer("reader", "mine:") as consumer:
        calls = []
        consumer.listen(lambda: calls.append(True))
        while consumer.next(timeout=0) is not None:
            consumer.commit()
        node.set_many([f"other:{number}" for number in range(100)], range(100))
        assert not calls and consumer.caught_up
        with monkeypatch.context() as patch:
            patch.setattr(consumers.LogScan, "fill", pytest.fail)
            assert consumer.lag() == 0
        node.set_many(["mine:1"], [1])
        assert calls and not consumer.caught_up and consumer.lag() == 1
        assert len(consumer.next(timeout=0)) == 1 and consumer.next(timeout=0) is None
        assert consumer.lag() == 1
        consumer.commit()
        assert consumer.lag() == 0


def test_consumers_that_listen_skip_the_events_before_their_first_change():
    with crdtsync.open(None) as node, node.consumer("a", "a:") as rare, node.consumer("b", "b:") as busy:
        for consumer in rare, busy:
            consumer.listen(lambda: None)
            while consumer.next(timeout=0) is not None:
                pass
        for number in range(200):
            node.set_many([f"b:{number}"], [number])
        node.set_many(["a:1"], [1])
        node.set_many(["b:last"], [1])
        node.set_many(["a:2"], [2])
        assert [change.key for change in rare.next(timeout=0)] == ["a:1", "a:2"]
        assert rare.reader._scan.scanned == 3
        assert len(busy.next(timeout=0)) == 201


def test_a_consumer_stays_caught_up_while_it_passes_ignored_batches(monkeypatch):
    with crdtsync.open(None) as node, node.consumer("reader", snapshot=False) as consumer:
        consumer.listen(lambda: None)
        assert consumer.next(timeout=0) is None
        during, read = [], consumer.read
        monkeypatch.setattr(consumer, "read", lambda **how: during.append(consumer.caught_up) or read(**how))
        with node.batch(ignored_by=[consumer]):
            node.lwwregister("own").set(1)
        assert len(consumer.next(timeout=0)) == 0 and all(during) and consumer.caught_up
        during.clear()
        node.lwwregister("foreign").set(1)
        assert len(consumer.next(timeout=0)) == 1 and not any(during) and not consumer.caught_up
        assert consumer.next(timeout=0) is None and consumer.caught_up
        consumer.rewind()
        assert not consumer.caught_up
