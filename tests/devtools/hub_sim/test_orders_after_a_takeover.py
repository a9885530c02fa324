"""A node dies between noting an order's creation and sending it, and the ERP loses its log."""

import pytest

from crdtsync.devtools.hub_sim.cluster import SimulatedCluster
from crdtsync.devtools.hub_sim.scenarios.shop.base import hub_file
from crdtsync.devtools.hub_sim.scenarios.shop.orders_file import FLOWS, SCHEMA
from crdtsync.devtools.hub_sim.systems import Database, Network
from crdtsync.devtools.hub_sim.systems.shop import Shop
from crdtsync.devtools.hub_sim.world import World
from crdtsync.hub import parse, run
from crdtsync.hub.operations import actions, views
from crdtsync.hub.recovery.open_gaps import open_gap

NODES = ["a", "b", "c"]


@pytest.mark.long
def test_an_order_arrives_whole_if_the_node_returns_between_the_comparisons_of_orders_and_lines(tmp_path):
    world = World(0)
    time, text = world.time, "[hub]\nfailover_after = 1\n" + hub_file(FLOWS % {"shops": ["woo"]}, NODES, ["woo"])

    def are_only_orders_compared():
        return open_gap(store, "erp.order_line.order_lines") and not open_gap(store, "erp.order.orders")

    with SimulatedCluster(time, NODES) as cluster, Network(tmp_path, world.clock) as network:
        erp = network["erp"] = Database(network, SCHEMA)
        shop = network["woo"] = Shop(network, world.random, world.later)
        shop.site.add_product("A", "A", "1", 50)
        shop.site.sell({"A": 1})
        hubs = {name: run(cluster.node(name), parse(text, tmp_path / "hub.toml"), scheduler=time) for name in NODES}
        store = hubs["b"].pipeline.state
        assert time.run_until(lambda: erp.rows("orders"), 20, every=0.1)
        time.sleep(2)

        time.may_step = lambda task: not task.name.startswith("writer/")
        shop.site.sell({"A": 2})
        time.sleep(3)
        cluster.partition(["a"])  # so the other nodes have the order, and lack the notes
        time.may_step = lambda task: True
        time.sleep(0.3)
        cluster.kill("a")
        cluster.heal()
        assert len(erp.rows("orders")) == 1
        erp.lose_log()

        time.may_step = lambda task: not (task.name == "verify/erp" and are_only_orders_compared())
        assert time.run_until(are_only_orders_compared, 20, every=0.1)
        cluster.start("a")
        assert time.run_until(cluster.is_converged, 10, every=0.1)
        time.may_step = lambda task: True
        assert time.run_until(lambda: views.questions(store), 20, every=0.1)
        (question,) = views.questions(store)
        assert question["held"] == {"order": 1, "order_line": 1}
        actions.resolve(store, question["id"], side="woo", by="anna", reason="Checked", wait=0)
        assert time.run_until(lambda: len(erp.rows("orders")) == 2, 20, every=0.01)
        assert [line["quantity"] for line in erp.rows("order_lines")] == [1, 2]
        assert not list(views.conflict_log(store, status="open"))
