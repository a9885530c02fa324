"""Delayed messages from an earlier attempt, incarnation or epoch have no effect."""

from __future__ import annotations

import pytest

from crdtsync.membership.records import EXPIRED
from crdtsync.replication import messages as m
from tests.replication.cluster import BUCKET, Cluster, Node
from tests.replication.test_gossip import mesh
from tests.replication.test_links import greet_by_a_copy


def test_late_hello_does_not_block_a_resync() -> None:
    """The sponsor's only Hello from the node dates from when it was a member. Its join request must be answered."""
    cluster, nodes = mesh(2)
    copy = nodes[1].engine.handshake._hello()
    greet_by_a_copy(cluster, nodes[0], copy)
    nodes[1].engine.bootstrap.begin_resync("behind a GC horizon")
    cluster.settle(nodes[1])
    cluster.until(lambda: nodes[1].engine.state == "member", 120.0)


def killed_while_leaving() -> tuple[Cluster, list[Node], m.Bye]:
    """n1 requests to leave, is killed and restarts. Return the cluster, the nodes and the undelivered Bye."""
    cluster, nodes = mesh(2)
    cluster.lose = lambda one, two, message: isinstance(message, m.Bye)
    nodes[1].engine.leave(cluster.now)
    cluster.settle(nodes[1])
    cluster.until(lambda: any(isinstance(message, m.Bye) for _, _, message in cluster.sent))
    [bye, *_] = [message for _, _, message in cluster.sent if isinstance(message, m.Bye)]
    nodes[1].kill()
    cluster.lose = lambda one, two, message: False
    nodes[1].start()
    cluster.until(lambda: nodes[0].engine.reachable() == ["n1"])
    return cluster, nodes, bye


def test_late_bye_does_not_complete_a_later_leave() -> None:
    """The Bye arrives during the next leave, before the last writes have been replicated."""
    cluster, nodes, bye = killed_while_leaving()
    cluster.run(2.0)
    cluster.lose = lambda one, two, message: one == "n1" and isinstance(message, m.Part)
    nodes[1].add("k", "last words")
    nodes[1].engine.leave(cluster.now)
    cluster.settle(nodes[1])
    cluster.run(0.5)
    link = nodes[0].engine.ctx.peers["n1"].link
    assert link is not None
    nodes[0].engine.receive(link.number, bye, cluster.now, cluster.wall_ms())
    cluster.settle(nodes[0])
    cluster.run(0.5)
    cluster.lose = lambda one, two, message: False
    cluster.until(lambda: nodes[1].engine.state == "left", 30.0)
    assert "k/last words" in nodes[0].live()


@pytest.mark.long
def test_late_bye_does_not_remove_a_member() -> None:
    cluster, nodes, bye = killed_while_leaving()
    cluster.run(3600.0)
    link = nodes[0].engine.ctx.peers["n1"].link
    nodes[0].engine.receive(link.number, bye, cluster.now, cluster.wall_ms())
    cluster.settle(nodes[0])
    cluster.run(1.0)
    assert nodes[0].store.identity.members()["n1"].epoch == 1
    assert nodes[1].engine.ctx.counters["told_out"] == 0


def test_acknowledgement_to_an_earlier_incarnation_is_ignored() -> None:
    """A token names an event that n1 has. n1's reply to n0's earlier incarnation must not mark it as lost."""
    cluster, nodes = mesh(2)
    nodes[0].kill()
    nodes[0].start()
    cluster.until(lambda: nodes[0].engine.reachable() == ["n1"])
    cluster.sent.clear()
    cluster.run(8.0)
    copies = [x for one, _, x in cluster.sent if one == "n1" and isinstance(x, m.Announce)]
    late = copies[-1]
    assert late.answers >= 5
    cluster.lose = lambda one, two, message: one == "n1" and not isinstance(message, m.Hello)
    nodes[1].add("k", "news")
    token = dict(nodes[1].store.buckets.clock(BUCKET))
    nodes[0].kill()
    nodes[0].start()
    cluster.until(lambda: "n1" in nodes[0].engine.ctx.peers and nodes[0].engine.ctx.peers["n1"].link is not None)
    assert not nodes[0].engine.token_lost(BUCKET, token)
    nodes[0].engine.ctx.announce_seq += late.answers  # as many heartbeats as in a busy minute
    peer = nodes[0].engine.ctx.peers["n1"]
    nodes[0].engine.receive(peer.link.number, late, cluster.now, cluster.wall_ms())
    assert not nodes[0].engine.token_lost(BUCKET, token)


def test_late_join_done_does_not_complete_another_attempt() -> None:
    """Otherwise an unfinished joiner would become a member, and never expire."""
    cluster, nodes = mesh(1, joining_expiry=10.0)
    done = m.JoinDone(node="j", epoch=7)
    cluster.lose = lambda one, two, message: isinstance(message, m.Part) and two == "j"
    joiner = cluster.node("j")
    joiner.start(join=(nodes[0].address,))
    cluster.until(lambda: joiner.engine.bootstrap.sponsor == "n0")
    link = nodes[0].engine.ctx.peers["j"].link
    nodes[0].engine.receive(link.number, done, cluster.now, cluster.wall_ms())
    cluster.settle(nodes[0])
    cluster.run(1.0)
    joiner.kill()
    cluster.run(100.0)
    assert nodes[0].store.identity.members()["j"].state == EXPIRED


def test_join_succeeds_through_a_sponsor_that_missed_earlier_attempts() -> None:
    """n1 admits j repeatedly without n0 knowing, so n0 first counts j at an epoch that j has already passed."""
    cluster, nodes = mesh(2)
    cluster.cut("n0", "n1")
    cluster.run(1.0)

    def lose(one: str, two: str, message: m.Message) -> bool:
        if one == "n0" and two == "j" and isinstance(message, m.Part):

            def arrive() -> None:  # a transfer that takes longer than a heartbeat
                for link, node in cluster.ends.items():
                    if node.name == "j" and cluster.ends[node.links[link]].name == "n0":
                        node.engine.receive(link, message, cluster.now, cluster.wall_ms())
                        cluster.settle(node)
                        return

            cluster.at(1.5, arrive)
            return True
        if one == "n1" and two == "j" and isinstance(message, m.Part):
            return True
        return "n0" in (one, two) and "j" in (one, two) and isinstance(message, m.JoinRequest) and nodes[1].up

    cluster.lose = lose
    joiner = cluster.node("j")
    joiner.start(join=(nodes[0].address, nodes[1].address))
    cluster.until(lambda: joiner.engine.bootstrap.sponsor == "n1")
    cluster.run(1.0)
    for attempt in (2, 3):
        joiner.engine.bootstrap._restart()  # as after an expiry or a lost sponsor
        link = joiner.engine.ctx.peers["n1"].link
        joiner.engine.handshake.drop(link, "link lost")
        cluster.settle(joiner)
        cluster.until(lambda: joiner.engine.bootstrap.sponsor == "n1")
        assert joiner.store.identity.members()["j"].epoch == attempt
    nodes[1].kill()
    cluster.until(lambda: joiner.engine.state == "member", 120.0)
