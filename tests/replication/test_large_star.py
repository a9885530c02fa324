"""The store in a star of 250 spokes, with default settings. With `-s`, it prints the costs for the sizing guide."""

from __future__ import annotations

import random

import pytest

from crdtsync.membership.records import MEMBER, MemberRecord
from crdtsync.replication.engine import Engine
from crdtsync.transport.wire import encode
from tests.replication.cluster import Cluster, Node
from tests.replication.test_star import ONE_WAY, absent, add_spoke

pytestmark = pytest.mark.long
SPOKES = 250


def formed_star() -> tuple[Cluster, list[Node]]:
    """The members are recorded in advance, since simulating each join on every node would take minutes."""
    cluster = Cluster()
    cluster.delay = ONE_WAY
    cluster.node("office").start()
    nodes = [cluster.nodes["office"], *(add_spoke(cluster, f"b{number}") for number in range(SPOKES - 1))]
    features = nodes[0].store.identity.features
    records = [
        MemberRecord(n.name, 1, MEMBER, n.config.listen, n.store.identity.start, features=features) for n in nodes
    ]
    for node in nodes:
        node.store.identity.publish(1)
        node.store.identity.put_members(records)
        node.engine = Engine(node.store, node.config, random.Random(node.name), cluster.now, cluster.wall_ms())
        node.add("s", node.name)
    nodes.append(add_spoke(cluster, "last"))
    cluster.run(5)
    return cluster, nodes


def line_bytes(cluster: Cluster, seconds: float) -> int:
    cluster.sent.clear()
    cluster.run(seconds)
    return sum(len(encode(message)) for *ends, message in cluster.sent if "b1" in ends)


def test_250_spokes_replicate_and_collect_within_the_default_limits() -> None:
    cluster, nodes = formed_star()
    assert len(nodes[-1].live()) == SPOKES and not absent(nodes[-1])
    nodes[1].remove("s", "office")
    pushed = line_bytes(cluster, 0.6)
    assert cluster.equal()
    confirmed = line_bytes(cluster, 25)
    assert all(len(node.rows()) == SPOKES - 1 for node in nodes)
    assert pushed + confirmed < 30_000
    print(f"On each line, one write costs {pushed:,} bytes for its push, and {confirmed:,} until it is stable.")
