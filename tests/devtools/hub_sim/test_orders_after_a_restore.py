"""An order around a restore of the hub, as its simulator has found it."""

import pytest

from crdtsync.devtools.hub_sim.cluster import SimulatedCluster
from crdtsync.devtools.hub_sim.scenarios.shop.base import hub_file
from crdtsync.devtools.hub_sim.scenarios.shop.orders_file import FLOWS, SCHEMA
from crdtsync.devtools.hub_sim.systems import Database, Network
from crdtsync.devtools.hub_sim.systems.shop import Shop
from crdtsync.devtools.hub_sim.world import World
from crdtsync.hub import parse, run
from crdtsync.hub.operations import actions, views
from tests.lengths import first_few


def choose_the_shop(time, hub):
    """The ERP's row may have been edited there, so the hub asks."""
    store = hub.pipeline.state
    assert time.run_until(lambda: views.incident(store) or any(views.conflict_log(store, status="open")), 20, every=0.1)
    question = views.incident(store) or next(views.conflict_log(store, status="open"))
    actions.resolve(store, question["id"], side="woo", by="anna", reason="Checked")


@pytest.mark.parametrize("change", first_few(["cancellation", "removal"]))
def test_a_change_in_the_second_of_the_orders_insert_reaches_the_erp(tmp_path, change):
    """The shop dates it at the start of that second, and so before the insert that the hub has forgotten."""
    world = World(0)
    time, text = world.time, hub_file(FLOWS % {"shops": ["woo"]}, ["a"], ["woo"])
    cluster = SimulatedCluster(time, ["a"])

    def start(node):
        return run(node, parse(text, tmp_path / "hub.toml"), scheduler=time)

    def until_skus(*skus):
        assert time.run_until(lambda: tuple(row["sku"] for row in erp.rows("order_lines")) == skus, 20, every=0.01)

    with Network(tmp_path, world.clock) as network:
        erp = network["erp"] = Database(network, SCHEMA)
        shop = network["woo"] = Shop(network, world.random, world.later)
        for sku in "ABC":
            shop.site.add_product(sku, sku, "1", 50)
        start(cluster.node("a"))
        time.sleep(3)
        backup = cluster.backup("a")
        shop.site.sell({"A": 1})
        time.sleep(3)
        if change == "cancellation":  # so late that the hub does not notice its restore
            backup = cluster.backup("a")
        time.may_step = lambda task: task.name != "stream/erp"  # so the log keeps the hub's inserts
        order = shop.site.sell({"B": 1, "C": 1})
        until_skus("A", "B", "C")
        if change == "removal":
            shop.site.edit_order(order, {"C": 0})
        else:
            shop.site.cancel(order)
        assert shop.site.shop.posts["order"][order].modified == erp.journal[-1].time // 1

        cluster.kill("a")
        time.may_step = lambda task: True
        hub = start(cluster.restore("a", backup))
        if change == "removal":
            until_skus("A", "B")
        else:
            choose_the_shop(time, hub)
            assert time.run_until(lambda: erp.rows("orders")[1]["status"] == "cancelled", 20, every=0.1)
        cluster.kill("a")
    cluster.close()


def test_a_cancellation_in_the_second_of_the_backup_reaches_the_erp(tmp_path):
    """The restored hub finds its insert only in the row."""
    world = World(0)
    time, text = world.time, "[hub]\nfailover_after = 1\n" + hub_file(FLOWS % {"shops": ["woo"]}, ["a"], ["woo"])
    cluster = SimulatedCluster(time, ["a"])
    with Network(tmp_path, world.clock) as network:
        erp = network["erp"] = Database(network, SCHEMA)
        shop = network["woo"] = Shop(network, world.random, world.later)
        shop.site.add_product("A", "A", "1", 50)
        run(cluster.node("a"), parse(text, tmp_path / "hub.toml"), scheduler=time)
        time.sleep(3.6 - world.clock.time() % 1)
        backup, second = cluster.backup("a"), shop.site.shop.now()
        order = shop.site.sell({"A": 1})
        assert time.run_until(lambda: erp.rows("orders"), 20, every=0.01)
        shop.go_down()
        time.sleep(3)
        shop.site.shop.now = lambda: second  # as if the staff had been quicker than the poll
        shop.site.cancel(order)

        cluster.kill("a")
        shop.come_up()
        hub = run(cluster.restore("a", backup), parse(text, tmp_path / "hub.toml"), scheduler=time)
        choose_the_shop(time, hub)
        assert time.run_until(lambda: erp.rows("orders")[0]["status"] == "cancelled", 20, every=0.1)
        cluster.kill("a")
    cluster.close()


@pytest.mark.parametrize("first", ["erp", "woo"])
@pytest.mark.long
def test_a_customer_whose_copies_are_read_before_the_account_stays_one_record(tmp_path, first):
    """The ERP's row has the key that the hub took from the outlet's account, and the other shop has a copy."""
    world, shops = World(0), ["woo", "outlet"]
    time, text = world.time, hub_file(FLOWS % {"shops": shops}, ["a"], shops)
    with SimulatedCluster(time, ["a"]) as cluster, Network(tmp_path, world.clock) as network:
        erp = network["erp"] = Database(network, SCHEMA)
        for name in shops:
            network[name] = Shop(network, world.random, world.later)
        run(cluster.node("a"), parse(text, tmp_path / "hub.toml"), scheduler=time)
        time.sleep(3)
        backup = cluster.backup("a")
        time.may_step = lambda task: task.name != "stream/erp"  # so the log keeps the hub's insert
        network["outlet"].site.add_customer("ada@shop.example", "Ada", "Lovelace")
        assert time.run_until(lambda: erp.rows("customers") and network["woo"].site.customers(), 20, every=0.1)

        node = cluster.restore("a", backup)
        run(node, parse(text, tmp_path / "hub.toml"), scheduler=time)
        for held in ({"erp", *shops} - {first}, {"outlet"}, set()):
            time.may_step = lambda task, held=held: task.name.rpartition("/")[2] not in held
            time.sleep(2 if first == "woo" or len(held) < 2 else 0.1)
        time.sleep(3)
        assert len(list(node.keys("customer:"))) == len(erp.rows("customers")) == 1


@pytest.mark.long
@pytest.mark.parametrize("first", ["erp", "woo"])
@pytest.mark.parametrize("trace", ["echo of an insert", "echo of an update", "row"])
def test_an_order_that_verification_finds_before_the_poll_beats_the_hubs_forgotten_copy(tmp_path, trace, first):
    """The order is from the lost time, and has changed in the shop since the hub last wrote it to the ERP."""
    world = World(0)
    time, text = world.time, hub_file(FLOWS % {"shops": ["woo"]}, ["a"], ["woo"])
    with SimulatedCluster(time, ["a"]) as cluster, Network(tmp_path, world.clock) as network:
        erp = network["erp"] = Database(network, SCHEMA)
        shop = network["woo"] = Shop(network, world.random, world.later)
        shop.site.add_product("A", "A", "1", 50)
        run(cluster.node("a"), parse(text, tmp_path / "hub.toml"), scheduler=time)
        time.sleep(3)
        backup = cluster.backup("a")
        shop.site.sell({"A": 1})
        time.sleep(3)
        time.may_step = lambda task: task.name != "stream/erp" or trace == "row"  # so the log keeps the hub's writes
        order = shop.site.sell({"A": 2})
        time.sleep(3)
        if trace == "echo of an update":
            shop.site.refund(order, {"A": 1})
            time.sleep(3)
            assert erp.rows("orders")[1]["payment"] == "partially_refunded"
        cluster.kill("a")
        shop.site.refund(order, {"A": 1 if trace == "echo of an update" else 2})

        shop.poll_lag = 60  # a list by time lacks the latest changes
        hub = run(cluster.restore("a", backup), parse(text, tmp_path / "hub.toml"), scheduler=time)
        for held in ({"erp", "woo"} - {first}, set()):
            time.may_step = lambda task, held=held: task.name.rpartition("/")[2] not in held
            time.sleep(4)
        choose_the_shop(time, hub)
        assert time.run_until(lambda: erp.rows("orders")[1]["payment"] == "refunded", 20, every=0.1)


@pytest.mark.long
@pytest.mark.parametrize("trace", ["echo", "row"])
def test_a_refund_in_the_second_of_the_backup_beats_the_update_that_the_hub_has_forgotten(tmp_path, trace):
    world = World(0)
    time, text = world.time, "[hub]\nfailover_after = 1\n" + hub_file(FLOWS % {"shops": ["woo"]}, ["a"], ["woo"])
    with SimulatedCluster(time, ["a"]) as cluster, Network(tmp_path, world.clock) as network:
        erp = network["erp"] = Database(network, SCHEMA)
        shop = network["woo"] = Shop(network, world.random, world.later)
        shop.site.add_product("A", "A", "1", 50)
        run(cluster.node("a"), parse(text, tmp_path / "hub.toml"), scheduler=time)
        time.sleep(3)
        order = shop.site.sell({"A": 2})
        time.sleep(3.6 - world.clock.time() % 1)
        backup, second = cluster.backup("a"), shop.site.shop.now()
        now = shop.site.shop.now
        time.may_step = lambda task: task.name != "stream/erp" or trace == "row"
        shop.site.refund(order, {"A": 1})
        assert time.run_until(lambda: erp.rows("orders")[0]["payment"] == "partially_refunded", 20, every=0.01)
        shop.go_down()
        time.sleep(3)
        shop.site.shop.now = lambda: second  # as if the staff had been quicker than the poll
        shop.site.refund(order, {"A": 1})
        shop.site.shop.now = now
        cluster.kill("a")
        shop.come_up()
        time.may_step = lambda task: True
        hub = run(cluster.restore("a", backup), parse(text, tmp_path / "hub.toml"), scheduler=time)
        choose_the_shop(time, hub)
        assert time.run_until(lambda: erp.rows("orders")[0]["payment"] == "refunded", 20, every=0.1)
