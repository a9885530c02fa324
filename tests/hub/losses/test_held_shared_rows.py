"""Two databases go by the rule of a restored hub although a shop or a feed shares their table, or it has stock."""

import pytest

from crdtsync.devtools.hub_sim.systems import Network
from crdtsync.devtools.hub_sim.systems.shop import Shop
from crdtsync.devtools.hub_sim.world import World
from crdtsync.hub.operations import actions
from tests.hub.losses.site import Site, execute, flow, rows

pytestmark = pytest.mark.long

SCHEMA = "CREATE TABLE items (sku TEXT PRIMARY KEY, title TEXT, sold INTEGER, stock INTEGER)"
FIELDS = '[entities.items.fields]\ntitle = "lww"\nsold = { merge = "sum", type = "integer" }\n'
WOO = f"[systems.woo]\n{Shop.SETTINGS}poll_interval = 1\noverlap = 2\nsweep_interval = 2\n"
PRODUCTS = """
[[flows]]
system = 'woo'
entity = "items"
direction = "both"
resource = "products"
map = { title = "name"%s }
"""
ORDERS = """
[[flows]]
system = 'woo'
entity = "items"
direction = "in"
resource = "orders"
movements = "stock"
"""
LAMP, DESK = ("1", "Lamp", 100, 10), ("2", "Desk", 100, 20)


class Business:
    """Runs a hub between two databases and the `others`, and has a backup of it."""

    def __init__(self, world, network, others):
        self.site, self.shop, self.has_stock = Site(world.time, network), None, "stock" in others
        self.both = self.erp, self.branch = [self.site.database(name, SCHEMA) for name in ("erp", "branch")]
        self._flows = "".join(flow(name, extra='key = "sku"') for name in ("erp", "branch"))
        self._entities = FIELDS + f'stock = "{"ledger" if self.has_stock else "lww"}"\n'
        if "feed" in others:
            self.feed = self.site.broker("feed")
            self._flows += flow("feed", "in", 'key = "sku"')
        if "shop" in others:
            network["woo"] = Shop(network, world.random, world.later)
            self.shop = network["woo"].site
            self._entities += WOO
            self._flows += PRODUCTS % ', stock = "stock_quantity"' + ORDERS if self.has_stock else PRODUCTS % ""
        execute(self.erp, f"INSERT INTO items VALUES {LAMP}, {DESK}")
        self.start()
        self.agree_on(LAMP, DESK)
        self.back_up()

    def start(self):
        self.site.start(self._flows, entities=self._entities)

    def back_up(self):
        self._backup, self._slots = self.site.cluster.backup("a"), [dict(each.lineage.slots) for each in self.both]

    def restore_hub(self, *old_logs):
        """The databases `old_logs` still have their logs from the time of the backup."""
        self.site.hubs.clear()
        self.site.cluster.restore("a", self._backup)
        for database in old_logs:
            database.lineage.slots |= self._slots[self.both.index(database)]
        self.start()

    def has(self, *expected):
        if self.shop:
            titles = sorted((sku, each["title"]) for sku, each in self.shop.products().items())
            if titles != [row[:2] for row in expected]:
                return False
        return rows(self.erp) == rows(self.branch) == list(expected)

    def agree_on(self, *expected):
        self.site.until(lambda: self.has(*expected) and not self.site.status(), 90)
        self.site.wait(5)
        assert self.has(*expected) and not self.site.status()

    def confirm_levels(self):
        """A level that differs from the backup's may be a count, and has a question of its own."""
        self.site.wait(20)
        for each in self.site.conflicts():
            assert (self.has_stock, each["kind"]) == (True, "unexplained")
        while questions := self.site.conflicts():
            side = questions[0]["sides"][0]["system"]
            actions.resolve(self.site.store, questions[0]["id"], side=side, by="test", reason="Checked.")
            self.site.wait(3)


@pytest.fixture(params=["feed", "shop", "stock", "shop and stock"])
def business(request, tmp_path):
    world = World(0)
    with Network(tmp_path, world.clock) as network:
        business = Business(world, network, request.param)
        yield business
        business.site.close()


def written(business):
    return [len(each.journal) for each in business.both]


def test_swapped_keys_stay_swapped(business):
    for old, new in (1, 9), (2, 1), (9, 2):
        execute(business.branch, f"UPDATE items SET sku = '{new}' WHERE sku = '{old}'")
    swapped = ("1", *DESK[1:]), ("2", *LAMP[1:])
    business.agree_on(*swapped)
    before = written(business)
    business.branch.go_down()  # so its log, which alone has the swap, comes last
    business.restore_hub(business.branch)
    business.site.wait(90)
    business.branch.come_up()
    business.confirm_levels()
    business.agree_on(*swapped)
    assert written(business) == before


def test_a_repeated_change_of_a_counter_is_not_counted_twice(business):
    site = business.site
    site.stop()
    for database in business.both:
        execute(database, "UPDATE items SET sold = 60 WHERE sku = '1'")
    business.start()
    site.answer("once")
    business.agree_on(("1", "Lamp", 60, 10), DESK)
    before = written(business)
    business.restore_hub(*business.both)
    site.wait(20)
    assert written(business) == before
    assert site.question()["held"] == {"items": 1}
    site.answer("erp")
    business.agree_on(("1", "Lamp", 60, 10), DESK)


@pytest.mark.parametrize("old_log", ["erp", "branch"])
def test_a_deleted_row_stays_deleted(business, old_log):
    execute(business.branch, "DELETE FROM items WHERE sku = '1'")
    business.agree_on(DESK)
    before = written(business)
    business.restore_hub(getattr(business, old_log))
    business.agree_on(DESK)
    assert written(business) == before
    assert not business.site.record("1")


def test_a_row_that_differs_is_held_while_the_others_are_synced(business):
    site = business.site
    site.stop()
    execute(business.erp, "UPDATE items SET title = 'Torch' WHERE sku = '1'")
    business.start()
    business.agree_on(("1", "Torch", 100, 10), DESK)
    site.stop()
    execute(business.branch, "UPDATE items SET title = 'Lamp' WHERE sku = '1'")
    business.restore_hub(*business.both)
    assert site.question()["held"] == {"items": 1}
    execute(business.erp, "UPDATE items SET title = 'Table', stock = 7 WHERE sku = '2'")
    site.until(lambda: rows(business.branch) == [LAMP, ("2", "Table", 100, 7)])
    assert rows(business.erp)[0][1] == "Torch"
    site.answer("branch")
    business.agree_on(LAMP, ("2", "Table", 100, 7))


def test_a_row_that_is_newer_than_the_backup_is_adopted_with_its_level(business):
    rug = ("3", "Rug", 100, 30)
    execute(business.erp, f"INSERT INTO items VALUES {rug}")
    business.agree_on(LAMP, DESK, rug)
    before = written(business)
    business.restore_hub()
    business.agree_on(LAMP, DESK, rug)
    assert written(business) == before
    assert business.site.record("3") == {"title": "Rug", "sold": 100, "stock": 30}


@pytest.mark.parametrize("business", ["shop and stock"], indirect=True)
def test_each_sale_counts_once_although_its_row_is_held(business):
    site = business.site
    business.shop.sell({"1": 1, "2": 2})
    business.agree_on(("1", "Lamp", 100, 9), ("2", "Desk", 100, 18))
    site.stop()
    execute(business.erp, "UPDATE items SET title = 'Torch' WHERE sku = '1'")
    business.restore_hub()
    assert site.question()["held"] == {"items": 1}
    business.shop.sell({"1": 3, "2": 3})
    site.until(lambda: rows(business.branch) == [("1", "Lamp", 100, 9), ("2", "Desk", 100, 15)])
    site.answer("erp")
    business.agree_on(("1", "Torch", 100, 6), ("2", "Desk", 100, 15))
    assert {sku: each["stock"] for sku, each in business.shop.products().items()} == {"1": 6, "2": 15}


@pytest.mark.parametrize("business", ["shop"], indirect=True)
@pytest.mark.parametrize(("side", "title"), [("woo", "Torch"), ("erp", "Lamp")])
def test_a_value_that_only_the_shop_has_is_held(business, side, title):
    """It may be an edit there, or a forgotten delivery that the databases have taken back."""
    execute(business.erp, "UPDATE items SET title = 'Torch' WHERE sku = '1'")
    business.agree_on(("1", "Torch", 100, 10), DESK)
    business.site.stop()
    for database in business.both:
        execute(database, "UPDATE items SET title = 'Lamp' WHERE sku = '1'")
    business.restore_hub()
    assert business.site.question()["held"] == {"items": 1}
    assert rows(business.erp) == rows(business.branch) == [LAMP, DESK]
    business.site.answer(side)
    business.agree_on(("1", title, 100, 10), DESK)


@pytest.mark.parametrize("business", ["shop"], indirect=True)
@pytest.mark.parametrize("is_delivered", [True, False])
def test_the_rows_follow_a_change_of_key_in_the_shop(business, is_delivered):
    moved = ("2", "Table", 100, 20), ("3", *LAMP[1:])
    execute(business.erp, "UPDATE items SET title = 'Table' WHERE sku = '2'")
    business.agree_on(LAMP, moved[0])
    business.shop.rename("1", "3")
    if is_delivered:
        business.agree_on(*moved)
    business.restore_hub()
    business.agree_on(*moved)


@pytest.mark.parametrize("business", ["feed"], indirect=True)
@pytest.mark.parametrize(("editor", "key"), [("erp", "3"), ("branch", "1")])
def test_a_change_of_key_from_before_the_backup_reaches_no_held_row(business, editor, key):
    site = business.site
    business.branch.go_down()
    execute(business.erp, "UPDATE items SET sku = '3' WHERE sku = '1'")
    site.until(lambda: site.record("3"))
    business.back_up()
    business.feed.send(sku="2", title="Table")  # its delivery shows the restore
    site.until(lambda: rows(business.erp)[0][1] == "Table")
    site.stop()
    business.branch.come_up()
    execute(getattr(business, editor), f"UPDATE items SET title = 'Torch' WHERE sku = '{key}'")
    before = written(business)
    business.branch.go_down()  # until the hub knows of its restore
    business.restore_hub()
    business.branch.come_up()
    site.question()
    site.wait(20)
    assert written(business) == before
    site.answer(editor)
    desk = ("2", "Table", 100, 20) if editor == "erp" else DESK
    business.agree_on(*sorted([desk, (key, "Torch", 100, 10)]))
