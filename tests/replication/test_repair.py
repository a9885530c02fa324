"""Repair of corrupt rows from peers, and the full resync that follows when a repair is impossible."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from crdtsync import kernels
from crdtsync.config import ClusterSettings
from crdtsync.rows.values import encode
from tests.replication.cluster import SPARSE, Cluster, Node, row_key
from tests.replication.test_gossip import mesh
from tests.replication.test_transfers import heal

KIB = 1024
LARGE = ClusterSettings(value_bytes_max=512 * KIB, batch_bytes_max=1024 * KIB, part_bytes_max=1025 * KIB)
SMALL = ClusterSettings(value_bytes_max=2 * KIB, batch_bytes_max=7 * KIB, part_bytes_max=8 * KIB)


def large_values(node: Node) -> list[bytes]:
    """Write five rows of 500 KiB and return their keys."""
    keys = [b"%d\0v" % number for number in range(5)]
    for key in keys:
        value = encode("x" * 500 * KIB)
        node.write(lambda txn, key=key, value=value: txn.put(key, kernels.values_set(None, *txn.next_event(), value)))
    return keys


def long_keys(node: Node) -> list[bytes]:
    """Write rows whose keys alone exceed one chunk, so that no request can list them all. Return the keys."""
    elements = [f"{number:03}" * 100 for number in range(30)]
    for element in elements:
        node.add("k", element)
    return [row_key("k", element) for element in elements]


def damaged(cluster: Cluster, nodes: list[Node], keys: list[bytes]) -> Node:
    """Wait for convergence, corrupt these rows on the second node, and return that node."""
    cluster.until(cluster.equal, 20.0)
    for key in keys:
        nodes[1].damage_row(key)
    return nodes[1]


@pytest.mark.parametrize(("write", "bounds"), [(large_values, LARGE), (long_keys, SMALL)])
def test_node_resyncs_when_its_corrupt_rows_are_too_large_to_repair(
    write: Callable[[Node], list[bytes]], bounds: ClusterSettings
) -> None:
    cluster, nodes = mesh(3, cluster=bounds)
    node = damaged(cluster, nodes, write(nodes[0]))
    cluster.until(lambda: node.engine.state == "starting_over", 30.0)
    cluster.until(lambda: node.engine.state == "member" and cluster.equal(), 30.0)
    assert not node.store.buckets.damaged("default")
    assert sum(one.engine.ctx.counters["repairs_too_large"] for one in nodes) >= 2, "each of the others was asked"


@pytest.mark.long
def test_node_resyncs_when_no_connected_peer_can_repair_it() -> None:
    """In a sparse mesh it cannot wait until it has asked every member."""
    cluster, nodes = mesh(9, cluster=SMALL, **SPARSE)
    node = damaged(cluster, nodes, long_keys(nodes[0]))
    cluster.until(lambda: node.engine.state == "starting_over", 30.0)
    cluster.until(lambda: node.engine.state == "member" and cluster.equal(), 30.0)
    assert not node.store.buckets.damaged("default")


def test_corrupt_rows_that_fit_in_a_message_are_repaired() -> None:
    cluster, nodes = mesh(3, cluster=LARGE)
    node = damaged(cluster, nodes, large_values(nodes[0])[:2])
    cluster.until(lambda: not node.store.buckets.damaged("default") and cluster.equal(), 10.0)
    assert (node.engine.state, node.engine.ctx.counters["rows_repaired"]) == ("member", 2)


@pytest.mark.long
def test_repair_with_a_slow_transfer_completes() -> None:
    cluster, (server, reader) = mesh(2)
    cluster.cut("n0", "n1")
    for number in range(1000):
        server.add("k", f"{number}".ljust(1000))
    server.remove("k", "first")  # the row now has events that can be applied only with a complete delta
    reader.damage("k", "first")
    cluster.rate = 100_000.0  # 10 s for a difference of 1 MB
    heal(cluster)
    cluster.run(120.0)
    counters = reader.engine.ctx.counters
    assert not reader.store.buckets.damaged("default"), (reader.engine.state, counters["repairs_asked"])
    assert cluster.equal()


@pytest.mark.parametrize("count", [2, 3])
def test_members_with_different_corrupt_rows_repair_each_other(count: int) -> None:
    cluster, nodes = mesh(count)
    for number in range(count):
        nodes[0].add("k", str(number))
    cluster.until(cluster.equal)
    cluster.run(3.0)
    for number, node in enumerate(nodes):
        node.damage("k", str(number))
    cluster.until(lambda: not any(node.store.buckets.damaged("default") for node in nodes), 60.0)
    assert cluster.equal()
    assert [node.engine.state for node in nodes] == ["member"] * count


def test_last_member_is_not_replaced_by_older_state_without_an_operator() -> None:
    cluster, (a, b) = mesh(2)
    cluster.cut("n0", "n1")
    a.engine.evict("n1", True, cluster.now)
    a.remove("k", "first")
    a.add("k", "since")
    a.damage("k", "since")
    cluster.heal()
    cluster.run(60.0)
    assert (a.engine.state, b.engine.state) == ("member", "starting_over")
    assert "n0 has corrupt rows" in [details["text"] for event, details in b.events if event == "refused"]
    a.kill()
    empty = cluster.node("n0")
    empty.start(join=(b.address,))
    cluster.until(lambda: empty.engine.state == b.engine.state == "member" and cluster.equal())
    # the data loss that docs/guide/troubleshooting.md describes
    assert [key for key, _ in empty.rows()] == [row_key("k", "first")]


def test_resyncing_node_can_repair_its_only_sponsor() -> None:
    """The sponsor finds a corrupt row while it reads its state for the joiner, which still has that row."""
    cluster, (a, b) = mesh(2)
    for number in range(10):
        a.add("k", str(number))
    cluster.until(cluster.equal)
    cluster.run(3.0)
    a.store.checkpoint()
    rows = a.table.database("rows")
    key = next(key for key in rows if b"first" in key)
    rows[key] = rows[key][:-1] + bytes([rows[key][-1] ^ 1])
    bucket = a.store.buckets.get("default")
    assert bucket is not None
    bucket.cache.clear()
    a.engine.evict("n1", True, cluster.now)
    cluster.settle(a)
    cluster.until(lambda: b.engine.state == "starting_over")
    cluster.until(lambda: b.engine.state == "member" and cluster.equal(), 120.0)
    assert len(a.live()) == 11


@pytest.mark.parametrize(
    "corrupt_tail", [b"\0z", b"\0s", b"xs", b"\0o\xa7elemenu"], ids=["no type", "cut short", "no end", "another"]
)
def test_row_with_a_corrupt_key_is_repaired_by_a_resync(corrupt_tail: bytes) -> None:
    """Such a row cannot be requested. Trying would stall all repairs, or count a nonexistent row as repaired."""
    cluster, nodes = mesh(3)
    nodes[0].add("k", "element")
    cluster.until(cluster.equal, 20.0)
    node = nodes[1]
    node.store.checkpoint()
    wanted, rows = row_key("k", "element"), node.table.database("rows")
    key = next(key for key in rows if key.endswith(wanted))
    rows[key[: -len(wanted)] + b"k" + corrupt_tail] = rows.pop(key)
    bucket = node.store.buckets.get("default")
    assert bucket is not None
    bucket.cache.clear()
    bucket.scan(b"", b"", 10, skip_damaged=True)
    assert node.store.buckets.damaged("default")
    cluster.until(lambda: node.engine.state == "starting_over", 60.0)
    cluster.until(lambda: node.engine.state == "member" and cluster.equal(), 60.0)
    assert node.live() == nodes[0].live() != []
