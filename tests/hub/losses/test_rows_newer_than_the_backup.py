"""A restored hub holds a product that is newer than its backup, unless the ERP and the shop agree on it."""

import pytest

from crdtsync.devtools.hub_sim.systems import Network
from crdtsync.devtools.hub_sim.systems.shop import Shop
from crdtsync.devtools.hub_sim.world import World
from tests.hub.losses.site import Site, execute, flow, rows
from tests.hub.losses.test_held_shared_rows import PRODUCTS, WOO

pytestmark = pytest.mark.long

ENTITIES = '[entities.items.fields]\ntitle = "lww"\nprice = "lww"\n' + WOO
LAMP, RUG = ("1", "Lamp", "2.50"), ("2", "Rug", "5.50")


class Business:
    """The hub has given the rug to the shop after its backup, and is stopped."""

    def __init__(self, world, network, direction, extra):
        self.site = site = Site(world.time, network)
        self.erp = site.database("erp", "CREATE TABLE items (sku TEXT PRIMARY KEY, title TEXT, price TEXT)")
        network["woo"] = Shop(network, world.random, world.later)
        self.shop = network["woo"].site
        self._flows = flow("erp", direction, f'key = "sku"\n{extra}') + PRODUCTS % ', price = "regular_price"'
        execute(self.erp, f"INSERT INTO items VALUES {LAMP}")
        site.start(self._flows, entities=ENTITIES)
        self.settle_on(LAMP)
        self._backup = site.cluster.backup("a")
        execute(self.erp, f"INSERT INTO items VALUES {RUG}")
        self.settle_on(LAMP, RUG)
        site.stop()

    def restore_hub(self):
        self.site.cluster.restore("a", self._backup)
        self.site.start(self._flows, entities=ENTITIES)
        self.site.wait(10)

    def products(self):
        found = sorted(self.shop.products().items())
        return [(sku, each["title"], each["price"] and str(each["price"])) for sku, each in found]

    def settle_on(self, *expected):
        self.site.until(lambda: self.products() == list(expected) and not self.site.status())
        self.site.wait(3)
        assert self.products() == list(expected)


@pytest.fixture(params=[("in", ""), ("both", "verify = false")], ids=["only read", "not verified"])
def business(request, tmp_path):
    world = World(0)
    with Network(tmp_path, world.clock) as network:
        business = Business(world, network, *request.param)
        yield business
        business.site.close()


def test_a_product_on_which_both_agree_raises_no_question(business):
    business.restore_hub()
    business.settle_on(LAMP, RUG)
    assert business.site.record("2") == {"title": "Rug", "price": "5.50"}


def test_a_product_that_the_shop_has_deleted_does_not_come_back(business):
    business.shop.delete("2")
    business.restore_hub()
    assert (business.products(), business.site.question()["held"]) == ([LAMP], {"items": 1})
    business.site.answer("woo")
    business.site.wait(10)
    assert (business.products(), business.site.record("2"), business.site.conflicts()) == ([LAMP], None, [])


def test_a_row_whose_deletion_no_log_has_does_not_come_back(business):
    execute(business.erp, "DELETE FROM items WHERE sku = '2'")
    business.erp.lose_log()
    business.restore_hub()
    assert (rows(business.erp), business.site.question()["held"]) == ([LAMP], {"items": 1})
    business.site.answer("erp")
    business.settle_on(LAMP)


@pytest.mark.parametrize("editor", ["erp", "woo"])
def test_a_cleared_field_does_not_come_back(business, editor):
    if editor == "woo":
        business.shop.edit("2", regular_price="")
    else:
        execute(business.erp, "UPDATE items SET price = NULL WHERE sku = '2'")
        business.erp.lose_log()
    before = rows(business.erp), business.products()
    business.restore_hub()
    assert (rows(business.erp), business.products()) == before
    business.site.answer(editor)
    business.site.wait(10)
    assert (business.products(), business.site.conflicts()) == ([LAMP, ("2", "Rug", None)], [])
    assert business.site.record("2").get("price") is None


def test_a_row_whose_key_has_changed_in_a_lost_log_is_not_doubled(business):
    execute(business.erp, "UPDATE items SET sku = '3' WHERE sku = '2'")
    business.erp.lose_log()
    business.restore_hub()
    assert (business.products(), business.site.question()["held"]) == ([LAMP, RUG], {"items": 2})
    business.site.answer("erp")
    business.settle_on(LAMP, ("3", "Rug", "5.50"))
