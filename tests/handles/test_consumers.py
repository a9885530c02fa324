"""Consumers, and the records and origins of the change feed, embedded and remote."""

from __future__ import annotations

import threading
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from crdtsync.errors import ConsumerMisuse, InvalidKey
from tests.handles.conftest import DEADLINE, Data, drain


def batches(consumer: Any) -> list[Any]:
    return list(iter(lambda: consumer.next(0), None))


def keys_of(consumer: Any) -> list[str]:
    return [change.key for batch in batches(consumer) for change in batch]


def write(node: Data, *names: str) -> None:
    with node.batch():
        for name in names:
            node.lwwregister(name).set(name)


def test_snapshot_and_stream_both_resume_after_a_commit(node: Data) -> None:
    write(node, "a1", "a2", "a3", "a4", "b")
    node.delete("a2")
    with node.consumer("c", "a", batch_size=2) as consumer:
        first = consumer.next(0)
        assert (first.snapshot_start, first.snapshot, first.snapshot_end) == (True, True, False)
        assert [(change.key, change.value) for change in first] == [("a1", "a1"), ("a3", "a3")]
        consumer.commit()
    write(node, "a0", "a5", "a6")
    node.delete("a1")
    with node.consumer("c", prefix="a", batch_size=3) as consumer:
        rest, changed, deleted = batches(consumer)
        assert (rest.snapshot_start, rest.snapshot, rest.snapshot_end) == (False, True, True)
        assert [change.key for change in rest] == ["a4", "a5", "a6"]
        assert not changed.snapshot and [change.key for change in changed] == ["a0", "a5", "a6"]
        assert [(change.key, change.deleted) for change in deleted] == [("a1", True)]
        consumer.commit(changed)
        assert consumer.lag() == 1
    assert keys_of(node.consumer("c", "a")) == ["a1"]
    assert consumer.closed and consumer.next() is None


def test_an_empty_snapshot_has_its_markers(node: Data) -> None:
    (batch,) = batches(node.consumer("c"))
    assert batch and len(batch) == 0 and batch.snapshot_start and batch.snapshot_end


def test_a_commit_in_a_batch_is_atomic_with_it(node: Data) -> None:
    consumer = node.consumer("c", "order:", snapshot=False)
    write(node, "order:1")
    assert keys_of(consumer) == ["order:1"]
    with pytest.raises(KeyError), node.batch():
        consumer.commit()
        node.pncounter("orders").increment()
        node.orset("s").remove("absent")
    consumer.rewind()
    assert keys_of(consumer) == ["order:1"]
    with node.batch():
        consumer.commit()
        node.pncounter("orders").increment()
    consumer.rewind()
    assert (keys_of(consumer), node.pncounter("orders").value) == ([], 1)


def test_commits_are_invisible_and_cause_no_further_commits(node: Data) -> None:
    watcher, consumers = node.watch(), [node.consumer(name) for name in ("one", "two")]
    write(node, "k")
    clocks = []
    for _ in range(3):
        for consumer in consumers:
            assert set(keys_of(consumer)) <= {"k"}
            consumer.commit()
        clocks.append(node.clock())
    assert clocks[0] == clocks[2]
    assert [(info.name, info.lag) for info in node.consumers()] == [("one", 0), ("two", 0)]
    assert [change.key for change in drain(watcher, node)] == ["k"]
    assert list(node.keys()) == ["k"] and [item.key for item in node.items()] == ["k"]


def test_listing_deleting_and_bad_arguments(node: Data) -> None:
    other = node.bucket("other").consumer("c", prefix="p", snapshot=False)
    mine = node.consumer("c")
    node.bucket("other").flag("p1").enable()
    assert [info[:6] for info in node.consumers()] == [
        ("default", "c", "", "snapshot", 0, True), ("other", "c", "p", "streaming", 1, True),
    ]  # fmt: skip
    with pytest.raises(ConsumerMisuse, match="reads prefix 'p'"):
        node.consumer("c", bucket="other")
    with pytest.raises(ConsumerMisuse):
        mine.commit(other.next(0))
    with pytest.raises(ConsumerMisuse):
        node.consumer("d", batch_size=0)
    for call in (node.consumer, node.delete_consumer):
        with pytest.raises(InvalidKey):
            call("")
    node.delete_consumer("c", bucket="other")
    node.delete_consumer("never there")
    assert node.consumers(bucket="other") == [] and len(node.consumers()) == 1
    assert node.consumer("c", bucket="other").next(0).snapshot


def test_records_and_origins(node: Data, backing: Any) -> None:
    token, began = node.token(), datetime.now(UTC) - timedelta(seconds=1)
    live, consumer = node.watch(records=True), node.consumer("c", records=True, snapshot=False)
    with node.batch():
        node.map("flat").lwwregister("a").set("x" * 100)
        node.map("flat").lwwregister("b").set([1])
        node.map("deep").pncounter("n").increment()
        node.map("deep").map("in").lwwregister("f").set(1)
        node.map("gone").flag("f").enable()
        node.delete("gone")
    feeds = drain(live, node), drain(node.watch(after=token, records=True), node), list(consumer.next(0))
    for changes in feeds:
        assert sorted(change[1:6] for change in changes) == [
            ("deep", "map", (), {"in": {"f": 1}, "n": 1}, False),
            ("flat", "map", (), {"a": "x" * 100, "b": [1]}, False),
            ("gone", "map", (), None, True),
        ]
        assert all(change.node == backing.name and began < change.time <= datetime.now(UTC) for change in changes)
        assert [change.key for change in changes if change.time_exact] == ["flat"]
    assert [change.value for change in node.consumer("bare", values=False, records=True).next(0)] == [None, None]


def test_a_waiting_consumer_is_woken_by_changes_and_by_close(node: Data) -> None:
    consumer, seen, woken = node.consumer("c", snapshot=False), list[str](), threading.Event()

    def read() -> None:
        for batch in consumer:
            seen.extend(change.key for change in batch)
            woken.set()

    reader = threading.Thread(target=read)
    reader.start()
    write(node, "k")
    assert woken.wait(DEADLINE)
    node.close()
    reader.join(DEADLINE)
    assert seen == ["k"] and not reader.is_alive()
