"""Orders, shipments and stock around a restore of the hub or a takeover, as the hub's simulator has found them."""

import pytest

from crdtsync.devtools.hub_sim.cluster import SimulatedCluster
from crdtsync.devtools.hub_sim.scenarios.shop import catalogue, orders_file, stock
from crdtsync.devtools.hub_sim.scenarios.shop.base import hub_file
from crdtsync.devtools.hub_sim.systems import Database, Network
from crdtsync.devtools.hub_sim.systems.shop import Shop
from crdtsync.devtools.hub_sim.world import World
from crdtsync.hub import parse, run
from crdtsync.hub.operations import actions, views
from crdtsync.hub.store import state
from tests.devtools.hub_sim.test_stored_plans import assert_passes, load
from tests.hub.losses.site import execute

pytestmark = pytest.mark.long

ORDERS = orders_file.FLOWS % {"shops": ["woo"]}
STOCK = stock.FLOWS % {"direction": "in", "unexplained": "correct", "dates": ""}


class Business:
    """An ERP, and a shop that has the products A and B and sends no webhooks."""

    def __init__(self, world, network):
        self.world, self.time, self.network = world, world.time, network
        self.shop = network["woo"] = Shop(network, world.random, world.later)
        self.site = self.shop.site
        for sku in "AB":
            self.site.add_product(sku, sku, "1", 50)

    def start(self, schema, flows, nodes="a"):
        self.erp = self.network["erp"] = Database(self.network, schema)
        self.cluster = SimulatedCluster(self.time, list(nodes))
        text = "[hub]\nfailover_after = 3\n" + hub_file(flows, list(nodes), ["woo"])
        self._config = lambda: parse(text, self.network.folder / "hub.toml")
        self.hubs = {name: run(self.cluster.node(name), self._config(), scheduler=self.time) for name in nodes}
        self.time.sleep(3)

    def hold(self, *tasks):
        self.time.may_step = lambda task: not task.name.startswith(tasks)

    def restore(self, backup):
        self.cluster.kill("a")
        run(self.cluster.restore("a", backup), self._config(), scheduler=self.time)

    def until(self, condition):
        assert self.time.run_until(condition, 20, every=0.01)

    def skus(self):
        return [row["sku"] for row in self.erp.rows("order_lines")]


@pytest.fixture
def business(tmp_path):
    world = World(0)
    with Network(tmp_path, world.clock) as network:
        business = Business(world, network)
        yield business
        business.cluster.close()


@pytest.mark.parametrize("read_later", ["poll/woo", "stream/erp"])
def test_a_line_that_is_removed_in_the_second_of_a_forgotten_insert_leaves_the_erp(business, read_later):
    """The backup has the line, but not its delivery."""
    business.start(orders_file.SCHEMA, ORDERS)
    business.hold("writer/erp", "out/erp", "identity/")
    order = business.site.sell({"A": 1, "B": 1})
    business.time.sleep(3.1 - business.world.clock.time() % 1)
    backup = business.cluster.backup("a")
    business.hold("stream/erp", "identity/")
    business.until(business.skus)
    business.site.edit_order(order, {"B": 0})
    assert business.site.shop.posts["order"][order].modified == business.erp.journal[-1].time // 1

    business.restore(backup)
    business.hold(read_later)
    business.time.sleep(1)
    business.hold()
    business.until(lambda: business.skus() == ["A"])


@pytest.mark.parametrize("log", ["is still there", "was acknowledged"])
def test_a_restored_hub_does_not_send_a_tracking_number_that_has_been_replaced(business, log):
    business.start(orders_file.SCHEMA, ORDERS)
    order = business.site.sell({"A": 1})
    business.until(business.skus)
    business.hold("out/woo", "identity/")  # the latter would leave a mark, which shows a restore
    execute(business.erp, "INSERT INTO shipments VALUES (1, 1, 'Post', 'First')")
    execute(business.erp, "INSERT INTO shipment_lines VALUES (1, 1, 1, 1)")
    business.time.sleep(2)
    backup, slots = business.cluster.backup("a"), dict(business.erp.lineage.slots)
    business.hold("identity/")
    business.until(business.site.shipments)
    execute(business.erp, "UPDATE shipments SET tracking_number = 'Second'")
    business.time.sleep(3)
    notes = business.site.notes(order, everything=True)
    assert sum("Tracking number" in note for note in notes) == 2

    business.restore(backup)
    if log == "is still there":
        business.erp.lineage.slots.update(slots)
    business.hold("stream/erp")
    business.time.sleep(2)
    business.hold()
    business.time.sleep(5)
    assert business.site.notes(order, everything=True) == notes


@pytest.mark.parametrize(
    ("known", "seen_by_failing_node", "seen_by_successor"),
    [
        ([], [3], [0]),
        ([3], [2], [0]),
        ([], [3, 0], []),
        ([3], [0], [2]),
    ],
)
def test_an_order_counts_as_the_successor_has_read_it(business, known, seen_by_failing_node, seen_by_successor):
    """The lists have the units that the order has, one after the other.  0 stands for its cancellation."""
    business.start(stock.SCHEMA, STOCK, nodes="abc")
    execute(business.erp, "INSERT INTO products VALUES ('A', 'A', 50)")
    business.time.sleep(2)
    site, orders, hubs = business.site, [], business.hubs

    def level(node):
        return business.cluster.node(node).map("product:A").ledger("stock").value

    def change(units):
        if not orders:
            orders.append(site.sell({"A": units}))
        elif not units:
            site.cancel(orders[0])
        else:
            site.shop.posts["order"][orders[0]].status = "processing"
            site.edit_order(orders[0], {"A": units})

    for units in known:
        change(units)
        business.until(lambda: level("b") == 47)
        business.time.sleep(1)
    business.cluster.partition("a")
    for units in seen_by_failing_node:
        change(units)
        business.until(lambda units=units: level("a") == 50 - units)
        business.time.sleep(1 - business.world.clock.time() % 1)  # a change in a later second is a movement of its own
    business.hold("poll/woo")
    business.until(lambda: hubs["b"].roles)
    for units in seen_by_successor:
        change(units)
    business.hold()
    business.time.sleep(3)
    business.cluster.heal()
    business.time.sleep(5)
    assert level("a") == level("b") == 50 - [*seen_by_failing_node, *seen_by_successor][-1]
    assert not list(hubs["a"].pipeline.state.rows.items(state.CONTESTED))


@pytest.mark.parametrize("is_added_later", [False, True])
def test_a_line_that_only_the_failed_node_has_seen_does_not_count_once_it_is_removed(business, is_added_later):
    business.start(stock.SCHEMA, STOCK, nodes="abc")
    execute(business.erp, "INSERT INTO products VALUES ('A', 'A', 50), ('B', 'B', 50)")
    business.time.sleep(2)
    site = business.site

    def levels(node):
        return [business.cluster.node(node).map(f"product:{sku}").ledger("stock").value for sku in "AB"]

    if is_added_later:
        order = site.sell({"A": 1})
        business.time.sleep(3)
        business.cluster.partition("a")
        site.edit_order(order, {"B": 2})
    else:
        business.cluster.partition("a")
        order = site.sell({"A": 1, "B": 2})
    business.until(lambda: levels("a") == [49, 48])
    business.hold("poll/woo")
    business.until(lambda: business.hubs["b"].roles)
    site.edit_order(order, {"B": 0})
    business.hold()
    business.time.sleep(3)
    business.cluster.heal()
    business.time.sleep(20)
    assert levels("a") == levels("b") == [site.products()[sku]["stock"] for sku in "AB"] == [49, 50]
    assert not list(views.conflict_log(business.hubs["a"].pipeline.state, status="open"))


def test_a_shipment_with_the_id_of_one_that_the_erp_has_lost_is_another_shipment(business):
    def ship(carrier, line):
        with business.erp.transaction() as transaction:
            row = transaction.insert("shipments", {"order_id": line["order_id"], "carrier": carrier})
            transaction.insert("shipment_lines", {"shipment_id": row["id"], "line_id": line["id"], "quantity": 1})
        business.time.sleep(5)
        return row["id"]

    business.start(orders_file.SCHEMA, ORDERS)
    business.site.sell({"A": 1, "B": 1})
    business.until(lambda: len(business.skus()) == 2)
    backup, lines, store = business.erp.back_up(), business.erp.rows("order_lines"), business.hubs["a"].pipeline.state
    id = ship("Lost", lines[0])
    business.erp.restore(backup)
    business.until(lambda: views.questions(store))
    actions.resolve(store, views.questions(store)[0]["id"], side="hub", by="ada", reason="It has shipped", wait=0)
    business.time.sleep(10)
    assert ship("New", lines[1]) == id
    assert {each["carrier"]: each["lines"] for each in business.site.shipments()} == {"Lost": {"A": 1}, "New": {"B": 1}}


def test_an_order_that_the_erp_has_lost_returns_together_with_its_lines():
    assert_passes(load("order-returns-without-its-lines"))


def test_an_order_brings_the_lines_that_were_refused_while_it_was_missing():
    assert_passes(load("lines-are-refused-before-their-order-returns"))


def test_the_hubs_change_of_a_sku_does_not_make_an_unread_edit_the_later_one(business):
    business.start(catalogue.SCHEMA, catalogue.FLOWS)
    business.hold("poll/woo", "verif")
    business.site.edit("A", title="Earlier")
    business.time.sleep(3)
    business.hold("poll/woo", "verif", "out/woo", "writer/woo")
    execute(business.erp, "UPDATE products SET sku = 'C', name = 'Later' WHERE sku = 'A'")
    business.time.sleep(3)
    business.hold("poll/woo", "verif")
    business.until(lambda: "C" in business.site.products())
    business.hold()
    business.time.sleep(5)
    assert business.site.products()["C"]["title"] == "Later"
