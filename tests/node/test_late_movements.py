"""A movement counts once, however long its node was away."""

import time

import pytest

from tests.system.integration.waiting import until

DAY = 86_400


@pytest.mark.parametrize("away", ["member", "edge", "edge without a lease"])
def test_the_sales_of_a_node_that_was_away_count_once(crdtsync_cluster, away):
    cluster = crdtsync_cluster(2 if away == "member" else 1, heartbeat_interval=0.05, collect_interval=0.05)
    home, now = cluster[0], time.time()
    till = cluster[1] if away == "member" else cluster.add_edge(**({} if away == "edge" else {"lease": 0}))
    stock = home.ledger("jam")
    stock.count(100, at=now - 90 * DAY)
    stock.post("counted", -7, at=now - 91 * DAY)
    stock.post("early", -10, at=now - 40 * DAY)
    cluster.wait_converged()
    cluster.partition(till)
    till.ledger("jam").post("till", -3, at=now - 50 * DAY)
    till.ledger("jam").post("both", -1)
    stock.post("both", -1, at=now - 60 * DAY)
    for node in home, till:
        node.ledger("jam").fold(now, keep=0)
    cluster.heal()
    until(lambda: [node.get("jam") for node in (home, till)] == [86, 86], 30)
    cluster.wait_converged(30)
    assert [entry["id"] for entry in till.ledger("jam").entries[1:]] == ["both", "early", "till"]


def test_the_sale_of_an_evicted_node_counts_once(open_node):
    home, now = open_node("a", listen="127.0.0.1:0"), time.time()
    till = open_node("b", name="b", listen="127.0.0.1:0", join=[home.address])
    stock = home.ledger("jam")
    stock.count(100, at=now - 90 * DAY)
    until(lambda: till.get("jam") == 100 and till.status()["state"] == "member", 30)
    till.close()
    with open_node("b") as till:
        till.ledger("jam").post("till", -3, at=now - 50 * DAY)
        till.ledger("jam").post("both", -1)
    until(lambda: home.status()["reachable"] == [], 30)
    home.evict("b", force=True)
    stock.post("both", -1, at=now - 40 * DAY)
    stock.post("web", -10, at=now - 40 * DAY)
    stock.fold(now)
    till = open_node("b", listen="127.0.0.1:0", join=[home.address])
    until(lambda: [node.get("jam") for node in (home, till)] == [86, 86], 30)
