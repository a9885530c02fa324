"""Small batches take a compiled fast path, which must have the effects of the slow one."""

from __future__ import annotations

import random
import shutil
from pathlib import Path
from typing import Any

import pytest

import crdtsync
from crdtsync.errors import BatchMisuse, Closed, CounterOverflow
from crdtsync.rows import request_ids
from tests.storage.helpers import bucket_of, check_invariants, open_store, state_of


def write(node: crdtsync.Node, rng: random.Random) -> None:
    """Make a few writes to so few rows that most batches write one twice."""
    for _ in range(rng.randint(1, 12)):
        key, number = f"k{rng.randrange(2)}", rng.randint(1, 3)
        match rng.randrange(5):
            case 0:
                node.pncounter(key).increment(number)
            case 1:
                node.pncounter(key).decrement(number)
            case 2:
                node.orset(key).add(number)
            case 3:
                node.mvregister(key).set(number)
            case 4:
                node.flag(key).enable()


@pytest.mark.parametrize("seed", range(5))
def test_fast_and_slow_path_write_the_same_rows_and_events(open_node: Any, seed: int) -> None:
    """A batch with a request id always takes the slow path. An id that a client has generated gets no row."""
    found = []
    for slow in (False, True):
        node, rng, seen = open_node(f"n{slow:d}"), random.Random(seed), []
        store = node.local.store
        for number in range(40):
            generated = request_ids.pinned(f"{0:024x}-{number:x}", node.local.request_scope)
            with node.batch(request_id=generated if slow else None) as batch:
                write(node, rng)
            assert not batch.repeated and batch.token == node.token()
            if rng.random() < 0.3:
                write(node, rng)
            if rng.random() < 0.1:
                store.checkpoint()
            if rng.random() < 0.3:
                with store.lock:
                    bucket = bucket_of(store)
                    since = {actor: rng.randint(0, seq) for actor, seq in bucket.clock.items()}
                    seen.append((dict(bucket.clock), bucket.scan(b""), sorted(bucket.changed_since(since))))
        check_invariants(store)
        found.append(seen)
    assert found[0] == found[1]


def test_batches_that_write_a_row_twice_are_replayed(tmp_path: Path) -> None:
    rng = random.Random(1)
    with crdtsync.open(tmp_path / "s", checkpoint_interval=3600.0) as node:
        for _ in range(30):
            with node.batch(sync=True):
                write(node, rng)
        state = state_of(node.local.store)
        shutil.copytree(tmp_path / "s", tmp_path / "copy")
    copy = open_store(tmp_path / "copy")
    assert state_of(copy) == state
    copy.close()


@pytest.mark.parametrize(("durability", "sync"), [("os", True), ("group", True), ("each", False)])
def test_batch_is_durable_when_it_returns(open_node: Any, durability: str, sync: bool) -> None:
    node = open_node(durability=durability, flush_interval=10.0)
    wal = node.local.store.wal
    for _ in range(3):  # an incarnation's first write takes the slow path
        with node.batch(sync=sync):
            node.gcounter("c").increment()
        assert wal.synced_record == wal.last_record


def test_batch_that_the_fast_path_declines_fails_as_a_whole(open_node: Any) -> None:
    node = open_node()
    counter = node.gcounter("c")
    counter.increment()
    with pytest.raises(CounterOverflow), node.batch() as batch:
        counter.increment()
        counter.increment(2**63 - 1)
    with pytest.raises(BatchMisuse):
        _ = batch.token
    counter.increment()  # outside any batch
    assert counter.value == 2
    with pytest.raises(Closed), node.batch():
        counter.increment()
        node.close()


def test_batch_whose_only_writes_were_discarded_is_empty_on_a_node_with_placement(open_node: Any) -> None:
    node = open_node(listen="127.0.0.1:0", buckets=["held*"])
    counter = node.bucket("held").gcounter("c")
    counter.increment()
    with node.batch(), pytest.raises(KeyError), node.batch():
        counter.increment()
        raise KeyError
    assert counter.value == 1
