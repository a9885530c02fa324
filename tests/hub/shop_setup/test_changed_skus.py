"""SKUs change while the hub has yet to read the changes of a table of stock, whose rows have the products' ids."""

import random

import pytest

from crdtsync.hub.store import state
from tests.hub.clock import clock
from tests.hub.helpers import ready, rows
from tests.hub.idleness import settle
from tests.hub.ids.databases import SQLite, letters, until_all
from tests.lengths import first_few

FILE = """
[entities.product.fields]
title = "lww"
stock = "ledger"
[systems.erp]
{erp.settings}
[systems.web]
{web.settings}
[[flows]]
system = "erp"
entity = "product"
direction = "both"
resource = "article"
key = "code"
map = {{ title = "name" }}
adapt = {{}}
[[flows]]
system = "erp"
entity = "product"
direction = "both"
resource = "stock"
key = "article_id"
map = {{ stock = "on_hand" }}
counts = "differences"
deletes = false
adapt.lookups.article_id = {{ table = "article", id = "id", value = "code" }}
[[flows]]
system = "web"
entity = "product"
direction = "both"
resource = "products"
key = "sku"
map = {{ title = "title", stock = "stock" }}
counts = "differences"
"""
PRODUCTS = {
    "erp": "SELECT name, code, on_hand FROM article JOIN stock ON id = article_id",
    "web": "SELECT title, sku, stock FROM products",
}


class Retailer:
    """A second database stands for the shop.  A product is named by its title, which never changes."""

    def __init__(self, hub, folder):
        self._hub, self.erp, self.web = hub, SQLite("erp", folder), SQLite("web", folder)
        self.erp("CREATE TABLE article (id INTEGER PRIMARY KEY, code text UNIQUE, name text)")
        self.erp(
            "CREATE TABLE stock (article_id integer PRIMARY KEY REFERENCES article ON DELETE CASCADE, on_hand int)"
        )
        self.web("CREATE TABLE products (sku text PRIMARY KEY, title text, stock integer)")
        self.skus, self.levels = {}, {}
        self.add("mug", "MUG", 40)
        self.add("cup", "CUP", 70)
        self.start()
        self.assert_agreement()

    def start(self):
        self.running = ready(self._hub(FILE.format(erp=self.erp, web=self.web)))

    def add(self, title, sku, level):
        self.erp(f"INSERT INTO article (code, name) VALUES ('{sku}', '{title}')")
        self.erp(f"INSERT INTO stock SELECT id, {level} FROM article WHERE name = '{title}'")
        self.skus[title], self.levels[title] = sku, level

    def delete(self, title):
        self.erp(f"DELETE FROM article WHERE name = '{title}'")
        del self.skus[title], self.levels[title]

    def receive(self, title, units):
        article = f"SELECT id FROM article WHERE name = '{title}'"
        self.erp(f"UPDATE stock SET on_hand = on_hand + {units} WHERE article_id = ({article})")
        self.levels[title] += units

    def sell(self, title, units):
        self.web(f"UPDATE products SET stock = stock - {units} WHERE title = '{title}'")
        self.levels[title] -= units

    def rename(self, title, sku):
        self.erp(f"UPDATE article SET code = '{sku}' WHERE name = '{title}'")
        self.skus[title] = sku

    def rename_in_shop(self, title, sku):
        self.web(f"UPDATE products SET sku = '{sku}' WHERE title = '{title}'")
        self.skus[title] = sku

    def assert_agreement(self):
        expected = sorted((title, sku, self.levels[title]) for title, sku in self.skus.items())
        for _ in range(2):
            until_all([self.erp, self.web], lambda db: sorted(db(PRODUCTS[db.name]), key=str), expected)
            settle(self.running)
        assert letters(self.running) == rows(self.running, state.OPEN_CONFLICTS) == []


@pytest.fixture
def retailer(hub, tmp_path):
    return Retailer(hub, tmp_path)


@pytest.mark.parametrize(
    "steps",
    [
        "receive mug 1, rename mug POT",
        "receive mug 1, rename mug POT, receive mug 2, rename mug JUG, receive mug 4",
        "receive mug 1, rename mug X, rename cup MUG, receive cup 2, rename mug CUP, receive mug 4",
        "add pot POT 5, rename pot JUG, add pan POT 9",
        "receive cup 1, delete cup, add pot POT 5",  # which gets the cup's id
        "receive mug 1, rename_in_shop mug POT",
        "sell mug 2, rename mug POT",
    ],
)
def test_a_change_of_stock_reaches_the_product_that_had_the_row_then(retailer, steps):
    retailer.running.stop()
    for action, *arguments in map(str.split, steps.split(", ")):
        getattr(retailer, action)(*(int(each) if each.isdigit() else each for each in arguments))
    retailer.start()
    retailer.assert_agreement()


@pytest.mark.parametrize("rename", ["rename", "rename_in_shop"])
def test_a_sale_and_a_new_sku_meet_a_hub_that_is_behind_with_the_erps_log(retailer, rename):
    clock.virtual.may_step = lambda task: task.name != "stream/erp"
    retailer.receive("mug", 1)
    getattr(retailer, rename)("mug", "POT")
    retailer.sell("mug", 2)
    clock.sleep(2)
    clock.virtual.may_step = lambda task: True
    retailer.assert_agreement()


@pytest.mark.parametrize("seed", first_few(range(6)))
def test_random_changes_of_levels_and_skus(retailer, seed):
    chance = random.Random(seed)
    for _ in range(3):
        retailer.running.stop()
        rename = chance.choice([retailer.rename, retailer.rename_in_shop])
        for _ in range(8):
            title, action = chance.choice(["mug", "cup"]), chance.choice([retailer.receive, retailer.sell, None])
            if action:
                action(title, chance.randint(1, 4))
            else:
                rename(title, chance.choice(sorted({"MUG", "CUP", "POT"} - set(retailer.skus.values()))))
        retailer.start()
        retailer.assert_agreement()
