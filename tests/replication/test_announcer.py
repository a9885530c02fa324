"""What announcements say of this node's clocks."""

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


def told_anew(node: Node) -> list[m.Announce]:
    """What a node tells on a link that has become ready."""
    link = node.engine.ctx.ready_links()[0]
    node.engine.take_effects()
    node.engine.heartbeats.on_link_ready(link)
    sends = [effect.message for effect in node.engine.take_effects() if isinstance(effect, Send)]
    return [message for message in sends if isinstance(message, m.Announce)]


@pytest.mark.parametrize("read", ["clock", "synced_clock"])
def test_no_more_is_told_to_be_on_disk_than_in_all(read: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Writers and the flusher do not wait while an announcement is made."""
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
    announcements = told_anew(node)
    assert [clocks.whole for clocks in announcements[0].buckets] == [True]
    check(announcements[0], node.config)


def test_clocks_that_outgrow_a_frame_go_in_several() -> None:
    """On a new link, at every beat that tells all, and when passed on: a frame that is too large would not leave."""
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


def test_only_the_last_message_of_an_announcement_answers() -> None:
    """Whoever waits for an answer takes all clocks of its author for known."""
    _cluster, nodes = mesh(2)
    for number in range(60):
        fill(nodes[0], f"b{number:02}", 10)
    nodes[0].engine.ctx.settings = msgspec.structs.replace(nodes[0].config, message_bytes_max=2048)
    announcements = told_anew(nodes[0])
    assert len(announcements) > 1
    assert [message.answers > 0 for message in announcements] == [False] * (len(announcements) - 1) + [True]
    assert [clocks.bucket for message in announcements for clocks in message.buckets] == nodes[0].store.buckets.names()
