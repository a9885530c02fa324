"""A count that the hub has overwritten unseen is still in the log when the hub is restored."""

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


def test_a_restored_hub_asks_about_a_count_that_it_has_overwritten(tmp_path):
    time = VirtualTime()
    cluster = SimulatedCluster(time, ["a"])

    def start(node):
        return run(node, parse(FILE, tmp_path / "hub.toml"), scheduler=time)

    def until_level(level):
        assert time.run_until(lambda: erp.rows("products")[0]["stock"] == level, 20, every=0.1), erp.rows("products")

    def sell(id):
        cluster.node("a").map("product:A").ledger("stock").post(id, -1)

    with Network(tmp_path, time.clock()) as network:
        erp = network["erp"] = Database(network, "CREATE TABLE products (sku TEXT PRIMARY KEY, stock INTEGER)")
        with erp.transaction() as transaction:
            transaction.insert("products", {"sku": "A", "stock": 50})
        start(cluster.node("a"))
        time.sleep(2)
        sell("first")
        time.sleep(2)
        backup = cluster.backup("a")
        sell("second")
        time.sleep(3)
        time.may_step = lambda task: task.name != "stream/erp"
        with erp.transaction() as transaction:
            transaction.update("products", {"sku": "A"}, {"stock": 800})
        sell("third")
        until_level(47)

        cluster.kill("a")
        time.may_step = lambda task: True
        store = start(cluster.restore("a", backup)).pipeline.state
        time.sleep(5)
        (conflict,) = views.conflict_log(store, status="open")
        assert conflict["sides"][0]["value"] == 800
        actions.resolve(store, conflict["id"], side="erp", by="anna", reason="Counted", wait=0)
        until_level(800)
        cluster.kill("a")
    cluster.close()
