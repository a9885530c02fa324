"""A fold waits for the replicas that may still have a movement."""

import time

import pytest

from tests.system.integration.waiting import until


@pytest.mark.parametrize("away", ["member", "edge", "edge of another member"])
def test_a_fold_drops_no_sale_of_a_node_that_is_away(crdtsync_cluster, away):
    cluster = crdtsync_cluster(1 if away == "edge" else 2, heartbeat_interval=0.05, collect_interval=0.05)
    till = cluster[1] if away == "member" else cluster.add_edge()
    home = next(node for node in cluster if away != "edge of another member" or not node.status()["edges"]["nodes"])
    stock = home.ledger("jam")
    stock.count(100)
    stock.post("early", -10)
    cluster.wait_converged()

    def ids_after_a_fold():
        stock.fold(time.time(), keep=0)
        return [entry["id"] for entry in stock.entries[1:]]

    until(lambda: not ids_after_a_fold(), 30)
    cluster.partition(till)
    till.ledger("jam").post("till", -3)
    stock.post("web", -1)
    assert ids_after_a_fold() == ["web"]
    till.ledger("jam").fold(time.time(), keep=0)
    assert "till" in [entry.get("id") for entry in till.ledger("jam").entries]
    cluster.heal()
    cluster.wait_converged(30)
    until(lambda: not ids_after_a_fold(), 30)
    assert [node.get("jam") for node in (home, till)] == [86, 86]
