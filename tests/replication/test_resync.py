"""Full resync: it always completes, and the version vectors that the node reported before it no longer count."""

from __future__ import annotations

import msgspec
import pytest

from crdtsync import kernels
from crdtsync.errors import DiskFull
from crdtsync.replication import messages as m
from tests.replication.cluster import BUCKET, Cluster, Node, no_room, row_key
from tests.replication.test_eviction import evict
from tests.replication.test_gossip import mesh, sent
from tests.replication.test_membership import joining_through_n2
from tests.replication.test_transfers import heal

NEW = "new"


def counted_vector(node: Node, other: str) -> dict[int, int]:
    return node.engine.ctx.replica.announced.get(BUCKET, {}).get(other, {})


def wait_for_gc(cluster: Cluster, *nodes: Node) -> None:
    cluster.until(lambda: not any(kernels.row_dead(image) for node in nodes for _, image in node.rows()), 60.0)


def put(node: Node, element: str) -> None:
    key = row_key("k", element)
    node.store.transact(NEW, lambda txn: txn.put(key, kernels.presence_add(txn.get(key), *txn.next_event())))


def remove(node: Node, element: str) -> None:
    key = row_key("k", element)
    node.store.transact(NEW, lambda txn: txn.put(key, kernels.presence_remove(txn.get(key), *txn.next_event())))


def live(node: Node) -> int:
    bucket = node.store.buckets.get(NEW)
    return 0 if bucket is None else sum(not kernels.row_dead(image) for _, image in bucket.all_rows())


def empty_mesh() -> tuple[Cluster, list[Node]]:
    """Return a cluster of two members without any bucket."""
    cluster = Cluster()
    nodes = [cluster.node(f"n{number}") for number in range(2)]
    nodes[0].start()
    nodes[1].start(join=(nodes[0].address,))
    cluster.until(lambda: all(node.engine.state == "member" for node in nodes))
    cluster.run(3.0)
    return cluster, nodes


def test_vectors_from_before_a_resync_do_not_count() -> None:
    """n2 reports an event that n0 lacks. n0 receives the event while n2 is resyncing and has nothing yet."""
    cluster, nodes = mesh(3)
    cluster.cut("n0", "n1")
    cluster.run(1.0)
    cluster.lose = lambda one, two, message: two == "n0" and isinstance(message, m.Part)
    nodes[1].add("k", "z")
    cluster.run(3.0)
    cluster.lose = lambda one, two, message: (
        (two in ("n0", "n2") and isinstance(message, m.Part)) or (two == "n0" and isinstance(message, m.JoinRequest))
    )
    z = dict(nodes[1].store.buckets.clock(BUCKET))
    nodes[2].engine.bootstrap.begin_resync("behind a GC horizon")
    cluster.settle(nodes[2])
    cluster.until(lambda: nodes[2].engine.bootstrap.sponsor == "n1")
    cluster.heal()
    cluster.until(lambda: nodes[0].store.identity.members()["n2"].epoch == 2)
    cluster.run(1.0)
    assert counted_vector(nodes[0], "n2") == {}
    cluster.lose = lambda one, two, message: two == "n2" and isinstance(message, m.Part)
    cluster.until(lambda: nodes[0].store.buckets.clock(BUCKET) == z)
    cluster.run(1.0)
    assert nodes[2].engine.state == "starting_over"
    assert counted_vector(nodes[0], "n2") == {}


def test_resyncing_node_does_not_fall_behind_the_gc_horizon() -> None:
    """If n0 and n1 collected by n2's vectors from before its resync, n2 would have to resync again."""
    cluster, nodes = mesh(4)
    three = nodes[3]
    for other in ("n0", "n1"):
        cluster.cut(other, "n3")
    cluster.run(1.0)
    cluster.lose = lambda one, two, message: one == "n2" and isinstance(message, m.Part)
    three.remove("k", "first")  # n2 receives and reports it; n0 and n1 do not receive it yet
    cluster.until(lambda: nodes[2].store.buckets.clock(BUCKET) == three.store.buckets.clock(BUCKET))
    cluster.run(3.0)
    cluster.cut("n2", "n3")
    held: list[m.Message] = []

    def lose(one: str, two: str, message: m.Message) -> bool:
        if two == "n2" and isinstance(message, m.Part):
            held.append(message)
            return True
        return False

    cluster.lose = lose
    nodes[2].engine.bootstrap.begin_resync("unrepairable corruption")
    cluster.settle(nodes[2])
    cluster.until(lambda: bool(held))
    sponsor = nodes[2].engine.bootstrap.sponsor
    for other in ("n0", "n1"):
        cluster.cuts.discard(frozenset((other, "n3")))
    cluster.run(5.0)  # n3 delivers the removal to n0 and n1, but not to n2
    link = nodes[2].engine.ctx.peers[sponsor].link
    cluster.lose = lambda one, two, message: False
    nodes[2].engine.receive(link.number, held[0], cluster.now, cluster.wall_ms())
    cluster.settle(nodes[2])
    cluster.heal()
    cluster.until(lambda: nodes[2].engine.state == "member")
    nodes[2].add("k", "written as a member")
    cluster.run(10.0)
    assert nodes[2].engine.ctx.counters["below_floor"] == 0
    assert nodes[2].engine.ctx.counters["started_over"] == 1


@pytest.mark.long
def test_gc_does_not_wait_for_events_lost_with_a_disk() -> None:
    """n0 hears of n2 only through n1. n2 had reported an event that was then lost with its disk."""
    cluster, nodes = mesh(3)
    cluster.cut("n0", "n2")
    cluster.run(3.0)
    cluster.lose = lambda one, two, message: one == "n2" and isinstance(message, m.Part)
    nodes[2].add("k", "lost")
    cluster.run(10.0)
    nodes[2].kill()
    fresh = cluster.node("n2")
    evict(nodes[1], nodes[2], force=True)
    cluster.lose = lambda one, two, message: False
    fresh.start(join=(nodes[1].address,))
    cluster.until(lambda: fresh.engine.state == "member")
    nodes[0].add("k", "gone")
    nodes[0].remove("k", "gone")
    cluster.run(30.0)
    wait_for_gc(cluster, nodes[0])


@pytest.mark.long
def test_unchanged_vector_is_relayed_again_after_a_resync() -> None:
    """n0 hears of n2 only through n1. n2 resyncs to the same version vector, which n0 must be sent again."""
    cluster, nodes = mesh(4)
    cluster.cut("n0", "n2")
    cluster.run(3.0)
    nodes[3].kill()
    nodes[0].remove("k", "first")  # waits for n3
    cluster.run(20.0)
    assert counted_vector(nodes[0], "n2") == nodes[0].store.buckets.clock(BUCKET)
    nodes[2].engine.bootstrap.begin_resync("unrepairable corruption")
    cluster.settle(nodes[2])
    cluster.until(lambda: nodes[2].engine.state == "member")
    cluster.run(10.0)
    cluster.cut("n0", "n3")
    nodes[3].start(join=(nodes[1].address,))
    cluster.until(lambda: nodes[3].engine.state == "member")
    cluster.run(60.0)
    assert nodes[0].rows() == []


@pytest.mark.long
def test_vector_reported_before_a_resync_does_not_block_gc() -> None:
    """c hears of b only through a, and must discard what b reported before its resync."""
    cluster, (a, b, c) = mesh(3)
    cluster.cut("n1", "n2")
    cluster.lose = lambda one, two, message: isinstance(message, m.Part)
    b.add("k", "alone")
    cluster.run(10.0)  # its heartbeat reaches c through a
    cluster.cut("n0", "n1")
    cluster.lose = lambda one, two, message: False
    a.engine.evict("n1", True, cluster.now)
    cluster.settle(a)
    cluster.run(3.0)
    cluster.cuts = {frozenset(("n1", "n2"))}
    cluster.until(lambda: b.engine.state == "starting_over", 60.0)
    cluster.until(lambda: b.engine.state == "member" and cluster.equal(), 60.0)
    a.add("k", "other")
    a.remove("k", "first")
    cluster.run(60.0)
    assert [len(node.rows()) for node in (a, b, c)] == [1, 1, 1]


def evict_node_that_is_ahead(cluster: Cluster, a: Node, c: Node) -> None:
    """Let `a` evict n1 after n1 has received and reported a removal that `a` lacks."""
    cluster.run(5.0)
    cluster.lose = lambda one, two, message: isinstance(message, m.Part) and two == "n0"
    c.remove("k", "first")
    cluster.run(5.0)
    cluster.cut("n0", "n1")
    cluster.cut("n1", "n2")
    a.engine.evict("n1", True, cluster.now)
    cluster.settle(a)
    cluster.run(3.0)


@pytest.mark.long
def test_resyncing_node_holds_back_gc_whatever_it_reported_before() -> None:
    cluster, (a, b, c) = mesh(3)
    for number in range(500):
        a.add("k", f"{number}".ljust(1000))
    cluster.until(cluster.equal)
    evict_node_that_is_ahead(cluster, a, c)
    cluster.rate = 100_000.0
    cluster.cuts = {frozenset(("n1", "n2"))}
    cluster.until(lambda: bool(b.engine.transfers.asked), 60.0)
    cluster.run(0.1)
    cluster.lose = lambda one, two, message: False
    cluster.until(lambda: b.engine.state == "member" and cluster.equal(), 120.0)
    cluster.run(20.0)
    assert b.engine.ctx.counters["starting_over"] == 1


@pytest.mark.long
def test_resync_by_snapshot_resurrects_nothing() -> None:
    """If a counted b's vector from before the resync, it would collect a removal that b then misses forever."""
    cluster, (a, b, c) = mesh(3, part_bytes=1024, transfer_bytes_max=4096)
    for number in range(100):
        a.add("k", f"{number}".ljust(100))
    cluster.until(cluster.equal)
    evict_node_that_is_ahead(cluster, a, c)
    cluster.cuts = {frozenset(("n1", "n2"))}
    cluster.lose = lambda one, two, message: isinstance(message, m.Part) and (two == "n0" or not message.scan)
    cluster.until(lambda: (b.store.staging.progress("default") or ({}, b"x"))[1] == b"", 60.0)
    cluster.lose = lambda one, two, message: isinstance(message, m.Part) and two == "n1"
    cluster.run(4.0)
    cluster.lose = lambda one, two, message: False
    cluster.until(
        lambda: b.engine.state == "member" and b.store.buckets.clock("default") == a.store.buckets.clock("default"),
        60.0,
    )
    cluster.run(20.0)
    assert b.live() == a.live() == c.live()
    assert cluster.equal()


@pytest.mark.long
def test_staged_snapshot_in_a_restored_backup_resurrects_nothing() -> None:
    """For one bucket, the backup has only a staged snapshot without its final delta."""
    cluster, (server, reader) = mesh(2, part_bytes=1024, transfer_bytes_max=4096)
    cluster.cut("n0", "n1")
    for number in range(200):
        put(server, f"{number}".ljust(100))
    cluster.run(1.0)
    cluster.lose = lambda one, two, message: isinstance(message, m.Part) and not message.scan
    heal(cluster)
    cluster.until(lambda: (reader.store.staging.progress(NEW) or ({}, b"x"))[1] == b"", 30.0)
    reader.store.checkpoint()
    old = cluster.copy("n1", "old")
    cluster.lose = lambda one, two, message: False
    cluster.until(cluster.equal, 60.0)
    remove(server, "7".ljust(100))
    cluster.until(lambda: bool(server.store.buckets.floor(NEW)) and bool(reader.store.buckets.floor(NEW)), 60.0)
    reader.kill()
    old.start()
    cluster.until(lambda: old.store.buckets.clock(NEW) == server.store.buckets.clock(NEW), 60.0)
    cluster.run(30.0)
    assert (live(old), live(server)) == (199, 199)
    assert cluster.equal("n0", "n1" if old.name == "n0" else "old")


@pytest.mark.parametrize("others", [True, False])
def test_full_disk_leaves_no_bucket_marked_for_replacement(others: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    """Buckets that the sponsor lacks are dropped when it accepts the join, and the disk may be full just then."""
    cluster, (a, b) = mesh(2) if others else empty_mesh()
    cluster.cut("n0", "n1")
    put(b, "alone")
    a.engine.evict("n1", True, cluster.now)
    cluster.settle(a)
    cluster.run(3.0)
    replace = b.store.installer.replace

    def full(*args: object) -> object:
        monkeypatch.setattr(b.store.installer, "replace", replace)
        raise DiskFull("no room")

    monkeypatch.setattr(b.store.installer, "replace", full)
    cluster.heal()
    cluster.until(lambda: b.engine.state == "starting_over", 60.0)
    cluster.until(lambda: b.engine.state == "member", 60.0)
    assert not b.store.resync.is_pending(NEW)
    put(b, "later")
    cluster.run(3.0)
    assert live(b) == live(a) == 1


def test_resync_completes_despite_a_full_disk_at_its_start(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster, (a, b) = mesh(2, part_bytes=1024, transfer_bytes_max=4096)
    cluster.cut("n0", "n1")
    for number in range(200):
        put(a, f"{number}".ljust(100))
    cluster.run(1.0)
    cluster.lose = lambda one, two, message: isinstance(message, m.Part) and not message.scan
    heal(cluster)
    cluster.until(lambda: (b.store.staging.progress(NEW) or ({}, b"x"))[1] == b"", 30.0)
    drop = b.store.staging.drop

    def full(bucket: str) -> None:
        monkeypatch.setattr(b.store.staging, "drop", drop)
        raise DiskFull("no room")

    monkeypatch.setattr(b.store.staging, "drop", full)
    with pytest.raises(DiskFull):  # in production, the engine catches and counts this
        b.engine.bootstrap.begin_resync("behind a GC horizon", through="n0")
    cluster.settle(b)
    cluster.lose = lambda one, two, message: False
    cluster.until(lambda: b.engine.state == "member" and cluster.equal(), 120.0)


def test_corrupt_staged_row_does_not_block_a_resync() -> None:
    """A staged row of the snapshot is corrupted on disk before the final delta arrives."""
    cluster, (a, b) = mesh(2, part_bytes=1024, transfer_bytes_max=4096)
    for number in range(100):
        a.add("k", f"{number}".ljust(100))
    cluster.until(cluster.equal)
    cluster.run(3.0)
    cluster.lose = lambda one, two, message: isinstance(message, m.Part) and not message.scan
    a.engine.evict("n1", True, cluster.now)
    cluster.settle(a)
    cluster.until(lambda: (b.store.staging.progress("default") or ({}, b"x"))[1] == b"", 60.0)
    b.store.checkpoint()
    hidden = b.store.staging.hidden("default")
    assert hidden is not None
    rows = b.table.database("rows")
    key = next(key for key in rows if key.startswith(hidden.number.to_bytes(4, "big")) and b"first" in key)
    rows[key] = rows[key][:-1] + bytes([rows[key][-1] ^ 1])
    hidden.cache.clear()
    cluster.lose = lambda one, two, message: False
    cluster.until(lambda: b.engine.state == "member" and cluster.equal(), 60.0)


def test_joiner_does_not_wait_for_an_evicted_sponsor() -> None:
    cluster, nodes = mesh(3)
    joiner = joining_through_n2(cluster, nodes)
    evict(nodes[0], nodes[2], force=True)
    cluster.until(lambda: nodes[2].engine.state == "starting_over")
    cluster.cut("n0", "n2")
    cluster.cut("n1", "n2")
    cluster.lose = lambda one, two, message: False
    cluster.until(lambda: joiner.engine.state == "member", 120.0)


@pytest.mark.long
@pytest.mark.parametrize("linked", [True, False])
def test_full_disk_during_a_peers_resync_does_not_block_gc(linked: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    """n0 cannot store n2's new record until after it has received n2's version vectors, which are sent only once."""
    cluster, nodes = mesh(3)
    nodes[1].add("k", "other")
    if not linked:
        cluster.cut("n0", "n2")
    cluster.run(3.0)
    put_members = nodes[0].store.identity.put_members

    def full(records: object) -> bool:
        raise DiskFull("no room")

    monkeypatch.setattr(nodes[0].store.identity, "put_members", full)
    nodes[2].engine.bootstrap.begin_resync("unrepairable corruption")
    cluster.settle(nodes[2])
    cluster.until(lambda: nodes[2].engine.state == "member")
    cluster.run(6.0)
    monkeypatch.setattr(nodes[0].store.identity, "put_members", put_members)
    cluster.run(3.0)
    nodes[0].remove("k", "other")
    cluster.run(60.0)
    assert len(nodes[0].rows()) == 1


def test_vectors_reported_during_a_resync_are_remembered() -> None:
    """n0 reports to n2 an event that n2's sponsor lacks. Only later does n2 learn of n0's new epoch."""
    cluster, nodes = mesh(3)
    cluster.lose = lambda one, two, message: one == "n2" and isinstance(message, m.JoinRequest)
    nodes[2].engine.bootstrap.begin_resync("unrepairable corruption")
    cluster.settle(nodes[2])
    cluster.run(3.0)
    nodes[0].engine.bootstrap.begin_resync("unrepairable corruption")
    cluster.settle(nodes[0])
    cluster.until(lambda: nodes[0].engine.state == "member")
    cluster.lose = lambda one, two, message: (
        (one == "n2" and isinstance(message, m.JoinRequest)) or (one == "n0" and isinstance(message, m.Part))
    )
    nodes[0].add("k", "by an actor that is no more")
    event = dict(nodes[0].store.buckets.clock(BUCKET))
    nodes[0].store.identity.new_actor()
    cluster.run(3.0)
    cluster.lose = lambda one, two, message: (
        (two == "n0" and isinstance(message, m.JoinRequest)) or (one == "n0" and isinstance(message, m.Part))
    )
    cluster.until(lambda: nodes[2].engine.state == "member")
    for _ in range(50):
        assert not nodes[2].engine.token_lost(BUCKET, event)
        cluster.run(0.1)


def test_resync_retries_after_a_full_disk(monkeypatch: pytest.MonkeyPatch) -> None:
    """The resyncing node must drop a bucket that its sponsor lacks, and has no disk space to do so."""
    cluster, (a, b) = mesh(2)
    cluster.cut("n0", "n1")
    put(b, "alone")
    evict(a, b, force=True)
    cluster.run(3.0)
    no_room(monkeypatch, b, "replace", lambda bucket, *_: bucket == NEW, 10.0)
    cluster.heal()
    cluster.until(lambda: b.engine.state == "starting_over", 60.0)
    cluster.until(lambda: b.engine.state == "member", 60.0)


def test_late_relay_from_before_a_resync_does_not_block_gc() -> None:
    """n0 hears of n2 only through n1, and gets a late report of an event that n2 has discarded and no node has."""
    cluster, nodes = mesh(3)
    cluster.cut("n0", "n2")
    cluster.run(3.0)
    cluster.lose = lambda one, two, message: two == "n1" and isinstance(message, m.Part)
    nodes[2].add("k", "z")
    cluster.run(10.0)
    announced = [(two, one) for _, two, one in sent(cluster, m.Announce) if isinstance(one, m.Announce) and one.buckets]
    relayed = [one for two, one in announced if (one.node, two) == ("n2", "n0")]
    nodes[2].engine.bootstrap.begin_resync("unrepairable corruption")
    cluster.settle(nodes[2])
    cluster.until(lambda: nodes[2].engine.state == "member")
    cluster.run(10.0)
    link = nodes[0].engine.ctx.peers["n1"].link
    assert link is not None
    nodes[0].engine.receive(link.number, relayed[-1], cluster.now, cluster.wall_ms())
    cluster.settle(nodes[0])
    cluster.lose = lambda one, two, message: False
    nodes[0].remove("k", "first")
    cluster.run(60.0)
    assert nodes[0].rows() == []


def test_late_relay_from_before_a_resync_does_not_block_gc_at_the_sponsor() -> None:
    """n1 readmits n2 and loses its link to it. n0 then relays a late report of an event that n2 has discarded."""
    cluster, nodes = mesh(3)
    cluster.lose = lambda one, two, message: one == "n2" and isinstance(message, m.Part)
    nodes[2].add("k", "z")
    cluster.run(10.0)
    announced = [(one, two, beat) for one, two, beat in sent(cluster, m.Announce) if isinstance(beat, m.Announce)]
    late = [beat for one, two, beat in announced if (one, beat.node, two) == ("n0", "n2", "n1") and beat.buckets][-1]
    cluster.lose = lambda one, two, message: two == "n0" and isinstance(message, m.JoinRequest)
    nodes[2].engine.bootstrap.begin_resync("unrepairable corruption")
    cluster.settle(nodes[2])
    cluster.until(lambda: nodes[2].engine.state == "member")
    cluster.run(10.0)
    cluster.cut("n1", "n2")
    cluster.run(3.0)
    link = nodes[1].engine.ctx.peers["n0"].link
    assert link is not None
    late = msgspec.structs.replace(late, members=(), members_digest=99)  # a list that n1 does not remember
    nodes[1].engine.receive(link.number, late, cluster.now, cluster.wall_ms())
    cluster.settle(nodes[1])
    cluster.lose = lambda one, two, message: False
    nodes[1].remove("k", "first")
    cluster.run(60.0)
    assert nodes[1].rows() == []
