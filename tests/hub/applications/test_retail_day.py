"""From a public application's database to two synced shops with `hub init`, and a day of trade there."""

import json
import random
import re
import time
from decimal import ROUND_HALF_UP, Decimal
from functools import partial
from typing import NamedTuple

import pytest

from crdtsync.testing.woocommerce import WooCommerceStandIn
from tests.cli.running import call, started
from tests.hub.applications.sites import Program
from tests.hub.servers import absent, installed
from tests.system.integration.waiting import eventually, until

pytestmark = pytest.mark.long

# SKU: (price, percent of tax).  The first shop has the last two already.
GOODS = {"LAMP": ("33.33", 19), "MUG": ("8.49", 19), "BOOK": ("12.15", 7)}
LEVEL, SHIPPING, CENT = 100, Decimal("4.90"), Decimal("0.01")


class Schema(NamedTuple):
    options: list[str]  # of `hub init`
    answers: dict[str, str]  # for each line with a "?"
    levels: str
    column: str  # of the stock
    stock_change: str
    orders: str  # the total and the tax of those from the shops
    lines: str  # likewise, the units of each product


OSCAR = Schema(
    [],
    {
        "sku": '"upc"',
        "codes.status": '{ open = "Pending", shipped = "Shipped", cancelled = "Cancelled" }',
        "defaults.password": '"!"',
        "defaults.shipping_code": '"web"',
        "defaults.partner_name": '"Warehouse"',
        "defaults.is_active": "false",
        "defaults.num_allocated": "0",
    },
    "SELECT upc, num_in_stock FROM catalogue_product p JOIN partner_stockrecord ON product_id = p.id",
    "num_in_stock",
    "UPDATE partner_stockrecord SET num_in_stock = {level} WHERE partner_sku = '{sku}'",
    "SELECT total_incl_tax, total_incl_tax - total_excl_tax FROM order_order WHERE number LIKE 'woo%'",
    "SELECT p.upc, sum(quantity) FROM order_line JOIN catalogue_product p ON p.id = product_id "
    "WHERE p.upc <> 'classic' GROUP BY 1",
)
# It has no foreign keys, hardly a primary key, and floats for money.
SQL_LEDGER = Schema(
    ["--use", "orders=oe"],
    {"title": '"description"', "price": '"sellprice"', "total": '"amount"', "order_id": '"trans_id"'},
    "SELECT partnumber, onhand FROM parts",
    "onhand",
    "UPDATE parts SET onhand = {level} WHERE partnumber = '{sku}'",
    "SELECT amount::numeric, amount::numeric - netamount::numeric FROM oe JOIN customer c ON c.id = customer_id",
    "SELECT partnumber, sum(qty) FROM orderitems JOIN parts p ON p.id = parts_id "
    "JOIN oe ON oe.id = trans_id GROUP BY 1",
)


def oscar(databases, original):
    database = databases.create("erp", like=original("oscar"))
    with Program("oscar", database) as program:
        for sku, (price, _) in GOODS.items():
            program.add_product(sku, price)
    return database, OSCAR


def sql_ledger(databases, _original):
    folder = installed("sql-ledger") / "usr/share/sql-ledger/sql"
    if not folder.exists():
        absent("sql-ledger is not installed (.ci/servers --long)")
    scripts = (folder / f"Pg-{name}.sql" for name in ("tables", "functions", "indices"))
    database = databases.restore("erp", b"\n".join(script.read_bytes() for script in scripts))
    for sku, (price, _) in GOODS.items():
        values = f"'{sku}', '{sku}', {price}, {LEVEL}"
        database.run(f"INSERT INTO parts (partnumber, description, sellprice, onhand) VALUES ({values})")
    return database, SQL_LEDGER


@pytest.fixture
def shops(monkeypatch):
    with WooCommerceStandIn() as first, WooCommerceStandIn() as second:
        for name, shop in (("WOO", first), ("WOO_2", second)):
            monkeypatch.setenv(f"{name}_KEY", shop.settings["key"])
            monkeypatch.setenv(f"{name}_KEY_SECRET", shop.settings["key_secret"])
            shop.add_tax_rate(19)
            shop.add_tax_rate(7, tax_class="reduced-rate")
            shop.set_shipping(SHIPPING)
        first.add_product("MUG", "MUG", GOODS["MUG"][0], 12)
        first.add_product("BOOK", "BOOK", GOODS["BOOK"][0], LEVEL, tax_class="reduced-rate")
        yield first, second


def tax_of(amount, percent):
    return (amount * percent / 100).quantize(CENT, ROUND_HALF_UP)


def await_next_second():
    """A shop dates a sale in whole seconds, so one in the second of its first level may be part of that level."""
    now = int(time.time())
    eventually(lambda: int(time.time()) > now, True)


class Day:
    """What happens in the shops and the warehouse, with books of its own."""

    def __init__(self, erp, schema, shops, data):
        self.data = data  # the directory of the hub's node
        self.erp, self.schema, self.shops, self.random = erp, schema, shops, random.Random(7)
        self.levels, self.sold = dict.fromkeys(GOODS, LEVEL), dict.fromkeys(GOODS, 0)
        self.bills, self.refunds, self.refundable = [], [], []
        self.owed = {7: 0, 19: 0}  # the tax at each rate, less what was refunded

    def sell(self, count, only=None):
        for _ in range(count):
            shop, skus = only or self.random.choice(self.shops), self.random.sample(list(GOODS), 2)
            units = {sku: self.random.randint(1, 3) for sku in skus}
            order = shop.sell(units, address={"email": f"buyer{self.random.randrange(4)}@shop.example"})
            net = {sku: Decimal(GOODS[sku][0]) * count for sku, count in units.items()}
            taxes = {sku: tax_of(net[sku], GOODS[sku][1]) for sku in units}
            tax = sum(taxes.values()) + tax_of(SHIPPING, 19)
            self.bills.append((sum(net.values()) + SHIPPING + tax, tax))
            self.refundable.append((shop, order, skus[0], units[skus[0]], net[skus[0]], taxes[skus[0]]))
            for sku, count in units.items():
                self.levels[sku] -= count
                self.sold[sku] += count
                self.owed[GOODS[sku][1]] += taxes[sku]
            self.owed[19] += tax_of(SHIPPING, 19)

    def refund(self, *, restock):
        shop, order, sku, units, net, tax = self.refundable.pop(self.random.randrange(len(self.refundable)))
        shop.refund(order, {sku: units}, restock=restock)
        self.levels[sku] += units if restock else 0
        self.refunds.append((net + tax, tax))
        self.owed[GOODS[sku][1]] -= tax

    def sell_at_till(self, count):
        for _ in range(count):
            sku, units = self.random.choice(list(GOODS)), self.random.randint(1, 3)
            self.erp.run(self.schema.stock_change.format(sku=sku, level=f"{self.schema.column} - {units}"))
            self.levels[sku] -= units

    def take_stock(self, sku, missing):
        """Staff count the shelf.  It still has the goods of the orders that have not reached the ERP."""
        level = dict(self.erp.run(self.schema.levels))[sku] - missing
        self.erp.run(self.schema.stock_change.format(sku=sku, level=level))
        self.levels[sku] -= missing

    def answer_erased_sales(self):
        """WooCommerce cannot compare and set, so a write can erase a sale of the same moment.  The hub then asks."""
        for question in ask(self.data, "conflicts", "list"):
            assert "may have erased a sale" in question["cause"]
            ask(self.data, "conflicts", "resolve", question["id"], "--side", "hub", "--reason", "It has")

    def await_agreement(self):
        def levels():
            self.answer_erased_sales()
            in_shops = [{sku: each["stock"] for sku, each in shop.products().items()} for shop in self.shops]
            return [
                {sku: found.get(sku) for sku in GOODS} for found in (dict(self.erp.run(self.schema.levels)), *in_shops)
            ]

        eventually(lambda: sorted(self.erp.run(self.schema.orders)), sorted(self.bills))
        eventually(lambda: sorted(self.erp.rows("SELECT amount, tax FROM refunds") or ()), sorted(self.refunds))
        eventually(levels, [self.levels] * 3)


def init(file, shop, erp, *options):
    done = call("hub", "init", str(file), "--from", shop.url, "--to", erp.url, *options)
    assert done.code == 0, done.err
    file.write_text(file.read_text().replace('"15s"', '"1s"'))  # only so that the test is quick


def settle(file, answers):
    """Returns the number of edited lines."""
    text, count = re.subn(r'(?m)^([\w.]+) = .*"\?".*', lambda line: f"{line[1]} = {answers[line[1]]}", file.read_text())
    file.write_text(text)
    return count


def ask(directory, *command):
    done = call("hub", *command, "--node", str(directory), "-o", "json")
    assert done.code == 0, done.out + done.err
    return json.loads(done.out)


@pytest.mark.parametrize("application", [oscar, sql_ledger])
def test_a_day_ends_with_stock_and_tax_right(application, databases, original, shops, tmp_path):
    (erp, schema), file, data = application(databases, original), tmp_path / "hub.toml", tmp_path / "data"
    day, running = Day(erp, schema, shops, data), partial(started, data, "--hub", str(file))
    init(file, shops[0], erp, *schema.options)
    assert settle(file, schema.answers) <= 10
    planned = call("hub", "plan", str(file), "--first-start")
    assert f"MUG has {LEVEL} in erp and 12 in woo" in " ".join(planned.out.split()), planned.out + planned.err
    with running():
        (question,) = until(lambda: ask(data, "conflicts", "list"))
        ask(data, "conflicts", "resolve", question["id"], "--side", "erp", "--reason", "Counted")
        eventually(lambda: {sku: shops[0].products().get(sku, {}).get("stock") for sku in GOODS}, day.levels)

    init(file, shops[1], erp)
    with running():
        day.await_agreement()
        await_next_second()
        for _ in range(10):
            day.sell(1)
            day.sell_at_till(2)
        day.refund(restock=True)
        day.refund(restock=False)
        day.await_agreement()
        day.take_stock("MUG", 7)
        day.await_agreement()

        shops[1].down = True  # for the hub.  Its customers go on buying
        day.sell(6, shops[1])
        day.take_stock("LAMP", -2)
        day.sell(4)
        day.sell_at_till(4)
        day.sell(2)
        shops[1].down = False
        day.await_agreement()

    day.sell(4)  # the hub has been killed
    day.take_stock("BOOK", 5)
    day.sell_at_till(4)
    day.sell(4)
    day.refund(restock=True)
    with running():
        day.await_agreement()
        assert dict(erp.run(schema.lines)) == day.sold
        assert dict(erp.run("SELECT rate, sum(amount - refunded) FROM order_taxes GROUP BY 1")) == day.owed
        assert [row for row in ask(data, "verify", "erp")["flows"] if row["drift"] or row["repaired"]] == []
        assert ask(data, "dlq", "list") == ask(data, "conflicts", "list") == []
        eventually(lambda: ask(data, "status")["warnings"], [])
