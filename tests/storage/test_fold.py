"""Folding retired actors' counter cells, on the store of one node. The tests take the steps of a retirement by hand."""

from __future__ import annotations

from functools import partial

import pytest

import crdtsync
from crdtsync.datatypes import removal
from crdtsync.errors import DiskFull
from crdtsync.kernels import CELL, row_context, row_dead
from crdtsync.storage import fold
from crdtsync.storage.sync.validate import check_part
from tests.storage.edges import Machine, Time, gossip
from tests.storage.helpers import bucket_of, increment

BUCKET = "default"
COUNT_MAX = 2**63 - 1


@pytest.fixture
def node(tmp_path):
    with crdtsync.open(tmp_path / "node", retire_after=0, cells_kept=1) as opened:
        opened._net().found()
        yield opened


def each_as_a_new_actor(node, items):
    for item in items:
        yield item
        node.local.store.identity.new_actor()


def seal(node):
    store = node.local.store
    marker = store.retirements.propose(BUCKET, store.buckets.clock(BUCKET))
    store.retirements.seal(BUCKET, marker)
    return marker


def steps(node, marker):
    """Yield the number of cells that each step of a fold removes."""
    store = node.local.store
    while not store.retirements.finished(BUCKET, marker):
        yield store.folds.step(BUCKET, marker)


def retire(node):
    return sum(steps(node, seal(node)))


def cells(node):
    rows = node.local.store.buckets.get(BUCKET).all_rows()
    return [image for _, image in rows if image[0] == CELL and not row_dead(image)]


@pytest.mark.parametrize("in_table", [False, True])
def test_every_type_keeps_its_value_in_one_cell(node, in_table):
    long = node.map("k" * 250).map("l" * 250).gcounter("m" * 250)  # the table stores such a row key in the value
    for number in each_as_a_new_actor(node, range(1, 6)):
        node.gcounter("up").increment(number)
        long.increment(number)
        node.pncounter("both").increment(number * (-1) ** number)
        node.map("order").pncounter("lines").increment(2)
        node.boundedcounter("stock").increment(10)
        node.boundedcounter("stock").decrement(1)
        node.orset("tags").add(number)
    store = node.local.store
    if in_table:
        store.checkpoint()

    def read():
        stock, counters = node.boundedcounter("stock"), (node.gcounter("up"), long, node.pncounter("both"))
        return [*(counter.value for counter in counters), node.map("order").value, stock.value, len(node.orset("tags"))]

    assert read() == [15, 15, -3, {"lines": 10}, 45, 5]
    assert (retire(node), len(cells(node))) == (20, 5)
    assert read() == [15, 15, -3, {"lines": 10}, 45, 5]
    for part in store.deltas.read(BUCKET, {}, 1 << 20, 1 << 30).parts:
        check_part(part, store.config)
    node.boundedcounter("stock").decrement(45)
    node.pncounter("both").reset()
    assert read() == [15, 15, 0, {"lines": 10}, 0, 5]


def test_a_fold_survives_a_restart(node, tmp_path):
    for _ in each_as_a_new_actor(node, range(3)):
        node.gcounter("hits").increment(5)
    retire(node)
    digest = node.local.store.buckets.digest()
    node.close()
    with crdtsync.open(tmp_path / "node", retire_after=0) as again:
        assert (again.gcounter("hits").value, len(cells(again)), again.local.store.buckets.digest()) == (15, 1, digest)


def test_a_cell_does_not_grow_with_the_number_of_retirements(node):
    for _ in each_as_a_new_actor(node, range(10)):
        node.gcounter("hits").increment()
        retire(node)
    assert (node.gcounter("hits").value, [len(row_context(image)) for image in cells(node)]) == (10, [2])


def test_steps_are_bounded_and_leave_every_value_intact(node, monkeypatch):
    monkeypatch.setattr(fold, "STEP_WORK", 1)
    monkeypatch.setattr(fold, "CELL_PAGE", 4)
    monkeypatch.setattr(fold, "LOG_PAGE", 2)
    for _ in each_as_a_new_actor(node, range(10)):
        for name in "abc":
            node.pncounter(name).increment(3)
    for number, removed in enumerate(steps(node, seal(node))):
        assert removed <= 4 and [node.pncounter(name).value for name in "abc"] == [30, 30, 30 + number]
        node.pncounter("c").increment()
        node.local.store.checkpoint()
    assert len(cells(node)) == 4


def test_a_key_that_is_deleted_during_its_fold_stays_deleted(node, monkeypatch):
    monkeypatch.setattr(fold, "STEP_WORK", 1)
    monkeypatch.setattr(fold, "CELL_PAGE", 2)
    for _ in each_as_a_new_actor(node, range(8)):
        node.gcounter("hits").increment()
    for removed in steps(node, seal(node)):
        if removed:
            node.delete("hits")
    assert (list(node.keys()), cells(node)) == ([], [])


def test_a_deadline_still_applies_after_a_fold(node):
    for _ in each_as_a_new_actor(node, range(3)):
        node.gcounter("hits").increment()
    node.expire("hits", 3600)
    assert (retire(node), node.gcounter("hits").value) == (2, 3)
    assert 0 < node.ttl("hits") <= 3600


def test_a_cell_with_a_late_event_waits_for_the_next_retirement(node):
    node.gcounter("hits").increment(1)
    node.local.store.identity.new_actor()
    node.gcounter("hits").increment(10)
    marker = seal(node)
    node.gcounter("hits").increment(100)
    assert (sum(steps(node, marker)), retire(node), node.gcounter("hits").value) == (0, 1, 111)
    for _ in range(3):  # the compiled fast path, on a cell with a carry
        node.gcounter("hits").increment(1000)
    assert (node.gcounter("hits").value, len(cells(node))) == (3111, 1)


def test_a_counter_that_would_overflow_is_left_alone(node):
    for _ in each_as_a_new_actor(node, range(3)):
        node.gcounter("huge").increment(COUNT_MAX)
        node.gcounter("small").increment(1)
    assert (retire(node), node.gcounter("huge").value, node.gcounter("small").value) == (2, 3 * COUNT_MAX, 3)
    assert node.local.store.counters["folds_overflowed"]


def test_a_superseded_marker_stops_and_its_successor_takes_over(node):
    for _ in each_as_a_new_actor(node, range(3)):
        node.gcounter("hits").increment()
    store = node.local.store
    first, second = store.retirements.propose(BUCKET, store.buckets.clock(BUCKET)), seal(node)
    assert store.folds.step(BUCKET, first) == 0
    assert (sum(steps(node, second)), node.gcounter("hits").value) == (2, 3)


def test_a_counter_keeps_the_total_of_each_run_until_it_has_too_many(tmp_path):
    with crdtsync.open(tmp_path / "default", retire_after=0) as node:
        node._net().found()
        sizes = []
        for _ in each_as_a_new_actor(node, range(40)):
            node.gcounter("hits").increment()
            retire(node)
            sizes.append(len(cells(node)))
        assert (sizes, node.get("hits")) == ([*range(1, 33), *range(1, 9)], 40)


@pytest.mark.parametrize("seed", range(6))  # the actors' ids decide which cell is the target
def test_a_fold_that_left_with_a_clone_does_not_overlap_a_later_one(seed):
    time = Time()
    author, device = Machine("author", time, seed), Machine("device", time, seed)
    device.write(increment, "c", 1)
    gossip(device, author)
    for amount in (10, 100):
        author.write(increment, "c", amount)
        author.store.identity.new_actor()
    marker = author.retire()
    clone = author.clone()
    author.fold(marker)
    device.write(increment, "c", 1000)  # its run has been retired, but had not ended
    gossip(device, clone)
    clone.fold()
    gossip(author, clone)
    assert clone.count("c") == 1111
    clone.fold()
    clone.collect()
    assert clone.count("c") == 1111 and len(bucket_of(clone.store).scan(b"c\0p")) == 1


def test_a_fold_starts_again_after_a_full_disk(node, monkeypatch):
    def refuse(*arguments):
        raise DiskFull("no room")

    for _ in each_as_a_new_actor(node, range(3)):
        node.gcounter("hits").increment()
    marker, store = seal(node), node.local.store
    with monkeypatch.context() as patch, pytest.raises(DiskFull):
        patch.setattr(store.retirements, "write", refuse)
        store.folds.step(BUCKET, marker)
    assert (sum(steps(node, marker)), node.gcounter("hits").value) == (2, 3)


def test_a_step_of_a_deletion_does_not_end_within_a_counter(node, monkeypatch):
    for _ in each_as_a_new_actor(node, range(3)):
        for name in "abcd":
            node.map("order").gcounter(name).increment()
    monkeypatch.setattr(removal, "SLICE", 5)
    cursor, left = None, []
    while not left or cursor is not None:
        cursor = node.local.store.transact(BUCKET, partial(removal.remove_some, prefix=b"order\0", cursor=cursor))
        left.append(len(cells(node)))
    assert left == [9, 6, 3, 0]
