"""Evictions that pass, fail or are withdrawn. Forced evictions cannot leave a cluster without members."""

from __future__ import annotations

from collections.abc import Callable, Iterable

import msgspec
import pytest

from crdtsync.errors import MembershipMisuse, QuorumMissing
from crdtsync.membership.records import EVICTED, MEMBER, MemberRecord
from crdtsync.membership.votes import binding, proposal
from crdtsync.replication import messages as m
from crdtsync.replication.cluster.eviction import VOTES_TIMEOUT
from tests.replication.cluster import Cluster, Node, no_room
from tests.replication.test_gossip import mesh


def evict(node: Node, victim: Node, force: bool = False) -> None:
    node.engine.evict(victim.name, force, node.cluster.now)
    node.cluster.settle(node)


def outcomes(node: Node) -> list[tuple[object, bool]]:
    """Return (victim, whether it was evicted) for each eviction requested at `node`."""
    return [(details["node"], not details["refused"]) for event, details in node.events if event == "eviction"]


def states(nodes: list[Node]) -> list[str]:
    return [node.engine.state for node in nodes]


def test_members_vote_and_the_proposer_evicts() -> None:
    cluster, nodes = mesh(3)
    evict(nodes[0], nodes[2])
    assert nodes[0].store.identity.members()["n2"].state == MEMBER
    cluster.until(lambda: outcomes(nodes[0]) == [("n2", True)], 1.0)
    assert nodes[1].engine.ctx.counters["ballots_cast"] == 1
    assert nodes[2].engine.ctx.counters["ballots_cast"] == 0
    cluster.until(lambda: states(nodes) == ["member"] * 3 and nodes[0].store.identity.members()["n2"].epoch == 2)
    assert proposal(nodes[0].store.identity.members(), "n0") is None
    cluster.until(cluster.equal)


def test_only_one_of_a_cycle_of_evictions_passes() -> None:
    cluster, nodes = mesh(3)
    for node, victim in zip(nodes, [*nodes[1:], nodes[0]], strict=True):
        evict(node, victim)
    cluster.until(lambda: all(len(outcomes(node)) == 1 for node in nodes), VOTES_TIMEOUT + 1.0)
    assert [outcomes(node)[0] for node in nodes] == [("n1", True), ("n2", False), ("n0", False)]
    cluster.until(lambda: states(nodes) == ["member"] * 3, 20.0)
    assert [nodes[0].store.identity.members()[node.name].epoch for node in nodes] == [1, 2, 1]
    cluster.until(cluster.equal)


def deaf(name: str) -> Callable[[str, str, m.Message], bool]:
    """Return a filter that drops all messages to a node. Its own messages still arrive."""
    return lambda one, two, message: two == name


def test_proposal_without_votes_is_withdrawn_and_releases_its_voters() -> None:
    cluster, nodes = mesh(4)
    cluster.lose = deaf("n0")
    evict(nodes[0], nodes[3])
    cluster.run(0.1)
    bound = binding(nodes[1].store.identity.members(), "n1")
    assert bound == proposal(nodes[0].store.identity.members(), "n0")
    assert bound is not None
    with pytest.raises(QuorumMissing, match="n1 has voted to evict n3, as n0 proposed"):
        evict(nodes[1], nodes[2])
    cluster.until(lambda: outcomes(nodes[0]) == [("n3", False)], VOTES_TIMEOUT + 1.0)
    cluster.lose = lambda one, two, message: False
    cluster.until(lambda: all(binding(node.store.identity.members(), node.name) is None for node in nodes), 10.0)
    assert nodes[0].engine.ctx.counters["evictions_refused"] == 1
    evict(nodes[1], nodes[2])
    cluster.until(lambda: outcomes(nodes[1]) == [("n2", True)], 5.0)


def test_vote_survives_a_kill_and_ends_when_the_proposer_restarts() -> None:
    cluster, nodes = mesh(3)
    cluster.lose = deaf("n0")
    evict(nodes[0], nodes[1])
    cluster.run(0.1)
    for node in (nodes[0], nodes[2]):
        node.kill()
    cluster.lose = lambda one, two, message: False
    nodes[2].start(join=(nodes[1].address,))
    cluster.until(lambda: nodes[2].engine.reachable() == ["n1"])
    bound = binding(nodes[2].store.identity.members(), "n2")
    assert bound is not None and (bound.proposer, bound.victim) == ("n0", "n1")
    evict(nodes[1], nodes[0])  # n2 is still bound to evict n1, so it does not vote for this
    cluster.until(lambda: outcomes(nodes[1]) == [("n0", False)], VOTES_TIMEOUT + 1.0)
    nodes[0].start(join=(nodes[1].address,))
    cluster.until(lambda: all(binding(node.store.identity.members(), node.name) is None for node in nodes), 10.0)
    assert states(nodes) == ["member"] * 3


def test_bound_voter_leaves_only_after_it_learns_the_outcome() -> None:
    cluster, nodes = mesh(4)
    cluster.lose = deaf("n0")
    evict(nodes[0], nodes[3])
    cluster.run(1.0)
    nodes[1].engine.leave(cluster.now)
    cluster.settle(nodes[1])
    cluster.run(2.0)
    assert binding(nodes[1].store.identity.members(), "n1") is not None
    assert nodes[1].engine.state == "leaving"
    cluster.lose = lambda one, two, message: False
    cluster.until(lambda: nodes[1].engine.state == "left", 20.0)
    assert binding(nodes[1].store.identity.members(), "n1") is None


def test_replica_with_corrupt_rows_does_not_vote() -> None:
    cluster, nodes = mesh(3)
    nodes[1].add("k", "x")
    cluster.until(cluster.equal)
    cluster.lose = lambda one, two, message: isinstance(message, m.RepairRequest)
    nodes[1].damage("k", "x")
    evict(nodes[0], nodes[2])
    cluster.until(lambda: outcomes(nodes[0]) == [("n2", False)], VOTES_TIMEOUT + 1.0)
    assert nodes[1].engine.ctx.counters["ballots_cast"] == 0


def test_eviction_passes_although_the_configuration_changes() -> None:
    cluster, nodes = mesh(3)
    cluster.lose = lambda one, two, message: one == "n0" and isinstance(message, m.MembersUpdate)
    joiner = cluster.node("j")
    evict(nodes[0], nodes[2])
    joiner.start(join=(nodes[1].address,))
    cluster.until(lambda: joiner.engine.state == "member")
    cluster.lose = lambda one, two, message: False
    cluster.until(lambda: outcomes(nodes[0]) == [("n2", True)], VOTES_TIMEOUT + 1.0)


def test_forced_eviction_of_another_node_keeps_the_proposal_open() -> None:
    cluster, nodes = mesh(5)
    cluster.lose = deaf("n0")
    evict(nodes[0], nodes[3])
    evict(nodes[0], nodes[4], force=True)
    assert outcomes(nodes[0]) == [("n4", True)]
    ballot = proposal(nodes[0].store.identity.members(), "n0")
    assert ballot is not None
    assert ballot.victim == "n3"
    cluster.lose = lambda one, two, message: False
    cluster.until(lambda: outcomes(nodes[0]) == [("n4", True), ("n3", True)], VOTES_TIMEOUT + 1.0)


def test_proposal_does_not_evict_a_victim_that_has_rejoined() -> None:
    cluster, nodes = mesh(3)
    cluster.lose = deaf("n0")
    evict(nodes[0], nodes[2])
    evict(nodes[1], nodes[2], force=True)
    cluster.until(lambda: nodes[1].store.identity.members()["n2"].epoch == 2, VOTES_TIMEOUT - 1.0)
    cluster.until(lambda: nodes[2].engine.state == "member", VOTES_TIMEOUT - 1.0)
    nodes[2].add("k", "written since")
    assert outcomes(nodes[0]) == []
    cluster.lose = lambda one, two, message: False
    cluster.until(lambda: outcomes(nodes[0]) == [("n2", False)], VOTES_TIMEOUT + 1.0)
    cluster.run(3.0)
    assert nodes[2].store.identity.members()["n2"].epoch == 2
    assert states(nodes) == ["member"] * 3
    assert proposal(nodes[0].store.identity.members(), "n0") is None


def test_two_nodes_that_force_evict_each_other_reunite() -> None:
    cluster, nodes = mesh(2)
    cluster.cut("n0", "n1")
    for node, victim in ((nodes[0], nodes[1]), (nodes[1], nodes[0])):
        evict(node, victim, force=True)
        node.add("k", f"written at {node.name}, alone")
    cluster.run(3.0)
    cluster.heal()
    cluster.until(lambda: states(nodes) == ["member"] * 2 and cluster.equal(), 30.0)
    assert {name: r.epoch for name, r in nodes[0].store.identity.members().items()} == {"n0": 2, "n1": 2}
    assert nodes[0].engine.ctx.counters["evictions_withstood"] == 1
    assert "k/written at n0, alone" in nodes[1].live()
    assert nodes[1].engine.ctx.counters["rows_rescued"] == 1


def test_one_node_stays_when_all_are_force_evicted() -> None:
    cluster, nodes = mesh(3)
    for node, victim in zip(nodes, [*nodes[1:], nodes[0]], strict=True):
        evict(node, victim, force=True)
    cluster.until(lambda: states(nodes) == ["starting_over"] * 3, 5.0)
    cluster.until(lambda: states(nodes) == ["member"] * 3, 60.0)
    assert sum(node.engine.ctx.counters["evictions_withstood"] for node in nodes) == 1
    assert {node.store.identity.members()["n0"].state for node in nodes} == {MEMBER}
    nodes[2].add("k", "afterwards")
    cluster.until(cluster.equal)


def test_higher_name_resyncs_when_both_are_behind_each_others_gc_horizon() -> None:
    """Both have collected alone but neither is evicted, as when a forced eviction's records are lost with a disk."""
    cluster, nodes = mesh(2)
    cluster.cut("n0", "n1")
    for node in nodes:
        node.add("k", f"gone at {node.name}")
        node.remove("k", f"gone at {node.name}")
        node.engine.ctx.replica.stable = node.store.buckets.synced_clock  # type: ignore[method-assign]
    cluster.until(lambda: all(node.store.buckets.floor("default") for node in nodes), 10.0)
    cluster.heal()
    cluster.until(lambda: nodes[1].engine.ctx.counters["started_over"] == 1, 30.0)
    cluster.until(lambda: states(nodes) == ["member"] * 2 and cluster.equal())
    assert nodes[0].engine.ctx.counters["started_over"] == 0


def test_evict_rejects_a_second_proposal_and_self_eviction() -> None:
    cluster, nodes = mesh(3)
    evict(nodes[0], nodes[2])
    with pytest.raises(QuorumMissing, match="n0 has voted to evict n2, as n0 proposed"):
        evict(nodes[0], nodes[1])
    cluster.until(lambda: nodes[0].store.identity.members()["n2"].state == EVICTED, 1.0)
    with pytest.raises(MembershipMisuse):
        evict(nodes[0], nodes[0])


@pytest.mark.parametrize("lost", [m.MembersUpdate, (m.MembersUpdate, m.Hello)], ids=["update", "update and Hello"])
def test_evicted_joiner_eventually_learns_of_its_eviction(lost: type[m.Message] | tuple[type[m.Message], ...]) -> None:
    """The notification and the link are lost. From then on the sponsor rejects every pull."""
    cluster, nodes = mesh(2)
    cluster.lose = lambda one, two, message: isinstance(message, m.Part)
    joiner = cluster.node("j")
    joiner.start(join=(nodes[1].address,))
    cluster.until(lambda: joiner.engine.bootstrap.sponsor == "n1")
    kinds = (m.Part, m.Refuse, m.MembersUpdate)
    cluster.lose = lambda one, two, message: two == "j" and isinstance(message, kinds)
    evict(nodes[1], joiner, force=True)
    cluster.run(1.0)
    end = cluster.now + 2.0
    cluster.lose = lambda one, two, message: two == "j" and isinstance(message, lost) and cluster.now < end
    cluster.until(lambda: joiner.engine.state == "member", 30.0)
    assert nodes[1].store.identity.members()["j"].epoch == 2


def late_request(cluster: Cluster, sponsor: Node, joiner: Node) -> None:
    """Deliver a duplicate join request over the joiner's link."""
    link = sponsor.engine.ctx.peers[joiner.name].link
    assert link is not None
    request = m.JoinRequest(node=joiner.name, address=joiner.address)
    sponsor.engine.receive(link.number, request, cluster.now, cluster.wall_ms())


def test_late_join_request_does_not_remove_a_member() -> None:
    cluster, (first, joiner) = mesh(2)
    late_request(cluster, first, joiner)
    assert first.store.identity.members()["n1"].state == MEMBER
    assert first.engine.ctx.counters["joins_outdated"] == 1


def test_node_displaced_by_its_own_late_join_request_rejoins() -> None:
    """The sponsor has not yet heard that the join finished. It must not treat new requests as the late one."""
    cluster = Cluster()
    first, joiner = cluster.node("n0"), cluster.node("n1")
    first.start()
    joiner.start(join=(first.address,))
    cluster.lose = lambda one, two, message: one == "n1" and isinstance(message, m.Announce)
    cluster.until(lambda: joiner.engine.state == "member")
    cluster.lose = lambda one, two, message: False
    assert first.engine.ctx.peers["n1"].state == "joining"
    late_request(cluster, first, joiner)
    assert first.store.identity.members()["n1"].epoch == 2
    cluster.until(lambda: joiner.engine.state == "starting_over")
    cluster.until(lambda: joiner.engine.state == "member", 20.0)
    cluster.until(cluster.equal)


def test_late_heartbeat_does_not_block_a_rejoin() -> None:
    cluster, nodes = mesh(2)
    cluster.lose = lambda one, two, message: isinstance(message, m.JoinRequest)
    evict(nodes[0], nodes[1], force=True)
    cluster.until(lambda: nodes[0].engine.ctx.peers["n1"].state == "starting_over", 5.0)
    peer = nodes[0].engine.ctx.peers["n1"]
    assert peer.link is not None
    record = nodes[0].store.identity.members()["n1"]
    late = m.Announce(
        node="n1", start=peer.start, actor=0, wall_ms=cluster.wall_ms(), seq=peer.announce_seq + 1,
        members=(MemberRecord("n1", record.epoch, MEMBER),), buckets=(),
    )  # fmt: skip
    nodes[0].engine.receive(peer.link.number, late, cluster.now, cluster.wall_ms())
    assert peer.state == "member"
    nodes[1].engine.ctx.announce_seq += 1  # as if it had sent that heartbeat
    cluster.lose = lambda one, two, message: False
    cluster.until(lambda: nodes[1].engine.state == "member", 20.0)
    cluster.until(cluster.equal)


def test_superseded_incarnation_neither_evicts_nor_votes() -> None:
    """Changes to its own record are dropped, because the later incarnation's record wins (simulator seed 2000869)."""
    cluster, nodes = mesh(5)
    mine = nodes[0].store.identity.members()["n0"]
    nodes[0].store.identity.put_members([msgspec.structs.replace(mine, start=mine.start + 1)])
    with pytest.raises(MembershipMisuse, match="n0 has a newer incarnation elsewhere"):
        evict(nodes[0], nodes[4])
    nodes[0].engine.eviction.propose_absent("n4", 60)
    assert not nodes[0].engine.eviction.busy()
    evict(nodes[1], nodes[4])
    cluster.until(lambda: outcomes(nodes[1]) == [("n4", True)], VOTES_TIMEOUT + 1.0)
    assert nodes[0].engine.ctx.counters["ballots_cast"] == 0


def test_proposal_ends_when_its_incarnation_is_superseded() -> None:
    cluster, nodes = mesh(4)
    cluster.lose = deaf("n0")
    evict(nodes[0], nodes[3])
    mine = nodes[0].store.identity.members()["n0"]
    nodes[0].engine.membership.put(msgspec.structs.replace(mine, start=mine.start + 1, ballot=None))
    cluster.settle(nodes[0])
    assert outcomes(nodes[0]) == [("n3", False)]
    assert not nodes[0].engine.eviction.busy()


def has_state(state: str) -> Callable[[Iterable[MemberRecord]], bool]:
    """Return a predicate for whether any of some records has `state`."""
    return lambda records: any(record.state == state for record in records)


@pytest.mark.long
def test_proposal_is_withdrawn_once_the_disk_has_space(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise the proposer stays bound until it restarts, and can neither vote, leave nor propose."""
    cluster, nodes = mesh(4)
    cluster.lose = deaf("n0")
    evict(nodes[0], nodes[3])
    no_room(monkeypatch, nodes[0], "put_members", lambda records: True, 3.0)
    cluster.run(10.0)
    cluster.lose = lambda one, two, message: False
    cluster.run(10.0)
    assert binding(nodes[0].store.identity.members(), "n0") is None


def test_passed_eviction_takes_effect_once_the_disk_has_space(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster, nodes = mesh(3)
    evict(nodes[0], nodes[2])
    no_room(monkeypatch, nodes[0], "put_members", has_state(EVICTED), 1.0)
    cluster.until(lambda: len(outcomes(nodes[0])) == 1, 20.0)
    assert binding(nodes[0].store.identity.members(), "n0") is None


def test_last_node_stays_a_member_once_the_disk_has_space(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster, (a, b) = mesh(2)
    evict(a, b, force=True)
    b.kill()
    no_room(monkeypatch, a, "put_members", has_state(MEMBER), 1.0)
    a.engine.bootstrap.begin_resync("unrepairable corruption")
    cluster.settle(a)
    cluster.until(lambda: a.engine.state == "member", 60.0)
    cluster.run(20.0)
    assert a.store.identity.members()["n0"].state == MEMBER


def test_evicted_node_is_no_longer_dialed(monkeypatch: pytest.MonkeyPatch) -> None:
    """The node is evicted while a dial to it has neither succeeded nor failed."""
    cluster, nodes = mesh(3)
    dialled: list[str] = []
    monkeypatch.setattr(nodes[0], "connect", dialled.append)
    nodes[2].kill()
    cluster.until(lambda: bool(dialled))
    evict(nodes[0], nodes[2], force=True)
    cluster.run(20.0)
    dialled.clear()
    cluster.run(60.0)
    assert not dialled
