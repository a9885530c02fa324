"""Damage that is too large for the messages of a repair."""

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
    """Five rows of 500 KiB."""
    keys = [b"%d\0v" % number for number in range(5)]
    for key in keys:
        value = encode("x" * 500 * KIB)
        node.write(lambda txn, key=key, value=value: txn.put(key, kernels.values_set(None, *txn.next_event(), value)))
    return keys


def long_keys(node: Node) -> list[bytes]:
    """As many rows as no request can name: their keys alone are more than a part."""
    elements = [f"{number:03}" * 100 for number in range(30)]
    for element in elements:
        node.add("k", element)
    return [row_key("k", element) for element in elements]


def damaged(cluster: Cluster, nodes: list[Node], keys: list[bytes]) -> Node:
    """A node with all of these rows damaged, in a cluster at rest."""
    cluster.until(cluster.equal, 20.0)
    for key in keys:
        nodes[1].damage_row(key)
    return nodes[1]


@pytest.mark.parametrize(("write", "bounds"), [(large_values, LARGE), (long_keys, SMALL)])
def test_a_node_starts_over_when_its_damage_is_too_large_to_be_repaired(
    write: Callable[[Node], list[bytes]], bounds: ClusterSettings
) -> None:
    cluster, nodes = mesh(3, cluster=bounds)
    node = damaged(cluster, nodes, write(nodes[0]))
    cluster.until(lambda: node.engine.state == "starting_over", 30.0)
    cluster.until(lambda: node.engine.state == "member" and cluster.equal(), 30.0)
    assert not node.store.buckets.damaged("default")
    assert sum(one.engine.ctx.counters["repairs_too_large"] for one in nodes) >= 2, "each of the others was asked"


def test_a_node_starts_over_when_nobody_that_it_is_linked_to_can_repair_it() -> None:
    """It waited to have asked all members, and is never linked to all of many."""
    cluster, nodes = mesh(9, cluster=SMALL, **SPARSE)
    node = damaged(cluster, nodes, long_keys(nodes[0]))
    cluster.until(lambda: node.engine.state == "starting_over", 30.0)
    cluster.until(lambda: node.engine.state == "member" and cluster.equal(), 30.0)
    assert not node.store.buckets.damaged("default")


def test_damage_that_fits_into_a_message_is_repaired() -> None:
    cluster, nodes = mesh(3, cluster=LARGE)
    node = damaged(cluster, nodes, large_values(nodes[0])[:2])
    cluster.until(lambda: not node.store.buckets.damaged("default") and cluster.equal(), 10.0)
    assert (node.engine.state, node.engine.ctx.counters["rows_repaired"]) == ("member", 2)


def test_a_repair_whose_transfer_takes_long_comes_to_an_end() -> None:
    cluster, (server, reader) = mesh(2)
    cluster.cut("n0", "n1")
    for number in range(1000):
        server.add("k", f"{number}".ljust(1000))
    server.remove("k", "first")  # the row comes with events that only a whole transfer may claim
    reader.damage("k", "first")
    cluster.rate = 100_000.0  # 10 s for a difference of 1 MB
    heal(cluster)
    cluster.run(120.0)
    counters = reader.engine.ctx.counters
    assert not reader.store.buckets.damaged("default"), (reader.engine.state, counters["repairs_asked"])
    assert cluster.equal()


@pytest.mark.parametrize("count", [2, 3])
def test_members_with_damage_in_different_rows_mend_each_other(count: int) -> None:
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


def test_the_last_member_does_not_give_way_to_an_older_state_until_its_operator_says_so() -> None:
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
    assert [key for key, _ in empty.rows()] == [row_key("k", "first")]  # the price that docs/guide/cluster.md names


def test_who_starts_over_can_mend_its_only_sponsor() -> None:
    """The sponsor meets a damaged row as it reads its state for the joiner, which still has the row."""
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
    "spoilt", [b"\0z", b"\0s", b"xs", b"\0o\xa7elemenu"], ids=["no type", "cut short", "no end", "another"]
)
def test_a_row_whose_key_is_damaged_is_mended_by_starting_over(spoilt: bytes) -> None:
    """It cannot be asked for.  Trying to do so stopped all repairs, or a row that never was passed for mended."""
    cluster, nodes = mesh(3)
    nodes[0].add("k", "element")
    cluster.until(cluster.equal, 20.0)
    node = nodes[1]
    node.store.checkpoint()
    wanted, rows = row_key("k", "element"), node.table.database("rows")
    key = next(key for key in rows if key.endswith(wanted))
    rows[key[: -len(wanted)] + b"k" + spoilt] = rows.pop(key)
    bucket = node.store.buckets.get("default")
    assert bucket is not None
    bucket.cache.clear()
    bucket.scan(b"", b"", 10, skip_damaged=True)
    assert node.store.buckets.damaged("default")
    cluster.until(lambda: node.engine.state == "starting_over", 60.0)
    cluster.until(lambda: node.engine.state == "member" and cluster.equal(), 60.0)
    assert node.live() == nodes[0].live() != []
