"""Rows larger than a chunk, which arise when many nodes set one multi-value register concurrently."""

from __future__ import annotations

import pytest

from crdtsync import kernels
from crdtsync.config import ClusterSettings
from crdtsync.errors import BadTransfer
from crdtsync.replication import messages as m
from crdtsync.replication.sync.fragments import FragmentBuffer
from crdtsync.rows.packed import NO_ROWS, PackedRows
from crdtsync.rows.values import encode
from tests.replication.cluster import Cluster, Node
from tests.replication.test_gossip import losing, mesh, sent

KIB = 1024
SMALL = ClusterSettings(value_bytes_max=512 * KIB, batch_bytes_max=1024 * KIB, part_bytes_max=1025 * KIB)
CONTESTED = b"contested\0v"  # the row of an mvregister


def contest(cluster: Cluster, nodes: list[Node]) -> None:
    """Partition all nodes, let each set its own value of 500 KiB, and heal."""
    for number, one in enumerate(nodes):
        for other in nodes[:number]:
            cluster.cut(one.name, other.name)
    for one in nodes:
        value = encode(one.name * 250 * KIB)
        one.write(lambda txn, value=value: txn.put(CONTESTED, kernels.values_set(None, *txn.next_event(), value)))
    cluster.heal()


def values(node: Node) -> int:
    image = dict(node.rows())[CONTESTED]
    return len(kernels.row_payloads(image))


@pytest.mark.long
@pytest.mark.parametrize("transfer_bytes_max", [64 * 1024 * KIB, 1024 * KIB], ids=["at once", "as a scan"])
def test_all_concurrent_values_of_a_register_reach_every_node(transfer_bytes_max: int) -> None:
    cluster, nodes = mesh(6, cluster=SMALL, transfer_bytes_max=transfer_bytes_max)
    contest(cluster, nodes)
    nodes[0].add("k", "another key")
    cluster.until(cluster.equal, 30.0)
    assert [values(node) for node in nodes] == [6] * 6
    parts = [part.rows for _, _, part in sent(cluster, m.Part) if isinstance(part, m.Part)]
    assert max(rows.size() for rows in parts) <= SMALL.part_bytes_max
    assert not any(node.engine.ctx.counters["peer_faults"] for node in nodes)


@pytest.mark.long
def test_joiner_receives_a_row_larger_than_a_chunk() -> None:
    cluster, nodes = mesh(6, cluster=SMALL)
    contest(cluster, nodes)
    cluster.until(cluster.equal, 30.0)
    late = cluster.node("late")
    late.start(join=(nodes[0].address,))
    cluster.until(lambda: late.engine.state == "member" and cluster.equal(), 30.0)
    assert values(late) == 6


def test_push_is_never_fragmented() -> None:
    bounds = ClusterSettings(value_bytes_max=2 * KIB, batch_bytes_max=7 * KIB, part_bytes_max=8 * KIB)
    cluster, (writer, _) = mesh(2, cluster=bounds, push_delay=0.05)
    for number in range(5):  # the last value takes the chunk over its size limit
        key, value = b"%d\0v" % number, encode("x" * 1900)
        writer.write(lambda txn, key=key, value=value: txn.put(key, kernels.values_set(None, *txn.next_event(), value)))
    cluster.until(cluster.equal, 20.0)
    assert not any(node.engine.ctx.counters["peer_faults"] for node in cluster.up())
    assert all(part.last for _, _, part in sent(cluster, m.Part) if isinstance(part, m.Part) and part.push)


def test_invalid_chunk_ends_its_transfer_at_once() -> None:
    cluster, (server, reader) = mesh(2)
    arrive = losing(cluster, "n0", "n1", m.Part)
    server.add("k", "new")
    cluster.until(lambda: bool(reader.engine.transfers.asked), 20.0)
    asked = next(iter(reader.engine.transfers.asked.values()))
    part = m.Part(
        transfer=asked.pull.transfer, bucket=asked.pull.bucket, push=False, node="n0",
        start=server.store.identity.start,
        number=0, base=asked.pull.clock, rows=NO_ROWS, last=True, scan_next=b"like a scan",
    )  # fmt: skip
    reader.engine.receive(asked.link.number, part, cluster.now, cluster.wall_ms())
    assert not reader.engine.transfers.asked
    arrive()
    cluster.settle(reader)
    cluster.until(cluster.equal, 20.0)


def test_fragments_are_bounded_and_must_end_with_their_rows() -> None:
    fragment = PackedRows((), 0, b"", bytes(60))
    fragments = FragmentBuffer()
    assert fragments.take(fragment, 100) == NO_ROWS and fragments.bytes == 60
    with pytest.raises(BadTransfer, match="more than 100 bytes"):
        fragments.take(fragment, 100)
    fragments = FragmentBuffer()
    fragments.take(fragment, 100)
    with pytest.raises(BadTransfer, match="without its rows"):
        fragments.take(NO_ROWS, 100)
    assert fragments.take(PackedRows((7,), 1, b"key", b"end"), 100) == PackedRows((7,), 1, b"key", bytes(60) + b"end")
    assert fragments.bytes == 0
