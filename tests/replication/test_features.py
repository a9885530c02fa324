"""Members know each other's features, and no node is given rows that it cannot read.

Flags stand for a type that a later release adds. An old node here is one that does not advertise their feature.
"""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from crdtsync import kernels
from crdtsync.datatypes import features
from crdtsync.datatypes.features import SUPPORTED
from crdtsync.errors import UnsupportedByMember
from crdtsync.membership.records import EXPIRED, MEMBER, MemberRecord, Roster, join_members, missing_features
from crdtsync.replication import messages as m
from crdtsync.replication.cluster import compatibility
from crdtsync.rows.values import encode
from crdtsync.storage.identity import Identity
from tests.replication.cluster import BUCKET, SPARSE, Cluster, Node, linked
from tests.replication.test_gossip import mesh, sent

FUTURE = "future"
LATER = tuple(sorted([*SUPPORTED, FUTURE]))
NEW = object()  # as the value of `put`: a row of the new type


@pytest.fixture(autouse=True)
def later_release(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(features._OF_TYPE, ord("f"), FUTURE)
    monkeypatch.setattr(Identity, "features", LATER)


def start_old(node: Node, **settings: object) -> Node:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Identity, "features", SUPPORTED)
        node.start(**settings)
    node.store.identity.features = SUPPORTED
    return node


def upgrade(node: Node) -> None:
    node.kill()
    node.start()


def join_old(cluster: Cluster, sponsor: Node) -> Node:
    old = start_old(cluster.node("old"), join=(sponsor.address,))
    cluster.until(lambda: all(node.engine.ctx.is_member("old") for node in cluster.up()))
    return old


def put(node: Node, key: str, value: object, bucket: str = BUCKET) -> None:
    """Set an LWW register, or enable a flag."""
    row = key.encode() + (b"\0f" if value is NEW else b"\0l")

    def write(txn: Any) -> None:
        current = txn.get(row)
        if value is NEW:
            txn.put(row, kernels.presence_add(current, *txn.next_event()))
            return
        stamp = txn.stamp(0 if current is None else kernels.row_latest(current)[0])
        txn.put(row, kernels.latest_set(current, *txn.next_event(), stamp, encode(value)))

    node.store.transact(bucket, write)


def unguarded(*nodes: Node) -> bool:
    return all(node.store.core.writer.guard is None for node in nodes)


def refusals(node: Node) -> list[str]:
    return [str(details["text"]) for event, details in node.events if event == "refused"]


def fill(node: Node, rows: int = 300) -> None:
    for number in range(rows):
        put(node, f"k{number:03}", "x" * 100)


@pytest.fixture
def small_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(compatibility, "STEP_BYTES", 2000)


# ---- records


def test_features_are_not_in_the_digest_and_survive_a_merge_with_a_record_without_them() -> None:
    full = MemberRecord("n", 1, MEMBER, start=5, features=("ledger",))
    bare, later = MemberRecord("n", 1, MEMBER, start=5), MemberRecord("n", 1, MEMBER, start=5, revision=1)
    assert Roster({"n": full}).digest == Roster({"n": bare}).digest
    assert Roster({"n": full}).features_digest != Roster({"n": bare}).features_digest
    assert join_members({"n": full}, [bare]) == join_members({"n": bare}, [full]) == {"n": full}
    assert join_members({"n": full}, [later])["n"] == msgspec.structs.replace(later, features=("ledger",))
    assert join_members({"n": full}, [MemberRecord("n", 1, MEMBER, start=6)])["n"].features == ()


def test_a_record_of_a_release_before_0_7_lacks_only_the_later_features() -> None:
    records = [MemberRecord("first", 1, MEMBER), MemberRecord("second", 1, MEMBER, features=("ledger",))]
    assert missing_features(records, SUPPORTED, "me") == {}
    assert missing_features(records, LATER, "me") == {"first": {FUTURE}, "second": {FUTURE}}


# ---- learning members' features


@pytest.mark.long
@pytest.mark.parametrize("settings", [{}, SPARSE], ids=["full mesh", "sparse"])
def test_joins_and_restarts_of_new_nodes_never_refuse_a_write(
    settings: dict[str, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("crdtsync.storage.identity.FeatureGaps", lambda missing: pytest.fail(f"guarded for {missing}"))
    cluster, nodes = mesh(8, **settings)
    for node in nodes[:3]:
        node.kill()
        node.start(join=(nodes[-1].address,))
    cluster.run(3.0)
    assert all(record.features == LATER for node in nodes for record in node.store.identity.members().values())
    assert not any(node.engine.compatibility.steps for node in nodes)


def test_a_node_that_restarts_alone_still_knows_the_features_of_the_others() -> None:
    _, nodes = mesh(3)
    for node in nodes:
        node.kill()
    nodes[1].start()
    put(nodes[1], "day", NEW)
    assert unguarded(nodes[1])


def test_a_write_is_refused_while_a_member_is_old_also_after_a_restart() -> None:
    cluster, (node, _) = mesh(2)
    old = join_old(cluster, node)
    put(node, "plain", "text")
    cluster.until(cluster.equal)
    old.kill()
    node.kill()
    node.start()
    before = node.store.buckets.clock(BUCKET)
    with pytest.raises(UnsupportedByMember, match=r"member 'old' cannot read the type flag in key 'day'.*Upgrade"):
        put(node, "day", NEW)
    assert node.store.buckets.clock(BUCKET) == before
    members = node.engine.status()["members"]
    assert {name: shown["missing_features"] for name, shown in members.items()} == {
        "n0": [], "n1": [], "old": [FUTURE],
    }  # fmt: skip


@pytest.mark.long
def test_members_without_a_link_to_the_old_node_follow_its_upgrade_and_downgrade() -> None:
    cluster, nodes = mesh(12, **SPARSE)
    old = join_old(cluster, nodes[0])
    assert not any(map(unguarded, nodes))
    upgrade(old)
    cluster.until(lambda: unguarded(old, *nodes))
    assert not all(linked(old, node) for node in nodes)
    old.kill()
    start_old(old)
    cluster.until(lambda: not any(map(unguarded, nodes)))


@pytest.mark.parametrize("way", ["leaves", "is evicted"])
def test_writes_are_accepted_once_the_old_node_is_removed(way: str) -> None:
    cluster, nodes = mesh(2)
    old = join_old(cluster, nodes[0])
    if way == "leaves":
        old.engine.leave(cluster.now)
    else:
        old.kill()
        nodes[0].engine.evict("old", False, cluster.now)
    cluster.settle(old if old.up else nodes[0])
    cluster.until(lambda: unguarded(*nodes))
    put(nodes[1], "day", NEW)
    cluster.until(lambda: cluster.equal("n0", "n1"))


def test_features_that_a_record_lacks_arrive_despite_equal_digests() -> None:
    cluster, (node, other) = mesh(2)
    members = node.store.identity.members()
    node.store.core.member_records = members | {"n1": msgspec.structs.replace(members["n1"], features=())}
    assert node.engine.ctx.replica.roster().digest == other.engine.ctx.replica.roster().digest
    cluster.until(lambda: node.store.identity.members()["n1"].features == LATER, 5.0)
    cluster.run(3.0)
    cluster.sent.clear()
    cluster.run(3.0)
    assert not any(message.members for _, _, message in sent(cluster, m.Announce))


def test_features_file_that_missed_a_downgrade_is_ignored() -> None:
    cluster, nodes = mesh(2)
    stale = bytearray(nodes[0].disk.files["features"])
    nodes[1].kill()
    start_old(nodes[1])
    cluster.run(3.0)
    for node in nodes:
        node.kill()
    nodes[0].disk.files["features"] = stale
    nodes[0].start()
    with pytest.raises(UnsupportedByMember, match="'n1'"):
        put(nodes[0], "day", NEW)


# ---- joining


@pytest.mark.usefixtures("small_steps")
def test_an_old_node_joins_once_the_sponsor_has_searched_all_its_rows() -> None:
    cluster, (node,) = mesh(1)
    fill(node)
    began = cluster.now
    join_old(cluster, node)
    assert node.engine.compatibility.steps > 10 and len(sent(cluster, m.JoinRequest)) == 1
    assert cluster.equal() and cluster.now - began < compatibility.ANSWER_WITHIN


@pytest.mark.usefixtures("small_steps")
def test_a_search_that_outlasts_the_request_serves_the_next_one(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(compatibility, "STEP_PAUSE", 0.2)
    cluster, (node,) = mesh(1)
    fill(node)
    join_old(cluster, node)
    assert len(sent(cluster, m.JoinRequest)) > 1 and len(sent(cluster, m.JoinAccept)) == 1


@pytest.mark.usefixtures("small_steps")
def test_an_old_node_is_refused_without_being_counted_until_the_rows_are_gone() -> None:
    cluster, nodes = mesh(2)
    fill(nodes[0])
    put(nodes[0], "last", NEW)
    cluster.until(cluster.equal)
    cluster.sent.clear()
    old = start_old(cluster.node("old"), join=(nodes[0].address,))
    cluster.run(10.0)
    assert "holds the type flag in key 'last', which 'old' cannot read: upgrade" in refusals(old)[0]
    assert not sent(cluster, m.Part) and old.store.identity.cluster() == 0
    assert unguarded(*nodes) and all("old" not in node.store.identity.members() for node in nodes)
    row = b"last\0f"
    nodes[0].store.transact(BUCKET, lambda txn: txn.put(row, kernels.presence_remove(txn.get(row), *txn.next_event())))
    cluster.until(lambda: old.engine.state == "member")


def test_an_evicted_old_node_cannot_resync_before_it_is_upgraded() -> None:
    cluster, (node,) = mesh(1)
    old = join_old(cluster, node)
    old.kill()
    node.engine.evict("old", True, cluster.now)
    put(node, "day", NEW)
    start_old(old)
    cluster.run(10.0)
    assert old.engine.state == "starting_over" and "cannot read" in refusals(old)[-1]
    assert unguarded(node) and old.live() == ["k/first"]
    upgrade(old)
    cluster.until(lambda: old.engine.state == "member" and cluster.equal())


@pytest.mark.long
@pytest.mark.usefixtures("small_steps")
@pytest.mark.parametrize("sponsor", ["n0", "old"])
def test_a_private_store_with_new_rows_joins_only_after_the_upgrade(sponsor: str) -> None:
    cluster, (node,) = mesh(1)
    old = join_old(cluster, node)
    private = cluster.node("private")
    private.start()
    fill(private)
    put(private, "last", NEW)
    private.engine.join([cluster.nodes[sponsor].address], cluster.now)
    cluster.settle(private)
    cluster.run(5.0)
    assert "'old'" in refusals(private)[0] and "cannot read the type flag in key 'last'" in refusals(private)[0]
    assert private.store.identity.cluster() == 0 and "private" not in node.store.identity.members()
    old.stays = True
    upgrade(old)
    cluster.until(lambda: private.engine.state == "member" and cluster.equal())


# ---- unsupported rows that exist despite the checks


@pytest.mark.long
def test_a_joiner_that_was_admitted_before_the_rows_arrived_is_refused_and_expires() -> None:
    cluster, (sponsor, writer) = mesh(2)
    cluster.cut("n0", "n1")
    cluster.cut("old", "n1")
    cluster.lose = lambda sender, receiver, message: sender == "old" and isinstance(message, m.Pull)
    old = start_old(cluster.node("old"), join=(sponsor.address,))
    cluster.until(lambda: not unguarded(sponsor))
    put(writer, "day", NEW)
    cluster.heal()
    cluster.until(lambda: cluster.equal("n0", "n1"))
    cluster.lose = lambda sender, receiver, message: False
    cluster.until(lambda: unguarded(sponsor, writer))
    cluster.run(20.0)
    assert sponsor.store.identity.members()["old"].state == EXPIRED and unguarded(sponsor, writer)
    assert "cannot read" in refusals(old)[0] and not old.rows()


@pytest.mark.long
@pytest.mark.parametrize("transfer_bytes_max", [4096, 2**20], ids=["snapshot", "delta"])
def test_a_downgraded_member_is_sent_only_the_buckets_that_it_can_read(transfer_bytes_max: int) -> None:
    cluster, (node, member) = mesh(2, transfer_bytes_max=transfer_bytes_max)
    member.kill()
    fill(node)
    put(node, "last", NEW)
    start_old(member)
    cluster.run(1.0)
    put(member, "own", 1)
    put(node, "plain", 2, "other")
    cluster.run(compatibility.WITHHOLD / 2)
    assert len(member.rows()) == 2 and b"own\0l" in dict(node.rows())
    assert member.store.buckets.clock("other") == node.store.buckets.clock("other")
    assert node.engine.ctx.counters["unsupported_by_member"] == 1
    upgrade(member)
    cluster.until(cluster.equal)
