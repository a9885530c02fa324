"""Automatic eviction of silent members. Only nodes that have observed the silence for the full period vote for it."""

from __future__ import annotations

import pytest

from crdtsync.config import ClusterSettings, Config
from crdtsync.errors import ConfigError
from crdtsync.membership.records import EVICTED, MEMBER
from crdtsync.membership.votes import absences, propose
from crdtsync.replication.cluster import auto_evict
from crdtsync.replication.cluster.eviction import VOTES_TIMEOUT
from crdtsync.replication.messages import Announce
from tests.replication.cluster import Cluster, Node
from tests.replication.test_gossip import mesh

pytestmark = pytest.mark.slow

AFTER = 40
POLICY = {"cluster": ClusterSettings(evict_after=AFTER)}
MARGIN = 3.0  # seconds for periodic checks, failure detection and voting


def state(node: Node, name: str) -> str:
    return node.store.identity.members()[name].state


def counts(node: Node, what: str) -> int:
    return node.engine.ctx.counters[what]


def mesh_with_auto_eviction(count: int) -> tuple[Cluster, list[Node]]:
    return mesh(count, **POLICY)


def test_silent_member_is_evicted_by_vote() -> None:
    cluster, nodes = mesh_with_auto_eviction(3)
    nodes[2].kill()
    cluster.run(AFTER - 1.0)
    assert state(nodes[0], "n2") == MEMBER
    shown = nodes[0].engine.status()["members"]["n2"]
    assert AFTER - 3.0 < shown["absent"] < AFTER and 0.0 < shown["evicted_in"] < 3.0
    assert nodes[0].engine.status()["members"]["n1"] | {"address": ""} == {
        "state": MEMBER, "epoch": 1, "address": "", "absent": None, "evicted_in": None, "missing_features": [],
    }  # fmt: skip
    cluster.run(MARGIN + VOTES_TIMEOUT)
    assert [state(node, "n2") for node in nodes[:2]] == [EVICTED] * 2
    assert sum(counts(node, "absences_evicted") for node in nodes[:2]) == 1
    assert sum(counts(node, "ballots_cast") for node in nodes[:2]) == 1
    nodes[2].start(join=(nodes[0].address,))
    cluster.until(lambda: nodes[2].engine.state == "member" and state(nodes[0], "n2") == MEMBER, 30.0)
    cluster.run(2.0 * AFTER)
    assert [node.store.identity.members()["n2"].epoch for node in nodes] == [2, 2, 2]


def test_absent_member_is_not_evicted_without_evict_after() -> None:
    cluster, nodes = mesh(3)
    nodes[2].kill()
    cluster.run(5.0 * AFTER)
    assert state(nodes[0], "n2") == MEMBER
    shown = nodes[0].engine.status()["members"]["n2"]
    assert shown["absent"] > 4.0 * AFTER and shown["evicted_in"] is None


def test_two_absent_members_are_evicted_in_turn() -> None:
    cluster, nodes = mesh_with_auto_eviction(5)
    for node in nodes[3:]:
        node.kill()
    cluster.run(AFTER + 2 * auto_evict.PROPOSAL_STAGGER + MARGIN + 2 * VOTES_TIMEOUT)
    assert [[state(node, name) for name in ("n3", "n4")] for node in nodes[:3]] == [[EVICTED, EVICTED]] * 3


def test_nodes_without_a_majority_evict_nobody() -> None:
    cluster, nodes = mesh_with_auto_eviction(4)
    for name in ("n0", "n1"):
        for other in ("n2", "n3"):
            cluster.cut(name, other)
    cluster.run(4.0 * AFTER)
    assert all(record.state == MEMBER for node in nodes for record in node.store.identity.members().values())
    assert nodes[0].engine.status()["members"]["n2"]["evicted_in"] is None
    for node in nodes[1:]:
        node.kill()
    cluster.run(4.0 * AFTER)
    assert all(record.state == MEMBER for record in nodes[0].store.identity.members().values())
    assert counts(nodes[0], "absences_proposed") == 0


@pytest.mark.long
def test_isolated_node_does_not_count_silence() -> None:
    """n0 is isolated for a long time. The members that it cannot hear may still hear each other."""
    cluster, nodes = mesh_with_auto_eviction(4)
    for name in ("n1", "n2", "n3"):
        cluster.cut("n0", name)
    cluster.run(3.0 * AFTER)
    assert state(nodes[1], "n0") == EVICTED
    assert counts(nodes[0], "absences_proposed") == 0
    assert counts(nodes[0], "absences_counted_anew") == 1


def test_restarted_voter_restarts_its_timer_and_declines() -> None:
    cluster, nodes = mesh_with_auto_eviction(3)
    nodes[2].kill()
    cluster.run(AFTER / 2)
    nodes[1].kill()
    nodes[1].start(join=(nodes[0].address,))
    cluster.run(AFTER / 2 + MARGIN + VOTES_TIMEOUT)
    assert (counts(nodes[0], "absences_proposed"), counts(nodes[0], "evictions_refused")) == (1, 1)
    assert (counts(nodes[1], "absences_disputed"), counts(nodes[1], "ballots_cast")) == (1, 0)
    assert state(nodes[0], "n2") == MEMBER
    cluster.run(AFTER)
    assert state(nodes[0], "n2") == EVICTED


def test_paused_voter_restarts_its_timer() -> None:
    cluster, nodes = mesh_with_auto_eviction(3)
    nodes[2].kill()
    cluster.run(AFTER - 5.0)
    listener = nodes[1].engine.auto_eviction
    members = nodes[0].store.identity.members()
    ballot = propose(members, members["n0"], "n2", AFTER - 10).ballot
    assert ballot is not None and not listener.agrees(ballot)  # too early by the voter's own setting
    listener.after = AFTER - 10
    assert listener.agrees(ballot)
    nodes[1].engine.ctx.now += listener.gap + 2.0  # messages arrive before its event loop notices the pause
    assert not listener.agrees(ballot)
    nodes[1].engine.tick(nodes[1].engine.ctx.now, cluster.wall_ms())
    assert listener.silent("n2") == 0.0
    assert counts(nodes[1], "absences_counted_anew") == 1


def test_member_heard_only_by_others_is_vouched_for() -> None:
    """n2 reaches only n1, whose relays of its version vectors are lost. n1 still reports that it has heard n2."""
    cluster, nodes = mesh_with_auto_eviction(3)
    cluster.lose = lambda one, two, message: (
        isinstance(message, Announce) and message.node != one and message.buckets != ()
    )
    cluster.cut("n0", "n2")
    cluster.run(3.0 * AFTER)
    assert state(nodes[0], "n2") == MEMBER
    assert counts(nodes[0], "absences_withdrawn") == counts(nodes[0], "absences_proposed") >= 1
    assert counts(nodes[1], "absences_disputed") >= 1


def test_member_that_returns_before_the_count_stays() -> None:
    cluster, nodes = mesh_with_auto_eviction(3)
    nodes[2].kill()
    cluster.lose = lambda sender, receiver, message: sender == "n1" and nodes[0].engine.eviction.busy()
    cluster.until(lambda: nodes[0].engine.eviction.busy(), AFTER + MARGIN)
    cluster.until(lambda: bool(absences(nodes[1].store.identity.members(), "n1")), 1.0)
    nodes[2].start(join=(nodes[0].address,))
    cluster.until(lambda: not nodes[0].engine.eviction.busy(), VOTES_TIMEOUT)
    assert counts(nodes[0], "absences_withdrawn") == 1
    cluster.lose = lambda sender, receiver, message: False
    cluster.run(AFTER)
    assert [state(node, "n2") for node in nodes] == [MEMBER] * 3
    assert [node.store.identity.members()["n2"].epoch for node in nodes] == [1] * 3


def test_wall_clock_jumps_do_not_cause_an_eviction() -> None:
    cluster, nodes = mesh_with_auto_eviction(3)
    nodes[2].kill()
    for node in nodes[:2]:
        node.engine.tick(cluster.now, cluster.wall_ms() + 10**9)
    cluster.run(AFTER - 5.0)
    assert state(nodes[0], "n2") == MEMBER
    assert counts(nodes[0], "absences_proposed") == 0


@pytest.mark.parametrize("after", [-1, 1, 9, 10**10])
def test_evict_after_is_range_checked(after: int) -> None:
    with pytest.raises(ConfigError, match=f"cluster.evict_after is {after}"):
        Config(cluster=ClusterSettings(evict_after=after)).validate()


def test_evict_after_must_span_several_heartbeats() -> None:
    with pytest.raises(ConfigError, match="at least five times heartbeat_interval"):
        Config(cluster=ClusterSettings(evict_after=10), heartbeat_interval=5.0).validate()
