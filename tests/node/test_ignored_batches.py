"""`batch(ignored_by=...)`: consumers skip the batch, whenever they read, and miss nothing else."""

from __future__ import annotations

import random
import threading

import pytest
from msgspec import msgpack

import crdtsync
from crdtsync.errors import BatchMisuse, BatchTooLarge, ConsumerMisuse
from crdtsync.storage.memtable import RUNS_SEARCHED


def keys_of(consumer):
    found = []
    while (batch := consumer.next(0)) is not None:
        found += [change.key for change in batch]
    return found


@pytest.mark.parametrize("size", [1, 100])
def test_only_the_given_consumers_skip_the_batch(node, size):
    first, second, other = (node.consumer(name, snapshot=False) for name in "abc")
    names = [f"k{number}" for number in range(size)]
    with node.batch(ignored_by=[first, second]) as batch:
        for name in names:
            node.lwwregister(name).set(1)
    assert batch.token == node.token()
    node.lwwregister("k0").set(2)
    assert (keys_of(first), keys_of(second), sorted(keys_of(other))) == (["k0"], ["k0"], sorted(names))


def test_a_waiting_consumer_never_gets_there_first(open_node):
    node, found = open_node(), []
    consumer = node.consumer("c", snapshot=False)

    def read():
        while "last" not in found:
            found.extend(change.key for change in consumer.next())

    thread = threading.Thread(target=read, daemon=True)
    thread.start()
    for number in range(30):
        with node.batch(sync=True, ignored_by=[consumer]):
            node.update_many({f"own{each}": {"n": number} for each in range(100)})
        node.flag(f"other{number}").enable()
    node.flag("last").enable()
    thread.join()
    assert found == [*(f"other{number}" for number in range(30)), "last"]


def test_only_other_writes_wake_the_consumer(node):
    consumer, woken = node.consumer("c", snapshot=False), []
    with consumer.reader.listening(lambda: woken.append(True)):
        with node.batch(ignored_by=[consumer]):
            node.flag("own").enable()
        assert not woken
        node.flag("other").enable()
        assert woken == [True]


@pytest.mark.parametrize("seed", range(4))
def test_other_writes_are_reported_from_every_part_of_the_event_log(open_node, seed):
    node, rng = open_node(checkpoint_interval=3600.0), random.Random(seed)
    consumer, expected, found = node.consumer("c", snapshot=False), [], []
    rarely = 0.1 if seed else 0  # without a read, more batches pile up than a memtable searches
    for number in range(2 * RUNS_SEARCHED):
        names = [f"k{number}.{each}" for each in range(rng.choice([1, 2, 70]))]
        ignored = rng.random() < 0.6
        with node.batch(ignored_by=[consumer] if ignored else []):
            node.set_many(names, names)
        expected += [] if ignored else names
        if rng.random() < rarely / 4:
            node.local.store.checkpoint()
        if rng.random() < rarely:
            found += keys_of(consumer)
            consumer.commit()
    assert found + keys_of(consumer) == expected


def write_one(node, value, ignored_by):
    with node.batch(ignored_by=ignored_by):
        node.lwwregister("k0").set(value)


def write_many(node, value, ignored_by):
    with node.batch(ignored_by=ignored_by):
        node.set_many([f"k{number}" for number in range(100)], [value] * 100)


def write_records(node, value, ignored_by):
    with node.batch(ignored_by=ignored_by):
        node.update_many({f"k{number}": {"a": value} for number in range(100)})


def write_encoded(node, value, ignored_by):
    node.bucket("default").write_encoded(msgpack.encode({"k0": value}), msgpack.encode({}), ignored_by=ignored_by)


@pytest.mark.parametrize("write", [write_one, write_many, write_records, write_encoded])
@pytest.mark.parametrize("state", ["reading", "listening", "opened later"])
@pytest.mark.parametrize("is_in_table", [False, True])
def test_an_unread_write_is_reported_although_an_ignored_batch_overwrites_it(open_node, write, state, is_in_table):
    node = open_node(checkpoint_interval=3600.0)
    consumer = node.consumer("c", snapshot=False)
    if state == "listening":
        consumer.listen(lambda: None)
    assert keys_of(consumer) == []
    write(node, 1, [])
    if state == "opened later":
        consumer.close()
        consumer = node.consumer("c")
        consumer.listen(lambda: None)
    if is_in_table:
        node.local.store.checkpoint()
    write(node, 2, [consumer])
    node.local.store.checkpoint()
    assert "k0" in keys_of(consumer)

    for value in (3, 4):  # what they overwrite is read, or ignored itself
        write(node, value, [consumer])
        node.flag(f"other{value}").enable()
    assert keys_of(consumer) == ["other3", "other4"]


def test_an_unread_removal_is_reported_although_it_is_collected_with_an_ignored_one(open_node):
    node = open_node(collect_interval=3600.0)
    colours, store = node.orset("colours"), node.local.store
    for colour in ("red", "green", "blue"):
        colours.add(colour)
    consumer = node.consumer("c", snapshot=False)
    colours.discard("red")
    with node.batch(ignored_by=[consumer]):
        colours.discard("green")
    store.gc.collect("default", store.buckets.clock("default"), 2**62)
    store.checkpoint()
    assert store.counters["rows_collected"] == 2 and keys_of(consumer) == ["colours"]


def test_a_commit_in_an_ignored_batch_does_not_make_the_consumer_read_it(node):
    consumer = node.consumer("c", snapshot=False)
    node.flag("first").enable()
    assert keys_of(consumer) == ["first"]
    consumer.commit()
    with node.batch(ignored_by=[consumer]):
        node.flag("own").enable()
        consumer.commit()
    assert keys_of(consumer) == []


def test_a_batch_that_writes_nothing_hides_nothing(node):
    consumer = node.consumer("c", snapshot=False)
    with pytest.raises(KeyError), node.batch(ignored_by=[consumer]):
        node.flag("failed").enable()
        del node.map("m")["absent"]
    node.flag("a").enable()
    with pytest.raises(BatchTooLarge), node.batch(ignored_by=[consumer]):
        node.map("k" * 255).update({f"{number:0255}": 1 for number in range(10_000)})  # only its rows are too large
    node.flag("b").enable()
    with node.batch(request_id="empty", ignored_by=[consumer]):
        pass
    node.flag("c").enable()
    for name in ("d", "e"):
        with node.batch(request_id="twice", ignored_by=[consumer]):
            node.flag("own").enable()
        node.flag(name).enable()
    assert keys_of(consumer) == list("abcde")


def test_the_consumers_must_share_the_node_and_bucket_of_the_batch(node):
    consumer, elsewhere = node.consumer("c"), node.bucket("other").consumer("c")
    with crdtsync.open(None) as second:
        for wrong in ([second.consumer("c")], ["c"], [consumer, elsewhere]):
            with pytest.raises(ConsumerMisuse, match=r"ignored_by|reads bucket"):
                node.batch(ignored_by=wrong)
    with pytest.raises(ConsumerMisuse, match="reads bucket"):
        node.bucket("other").batch(ignored_by=[consumer])
    with pytest.raises(BatchMisuse, match="writes to bucket"), node.batch(ignored_by=[elsewhere]):
        node.flag("k").enable()
    with node.batch(), pytest.raises(BatchMisuse, match="nested"), node.batch(ignored_by=[consumer]):
        pass
