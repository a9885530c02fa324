"""A token is lost once it is known that no member has its events, or ever will."""

from __future__ import annotations

from crdtsync.replication.messages import Announce, Message
from tests.replication.cluster import BUCKET
from tests.replication.test_gossip import mesh

UNKNOWN = 4711  # an actor that never existed


def test_event_of_a_running_actor_is_not_lost() -> None:
    cluster, nodes = mesh(3)
    nodes[1].add("k", "now")
    cluster.run(2.0)
    actor = nodes[1].store.identity.actor()
    for _ in range(5):
        assert not nodes[0].engine.token_lost(BUCKET, {actor: 100})
        cluster.run(1.5)


def test_unknown_event_is_lost_once_every_member_has_replied() -> None:
    cluster, nodes = mesh(3)
    assert not nodes[0].engine.token_lost(BUCKET, {UNKNOWN: 1})
    cluster.run(2.0)
    assert nodes[0].engine.token_lost(BUCKET, {UNKNOWN: 1})
    assert nodes[0].engine.lost({BUCKET: {UNKNOWN: 1}})


def test_nothing_is_declared_lost_while_a_member_is_down() -> None:
    cluster, nodes = mesh(3)
    nodes[2].kill()
    for _ in range(5):
        assert not nodes[0].engine.token_lost(BUCKET, {UNKNOWN: 1})
        cluster.run(2.0)
    nodes[2].start()
    cluster.until(lambda: nodes[0].engine.token_lost(BUCKET, {UNKNOWN: 1}), 20.0)


def test_locally_held_event_is_not_lost() -> None:
    cluster, nodes = mesh(2)
    cluster.run(3.0)
    assert not nodes[0].engine.token_lost(BUCKET, nodes[0].store.buckets.clock(BUCKET))


def test_an_own_event_that_was_never_written_is_lost() -> None:
    _cluster, nodes = mesh(2)
    nodes[0].add("k", "one")
    assert nodes[0].engine.token_lost(BUCKET, {nodes[0].store.identity.actor(): 10**6})


def test_heartbeat_sent_before_the_query_is_not_a_reply() -> None:
    cluster, nodes = mesh(2)
    cluster.run(2.0)
    delayed: list[Announce] = []

    def hold(sender: str, receiver: str, message: Message) -> bool:
        if sender == "n1" and isinstance(message, Announce):
            delayed.append(message)
        return sender == "n1"

    cluster.lose = hold
    cluster.until(lambda: bool(delayed), 5.0)
    assert not nodes[0].engine.token_lost(BUCKET, {UNKNOWN: 1})
    peer = nodes[0].engine.ctx.peers["n1"]
    assert peer.link is not None
    nodes[0].engine.receive(peer.link.number, delayed[0], cluster.now, cluster.wall_ms())
    assert peer.announce_seq == delayed[0].seq, "the heartbeat was processed"
    assert not nodes[0].engine.token_lost(BUCKET, {UNKNOWN: 1})
    cluster.lose = lambda sender, receiver, message: False
    cluster.until(lambda: nodes[0].engine.token_lost(BUCKET, {UNKNOWN: 1}), 5.0)


def test_all_members_are_asked_again_after_one_restarts() -> None:
    cluster, nodes = mesh(3)
    assert not nodes[0].engine.token_lost(BUCKET, {UNKNOWN: 1})
    cluster.until(lambda: nodes[0].engine.token_lost(BUCKET, {UNKNOWN: 1}), 5.0)
    silenced = False
    cluster.lose = lambda sender, receiver, message: silenced and sender == "n1"
    nodes[2].kill()
    nodes[2].start()
    silenced = True
    peer = nodes[0].engine.ctx.peers["n2"]
    cluster.until(lambda: peer.link is not None and peer.start == nodes[2].store.identity.start, 20.0)
    for _ in range(20):
        assert not nodes[0].engine.token_lost(BUCKET, {UNKNOWN: 1})
        cluster.run(0.1)
    silenced = False
    cluster.until(lambda: nodes[0].engine.token_lost(BUCKET, {UNKNOWN: 1}), 20.0)
