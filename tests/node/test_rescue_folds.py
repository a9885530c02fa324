"""Rescue files under counter folding: a fold is never replayed, and a rescued increment counts exactly once."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from crdtsync.node.rescue import Rescue
from crdtsync.storage.sync.rescue_file import decode_rescue, encode_rescue
from tests.storage.edges import BUCKET, Machine, Time, gossip, refetch
from tests.storage.helpers import increment, reset

SEEDS = range(4)  # the actors' ids decide which cell takes the carry


def members(seed: int = 0) -> tuple[Machine, Machine]:
    """Return two members that both have a counter of 110, with a cell of each."""
    time = Time()
    old, other = Machine("old", time, seed), Machine("other", time, seed)
    old.write(increment, "c", 10)
    other.write(increment, "c", 100)
    gossip(old, other)
    gossip(other, old)
    return old, other


def resync(old: Machine, other: Machine) -> int:
    other.store.flush()
    old.store.resync.begin(BUCKET)
    return refetch(old, other).rescued


def replay(machine: Machine) -> dict[str, int]:
    """Replay the only rescue file, through the least of a node that this needs."""
    store, nothing = machine.store, lambda: None
    local: Any = SimpleNamespace(store=store, config=store.config, change=store.transact, wait_durable=store.flush)
    local.check = local.check_membership = nothing
    local.holdings = SimpleNamespace(check_write=lambda bucket: None)
    rescue = Rescue(local)
    [name] = rescue.names()
    return rescue.replay(name)


@pytest.mark.parametrize("seed", SEEDS)
def test_a_fold_that_the_cluster_never_got_is_not_rescued(seed: int) -> None:
    old, other = members(seed)
    old.fold()
    assert resync(old, other) == 0
    assert old.count("c") == 110 and not old.rescued()


@pytest.mark.parametrize("collected", [False, True])
@pytest.mark.parametrize("seed", SEEDS)
def test_a_fold_of_amounts_that_the_cluster_has_lost_is_rescued(seed: int, collected: bool) -> None:
    old, _ = members(seed)
    old.fold()
    if collected:
        assert old.collect() == 1
    empty = Machine("empty", Time(), seed)
    empty.write(increment, "c", 1)
    resync(old, empty)
    replay(old)
    assert old.count("c") == 111


@pytest.mark.parametrize("seed", SEEDS)
def test_of_a_cell_with_a_lost_fold_only_the_increment_is_rescued(seed: int) -> None:
    old, other = members(seed)
    author = other.clone()
    author.fold()
    old.write(increment, "c", 3)
    gossip(author, old)
    assert resync(old, other) == 1
    assert replay(old) == {"applied": 1, "skipped": 0}
    assert old.count("c") == 113


@pytest.mark.parametrize("collected", [False, True])
@pytest.mark.parametrize("folds", [1, 2])
@pytest.mark.parametrize("seed", SEEDS)
def test_a_rescued_increment_is_exact_after_folds(seed: int, folds: int, collected: bool) -> None:
    old, other = members(seed)
    old.write(increment, "c", 3)
    resync(old, other)
    for _ in range(folds):
        old.fold()
        old.write(increment, "c", 1000)
    if collected:
        assert old.collect() == folds
    assert replay(old) == {"applied": 1, "skipped": 0}
    assert old.count("c") == 113 + 1000 * folds


@pytest.mark.parametrize("new_cell", [False, True])
@pytest.mark.parametrize("seed", SEEDS)
def test_an_increment_that_arrived_another_way_is_not_replayed(seed: int, new_cell: bool) -> None:
    old, other = members(seed)
    if new_cell:
        old.restart()
    old.write(increment, "c", 3)
    witness = old.clone()
    resync(old, other)
    gossip(witness, old)
    old.fold()
    old.collect()
    assert replay(old) == {"applied": 0, "skipped": 1}
    assert old.count("c") == 113


@pytest.mark.parametrize("seed", SEEDS)
def test_a_rescued_reset_does_not_remove_a_carry(seed: int) -> None:
    old, other = members(seed)
    old.write(reset, "c")
    old.write(increment, "c", 3)
    other.write(increment, "c", 1000)
    resync(old, other)
    old.fold()
    assert replay(old) == {"applied": 1, "skipped": 1}
    assert old.count("c") == 1113


def test_a_file_without_the_clusters_cells_still_replays() -> None:
    old, other = members()
    old.write(increment, "c", 3)
    resync(old, other)
    [name] = [name for name in old.disk.list() if name.startswith("rescue-")]
    data = encode_rescue(*decode_rescue(old.disk.read(name))[:4])
    assert len(msgspec.msgpack.decode(data[12:])) == 4, "as version 0.1.0 writes it"
    old.disk.write(name, data)
    assert replay(old) == {"applied": 1, "skipped": 0}
    assert old.count("c") == 113


@pytest.mark.parametrize("seed", SEEDS)
def test_the_file_of_an_edges_late_reset_changes_nothing(seed: int) -> None:
    edge, server = members(seed)
    edge.write(reset, "c")
    server.write(increment, "c", 1000)
    server.fold()
    assert refetch(edge, server).rescued == 2
    before = edge.count("c")
    assert replay(edge) == {"applied": 0, "skipped": 2}
    assert edge.count("c") == before
