"""Membership: records, sponsoring, leaving, eviction, founding a new cluster, and what status() reports."""

from __future__ import annotations

import msgspec
import pytest

from crdtsync import kernels
from crdtsync.errors import MembershipMisuse, QuorumMissing
from crdtsync.membership.records import EVICTED, EXPIRED, JOINING, LEFT, MEMBER, MemberRecord
from crdtsync.replication import messages as m
from crdtsync.replication.effects import Persist, Send
from tests.replication.cluster import BUCKET, SPARSE, Cluster, Node
from tests.replication.test_eviction import evict
from tests.replication.test_gossip import mesh


def test_a_sponsor_counts_its_joiner_durably_before_it_answers() -> None:
    cluster, nodes = mesh(1)
    sponsor = nodes[0]
    carried_out = sponsor.driver.apply
    lists: list[list[object]] = []

    def apply(effects: object) -> None:
        lists.append(list(effects))  # type: ignore[call-overload]
        carried_out(lists[-1])

    sponsor.driver.apply = apply  # type: ignore[method-assign]
    joiner = cluster.node("j")
    joiner.start(join=(sponsor.address,))
    cluster.until(lambda: joiner.engine.state == "member")
    flat = [effect for effects in lists for effect in effects]
    answer = next(at for at, e in enumerate(flat) if isinstance(e, Send) and isinstance(e.message, m.JoinAccept))
    assert any(isinstance(effect, Persist) for effect in flat[:answer])
    accept = flat[answer].message  # type: ignore[attr-defined]
    assert {record.node: record.state for record in accept.members} == {"n0": MEMBER, "j": JOINING}


def test_a_joiner_asks_as_soon_as_it_has_heard_a_member(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("crdtsync.replication.cluster.bootstrap.STEP", 3600.0)
    cluster, nodes = mesh(1)
    joiner = cluster.node("j")
    joiner.start(join=(nodes[0].address,))
    cluster.until(lambda: joiner.engine.state == "member")


def test_joiner_neither_writes_nor_sends_rows_before_it_is_bootstrapped() -> None:
    cluster, nodes = mesh(1)
    cluster.lose = lambda one, two, message: isinstance(message, m.Part)
    joiner = cluster.node("j")
    joiner.start(join=(nodes[0].address,))
    cluster.run(5.0)
    assert joiner.engine.state == "joining"
    assert not joiner.engine.writable
    sent_types = {type(message) for one, _, message in cluster.sent if one == "j"}
    assert sent_types <= {m.Hello, m.JoinRequest, m.Pull, m.Announce, m.Abort}
    assert not any(
        message.buckets for one, _, message in cluster.sent if one == "j" and isinstance(message, m.Announce)
    )
    assert nodes[0].engine.status()["members"]["j"]["state"] == JOINING
    cluster.lose = lambda one, two, message: False
    cluster.until(lambda: joiner.engine.state == "member", 60.0)


@pytest.mark.parametrize("kind", [m.JoinRequest, m.JoinAccept, m.JoinDone, m.MembersUpdate])
def test_a_join_survives_the_loss_of_any_of_its_messages(kind: type[m.Message]) -> None:
    cluster, nodes = mesh(2)
    left = [2]

    def lose(one: str, two: str, message: m.Message) -> bool:
        hit = isinstance(message, kind) and "j" in (one, two) and left[0] > 0
        left[0] -= hit
        return hit

    cluster.lose = lose
    joiner = cluster.node("j")
    joiner.start(join=(nodes[0].address, nodes[1].address))
    cluster.until(lambda: joiner.engine.state == "member", 60.0)
    cluster.until(cluster.equal)
    cluster.run(3.0)
    assert {node.store.identity.members()["j"].state for node in nodes} == {MEMBER}


def test_two_joiners_at_once() -> None:
    cluster, nodes = mesh(1)
    joiners = [cluster.node(name) for name in ("j1", "j2")]
    for joiner in joiners:
        joiner.start(join=(nodes[0].address,))
    cluster.until(lambda: all(joiner.engine.state == "member" for joiner in joiners))
    joiners[0].add("k", "j1")
    joiners[1].add("k", "j2")
    cluster.until(cluster.equal)


def test_two_joiners_that_race_for_the_last_slot_are_both_admitted() -> None:
    """Each sponsor checks `members_max` against its own list. The members must then accept the oversized list."""
    cluster, nodes = mesh(2, members_max=3)
    joiners = [cluster.node(name) for name in ("j1", "j2")]
    for joiner, sponsor in zip(joiners, nodes, strict=True):
        joiner.start(join=(sponsor.address,))
    cluster.until(lambda: all(joiner.engine.state == "member" for joiner in joiners))
    for node in (*nodes, *joiners):
        node.add("k", node.name)
    cluster.until(cluster.equal)
    late = cluster.node("late")
    late.start(join=(nodes[0].address,))
    cluster.run(3.0)
    assert late.engine.state == "joining", "the cluster is full"
    assert len(nodes[0].store.identity.members()) == 4


def test_joiner_receives_all_buckets() -> None:
    cluster, nodes = mesh(1)
    for number in range(20):
        nodes[0].store.transact(f"b{number}", _flag)
    joiner = cluster.node("j")
    joiner.start(join=(nodes[0].address,))
    cluster.until(lambda: joiner.engine.state == "member")
    assert joiner.store.buckets.names() == nodes[0].store.buckets.names()
    assert cluster.equal()


def _flag(txn):  # type: ignore[no-untyped-def]
    txn.put(b"k\0f", kernels.presence_add(None, *txn.next_event()))


def test_leave_waits_until_the_last_writes_are_durable_elsewhere() -> None:
    cluster, nodes = mesh(2)
    flush = nodes[1].store.flush
    nodes[1].store.flush = lambda: None  # type: ignore[method-assign]
    nodes[0].add("k", "last words")
    nodes[0].engine.leave(cluster.now)
    cluster.settle(nodes[0])
    cluster.run(5.0)
    assert cluster.equal()
    assert nodes[0].engine.state == "leaving"
    nodes[1].store.flush = flush  # type: ignore[method-assign]
    cluster.until(lambda: nodes[0].engine.state == "left")


@pytest.mark.long
def test_a_member_leaves_while_others_write() -> None:
    """The leave must not wait for a pause in the writes that the node keeps receiving."""
    cluster, nodes = mesh(3)

    def write(node: Node) -> None:
        node.add("k", f"{cluster.now}")
        cluster.at(0.01, lambda: write(node))

    for node in nodes[:2]:
        write(node)
    cluster.run(1.0)
    nodes[2].add("k", "last words")
    leave(cluster, nodes[2])
    cluster.until(lambda: nodes[2].engine.state == "left", 10.0)
    assert all("k/last words" in node.live() for node in nodes[:2])


def test_two_concurrent_leavers_do_not_rely_on_each_other() -> None:
    cluster, nodes = mesh(3)
    cluster.cut("n0", "n2")
    cluster.cut("n1", "n2")
    cluster.run(1.0)
    for node in nodes[:2]:
        node.add("k", f"last words of {node.name}")
    cluster.run(3.0)
    for node in nodes[:2]:
        node.engine.leave(cluster.now)
        cluster.settle(node)
    cluster.run(10.0)
    assert [node.engine.state for node in nodes] == ["leaving", "leaving", "member"]
    cluster.heal()
    cluster.until(lambda: [node.engine.state for node in nodes] == ["left", "left", "member"])
    assert len(nodes[2].live()) == 3


def test_departed_node_reminds_members_that_forgot_its_leave() -> None:
    """One member loses its disk and the other is restored from a backup. GC would wait for the leaver forever."""
    cluster, nodes = mesh(3)
    old = cluster.copy("n0", "old copy")
    nodes[2].engine.leave(cluster.now)
    cluster.settle(nodes[2])
    cluster.until(lambda: nodes[2].engine.state == LEFT and nodes[1].store.identity.members()["n2"].state == LEFT)
    nodes[0].kill()
    nodes[1].kill()
    old.start()
    assert old.store.identity.members()["n2"].state == MEMBER
    cluster.until(lambda: old.store.identity.members()["n2"].state == LEFT, 30.0)
    assert nodes[2].engine.state == LEFT
    fresh = cluster.node("n1")
    fresh.start(join=(old.address,))
    cluster.until(lambda: fresh.engine.state == "member")
    assert fresh.store.identity.members()["n2"].state == LEFT
    old.add("k", "gone")
    old.remove("k", "gone")
    cluster.until(lambda: not any(kernels.row_dead(image) for node in (old, fresh) for _, image in node.rows()), 30.0)


def hellos(cluster: Cluster, caller: Node, callee: Node) -> list[tuple[str, str, m.Hello]]:
    """Dial a new link and return the Hello messages exchanged on it."""
    cluster.sent.clear()
    cluster.dial(caller, callee.address)
    cluster.run(0.1)
    return [(one, two, message) for one, two, message in cluster.sent if isinstance(message, m.Hello)]


@pytest.mark.parametrize("epoch", [1, 2])
def test_late_notice_of_a_leave_does_not_remove_a_rejoined_member(epoch: int) -> None:
    cluster, nodes = mesh(3)
    nodes[2].engine.leave(cluster.now)
    cluster.settle(nodes[2])
    cluster.until(lambda: nodes[2].engine.state == LEFT)
    own_records = [record for record in nodes[2].store.identity.members().values() if record.node == "n2"]
    greeting = next(message for one, _, message in hellos(cluster, nodes[0], nodes[2]) if one == "n2")
    assert list(greeting.members) == own_records
    nodes[2].kill()
    nodes[2].start(join=(nodes[0].address,))
    cluster.until(lambda: nodes[2].engine.state == "member")
    cluster.run(1.0)
    before = nodes[0].store.identity.members()["n2"]
    assert (before.epoch, before.state) == (2, MEMBER)
    late = msgspec.structs.replace(
        greeting, members=tuple(msgspec.structs.replace(r, epoch=epoch) for r in own_records)
    )
    nodes[0].engine.link_up(999, "", False, cluster.now)
    nodes[0].engine.receive(999, late, cluster.now, cluster.wall_ms())
    cluster.settle(nodes[0])
    assert 999 not in nodes[0].engine.ctx.links
    assert nodes[0].store.identity.members()["n2"] == before


def test_notice_of_a_leave_is_ignored_from_strangers_and_other_clusters() -> None:
    cluster, nodes = mesh(2)
    before = dict(nodes[0].store.identity.members())
    stranger = MemberRecord(node="x", epoch=7, state=LEFT)
    known = msgspec.structs.replace(before["n1"], state=LEFT)
    hello = next(message for one, _, message in hellos(cluster, *nodes) if one == "n1")
    for cluster_id, record in ((nodes[0].store.identity.cluster(), stranger), (1, known)):
        greeting = msgspec.structs.replace(hello, node=record.node, cluster=cluster_id, members=(record,))
        nodes[0].engine.link_up(999, "", False, cluster.now)
        nodes[0].engine.receive(999, greeting, cluster.now, cluster.wall_ms())
        assert 999 not in nodes[0].engine.ctx.links
        assert nodes[0].store.identity.members() == before


def test_leaver_sponsors_when_no_other_node_can() -> None:
    """The other member needs a resync and a joiner is waiting. They and the leaver must not wait for each other."""
    cluster, nodes = mesh(2)
    cluster.cut("n0", "n1")
    nodes[1].engine.leave(cluster.now)
    cluster.settle(nodes[1])
    cluster.run(1.0)
    nodes[0].engine.bootstrap.begin_resync("unrepairable corruption")
    cluster.settle(nodes[0])
    joiner = cluster.node("j")
    joiner.start(join=(nodes[1].address,))
    cluster.run(3.0)
    assert [node.engine.state for node in (*nodes, joiner)] == ["starting_over", "leaving", "joining"]
    cluster.heal()
    cluster.until(lambda: [n.engine.state for n in (*nodes, joiner)] == ["member", "left", "member"], 60.0)
    assert {node.store.identity.members()["n1"].state for node in (nodes[0], joiner)} == {LEFT}
    cluster.until(lambda: nodes[0].store.buckets.clock(BUCKET) == joiner.store.buckets.clock(BUCKET))


def test_resyncing_node_stays_if_the_only_other_member_lost_its_disk() -> None:
    """The other node is recorded as a member but reports that it is joining, so neither has a sponsor."""
    cluster, nodes = mesh(2)
    nodes[0].engine.bootstrap.begin_resync("behind a GC horizon that no node has any more")
    nodes[1].kill()
    cluster.settle(nodes[0])
    fresh = cluster.node("n1")
    fresh.start(join=(nodes[0].address,))
    cluster.until(lambda: [nodes[0].engine.state, fresh.engine.state] == ["member"] * 2, 30.0)
    assert "k/first" in fresh.live()
    assert nodes[0].engine.ctx.counters["evictions_withstood"] == 1


def test_an_eviction_needs_more_than_half_of_the_members() -> None:
    cluster, nodes = mesh(4)
    for node in nodes[2:]:
        node.kill()
    cluster.until(lambda: nodes[0].engine.reachable() == ["n1"], 20.0)
    with pytest.raises(QuorumMissing):
        nodes[0].engine.evict("n3", False, cluster.now)
    nodes[0].engine.evict("n3", True, cluster.now)
    cluster.settle(nodes[0])
    cluster.run(0.1)
    assert nodes[1].store.identity.members()["n3"].state == EVICTED
    with pytest.raises(MembershipMisuse):
        nodes[0].engine.evict("n3", True, cluster.now)
    nodes[0].engine.evict("n2", False, cluster.now)  # two of three now


def test_running_member_resyncs_as_soon_as_it_is_evicted() -> None:
    cluster, nodes = mesh(3)
    nodes[0].engine.evict("n2", False, cluster.now)
    cluster.settle(nodes[0])
    cluster.until(lambda: nodes[2].engine.state == "starting_over")
    assert not nodes[2].engine.writable
    cluster.until(lambda: nodes[2].engine.state == "member")
    nodes[2].add("k", "again")
    cluster.until(cluster.equal)
    assert nodes[0].store.identity.members()["n2"].epoch == 2


def test_resync_continues_after_a_crash() -> None:
    cluster, nodes = mesh(3)
    nodes[2].add("k", "theirs too")
    cluster.until(cluster.equal)
    nodes[0].engine.evict("n2", False, cluster.now)
    cluster.settle(nodes[0])
    cluster.until(lambda: nodes[2].engine.state == "starting_over")
    nodes[2].kill()
    nodes[2].start()
    assert nodes[2].engine.state in ("starting_over", "joining")
    assert not nodes[2].engine.writable
    cluster.until(lambda: nodes[2].engine.state == "member")
    cluster.until(cluster.equal)


@pytest.mark.long
@pytest.mark.parametrize("crash", [False, True])
def test_old_data_stays_readable_until_the_resync_completes(crash: bool) -> None:
    cluster, nodes = mesh(3)
    lone = nodes[2]
    lone.add("k", "before")
    cluster.until(cluster.equal)
    cluster.cut("n0", "n2")
    cluster.cut("n1", "n2")
    lone.add("k", "alone")
    nodes[0].add("k", "theirs")
    cluster.run(1.0)
    held = lone.live()
    nodes[0].engine.evict("n2", False, cluster.now)
    cluster.lose = lambda one, two, message: isinstance(message, m.Part) and two == "n2"
    cluster.heal()
    cluster.until(lambda: lone.engine.ctx.counters["started_over"] == 1)
    cluster.run(2.0)
    for _ in range(2 if crash else 1):
        assert lone.engine.state in ("starting_over", "joining") and not lone.engine.writable
        assert lone.live() == held, "the bucket is marked for replacement but still readable"
        assert lone.store.resync.is_pending(BUCKET)
        if crash:
            lone.kill()
            lone.start()
            cluster.run(2.0)
    cluster.lose = lambda one, two, message: False
    cluster.until(lambda: lone.engine.state == "member", 60.0)
    cluster.until(cluster.equal)
    assert lone.live() == nodes[0].live() != held
    assert not lone.store.resync.is_pending(BUCKET)
    assert [name for name in lone.store.core.disk.list() if name.startswith("rescue-")]


def test_stale_record_does_not_revive_an_evicted_node() -> None:
    cluster, nodes = mesh(3)
    record = nodes[0].store.identity.members()["n2"]
    nodes[2].kill()
    cluster.run(1.0)
    nodes[0].engine.evict("n2", False, cluster.now)
    cluster.settle(nodes[0])
    cluster.until(lambda: nodes[0].store.identity.members()["n2"].state == EVICTED)
    link = nodes[0].engine.ctx.peers["n1"].link
    assert link is not None
    late = msgspec.structs.replace(record, start=record.start + 5)
    nodes[0].engine.receive(link.number, m.MembersUpdate(members=(late,)), cluster.now, cluster.wall_ms())
    assert nodes[0].store.identity.members()["n2"].state == EVICTED


def test_a_node_that_has_left_founds_a_cluster_once() -> None:
    cluster, nodes = mesh(2)
    nodes[0].engine.leave(cluster.now)
    cluster.until(lambda: nodes[0].engine.state == "left")
    nodes[0].kill()
    nodes[0].start(new_cluster=True)
    cluster.run(5.0)
    founded = nodes[0].store.identity.cluster()
    assert nodes[0].engine.state == "member" and founded != nodes[1].store.identity.cluster()
    assert {n: r.state for n, r in nodes[0].store.identity.members().items()} == {"n0": MEMBER, "n1": EVICTED}
    joiner = cluster.node("j")
    joiner.start(join=(nodes[0].address,))
    cluster.until(lambda: joiner.engine.state == "member")
    assert joiner.live() == ["k/first"]
    nodes[0].kill()
    with pytest.raises(MembershipMisuse, match="has other members: j"):
        nodes[0].start()  # the setting is still there
    nodes[0].kill()
    nodes[0].start(new_cluster=False)
    cluster.until(lambda: nodes[0].engine.state == "member" and cluster.equal("j", "n0"))
    assert nodes[0].store.identity.cluster() == founded


def test_status_reports_every_peer() -> None:
    cluster, nodes = mesh(3)
    nodes[2].kill()
    nodes[0].add("k", "1")
    nodes[0].add("k", "2")
    cluster.run(10.0)
    status = nodes[0].engine.status()
    assert status["state"] == "member"
    assert status["reachable"] == ["n1"]
    assert {name: peer["state"] for name, peer in status["peers"].items()} == {"n1": "up", "n2": "down"}
    assert status["peers"]["n2"]["lag"][BUCKET] == 2
    assert status["peers"]["n2"]["last_heard"] >= 9.0
    assert status["peers"]["n1"]["lag"][BUCKET] == 0
    assert msgspec.json.encode(status)  # the status contains only plain values


@pytest.mark.long
def test_empty_node_cannot_take_the_name_of_a_member_connected_elsewhere() -> None:
    """The sponsor has no link to the running member. Admitting the newcomer would displace that member."""
    cluster, nodes = mesh(9, **SPARSE)
    asked = nodes[4]
    living = next(node for node in nodes if node is not asked and node.name not in asked.engine.reachable())
    other = cluster.node("other")
    other.start(name=living.name, join=(asked.address,))
    cluster.run(5.0)
    assert (living.engine.state, other.engine.state) == ("member", "joining")
    assert living.engine.ctx.counters["started_over"] == 0
    living.kill()
    cluster.until(lambda: other.engine.state == "member")


def test_a_joiner_that_expired_is_not_counted() -> None:
    cluster, nodes = mesh(1, joining_expiry=10.0)
    cluster.lose = lambda one, two, message: isinstance(message, m.Part)
    joiner = cluster.node("j")
    joiner.start(join=(nodes[0].address,))
    cluster.run(3.0)
    joiner.kill()
    cluster.lose = lambda one, two, message: False
    cluster.until(lambda: nodes[0].store.identity.members()["j"].state == EXPIRED)
    assert nodes[0].engine.ctx.counters["joiners_expired"] == 1
    joiner.start()
    cluster.until(lambda: joiner.engine.state == "member")
    assert {node.store.identity.members()["j"].epoch for node in (nodes[0], joiner)} == {2}


def test_join_accept_for_an_earlier_incarnation_is_ignored() -> None:
    """The sponsor does not count that attempt for the new incarnation, so a joiner that used it would never finish."""
    cluster, nodes = mesh(1)
    cluster.lose = lambda one, two, message: isinstance(message, m.JoinAccept)
    joiner = cluster.node("j")
    joiner.start(join=(nodes[0].address,))
    cluster.until(lambda: nodes[0].engine.ctx.counters["joins_sponsored"] > 0)
    [answer] = [message for _, _, message in cluster.sent if isinstance(message, m.JoinAccept)]
    joiner.kill()
    cluster.lose = lambda one, two, message: isinstance(message, m.JoinRequest)
    joiner.start()
    cluster.until(lambda: joiner.engine.bootstrap.asked != "")
    [link] = joiner.links
    joiner.engine.receive(link, answer, cluster.now, cluster.wall_ms())
    cluster.settle(joiner)
    assert joiner.engine.ctx.counters["joins_unasked"] == 1
    cluster.lose = lambda one, two, message: False
    cluster.until(lambda: joiner.engine.state == "member")


def test_sponsor_readmits_its_joiner_after_learning_of_a_later_attempt() -> None:
    """Another member admitted the joiner at epoch 2, which the joiner lost in a power cut. It must not get stuck."""
    cluster, nodes = mesh(1)
    cluster.lose = lambda one, two, message: isinstance(message, m.Part)
    joiner = cluster.node("j")
    joiner.start(join=(nodes[0].address,))
    cluster.until(lambda: joiner.engine.bootstrap.sponsor == "n0")
    later = msgspec.structs.replace(nodes[0].store.identity.members()["j"], epoch=2, state=EXPIRED)
    nodes[0].engine.membership.merge((later,))
    cluster.settle(nodes[0])
    cluster.lose = lambda one, two, message: False
    cluster.until(lambda: joiner.engine.state == "member")
    assert joiner.store.identity.members()["j"].epoch == 3


def test_expiry_by_a_restored_sponsor_does_not_remove_a_member() -> None:
    cluster, nodes = mesh(1, joining_expiry=10.0)
    cluster.lose = lambda one, two, message: isinstance(message, m.JoinDone)
    joiner = cluster.node("j")
    joiner.start(join=(nodes[0].address,))
    cluster.run(3.0)
    assert nodes[0].store.identity.members()["j"].state == JOINING
    copy = cluster.copy("n0", "copy")
    cluster.lose = lambda one, two, message: False
    cluster.until(lambda: joiner.engine.state == "member")
    joiner.add("k", "written as a member")
    cluster.until(lambda: cluster.equal("n0", "j"))
    nodes[0].kill()
    cluster.cut("copy", "j")
    copy.start()
    cluster.until(lambda: copy.store.identity.members()["j"].state == EXPIRED)
    cluster.heal()
    cluster.dial(joiner, copy.address)
    cluster.until(lambda: cluster.equal("copy", "j"))
    assert {node.store.identity.members()["j"].state for node in (copy, joiner)} == {MEMBER}
    assert not joiner.engine.ctx.counters["told_out"]
    assert "k/written as a member" in copy.live()


def test_private_store_founds_no_cluster_by_itself() -> None:
    cluster = Cluster()
    node = cluster.node("a")
    node.start()
    node.add("k", "1")
    cluster.run(5.0)
    assert node.store.identity.cluster() == 0
    assert node.engine.writable


def joining_through_n2(cluster: Cluster, nodes: list[Node]) -> Node:
    """Return a joiner that is sponsored by n2 and receives no rows."""
    cluster.lose = lambda one, two, message: isinstance(message, m.Part) and two == "j"
    joiner = cluster.node("j")
    cluster.cut("n0", "j")
    cluster.cut("n1", "j")
    joiner.start(join=(nodes[2].address,))
    cluster.until(lambda: joiner.engine.bootstrap.sponsor == "n2")
    cluster.heal()
    cluster.run(1.0)
    return joiner


@pytest.mark.long
@pytest.mark.parametrize("how", ["leaves", "evicted"])
def test_joiner_whose_sponsor_is_gone_expires(how: str) -> None:
    cluster, nodes = mesh(3, joining_expiry=10.0)
    joiner = joining_through_n2(cluster, nodes)
    joiner.kill()
    cluster.lose = lambda one, two, message: False
    if how == "leaves":
        nodes[2].engine.leave(cluster.now)
        cluster.settle(nodes[2])
        cluster.until(lambda: nodes[2].engine.state == "left")
    else:
        nodes[2].kill()
        evict(nodes[0], nodes[2], force=True)
        cluster.run(1.0)
    nodes[0].add("k", "gone")
    nodes[0].remove("k", "gone")
    cluster.run(100.0)
    assert nodes[0].store.identity.members()["j"].state == EXPIRED
    assert not any(kernels.row_dead(image) for node in nodes[:2] for _, image in node.rows())


@pytest.mark.long
def test_dead_joiner_expires_in_a_sparse_mesh() -> None:
    cluster, nodes = mesh(13, joining_expiry=10.0, **SPARSE)
    cluster.lose = lambda one, two, message: (
        (two == "j" and isinstance(message, m.Part)) or (two == "n0" and isinstance(message, m.JoinRequest))
    )  # n0 is connected to all nodes, because they joined through it
    joiner = cluster.node("j")
    joiner.start(join=(nodes[0].address,))
    cluster.until(lambda: joiner.engine.bootstrap.sponsor != "")
    sponsor = cluster.nodes[joiner.engine.bootstrap.sponsor]
    cluster.run(1.0)
    joiner.kill()
    assert 2 * (len(sponsor.engine.reachable()) + 1) < len(nodes)
    cluster.until(lambda: all(node.store.identity.members()["j"].state == EXPIRED for node in nodes))


@pytest.mark.long
@pytest.mark.parametrize("count", [3, 13])
def test_running_joiner_is_not_expired_by_members_that_cannot_reach_it(count: int) -> None:
    """Its bootstrap takes longer than `joining_expiry`, so an expiry would restart it forever."""
    cluster, nodes = mesh(count, joining_expiry=10.0, **SPARSE)
    back = nodes[count // 2]
    cluster.cut(back.name, nodes[-1].name)
    del cluster.listening[back.address]  # it can dial, but cannot be dialed
    cluster.lose = lambda one, two, message: isinstance(message, m.Part) and two == back.name
    back.engine.bootstrap.begin_resync("unrepairable corruption")
    cluster.settle(back)
    cluster.until(lambda: back.engine.bootstrap.sponsor != "")
    assert len(back.engine.ctx.ready_peers()) < len(nodes) - 1
    cluster.run(25.0)
    cluster.lose = lambda one, two, message: False
    cluster.until(lambda: back.engine.state == "member")
    assert [node.engine.ctx.counters["joiners_expired"] for node in nodes] == [0] * len(nodes)
    cluster.until(lambda: len({node.engine.ctx.replica.roster().digest for node in nodes}) == 1)


def test_abandoned_join_expires() -> None:
    cluster, nodes = mesh(1, joining_expiry=10.0)
    node = cluster.node("j")
    node.start()
    node.add("its own")
    cluster.lose = lambda one, two, message: isinstance(message, m.JoinAccept)
    fresh = node.engine.join([nodes[0].address], cluster.now)
    cluster.settle(node)
    cluster.until(lambda: nodes[0].engine.ctx.counters["joins_sponsored"] > 0)
    assert node.engine.give_up_joining(fresh, cluster.now)
    cluster.settle(node)
    cluster.lose = lambda one, two, message: False
    cluster.run(100.0)
    assert node.engine.state == "member" and node.store.identity.cluster() == 0
    assert nodes[0].store.identity.members()["j"].state == EXPIRED


def test_all_but_one_succeed_when_all_members_leave() -> None:
    """Two members leave at once. They must not wait for each other, and the last one must still admit a joiner."""
    cluster, nodes = mesh(2)
    for node in nodes:
        node.engine.leave(cluster.now)
    for node in nodes:
        cluster.settle(node)
    cluster.until(lambda: [node.engine.state for node in nodes] == ["leaving", "left"])
    joiner = cluster.node("j")
    joiner.start(join=(nodes[0].address,))
    cluster.until(lambda: [node.engine.state for node in (*nodes, joiner)] == ["left", "left", "member"])
    assert "k/first" in joiner.live()


def test_last_leaver_receives_the_writes_of_the_others() -> None:
    cluster, nodes = mesh(3)
    for one, two in (("n0", "n1"), ("n0", "n2"), ("n1", "n2")):
        cluster.cut(one, two)
    for node in nodes:
        node.add("k", f"last words of {node.name}")
        leave(cluster, node)
    cluster.heal()
    cluster.until(lambda: [node.engine.state for node in nodes] == ["leaving", "left", "left"])
    assert len(nodes[0].live()) == 4


def leave(cluster: Cluster, node: Node) -> None:
    node.engine.leave(cluster.now)
    cluster.settle(node)


def test_rejoined_member_does_not_count_as_leaving() -> None:
    """n2 must not leave through n0 as if no member remained: n1 remains, and has recorded that n0 has left."""
    cluster, nodes = mesh(3)
    cluster.cut("n1", "n2")
    leave(cluster, nodes[1])
    cluster.until(lambda: nodes[1].engine.state == "left")
    nodes[1].engine.join([nodes[0].address], cluster.now)
    cluster.settle(nodes[1])
    cluster.until(lambda: nodes[1].engine.state == "member")
    cluster.run(3.0)
    cluster.lose = lambda one, two, message: (
        ((one, two) == ("n1", "n0") and isinstance(message, m.MembersUpdate | m.Announce))  # n0 learns of it later
        or ((one, two) == ("n0", "n2") and isinstance(message, m.Bye))
    )
    leave(cluster, nodes[0])
    cluster.until(lambda: nodes[1].store.identity.members()["n0"].state == "left")
    nodes[2].add("k", "last words")
    leave(cluster, nodes[2])
    cluster.run(1.5)
    cluster.lose = lambda one, two, message: False
    cluster.until(lambda: nodes[0].engine.state == "left")
    cluster.heal()
    cluster.until(lambda: nodes[2].engine.state == "left", 20.0)
    assert "k/last words" in nodes[1].live()
