"""Replication lag in seconds, and the age of the stable version vector."""

from __future__ import annotations

import pytest

from crdtsync.replication.sync.lag import MARKS, LagTracker
from tests.replication.cluster import BUCKET
from tests.replication.test_eviction import evict
from tests.replication.test_gossip import mesh


class Peer:
    """A tracked peer and its position in one bucket."""

    def __init__(self, lags: LagTracker, seq: int = 0) -> None:
        self.lags, self.seq = lags, seq

    def seconds(self, now: float) -> float:
        return self.lags.seconds(("peer", "p"), now, lambda mark: mark.held_by({BUCKET: {1: self.seq}}))


def mark_position(lags: LagTracker, now: float, seq: int) -> None:
    lags.take(now, {BUCKET: {1: seq}})


def test_lag_is_the_age_of_the_oldest_missing_event() -> None:
    lags = LagTracker()
    peer = Peer(lags)
    assert peer.seconds(0.0) == 0.0
    for second in range(10):
        mark_position(lags, float(second), 1 + second)
        assert peer.seconds(float(second)) == second, "event 1, since second 0"
    peer.seq = 5
    assert peer.seconds(9.5) == 4.5, "event 6, since second 5"
    peer.seq = 10
    assert peer.seconds(9.5) == 0.0
    mark_position(lags, 20.0, 10)
    assert peer.seconds(30.0) == 0.0, "nothing has moved"
    mark_position(lags, 31.0, 11)
    assert peer.seconds(33.0) == 2.0


def test_a_lag_is_remembered_beyond_the_marks_that_are_kept() -> None:
    lags = LagTracker()
    peer = Peer(lags, seq=3)
    for second in range(10 * MARKS):
        mark_position(lags, float(second), second)
        peer.seconds(float(second))
    now = 10.0 * MARKS
    assert peer.seconds(now) == now - 4
    assert len(lags._marks) == MARKS
    peer.seq = 4 * MARKS  # its next event is older than all marks kept
    assert peer.seconds(now) == MARKS


def test_untracked_peer_is_forgotten() -> None:
    lags = LagTracker()
    mark_position(lags, 1.0, 1)
    assert Peer(lags).seconds(5.0) == 4.0
    lags.keep(set())
    assert lags._oldest == {}


def test_version_vector_that_goes_back_resets_the_marks() -> None:
    lags = LagTracker()
    mark_position(lags, 1.0, 10)
    peer = Peer(lags)
    assert peer.seconds(5.0) == 4.0
    lags.take(6.0, {BUCKET: {2: 1}})
    peer.seq = 10
    assert peer.seconds(6.5) == 0.5 and len(lags._marks) == 1


@pytest.mark.long
def test_absent_member_lags_and_holds_back_the_stable_vector() -> None:
    cluster, nodes = mesh(3)
    first = nodes[0]
    first.add("k", "before")
    cluster.run(5.0)
    status = first.engine.status()
    assert {name: peer["lag_seconds"] for name, peer in status["peers"].items()} == {"n1": 0.0, "n2": 0.0}
    assert status["collection"][BUCKET]["frontier_age"] < 2.5
    nodes[2].kill()
    cluster.run(3.0)
    first.add("k", "missed")
    since = cluster.now
    for _ in range(4):
        cluster.run(20.0)
        first.add("k", f"at {cluster.now}")
        status = first.engine.status()
        gone = cluster.now - since
        assert gone - 2.5 < status["peers"]["n2"]["lag_seconds"] <= gone
        assert status["peers"]["n1"]["lag_seconds"] <= 1.5
        assert gone - 2.5 < status["collection"][BUCKET]["frontier_age"] <= gone
    nodes[2].start()
    cluster.run(8.0)
    status = first.engine.status()
    assert status["peers"]["n2"]["lag_seconds"] == 0.0
    assert status["collection"][BUCKET]["frontier_age"] == 0.0


def test_gc_status_does_not_list_an_evicted_member() -> None:
    """Otherwise the status would name the evicted member until the process restarts."""
    cluster, nodes = mesh(3)
    nodes[2].kill()
    nodes[0].remove("k", "first")
    cluster.run(10.0)
    evict(nodes[0], nodes[2], force=True)
    cluster.run(10.0)
    nodes[1].kill()
    nodes[0].add("k", "second")
    nodes[0].remove("k", "second")
    cluster.run(10.0)
    assert list(nodes[0].engine.status()["collection"][BUCKET]["waits_for"]) == ["n1"]
