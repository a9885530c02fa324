"""A new node gets a large bucket as a snapshot at once, with packed records if it asks for them."""

from __future__ import annotations

from functools import partial

import pytest
from msgspec.structs import replace

from crdtsync.config import Config
from crdtsync.errors import BadTransfer
from crdtsync.replication import messages as m
from crdtsync.replication import validate
from crdtsync.replication.sync import transfers
from tests.replication.cluster import BUCKET, Cluster, Node
from tests.replication.test_gossip import mesh
from tests.storage.test_packed_snapshots import chunk, record, write_record

RECORDS = 100


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Cluster:
    monkeypatch.setattr(transfers, "SNAPSHOT_ROWS", RECORDS)
    cluster, (server,) = mesh(1, part_bytes=1024)
    for number in range(RECORDS):
        server.write(partial(write_record, f"k{number}", {"b": number, "a": "x" * 200}))
    server.store.checkpoint()
    return cluster


def join(cluster: Cluster) -> list[m.Part]:
    """Let a new node join, and return the chunks that were sent."""
    joiner = cluster.node("new", join=(cluster.up()[0].address,))
    joiner.start()
    cluster.until(lambda: joiner.engine.state == "member" and cluster.equal())
    return [message for _, _, message in cluster.sent if isinstance(message, m.Part)]


def test_records_travel_packed_and_only_once(cluster: Cluster) -> None:
    parts = join(cluster)
    assert sum(part.rows.record_rows for part in parts) == 2 * RECORDS
    assert sum(part.rows.count for part in parts) == 1  # the element that `mesh` has added


def test_a_node_that_does_not_ask_for_packed_records_gets_rows(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    def send(node: Node, link: int, message: m.Message) -> bool:
        return cluster.send(node, link, replace(message, packed=False) if isinstance(message, m.Pull) else message)

    monkeypatch.setattr(Node, "send", send)
    parts = join(cluster)
    assert parts[0].scan and not any(part.rows.records for part in parts)


def test_a_cut_copy_resumes_packed(cluster: Cluster) -> None:
    def cut(one: str, two: str, message: m.Message) -> bool:
        if isinstance(message, m.Part) and message.number == 15:
            cluster.at(0.0, lambda: cluster.cut(one, two))
            cluster.at(0.1, cluster.heal)
        return False

    cluster.lose = cut
    parts = join(cluster)
    assert 2 * RECORDS < sum(part.rows.record_rows for part in parts) < 3 * RECORDS
    assert sum(part.rows.count for part in parts) == 1


def test_a_delta_with_packed_records_is_refused() -> None:
    part = m.Part(
        transfer=1, bucket=BUCKET, push=False, node="n0", start=1, number=0, base={}, rows=chunk(record()), last=True
    )
    validate.check(replace(part, scan=True), Config())
    with pytest.raises(BadTransfer, match="packed records"):
        validate.check(part, Config())
