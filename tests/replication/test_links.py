"""Links: which one is kept, dialing and backoff, and two incarnations of one node."""

from __future__ import annotations

from itertools import pairwise

import msgspec
import pytest

from crdtsync.errors import InvariantViolated, MembershipMisuse
from crdtsync.replication import messages as m
from crdtsync.replication import peers as states
from crdtsync.replication.effects import Disconnect, Send
from tests.replication.cluster import BUCKET, Cluster, Node
from tests.replication.test_gossip import mesh


def linked(cluster: Cluster) -> set[frozenset[str]]:
    """Return the connected pairs, and check that no pair has two links."""
    found = []
    for link, node in cluster.ends.items():
        other = cluster.ends.get(node.links[link])
        if other is not None:
            found.append((node.name, other.name))
    assert len(found) == len(set(found)), "two links between two nodes"
    return {frozenset(pair) for pair in found}


def test_one_seed_address_yields_a_full_mesh() -> None:
    cluster, nodes = mesh(5)
    assert len(linked(cluster)) == 10
    assert all(sorted(node.engine.reachable()) == sorted({n.name for n in nodes} - {node.name}) for node in nodes)


@pytest.mark.long
def test_two_that_dial_each_other_at_once_keep_one_link() -> None:
    cluster, nodes = mesh(2)
    for link in list(cluster.ends):
        cluster.close(link)
    cluster.at(0.0, lambda: cluster.dial(nodes[0], nodes[1].address))
    cluster.at(0.0, lambda: cluster.dial(nodes[1], nodes[0].address))
    cluster.run(1.0)
    assert linked(cluster) == {frozenset({"n0", "n1"})}
    cluster.run(5.0)
    assert linked(cluster) == {frozenset({"n0", "n1"})}


def test_unknown_node_that_redials_is_tracked_by_its_new_link() -> None:
    """No member record names the node yet, and closing the old link must not remove the new link's peer."""
    cluster = Cluster()
    sponsor, joiner = cluster.node("a"), cluster.node("b")
    sponsor.start()
    cluster.lose = lambda one, two, message: isinstance(message, m.JoinRequest)
    joiner.start(join=(sponsor.address,))
    cluster.until(lambda: "b" in sponsor.engine.ctx.peers, 10.0)
    old = sponsor.engine.ctx.peers["b"].link
    cluster.dial(joiner, sponsor.address)
    cluster.run(1.0)
    assert "b" in sponsor.engine.ctx.peers
    assert sponsor.engine.ctx.peers["b"].link not in (None, old)
    cluster.lose = lambda one, two, message: False
    cluster.until(lambda: joiner.engine.state == states.MEMBER, 60.0)
    assert linked(cluster) == {frozenset({"a", "b"})}


def test_a_node_does_not_keep_a_link_to_itself() -> None:
    cluster = Cluster()
    node = cluster.node("a")
    node.start()
    cluster.dial(node, node.address)
    cluster.run(1.0)
    assert node.engine.ctx.links == {}
    assert node.engine.ctx.peers == {}
    assert node.engine.ctx.counters["refused_myself"] > 0


def test_dialling_backs_off_with_jitter_up_to_a_bound() -> None:
    cluster = Cluster()
    node = cluster.node("a", reconnect_max=2.0)
    node.start(join=("127.0.0.1:1",))
    tried: list[float] = []
    node.connect = lambda address: (tried.append(cluster.now), cluster.at(0.001, lambda: fail(address)))  # type: ignore

    def fail(address: str) -> None:
        node.engine.connect_failed(address, cluster.now)
        cluster.settle(node)

    cluster.run(60.0)
    gaps = [later - earlier for earlier, later in pairwise(tried)]
    assert gaps[0] < 0.1
    assert all(gap <= 2.01 for gap in gaps)
    late = gaps[8:]
    assert min(late) >= 1.0
    assert len({round(gap, 3) for gap in late}) > len(late) / 2


def test_link_without_a_hello_times_out() -> None:
    cluster, nodes = mesh(2)
    nodes[0].engine.link_up(999, "127.0.0.1:1", False, cluster.now)
    cluster.settle(nodes[0])
    cluster.run(nodes[0].config.connect_timeout + 0.1)
    assert 999 not in nodes[0].engine.ctx.links
    assert nodes[0].engine.ctx.counters["handshake_timeouts"] == 1


def test_silent_peer_is_suspected_and_redialed() -> None:
    cluster, nodes = mesh(2)
    cluster.lose = lambda one, two, message: one == "n1"
    cluster.until(lambda: nodes[0].engine.reachable() == [], 10.0)
    cluster.run(2.0)
    assert nodes[0].engine.ctx.counters["peers_suspected"] == 1
    cluster.lose = lambda one, two, message: False
    cluster.until(lambda: nodes[0].engine.reachable() == ["n1"], 10.0)
    assert ("peer_down", {"node": "n1", "reason": "silent"}) in nodes[0].events


def test_peer_is_not_suspected_for_a_local_stall() -> None:
    cluster, nodes = mesh(2)
    node = nodes[0]
    due = node.engine.next_wakeup()
    assert due is not None
    late = due + 20.0  # the process stalled; messages that arrived meanwhile are queued behind this tick
    node.engine.tick(late, cluster.wall_ms())
    assert node.engine.ctx.counters["peers_suspected"] == 0
    assert node.engine.status()["lateness"] == pytest.approx(20.0)


def test_restored_backup_continues_from_the_latest_incarnation_seen() -> None:
    cluster, nodes = mesh(2)
    cluster.copy("n1", "old")
    nodes[1].kill()
    cluster.run(0.5)
    cluster.now += 100.0
    nodes[1].start()
    cluster.until(lambda: nodes[0].engine.reachable() == ["n1"], 10.0)
    later = nodes[1].store.identity.start
    nodes[1].kill()
    cluster.run(1.0)
    cluster.now -= 90.0  # its clock is set back, so the copy starts with a lower incarnation than peers have seen
    old = cluster.nodes["old"]
    old.start()
    assert old.store.identity.start < later
    cluster.until(lambda: old.engine.reachable() == ["n0"], 20.0)
    assert old.store.identity.start > later
    old.add("k", "from the copy")
    cluster.until(lambda: cluster.equal("n0", "old"), 10.0)


def test_one_of_two_copies_with_the_same_incarnation_survives() -> None:
    cluster, nodes = mesh(2)
    copy = cluster.copy("n1", "copy")
    copy.start()
    cluster.run(10.0)
    states_ = sorted(node.engine.state for node in (nodes[1], copy))
    assert states_ == ["member", "superseded"]
    loser = nodes[1] if nodes[1].engine.state == "superseded" else copy
    assert loser.engine.ctx.links == {}
    assert loser.engine.next_wakeup() is not None


def clone_with_later_incarnation() -> tuple[Cluster, list[Node], Node]:
    """Return a cluster in which n1 reaches only n0, and a clone of n1 with a later incarnation reaches only n2."""
    cluster, nodes = mesh(3)
    clone = cluster.copy("n1", "clone")
    for pair in (("n1", "n2"), ("clone", "n0"), ("clone", "n1")):
        cluster.cut(*pair)
    cluster.until(lambda: nodes[2].engine.reachable() == ["n0"], 10.0)
    clone.start()
    clone.store.identity.raise_start(nodes[1].store.identity.start + 1_000)
    cluster.until(lambda: nodes[2].engine.reachable() == ["n0", "n1"], 10.0)
    return cluster, nodes, clone


@pytest.mark.long
def test_node_recovers_after_a_clone_with_a_later_incarnation_dies() -> None:
    cluster, nodes, clone = clone_with_later_incarnation()
    clone.kill()
    cluster.run(5.0)
    cluster.heal()
    cluster.until(lambda: nodes[2].engine.ctx.counters["refused_old_start"] > 0, 10.0)
    assert nodes[1].store.identity.start < clone.store.identity.start
    cluster.until(lambda: nodes[2].engine.reachable() == ["n0", "n1"], 60.0)
    assert nodes[1].store.identity.start == clone.store.identity.start + 1
    assert nodes[1].engine.ctx.counters["start_raised"] == 1
    nodes[1].remove("k", "first")
    cluster.until(lambda: all(not node.rows() for node in nodes), 30.0)


@pytest.mark.long
def test_node_replaces_the_address_of_a_dead_clone_with_a_later_incarnation() -> None:
    cluster, nodes, clone = clone_with_later_incarnation()
    clone.engine.ctx.address = "clone:7400"
    clone.engine.membership.advertise()
    cluster.until(lambda: nodes[0].store.identity.members()["n1"].address == "clone:7400", 10.0)
    clone.kill()
    cluster.heal()
    address = nodes[1].engine.ctx.address
    cluster.until(lambda: all(node.store.identity.members()["n1"].address == address for node in nodes), 90.0)


def test_two_running_copies_do_not_outbid_each_other() -> None:
    """The later copy is briefly disconnected. The earlier one is refused meanwhile, but waits instead of outbidding."""
    cluster, nodes, clone = clone_with_later_incarnation()
    cluster.cut("clone", "n2")
    cluster.cuts.discard(frozenset(("n1", "n2")))
    cluster.until(lambda: nodes[2].engine.ctx.counters["refused_old_start"] >= 3, 10.0)
    cluster.heal()
    cluster.until(lambda: nodes[1].engine.state == "superseded", 30.0)
    assert clone.engine.state == "member"
    assert all(node.engine.ctx.counters["start_raised"] == 0 for node in (nodes[1], clone))


def greet_by_a_copy(cluster: Cluster, node: Node, copy: m.Hello, own_comes: bool = True) -> None:
    """On n1's next link to `node`, deliver a stale Hello first. The real one follows if `own_comes` is set."""

    def lose(sender: str, receiver: str, message: m.Message) -> bool:
        if sender != "n1" or not isinstance(message, m.Hello):
            return False
        cluster.lose = lambda one, two, message: False
        link = next(link for link in node.engine.ctx.links.values() if link.state == states.GREETING)
        node.engine.receive(link.number, copy, cluster.now, cluster.wall_ms())
        cluster.settle(node)
        return not own_comes

    cluster.lose = lose


@pytest.mark.parametrize("own_comes", [False, True], ids=["own Hello lost", "own Hello second"])
def test_link_opened_by_a_stale_hello_is_closed(own_comes: bool) -> None:
    """Otherwise n1's heartbeats do not match the link's incarnation, and nothing is collected while the link lasts."""
    cluster, nodes = mesh(2)
    copy = nodes[1].engine.handshake._hello()
    nodes[1].kill()
    cluster.run(1.0)
    greet_by_a_copy(cluster, nodes[0], copy, own_comes)
    nodes[1].start()
    cluster.until(lambda: nodes[0].engine.ctx.counters["hellos_outdated"] == 1, 5.0)
    cluster.until(lambda: nodes[0].engine.reachable() == ["n1"], 5.0)
    nodes[1].remove("k", "first")
    cluster.until(lambda: all(not node.rows() for node in nodes), 10.0)
    assert nodes[0].engine.ctx.counters["hellos_outdated"] == 1


@pytest.mark.long
def test_linked_peer_takes_a_higher_number_than_an_incarnation_that_is_heard_of_late() -> None:
    """As after a wipe with a clock that was set back. Otherwise its deltas would be dropped as old for ever."""
    cluster, nodes = mesh(2)
    late = nodes[1].store.identity.start + 1_000
    nodes[0].engine.ctx.replica.later_start("n1", late)
    nodes[1].add("k", "second")
    cluster.until(lambda: cluster.equal("n0", "n1"), 60.0)
    assert nodes[1].store.identity.start == late + 1


def test_node_superseded_while_joining_goes_idle() -> None:
    cluster = Cluster()
    node = cluster.node("a")
    node.start(join=("127.0.0.1:1",))
    cluster.run(1.0)
    node.engine.handshake.superseded()
    cluster.settle(node)
    due = node.engine.next_wakeup()
    assert due is not None
    cluster.run(max(due - cluster.now, 0.0) + 0.1)
    assert node.engine.state == "superseded"
    assert (node.engine.next_wakeup() or cluster.now) > cluster.now


def test_late_refusal_for_an_earlier_incarnation_is_ignored() -> None:
    cluster, nodes = mesh(2)
    link = nodes[0].engine.ctx.peers["n1"].link
    assert link is not None
    refusal = m.Refuse(code="superseded", text="a later start has come", hint=f"{nodes[0].store.identity.start - 1}:1")
    nodes[0].engine.receive(link.number, refusal, cluster.now, cluster.wall_ms())
    cluster.settle(nodes[0])
    assert nodes[0].engine.state == "member"
    cluster.until(lambda: nodes[0].engine.reachable() == ["n1"], 10.0)


def test_goodbye_ends_a_link_without_suspicion() -> None:
    cluster, nodes = mesh(2)
    engine = nodes[1].engine
    engine.close(cluster.now)
    assert engine.drained()
    engine.bye(cluster.now)
    effects = engine.take_effects()
    assert [type(effect) for effect in effects][:3] == [Send, Send, Disconnect]  # a last heartbeat, and Bye
    nodes[1].driver.apply(effects)
    nodes[1].up = False
    cluster.run(0.1)
    assert nodes[0].engine.reachable() == []
    assert nodes[0].engine.ctx.counters["peers_suspected"] == 0


def test_a_node_that_closes_confirms_what_it_has_received() -> None:
    cluster, (writer, closing) = mesh(2)
    cluster.lose = lambda one, two, message: one == closing.name and isinstance(message, m.Announce | m.Credit)
    writer.add("k", "last")
    cluster.until(cluster.equal)
    written, heard = writer.engine.ctx.store.buckets.clock(BUCKET), writer.engine.ctx.peers[closing.name]
    assert heard.clock[BUCKET] != written

    cluster.lose = lambda one, two, message: False
    closing.engine.bye(cluster.now)
    closing.driver.apply(closing.engine.take_effects())
    closing.up = False
    cluster.run(0.1)
    assert heard.clock[BUCKET] == written


def test_state_transitions_follow_their_tables() -> None:
    assert states.step(states.NODE_STATES, states.MEMBER, states.LEAVING) == states.LEAVING
    with pytest.raises(InvariantViolated):
        states.step(states.NODE_STATES, states.LEFT, states.MEMBER)
    for table in (states.NODE_STATES, states.LINK_STATES):
        assert {new for targets in table.values() for new in targets} <= set(table)


def test_skew_is_counted_notified_once_and_shown_in_status() -> None:
    cluster, nodes = mesh(2)
    punctual = nodes[1].engine.tick

    def tick(now: float, wall_ms: int) -> None:
        punctual(now, wall_ms + 120_000)

    nodes[1].engine.tick = tick  # type: ignore[method-assign]
    cluster.run(5.0)
    status = nodes[0].engine.status()["peers"]["n1"]
    assert status["skew"] == pytest.approx(120.0, abs=0.1)
    assert status["skew_alarm"]
    assert [event for event, _ in nodes[0].events].count("skew") == 1
    assert nodes[0].engine.ctx.counters["clock_skew_alarm"] >= 4


def test_delayed_heartbeats_are_not_mistaken_for_skew() -> None:
    cluster, nodes = mesh(2)
    cluster.run(3.0)
    punctual = nodes[1].engine.tick
    nodes[1].engine.tick = lambda now, wall_ms: punctual(now, wall_ms - 5_000)  # type: ignore[method-assign]
    cluster.run(3.0)
    assert abs(nodes[0].engine.status()["peers"]["n1"]["skew"]) < 1.0
    cluster.run(20.0)  # when all heartbeats are late, it is skew
    assert nodes[0].engine.status()["peers"]["n1"]["skew"] == pytest.approx(-5.0, abs=0.1)


def test_standalone_node_cannot_leave_or_evict() -> None:
    cluster = Cluster()
    node = cluster.node("a")
    node.start()
    with pytest.raises(MembershipMisuse):
        node.engine.leave(cluster.now)
    with pytest.raises(MembershipMisuse):
        node.engine.evict("b", True, cluster.now)


def test_address_from_a_later_incarnation_wins() -> None:
    cluster, nodes = mesh(3)
    record = nodes[0].store.identity.members()["n1"]
    moved = msgspec.structs.replace(record, address="127.0.0.1:9", start=record.start + 1)
    link = nodes[0].engine.ctx.peers["n2"].link
    assert link is not None
    nodes[0].engine.receive(link.number, m.MembersUpdate(members=(moved,)), cluster.now, cluster.wall_ms())
    nodes[0].engine.receive(link.number, m.MembersUpdate(members=(record,)), cluster.now, cluster.wall_ms())
    assert nodes[0].store.identity.members()["n1"] == moved
