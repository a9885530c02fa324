"""Large backlogs over slow links: queues stay bounded, nothing is sent twice, and small writes still get through."""

from __future__ import annotations

from collections.abc import Generator

import pytest

from crdtsync import kernels
from crdtsync.config import KIB, MIB
from crdtsync.errors import Overloaded
from crdtsync.replication import messages as m
from crdtsync.replication.store_protocol import Delta
from crdtsync.storage.txn import Txn
from tests.replication.cluster import Cluster, Node, row_key
from tests.replication.test_gossip import mesh, sent

pytestmark = pytest.mark.slow

QUEUE = 4 * MIB  # send_queue_bytes_max
ROW = 2 * KIB


def fill(node: Node, bucket: str, size: int) -> None:
    """Write about `size` bytes of rows in one batch."""

    def change(txn):  # type: ignore[no-untyped-def]
        for number in range(max(size // ROW, 1)):
            txn.put(row_key("k", str(number).ljust(min(size, ROW))), kernels.presence_add(None, *txn.next_event()))

    node.store.transact(bucket, change)


def with_backlog(buckets: int, size: int, rate: float) -> tuple[Cluster, Node, Node]:
    """Return two members, reconnected by a slow link. The second lacks `buckets` buckets of `size` bytes."""
    cluster, (writer, reader) = mesh(2, send_queue_bytes_max=QUEUE)
    cluster.cut("n0", "n1")
    for number in range(buckets):
        fill(writer, f"b{number:03}", size)
    cluster.run(1.0)
    cluster.sent.clear()
    cluster.rate = rate
    cluster.heal()
    return cluster, writer, reader


@pytest.mark.parametrize("size", [12 * KIB, 100 * KIB, 600 * KIB])
@pytest.mark.parametrize("rate", [400 * KIB, 10 * MIB])
@pytest.mark.long
def test_backlog_over_many_buckets_transfers_at_link_speed(size: int, rate: float) -> None:
    """This holds for buckets that are small enough to push and for those that must be pulled."""
    total = 2 * QUEUE
    cluster, writer, reader = with_backlog(total // size, size, rate)
    cluster.until(lambda: reader.store.buckets.names() == writer.store.buckets.names(), 5.0 + 1.5 * total / rate)
    cluster.until(cluster.equal, 2.0)
    assert cluster.most_queued < QUEUE / 2
    parts = [part for _, _, part in sent(cluster, m.Part) if isinstance(part, m.Part)]
    assert sum(part.rows.size() for part in parts) < 1.5 * total
    for node in (writer, reader):
        counters = node.engine.ctx.counters
        assert (counters["links_ready"], counters["pushes_lost"], counters["transfer_timeouts"]) == (2, 0, 0)


def test_queue_smaller_than_a_row_still_makes_progress() -> None:
    cluster, nodes = mesh(2, send_queue_bytes_max=1)
    for number in range(20):
        fill(nodes[0], f"b{number:02}", 30 * KIB)
    cluster.until(cluster.equal, 10.0)


@pytest.mark.long
def test_small_write_does_not_wait_for_the_backlog() -> None:
    cluster, writer, reader = with_backlog(80, 100 * KIB, 400 * KIB)
    cluster.run(5.0)
    fill(writer, "urgent", 100)
    cluster.until(lambda: "urgent" in reader.store.buckets.names(), 3.0)
    assert not cluster.equal()


@pytest.mark.long
def test_buffered_pushes_do_not_block_their_base() -> None:
    """A peer is pushed more than the in-flight limit, on top of events that it is wrongly assumed to have."""
    cluster, (writer, _, third) = mesh(3)
    buckets = [f"b{number:02}" for number in range(30)]
    for bucket in buckets:
        fill(writer, bucket, 100)
    cluster.until(cluster.equal, 10.0)
    cluster.run(6.0)  # until every node is sure of its peers' version vectors
    cluster.lose = lambda sender, receiver, _: (sender, receiver) == ("n2", "n1")
    for bucket in buckets:
        third.store.transact(bucket, lambda txn: txn.put(row_key("t", "news"), presence(txn)))
    cluster.run(0.004)
    cluster.lose = lambda *_: False
    cluster.cut("n1", "n2")
    for bucket in buckets:
        fill(writer, bucket, 120 * KIB)
    cluster.until(lambda: cluster.equal("n0", "n1"), 2.0)


def presence(txn: Txn) -> bytes:
    return kernels.presence_add(None, *txn.next_event())


@pytest.mark.long
def test_joiner_is_served_while_a_member_catches_up_slowly() -> None:
    cluster, _, _ = with_backlog(60, 600 * KIB, 500 * KIB)
    cluster.run(3.0)
    cluster.rate = 50 * MIB
    cluster.cut("n1", "n2")
    joiner = cluster.node("n2")
    send = cluster.send

    def slowly(sender: Node, link: int, message: m.Message) -> None:
        far = cluster.ends.get(sender.links.get(link, 0))
        cluster.rate = 50 * MIB if far is None or joiner in (sender, far) else 500 * KIB
        send(sender, link, message)

    cluster.send = slowly  # type: ignore[method-assign]
    joiner.start(join=(cluster.nodes["n0"].address,))
    cluster.until(lambda: joiner.engine.state == "member", 10.0)


def test_reader_is_notified_when_its_transfer_fails() -> None:
    """Otherwise it asks no other peer until a timeout, which any traffic on the link postpones."""
    cluster, (writer, _, _) = mesh(3)
    cluster.cut("n0", "n1")
    cluster.cut("n2", "n1")
    fill(writer, "big", 900 * KIB)
    cluster.until(lambda: cluster.equal("n0", "n2"), 10.0)
    cluster.run(2.0)
    answering = writer.store.deltas.read_sliced
    failed: list[str] = []

    def once(bucket: str, clock: dict[int, int], *more: int, **options: bool) -> Generator[None, None, Delta | None]:
        if bucket != "big" or failed or more[-1] != writer.engine.ctx.settings.transfer_bytes_max:
            return (yield from answering(bucket, clock, *more, **options))
        failed.append(bucket)
        raise Overloaded("The disk fails once.")

    writer.store.deltas.read_sliced = once  # type: ignore[method-assign]
    cluster.cuts.remove(frozenset(("n0", "n1")))
    cluster.until(lambda: bool(failed), 10.0)
    cluster.heal()
    until = cluster.now + 5.0
    number = 0
    while not cluster.equal("n0", "n1"):
        assert cluster.now < until
        number += 1
        fill(writer, f"other{number}", 200 * KIB)
        cluster.run(0.5)


@pytest.mark.long
def test_backlog_moves_from_a_busy_peer_to_another_that_has_it() -> None:
    cluster, (writer, _, _) = mesh(3)
    cluster.cut("n0", "n1")
    cluster.cut("n2", "n1")
    for number in range(40):
        fill(writer, f"b{number:02}", 600 * KIB)
    cluster.until(lambda: cluster.equal("n0", "n2"), 10.0)
    send = cluster.send

    def slowly(sender: Node, link: int, message: m.Message) -> None:
        far = cluster.ends.get(sender.links.get(link, 0))
        cluster.rate = 300 * KIB if far is not None and {sender.name, far.name} == {"n0", "n1"} else 50 * MIB
        send(sender, link, message)

    cluster.send = slowly  # type: ignore[method-assign]
    cluster.cuts.remove(frozenset(("n0", "n1")))
    cluster.run(1.5)  # the slow peer connects first and is asked for everything
    cluster.heal()
    cluster.until(cluster.equal, 30.0)  # all of it over the slow link would take 80 s
