"""Relayed version vectors count only with their author's member list, and are sent again if they were not counted."""

from __future__ import annotations

import msgspec
import pytest

from crdtsync.membership.records import MemberRecord
from crdtsync.replication import messages as m
from tests.replication.cluster import BUCKET, SPARSE, no_room
from tests.replication.test_gossip import mesh, sent


@pytest.mark.long
def test_relayed_vector_of_a_new_member_counts_once_its_record_is_stored(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """n2 joins through n1 while n0 has a full disk and no link to n2, so n0 gets the vectors of an unknown node."""
    cluster, nodes = mesh(2)
    joiner = cluster.node("n2")
    cluster.cut("n0", "n2")

    def about_it(records: list[MemberRecord]) -> bool:
        return any(record.node == "n2" for record in records)

    no_room(monkeypatch, nodes[0], "put_members", about_it, 10.0)
    joiner.start(join=(nodes[1].address,))
    cluster.until(lambda: joiner.engine.state == "member")
    cluster.run(20.0)
    assert "n2" in nodes[0].store.identity.members()
    nodes[1].remove("k", "first")
    cluster.run(120.0)
    assert nodes[0].rows() == []


@pytest.mark.long
def test_relay_state_of_earlier_incarnations_is_dropped() -> None:
    """A link may outlive many incarnations of a third node."""
    cluster, nodes = mesh(3)
    cluster.cut("n0", "n2")
    for number in range(4):
        nodes[2].kill()
        nodes[2].start()
        cluster.until(lambda: len(nodes[1].engine.reachable()) == 2)
        nodes[2].add("k", f"{number}")
        cluster.run(10.0)
    link = nodes[1].engine.ctx.peers["n0"].link
    assert link is not None
    assert len(link.relayed) == 1


@pytest.mark.long
@pytest.mark.parametrize("changes", [1, 17])  # within the history of member lists, and beyond it
def test_relayed_vector_counts_although_the_member_list_has_changed(changes: int) -> None:
    """The relay omits the list, because n0 had the same one. Each new link makes n0 send its current list."""
    cluster, nodes = mesh(3)
    cluster.cut("n0", "n2")
    cluster.run(3.0)
    nodes[0].kill()
    nodes[0].start()
    cluster.until(lambda: len(nodes[0].engine.reachable()) == 1)
    relayed: list[m.Announce] = []

    def change(one: str, two: str, message: m.Message) -> bool:
        if (one, two) == ("n1", "n0") and isinstance(message, m.Announce) and message.node == "n2" and message.buckets:
            relayed.append(message)
            for number in range(changes if len(relayed) == 1 else 0):
                nodes[0].engine.ctx.address = f"127.0.0.1:{9000 + number}"
                nodes[0].engine.membership.advertise()
                nodes[0].engine.link_up(10**6 + number, "", False, cluster.now)
                nodes[0].engine.link_down(10**6 + number, cluster.now)
        return False

    cluster.lose = change
    cluster.until(lambda: bool(relayed))
    assert not relayed[0].members
    nodes[0].remove("k", "first")
    cluster.run(60.0)
    assert nodes[0].rows() == []


@pytest.mark.parametrize("digest", [0, 99])  # no digest; the digest of a list that n1 does not remember
def test_vectors_from_before_a_resync_do_not_count_without_a_list(digest: int) -> None:
    """n0 relays n2's vectors from before its resync. They arrive late, after n1 has readmitted n2."""
    cluster, nodes = mesh(3)
    relayed: list[m.Message] = []

    def lose(one: str, two: str, message: m.Message) -> bool:
        late = (one, two) == ("n0", "n1") and isinstance(message, m.Announce) and message.node == "n2"
        if late and isinstance(message, m.Announce) and message.buckets:
            relayed.append(message)
        return late or (two == "n1" and isinstance(message, m.Part)) or isinstance(message, m.JoinRequest)

    cluster.lose = lose
    nodes[0].remove("k", "first")
    removed = nodes[0].store.buckets.clock(BUCKET)
    cluster.until(lambda: nodes[0].engine.ctx.peers["n2"].synced[BUCKET] == removed)
    nodes[2].engine.bootstrap.begin_resync("unrepairable corruption")
    cluster.settle(nodes[2])
    cluster.until(lambda: bool(relayed))
    # n2 rejoins through n1, which has not seen the removal, and is then partitioned immediately.
    cluster.lose = lambda one, two, message: (
        (two == "n1" and isinstance(message, m.Part))
        or (two == "n0" and isinstance(message, m.JoinRequest))
        or ("n2" in (one, two) and nodes[2].engine.state == "member")
    )
    cluster.until(lambda: nodes[2].engine.state == "member")
    cluster.cut("n0", "n2")
    cluster.cut("n1", "n2")
    assert nodes[2].live() == ["k/first"]
    link = nodes[1].engine.ctx.peers["n0"].link
    assert link is not None
    late = msgspec.structs.replace(relayed[-1], members=(), members_digest=digest)
    nodes[1].engine.receive(link.number, late, cluster.now, cluster.wall_ms())
    cluster.settle(nodes[1])
    cluster.lose = lambda one, two, message: False
    cluster.run(20.0)
    assert nodes[1].live() == []
    assert len(nodes[1].rows()) == 1, "n2 has not seen the removal"
    cluster.heal()
    cluster.run(20.0)
    assert nodes[2].engine.ctx.counters["started_over"] == 1


def test_heartbeat_from_before_a_resync_does_not_count_at_a_restarted_sponsor() -> None:
    """n1 readmits n2, restarts, and first gets an old heartbeat of n2, knowing neither its seq nor its list."""
    cluster, nodes = mesh(3)
    cluster.lose = lambda one, two, message: two == "n1" and isinstance(message, m.Part)
    nodes[0].remove("k", "first")
    cluster.run(5.0)
    announced = [x for one, two, x in sent(cluster, m.Announce) if (one, two) == ("n2", "n1")]
    late = [x for x in announced if isinstance(x, m.Announce) and x.node == "n2" and x.buckets][-1]
    assert not late.members
    cluster.lose = lambda one, two, message: (
        (two == "n1" and isinstance(message, m.Part))
        or (two == "n0" and isinstance(message, m.JoinRequest))
        or isinstance(message, m.JoinDone)
    )
    nodes[2].engine.bootstrap.begin_resync("unrepairable corruption")
    cluster.settle(nodes[2])
    cluster.until(lambda: any(isinstance(x, m.JoinDone) for _, _, x in cluster.sent))
    cluster.cut("n0", "n2")
    nodes[1].kill()
    nodes[1].start()
    greeted = lambda: (peer := nodes[1].engine.ctx.peers.get("n2")) is not None and peer.link is not None  # noqa: E731
    held: list[m.Message] = []

    def lose(one: str, two: str, message: m.Message) -> bool:
        if (one, two) == ("n2", "n1") and isinstance(message, m.Announce) and not held:
            held.append(message)  # overtaken by the late one
            return True
        return isinstance(message, m.JoinDone) or (two == "n1" and isinstance(message, m.Part))

    cluster.lose = lose
    cluster.until(greeted)
    link = nodes[1].engine.ctx.peers["n2"].link
    assert link is not None
    nodes[1].engine.receive(link.number, late, cluster.now, cluster.wall_ms())
    cluster.settle(nodes[1])
    cluster.lose = lambda one, two, message: isinstance(message, m.JoinDone)
    cluster.run(10.0)
    assert nodes[1].live() == []
    assert nodes[2].live() == ["k/first"]
    assert len(nodes[1].rows()) == 1, "n2 has not seen the removal"


@pytest.mark.long
def test_gc_does_not_wait_for_events_lost_in_a_restore() -> None:
    """n0 learns of n2's new incarnation only through n1, and an event that n2 had reported no longer exists."""
    cluster, nodes = mesh(3)
    nodes[2].store.checkpoint()
    copy = cluster.copy("n2", "n2")
    cluster.nodes["n2"], copy.machine = nodes[2], "n2"
    cluster.lose = lambda one, two, message: isinstance(message, m.Part)
    nodes[2].add("k", "lost")
    reported = nodes[2].store.buckets.clock(BUCKET)
    cluster.until(lambda: nodes[0].engine.ctx.peers["n2"].synced[BUCKET] == reported)
    cluster.cut("n0", "n2")
    nodes[2].kill()
    cluster.lose = lambda one, two, message: False
    copy.start()
    nodes[0].remove("k", "first")
    cluster.run(60.0)
    assert nodes[0].rows() == []


@pytest.mark.parametrize("notified", [False, True])  # whether n0 sees the link close just before n1 relays more
def test_relayed_new_incarnation_counts_while_the_old_link_seems_alive(notified: bool) -> None:
    """n2 loses power and restarts at once. n0 learns of it only from n1, which relays it once."""
    cluster, nodes = mesh(3, **SPARSE)
    dead = nodes[0].engine.ctx.peers["n2"].link
    assert dead is not None
    del nodes[2].links[nodes[0].links[dead.number]]  # n0 is not notified that the link has closed
    cluster.cuts.add(frozenset(("n0", "n2")))
    nodes[2].kill()
    nodes[2].start()
    author = nodes[0].engine.ctx.peers["n2"]
    cluster.until(lambda: any(announce.buckets for _, announce in author.later))
    if notified:
        link, first = author.later[-1]
        nodes[0].engine.link_down(dead.number, cluster.now)
        more = msgspec.structs.replace(first, seq=first.seq + 1)
        nodes[0].engine.receive(link.number, more, cluster.now, cluster.wall_ms())
        cluster.settle(nodes[0])
    cluster.until(lambda: author.link is None)
    cluster.run(nodes[0].config.heartbeat_interval)
    assert author.latest_heartbeat[0] == nodes[2].store.identity.start
    assert BUCKET in author.synced
    assert nodes[0].engine.ctx.counters["announcements_outdated"] == 0
