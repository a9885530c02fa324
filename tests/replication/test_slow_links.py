"""The engine waits for as long as the transport reports that a link moves, and no longer."""

from __future__ import annotations

import pytest

from crdtsync.config import KIB
from tests.replication.cluster import Cluster, Node
from tests.replication.test_bulk import fill
from tests.replication.test_gossip import mesh

SETBACKS = ("peers_suspected", "transfer_timeouts", "pushes_lost", "clock_skew_warn")


def move(cluster: Cluster, nodes: list[Node], seconds: int) -> None:
    for _ in range(2 * seconds):
        cluster.run(0.5)
        for node in nodes:
            for link in node.links:
                node.engine.link_moved(link, cluster.now)
            cluster.settle(node)


@pytest.mark.parametrize("size", [100 * KIB, 600 * KIB], ids=["push", "pull"])
def test_a_slow_message_ends_neither_its_link_nor_its_transfer(size: int) -> None:
    cluster, nodes = mesh(2)
    cluster.rate = size / 20
    fill(nodes[0], "photos", size)
    move(cluster, nodes, 30)
    assert cluster.equal()
    assert not [name for node in nodes for name in SETBACKS if node.engine.ctx.counters[name]]


def test_a_link_that_stops_moving_is_closed() -> None:
    cluster, nodes = mesh(2)
    cluster.lose = lambda sender, receiver, message: True
    move(cluster, nodes, 10)
    assert all(node.engine.reachable() for node in nodes)
    cluster.until(lambda: not any(node.engine.reachable() for node in nodes), 10)


def test_the_steps_of_a_chunk_are_progress_unless_the_last_one_was_rejected() -> None:
    cluster, nodes = mesh(2)
    cluster.rate, transfers = 10 * KIB, nodes[1].engine.transfers
    cluster.cut("n0", "n1")
    fill(nodes[0], "photos", 600 * KIB)
    cluster.heal()
    cluster.until(lambda: "photos" in transfers.asked, 10)
    before = transfers.taken
    move(cluster, nodes, 1)
    assert transfers.taken > before
    before = transfers.taken
    transfers.abort_pull(transfers.asked["photos"], "busy")
    move(cluster, nodes, 1)
    assert transfers.taken == before
