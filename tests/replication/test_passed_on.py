"""Clocks that others pass on: they count with their author's member list, and what was not counted comes again."""

from __future__ import annotations

import msgspec
import pytest

from crdtsync.membership.records import MemberRecord
from crdtsync.replication import messages as m
from tests.replication.cluster import BUCKET, SPARSE, no_room
from tests.replication.test_gossip import mesh, sent


def test_what_is_passed_on_of_a_new_member_counts_once_there_is_room_for_its_record(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """n2 gets in through n1 while n0, which never reaches it, has a full disk: its clocks came from a stranger."""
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


def test_what_was_passed_on_of_earlier_starts_is_forgotten() -> None:
    """A link may outlive many starts of a third node."""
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


@pytest.mark.parametrize("changes", [1, 17])  # as many as are remembered, and more
def test_what_is_passed_on_counts_though_the_member_list_has_changed_meanwhile(changes: int) -> None:
    """It comes without a list, since n0 had the same one; whoever dials is greeted with the list of the moment."""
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
                nodes[0].engine.set_address(f"127.0.0.1:{9000 + number}")
                nodes[0].engine.link_up(10**6 + number, "", False, cluster.now)
                nodes[0].engine.link_down(10**6 + number, cluster.now)
        return False

    cluster.lose = change
    cluster.until(lambda: bool(relayed))
    assert not relayed[0].members
    nodes[0].remove("k", "first")
    cluster.run(60.0)
    assert nodes[0].rows() == []


@pytest.mark.parametrize("digest", [0, 99])  # none told; of a list that n1 does not remember
def test_clocks_from_before_starting_over_do_not_count_without_a_list(digest: int) -> None:
    """n0 has heard n2 start over, and passes on what it had announced before; that comes late, n1 has let n2 in."""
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
    nodes[2].engine.bootstrap.begin_resync("as after damage that nobody can mend")
    cluster.settle(nodes[2])
    cluster.until(lambda: bool(relayed))
    # n2 gets in through n1, which has not heard of the removal, and is cut off at once.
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


def test_late_word_of_before_starting_over_does_not_count_at_a_sponsor_that_was_restarted() -> None:
    """n1 lets n2 in, is killed, and hears first what n2 had announced before: it knows neither its seq nor the list."""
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
    nodes[2].engine.bootstrap.begin_resync("as after damage that nobody can mend")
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


def test_what_a_member_had_announced_before_its_directory_went_back_is_waited_for_by_nobody() -> None:
    """n0 hears of n2's later start through n1 alone, and an event that n2 had told it of is nowhere any more."""
    cluster, nodes = mesh(3)
    nodes[2].store.checkpoint()
    copy = cluster.copy("n2", "n2")
    cluster.nodes["n2"], copy.machine = nodes[2], "n2"
    cluster.lose = lambda one, two, message: isinstance(message, m.Part)
    nodes[2].add("k", "lost")
    told = nodes[2].store.buckets.clock(BUCKET)
    cluster.until(lambda: nodes[0].engine.ctx.peers["n2"].synced[BUCKET] == told)
    cluster.cut("n0", "n2")
    nodes[2].kill()
    cluster.lose = lambda one, two, message: False
    copy.start()
    nodes[0].remove("k", "first")
    cluster.run(60.0)
    assert nodes[0].rows() == []


@pytest.mark.parametrize("told", [False, True])  # that the link is gone, just before n1 tells of more
def test_what_others_tell_of_a_later_start_counts_though_the_old_link_is_not_known_to_be_dead(told: bool) -> None:
    """n2 loses its power and is back at once; n0 hears so from n1 alone, which tells it once."""
    cluster, nodes = mesh(3, **SPARSE)
    dead = nodes[0].engine.ctx.peers["n2"].link
    assert dead is not None
    del nodes[2].links[nodes[0].links[dead.number]]  # n0 is not told that it ends
    cluster.cuts.add(frozenset(("n0", "n2")))
    nodes[2].kill()
    nodes[2].start()
    author = nodes[0].engine.ctx.peers["n2"]
    cluster.until(lambda: any(announce.buckets for _, announce in author.later))
    if told:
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
