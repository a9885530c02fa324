"""`batch(ignored_by=...)`: consumers skip the batch, whenever they read, and miss nothing else."""

from __future__ import annotations

import random
import threading

import pytest
from msgspec import msgpack

import crdtsync
from crdtsync.errors import BatchMisuse, BatchTooLarge, ConsumerMisuse, RowDamaged
from crdtsync.node.changes import ChangeMaker
from crdtsync.node.consumers import SKIP_STEPS
from crdtsync.storage.feed import ignored_events
from crdtsync.storage.memtable import RUNS_SEARCHED


def keys_of(consumer):
    found = []
    while (batch := consumer.next(0)) is not None:
        found += [change.key for change in batch]
    return found


def collect(node):
    store = node.local.store
    store.gc.collect("default", store.buckets.clock("default"), 2**62)
    store.checkpoint()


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
    collect(node)
    assert store.counters["rows_collected"] == 2 and keys_of(consumer) == ["colours"]

    with node.batch(ignored_by=[consumer]):
        colours.discard("blue")
    collect(node)
    assert store.counters["rows_collected"] == 3 and keys_of(consumer) == []


def test_a_backlog_ends_although_each_page_is_answered_with_a_write_to_an_unread_key(node):
    consumer, orders = node.consumer("c", snapshot=False, batch_size=10), [f"order{number}" for number in range(25)]
    node.set_many([*orders, "latest"], [0] * 26)
    found = []
    for _ in range(10):
        if page := [change.key for change in consumer.next(0) or ()]:
            with node.batch(ignored_by=[consumer]):
                for key in (*page, "latest"):
                    node.lwwregister(key).set(1)
        found += page
    assert keys_of(consumer) == [] and [key for key in found if key != "latest"] == orders


def test_a_batch_that_overwrites_an_unread_write_wakes_the_consumer(node):
    consumer, woken = node.consumer("c", snapshot=False), []
    write_one(node, 1, [])
    with consumer.reader.listening(lambda: woken.append(True)):
        write_one(node, 2, [consumer])
    assert woken == [True]


@pytest.mark.parametrize(("limit", "value"), [("SPANS_MAX", 1), ("UNREAD_ROWS_MAX", 99)])
def test_unread_writes_are_reported_beyond_what_a_consumer_remembers(open_node, monkeypatch, limit, value):
    monkeypatch.setattr(ignored_events, limit, value)
    node = open_node(checkpoint_interval=3600.0)
    consumer = node.consumer("c", snapshot=False)
    write_many(node, 1, [])
    write_many(node, 2, [consumer])
    write_many(node, 3, [consumer])
    node.local.store.checkpoint()
    assert len(set(keys_of(consumer))) == 100


def test_an_unread_write_is_reported_after_a_failed_read(node, monkeypatch):
    consumer, change = node.consumer("c", snapshot=False), ChangeMaker.change
    write_one(node, 1, [])
    write_one(node, 2, [consumer])
    node.flag("damaged").enable()
    write_one(node, 3, [consumer])
    node.local.store.checkpoint()

    def fail_at_the_flag(*arguments):
        if (made := change(*arguments)).key == "damaged":
            raise RowDamaged("The row fails its checksum.")
        return made

    with monkeypatch.context() as patch, pytest.raises(RowDamaged):
        patch.setattr(ChangeMaker, "change", fail_at_the_flag)
        consumer.next(0)
    assert sorted(keys_of(consumer)) == ["damaged", "k0"]


def test_consecutive_batches_count_as_one_towards_the_limit(node, monkeypatch):
    monkeypatch.setattr(ignored_events, "SPANS_MAX", 1)
    consumer = node.consumer("c", snapshot=False)
    for name in "abc":
        with node.batch(ignored_by=[consumer]):
            node.flag(name).enable()
    assert keys_of(consumer) == []


def test_a_reader_tells_that_a_short_batch_is_not_the_last(node):
    consumer = node.consumer("c", "order", snapshot=False)
    node.flag("order1").enable()
    for number in range(SKIP_STEPS):
        node.flag(f"other{number}").enable()
        with node.batch(ignored_by=[consumer]):
            node.flag("order2").enable()
    node.flag("order3").enable()
    assert [change.key for change in consumer.next(0)] == ["order1"] and consumer.reader.is_mid_scan
    assert keys_of(consumer) == ["order3"] and not consumer.reader.is_mid_scan


def change_at_random(node, rng, number):
    """Write to or remove from one object, and return its key."""
    kind = rng.choice(["register", "set", "map"])
    key, part = f"{kind}{rng.randrange(3)}", rng.choice("abc")
    if kind == "register":
        node.lwwregister(key).set(number)
    elif kind == "set":
        node.orset(key).add(part)
        if rng.random() < 0.6:
            node.orset(key).discard(part)
    else:
        node.map(key)[part] = number
        if rng.random() < 0.4:
            del node.map(key)[part]
    return key


@pytest.mark.parametrize("seed", range(6))
def test_exactly_the_objects_with_other_writes_are_reported(open_node, seed):
    node, rng = open_node(checkpoint_interval=3600.0, collect_interval=3600.0), random.Random(seed)
    consumer = node.consumer("c", snapshot=False, records=True, batch_size=rng.choice([1, 2, 100]))
    if seed % 2:
        consumer.listen(lambda: None)
    for turn in range(10):
        written, unreported = set(), set()
        for step in range(12):
            is_ignored = rng.random() < 0.7
            with node.batch(ignored_by=[consumer] if is_ignored else []):
                changed = {change_at_random(node, rng, 100 * turn + step) for _ in range(rng.randint(1, 3))}
            if not is_ignored:
                written, unreported = written | changed, unreported | changed
            if rng.random() < 0.2:
                collect(node)
            if rng.random() < 0.2:
                page = {change.key for change in consumer.next(0) or ()}
                assert page <= written
                unreported -= page
        assert unreported <= set(keys_of(consumer)) <= written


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


@pytest.mark.parametrize("is_ignored", [False, True])
def test_deferred_writes_read_the_latest_state_and_belong_to_their_batch(node, is_ignored):
    bucket, consumer = node.bucket("default"), node.consumer("c", snapshot=False)
    old, new = bucket.lwwregister("old"), bucket.lwwregister("new")
    with bucket.batch(ignored_by=[consumer] if is_ignored else []):
        old.clear()
        bucket.defer(lambda: new.set(old.value))
        (writer := threading.Thread(target=old.set, args=[1])).start()
        writer.join()
    assert (old.value, new.value, "new" in keys_of(consumer)) == (None, 1, not is_ignored)
    with pytest.raises(ZeroDivisionError), bucket.batch():
        new.clear()
        bucket.defer(lambda: (old.set(2), 1 / 0))
    assert (old.value, new.value) == (None, 1)
