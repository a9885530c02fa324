"""The version vectors that heartbeats report."""

from __future__ import annotations

from collections.abc import Callable

import msgspec
import pytest

from crdtsync.replication import messages as m
from crdtsync.replication.effects import Send
from crdtsync.replication.messages import Clock
from crdtsync.replication.validate import check
from crdtsync.transport.wire import encode
from tests.replication.cluster import Node
from tests.replication.test_bulk import fill
from tests.replication.test_gossip import mesh, sent


def initial_heartbeats(node: Node) -> list[m.Announce]:
    """Return the heartbeats that a node sends when a link becomes ready."""
    link = node.engine.ctx.ready_links()[0]
    node.engine.take_effects()
    node.engine.heartbeats.on_link_ready(link)
    sends = [effect.message for effect in node.engine.take_effects() if isinstance(effect, Send)]
    return [message for message in sends if isinstance(message, m.Announce)]


@pytest.mark.parametrize("read", ["clock", "synced_clock"])
def test_reported_durable_vector_never_exceeds_the_reported_vector(read: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Writers and the flusher keep running while a heartbeat is built."""
    _cluster, nodes = mesh(2)
    node = nodes[0]
    original: Callable[[str], Clock] = getattr(node.store.buckets, read)

    def written_meanwhile(bucket: str) -> Clock:
        clock = original(bucket)
        monkeypatch.undo()
        node.add("k", "meanwhile")
        node.store.flush()
        return clock

    monkeypatch.setattr(node.store.buckets, read, written_meanwhile)
    announcements = initial_heartbeats(node)
    assert [clocks.whole for clocks in announcements[0].buckets] == [True]
    check(announcements[0], node.config)


def test_a_change_of_a_durable_vector_names_the_authors_own_writes() -> None:
    """Without them, a peer that has missed the earlier heartbeats would take its fence for stable too early."""
    cluster, (author, other, _) = mesh(3)
    author.add("k", "renewal")
    cluster.run(10.0)
    cluster.sent.clear()
    other.add("k", "fence")
    cluster.run(10.0)
    heartbeats = [each for _, _, each in sent(cluster, m.Announce) if isinstance(each, m.Announce)]
    vectors = [clocks for each in heartbeats if each.node == author.store.node for clocks in each.buckets]
    changes = [clocks.synced for clocks in vectors if clocks.synced and not clocks.whole]
    assert changes and all(author.store.identity.actor() in synced for synced in changes)


@pytest.mark.long
def test_vectors_too_large_for_one_frame_are_split() -> None:
    """An oversized frame would never be sent. This covers new links, full heartbeats and relayed ones."""
    cluster, nodes = mesh(3)
    frame = 4096
    for node in nodes:
        node.engine.ctx.settings = msgspec.structs.replace(node.config, message_bytes_max=frame)
        for number in range(60):
            fill(node, f"b{number:02}", 10)
    cluster.until(cluster.equal)
    cluster.cut("n0", "n1")
    cluster.run(1.0)
    cluster.sent.clear()
    cluster.heal()
    cluster.run(30.0)
    announcements = [message for _, _, message in sent(cluster, m.Announce) if isinstance(message, m.Announce)]
    assert max(len(encode(message)) for message in announcements) <= frame
    for node in nodes:
        others = [peer.node for peer in node.engine.ctx.ready_peers()]
        assert len(others) == 2
        for bucket in node.store.buckets.names():
            assert node.engine.ctx.replica.stable(bucket) == node.store.buckets.clock(bucket), (
                "nothing would be collected"
            )


def test_only_the_last_message_of_a_split_heartbeat_acknowledges() -> None:
    """A node that gets the acknowledgement assumes that it has all of the author's version vectors."""
    _cluster, nodes = mesh(2)
    for number in range(60):
        fill(nodes[0], f"b{number:02}", 10)
    nodes[0].engine.ctx.settings = msgspec.structs.replace(nodes[0].config, message_bytes_max=2048)
    announcements = initial_heartbeats(nodes[0])
    assert len(announcements) > 1
    assert [message.answers > 0 for message in announcements] == [False] * (len(announcements) - 1) + [True]
    assert [clocks.bucket for message in announcements for clocks in message.buckets] == nodes[0].store.buckets.names()


def test_vector_that_has_only_become_shorter_is_not_taken_for_corrupt_rows() -> None:
    cluster, nodes = mesh(2)
    nodes[0].add("k", "first")
    cluster.run(5.0)
    link = nodes[0].engine.ctx.ready_links()[0]
    clock, synced, leased = link.sent_clocks["default"]
    retired = {12345: 1}
    link.sent_clocks["default"] = clock | retired, synced | retired, leased
    link.announcements = 1  # so that the next heartbeat is not a complete one
    cluster.run(2 * nodes[0].config.heartbeat_interval)
    assert link.sent_clocks["default"][0] == clock and not nodes[1].engine.ctx.peers["n0"].silent
