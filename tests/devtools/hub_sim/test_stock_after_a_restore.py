"""Counts around a restore of the hub, as its simulator has found them."""

import pytest

from crdtsync.devtools.hub_sim.cluster import SimulatedCluster
from crdtsync.devtools.hub_sim.systems import Database, Network
from crdtsync.devtools.hub_sim.virtual import VirtualTime
from crdtsync.hub import parse, run
from crdtsync.hub.operations import actions, views

FILE = f"""
[entities.product.fields]
stock = "ledger"

[systems.erp]
type = "{Database.TYPE}"

[[flows]]
system = "erp"
entity = "product"
direction = "both"
resource = "products"
key = "sku"
"""


class Site:
    """A hub whose ERP has counted 50 of the product A."""

    def __init__(self, time, network):
        self.time, self.network, self.cluster = time, network, SimulatedCluster(time, ["a"])
        self.erp = network["erp"] = Database(network, "CREATE TABLE products (sku TEXT PRIMARY KEY, stock INTEGER)")
        with self.erp.transaction() as transaction:
            transaction.insert("products", {"sku": "A", "stock": 50})
        self.start(self.cluster.node("a"))

    def start(self, node):
        self.store = run(node, parse(FILE, self.network.folder / "hub.toml"), scheduler=self.time).pipeline.state
        self.ledger = node.map("product:A").ledger("stock")
        self.time.sleep(5)

    def restore(self, backup):
        self.cluster.kill("a")
        self.time.may_step = lambda task: True
        self.start(self.cluster.restore("a", backup))

    def count_unseen(self, level):
        self.time.may_step = lambda task: task.name != "stream/erp"
        with self.erp.transaction() as transaction:
            transaction.update("products", {"sku": "A"}, {"stock": level})

    def sell(self, id, at=None):
        self.ledger.post(id, -1, at=at)
        self.time.sleep(3)

    def level(self):
        return self.erp.rows("products")[0]["stock"]

    def conflicts(self):
        return list(views.conflict_log(self.store, status="open"))

    def resolve(self, conflict, side):
        actions.resolve(self.store, conflict["id"], side=side, by="anna", reason="Checked", wait=0)
        self.time.sleep(3)


@pytest.fixture
def site(tmp_path):
    time = VirtualTime()
    with Network(tmp_path, time.clock()) as network:
        site = Site(time, network)
        yield site
        site.cluster.kill("a")
        site.cluster.close()


def test_a_restored_hub_asks_about_a_count_that_it_has_not_read(site):
    site.sell("first")
    backup = site.cluster.backup("a")
    site.sell("second")
    site.count_unseen(800)
    site.sell("third")
    assert site.level() == 800
    site.restore(backup)
    (conflict,) = site.conflicts()
    assert conflict["sides"][0]["value"] == 800
    site.resolve(conflict, "erp")
    assert site.level() == 800


def test_the_answer_about_the_second_of_a_count_leaves_the_count_at_its_time(site):
    second = site.network.clock.time() // 1
    site.count_unseen(800)
    site.time.sleep(0.1)  # a sale that the hub has in the millisecond of the count is part of it
    site.sell("tied", at=second)
    site.time.may_step = lambda task: True
    site.sell("later")
    backup = site.cluster.backup("a")
    site.sell("forgotten")
    site.sell("forgotten too")
    site.restore(backup)
    tie, doubt = site.conflicts()
    site.resolve(tie, "later")
    assert site.ledger.value == 798
    assert [conflict["id"] for conflict in site.conflicts()] == [doubt["id"]]


def test_the_answer_about_the_second_of_a_count_keeps_a_movement_just_after_the_count(site):
    site.count_unseen(800)
    counted_at = site.erp.journal[-1].time
    site.sell("tied", at=counted_at // 1)
    site.sell("just after", at=counted_at + 5e-6)
    site.time.may_step = lambda task: True
    site.time.sleep(3)
    (tie,) = site.conflicts()
    site.resolve(tie, "later")
    assert site.ledger.value == 798
