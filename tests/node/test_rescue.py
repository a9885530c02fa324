"""Rescue files: when they may be replayed, and how replayed values merge with existing ones."""

from __future__ import annotations

import threading
from typing import Any

import pytest

from crdtsync import Node
from crdtsync.errors import CrdtsyncError, DiskFull, MembershipMisuse
from crdtsync.replication import peers as states
from crdtsync.storage.sync.rescue_file import encode_rescue, rescue_name
from tests.node.held_rescues import hold_rescue_files
from tests.node.test_cluster import converge
from tests.storage.helpers import add, bucket_of, increment, open_store, publish, pull, set_values
from tests.system.integration.waiting import until

NAME = rescue_name(1, 1)
FAST_GC = {"collect_interval": 0.01, "max_clock_skew_warn": 0.01}  # drops marks early


@pytest.fixture(autouse=True)
def held(monkeypatch: pytest.MonkeyPatch) -> None:
    hold_rescue_files(monkeypatch)


def put_rescue(node: Node, *elements: str) -> None:
    """Write a rescue file with set elements, one per chunk."""
    other = open_store(seed=7, name="other")
    publish(other)
    for element in elements:
        other.transact("default", lambda txn, element=element: add(txn, "s", element))
    parts = [other.packer.pack([row]) for row in bucket_of(other).all_rows()]
    node._store.core.disk.write(NAME, encode_rescue("default", "other", {}, parts))


@pytest.mark.parametrize("state", [states.STARTING_OVER, states.JOINING, states.LEAVING, states.LEFT])
def test_a_replay_is_refused_in_states_that_refuse_writes(open_node: Any, state: str) -> None:
    """Writes of a leaving node would not replicate, and a joining node must not create events."""
    node = open_node()
    put_rescue(node, "rescued")
    core = node.local.engine.ctx
    core.state = state
    with pytest.raises(CrdtsyncError) as refused:
        node.rescue.replay(NAME)
    with pytest.raises(type(refused.value)):
        node.orset("s").add("written")
    core.state = states.MEMBER
    assert node.status()["counters"][refused.value.counter] == 2
    assert node.orset("s").value == set()
    assert node.rescue.names() == [NAME], "the file is kept for later"
    assert node.rescue.replay(NAME) == {"applied": 1, "skipped": 0}
    assert node.orset("s").value == {"rescued"}


def test_a_replay_stopped_between_chunks_reports_it_and_resumes(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    put_rescue(node, "first", "second")
    core, replay_part = node.local.engine.ctx, node.rescue._replay_part

    def then_leave(*arguments: Any) -> None:
        replay_part(*arguments)
        core.state = states.LEAVING

    with monkeypatch.context() as patched:
        patched.setattr(node.rescue, "_replay_part", then_leave)
        with pytest.raises(MembershipMisuse, match="Part of the file has been written"):
            node.rescue.replay(NAME)
    core.state = states.MEMBER
    assert len(node.orset("s").value) == 1
    assert node.rescue.replay(NAME) == {"applied": 1, "skipped": 0}
    assert node.orset("s").value == {"first", "second"}


def test_a_resumed_replay_skips_chunks_already_written(open_node: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    node = open_node(**FAST_GC)
    put_rescue(node, "first", "second")
    core, replay_part = node.local.engine.ctx, node.rescue._replay_part

    def then_leave(*arguments: Any) -> None:
        replay_part(*arguments)
        core.state = states.LEAVING

    with monkeypatch.context() as patched:
        patched.setattr(node.rescue, "_replay_part", then_leave)
        with pytest.raises(MembershipMisuse):
            node.rescue.replay(NAME)
    core.state = states.MEMBER
    node.orset("s").clear()
    collect_all(node)
    assert node.rescue.replay(NAME) == {"applied": 1, "skipped": 0}
    assert len(node.orset("s").value) == 1


def put_counters(node: Node, *names: str) -> None:
    """Write a rescue file with one increment of each named counter, one per chunk."""
    other = open_store(seed=7, name="other")
    publish(other)
    for name in names:
        other.transact("default", lambda txn, name=name: increment(txn, name))
    parts = [other.packer.pack([row]) for row in bucket_of(other).all_rows()]
    node._store.core.disk.write(NAME, encode_rescue("default", "other", {}, parts))


def collected(node: Node, rows: int) -> bool:
    return bool(node.status()["counters"].get("rows_collected", 0) >= rows)


def collect_all(node: Node) -> None:
    """Wait until GC has removed all it can, by deleting a sentinel register that is collected last."""
    before = node.status()["counters"].get("rows_collected", 0)
    node.lwwregister("last").set(1)
    node.lwwregister("last").clear()
    until(lambda: collected(node, before + 1), what="nothing was collected")


def test_two_replays_of_one_file_count_once(open_node: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """An operator retries a call that timed out, and meanwhile GC removes the progress marks of the first replay."""
    node = open_node(**FAST_GC)
    put_counters(node, "a", "b")
    replay_part, arrived, results = node.rescue._replay_part, threading.Event(), []

    def replay() -> None:
        try:
            results.append(node.rescue.replay(NAME))
        except MembershipMisuse:  # the file no longer exists
            results.append(None)

    second = threading.Thread(target=replay)

    def held(*arguments: Any) -> None:
        if threading.current_thread() is second:
            arrived.set()
            until(lambda: collected(node, 2), what="the marks were not collected")
        elif second.ident is None:
            second.start()
            arrived.wait(0.3)  # s; expected to time out
        replay_part(*arguments)

    monkeypatch.setattr(node.rescue, "_replay_part", held)
    replay()
    second.join()
    assert results == [{"applied": 2, "skipped": 0}, None]
    assert (node.pncounter("a").value, node.pncounter("b").value) == (1, 1)


@pytest.mark.parametrize("error", [KeyboardInterrupt(), DiskFull("no room")], ids=["interrupt", "full disk"])
def test_an_interrupted_replay_resumes_with_the_rest(
    open_node: Any, monkeypatch: pytest.MonkeyPatch, error: BaseException
) -> None:
    """If the disk is too full to write a file with the remainder, the marks last as long as the original file."""
    node = open_node(**FAST_GC)
    put_counters(node, "a", "b")
    replay_part = node.rescue._replay_part

    def then_fail(*arguments: Any) -> None:
        replay_part(*arguments)
        raise error

    def full(name: str, data: bytes) -> None:
        raise error

    with monkeypatch.context() as patched, pytest.raises(type(error)):
        patched.setattr(node.rescue, "_replay_part", then_fail)
        if isinstance(error, DiskFull):
            patched.setattr(node._store.core.disk, "write", full)
        node.rescue.replay(NAME)
    collect_all(node)
    assert node.rescue.replay(NAME)["applied"] == 1
    assert (node.pncounter("a").value, node.pncounter("b").value) == (1, 1)


def write_unseen(node: Node, register: str, *values: str) -> None:
    """Write concurrent mvregister values, each from a separate member that only this node has synced with."""
    for seed, value in enumerate(values, 20):
        other = open_store(seed=seed, name=value)
        publish(other, cluster=node._store.identity.cluster())
        other.transact("default", lambda txn, value=value: set_values(txn, register, value))
        pull(node._store, other)


def evict_and_resync(open_node: Any, a: Node, alone: Any) -> Node:
    """Return node b after an eviction and a full resync. `alone(b)` makes its offline writes before the eviction."""
    b = open_node("b", name="b", listen="127.0.0.1:0", join=[a.address])
    a.mvregister("r").set("known")
    converge([a, b])
    b.close()
    b = open_node("b")
    alone(b)
    b.close()
    until(lambda: a.status()["reachable"] == [])
    a.evict("b", force=True)
    b = open_node("b", listen="127.0.0.1:0", join=[a.address])
    until(lambda: b.status()["state"] == "member" and b.rescue.names(), what="the full resync did not finish")
    return b


def test_rescued_values_are_concurrent_with_each_other_and_later_writes(open_node: Any) -> None:
    a = open_node("a", name="a", listen="127.0.0.1:0")
    b = evict_and_resync(open_node, a, lambda node: write_unseen(node, "r", "one", "two", "three"))
    [found] = b.rescue.show()
    assert [item["value"] for item in found["objects"]] == [["one", "two", "known", "three"]]
    b.mvregister("r").set("since")
    assert b.rescue.replay(found["name"]) == {"applied": 3, "skipped": 0}
    converge([a, b])
    assert a.mvregister("r").value == b.mvregister("r").value == ["one", "two", "since", "three"], (
        "a value that the cluster has overwritten stays overwritten"
    )


def test_a_replay_adds_no_actor_unless_it_conflicts_with_its_own_value(open_node: Any) -> None:
    """Actors are costly, because each one stays in the version vectors forever."""
    a = open_node("a", name="a", listen="127.0.0.1:0")

    def alone(node: Node) -> None:
        for register in ("r", "s", "t"):
            node.mvregister(register).set("rescued")

    b = evict_and_resync(open_node, a, alone)
    b.mvregister("other").set(1)
    actors = len(b.clock())
    [name] = b.rescue.names()
    assert b.rescue.replay(name)["applied"] == 3
    assert len(b.clock()) == actors
    assert b.mvregister("r").value == ["known", "rescued"]


def test_a_replay_stopped_between_register_values_resumes_with_the_rest(
    open_node: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A value that was replayed and then overwritten must not reappear."""
    a = open_node("a", name="a", listen="127.0.0.1:0")
    b = evict_and_resync(open_node, a, lambda node: write_unseen(node, "r", "one", "two"))
    core, replay_part = b.local.engine.ctx, b.rescue._replay_part

    def then_leave(*arguments: Any) -> None:
        replay_part(*arguments)
        core.state = states.LEAVING

    [name] = b.rescue.names()
    with monkeypatch.context() as patched:
        patched.setattr(b.rescue, "_replay_part", then_leave)
        with pytest.raises(MembershipMisuse, match="Part of the file has been written"):
            b.rescue.replay(name)
    core.state = states.MEMBER
    [first] = set(b.mvregister("r").value) - {"known"}
    b.mvregister("r").set("resolved")
    b.rescue.settle()  # as a restart would
    assert [item["value"] for item in b.rescue.show()[0]["objects"]] == [[({"one", "two"} - {first}).pop()]]
    b.rescue.replay(name)
    assert set(b.mvregister("r").value) == {"resolved", "one", "two"} - {first}


def test_a_private_store_refuses_a_replay_concurrent_with_its_own_value(node: Node) -> None:
    """A private store has one actor until it is published. It can only have a rescue file that was copied there."""
    other = open_store(seed=7, name="other")
    publish(other)
    other.transact("default", lambda txn: set_values(txn, "r", "rescued"))
    parts = [other.packer.pack(list(bucket_of(other).all_rows()))]
    node._store.core.disk.write(NAME, encode_rescue("default", "other", {}, parts))
    node.mvregister("r").set("own")
    with pytest.raises(MembershipMisuse, match="no cluster"):
        node.rescue.replay(NAME)
    assert node.mvregister("r").value == ["own"]
    assert node.rescue.names() == [NAME]
