"""A hub process is killed at random moments under continuous traffic: nothing is lost, and nothing counts twice."""

import itertools
import json
import os
import random
import socket
import sqlite3
import subprocess
import sys
import threading
import time
from collections import deque
from contextlib import closing, contextmanager
from decimal import Decimal
from functools import partial

import pytest

from crdtsync.devtools.ports import free_port
from crdtsync.hub.connectors.standard_webhooks import sign
from crdtsync.testing.webhooks import post
from crdtsync.testing.woocommerce import WooCommerceStandIn
from tests.hub.servers.postgres import execute
from tests.hub.servers.redis import redis_server  # noqa: F401
from tests.lengths import KILLS
from tests.system.integration.waiting import until

pytestmark = pytest.mark.long

SOLD = [f"S{number}" for number in range(5)]
OPENING_STOCK = 100_000
TILL_SECRET = "the till signs with this"
QUICK_POLLS = {"poll_interval": "1s", "overlap": "2s"}  # a level that a kill leaves in doubt waits for the overlap
PRODUCTS = "CREATE TABLE products (sku text PRIMARY KEY, title text, price text, stock integer)"
RECEIPTS = "CREATE TABLE receipts (id integer PRIMARY KEY, sku text, amount integer)"
SHOP_PRODUCTS = 'system = "shop"\nentity = "product"\ndirection = "both"\n'
HUB_FILE = """
hub.listen = "127.0.0.1:{port}"

[entities.product.fields]
title = "lww"
price = {{ merge = "lww", type = "decimal" }}
stock = "ledger"

[systems]
erp = {erp}
shop = {shop}
till = {{ type = "http", webhook_secret = "{till_secret}" }}
copy = {copy}

[[flows]]
system = "erp"
entity = "product"
direction = "both"
resource = "products"
key = "sku"

[[flows]]
system = "erp"
entity = "product"
direction = "in"
resource = "receipts"
key = "sku"
movements = {{ field = "stock" }}

[[flows]]
system = "shop"
entity = "product"
direction = "both"
resource = "products"

[[flows]]
system = "shop"
entity = "product"
direction = "in"
resource = "orders"
movements = "stock"

[[flows]]
system = "till"
entity = "product"
direction = "in"
key = "sku"
movements = {{ field = "stock", sign = -1 }}

[[flows]]
system = "copy"
entity = "product"
direction = "out"
key = "sku"
{copy_options}
"""


def inline(settings):
    return "{" + ", ".join(f"{key} = {json.dumps(value)}" for key, value in settings.items()) + "}"


def product(title, price, stock):
    return {"title": title, "price": Decimal(price), "stock": stock}


class Database:
    flow_options = 'resource = "products"'

    def __init__(self, settings, run):
        self.settings, self.run = settings, run
        run(PRODUCTS)
        run(RECEIPTS)

    def products(self):
        return {sku: product(*values) for sku, *values in self.run("SELECT sku, title, price, stock FROM products")}


def sqlite(path):
    def run(statement):
        with closing(sqlite3.connect(path, timeout=30, isolation_level=None)) as connection:
            return connection.execute(statement).fetchall()

    run("PRAGMA journal_mode = WAL")
    return Database({"type": "sqlite", "path": str(path)}, run)


class Cache:
    flow_options = 'mode = "write-through"'

    def __init__(self, server):
        self.settings, self.client = {"type": "redis", "url": server.url}, server.client
        self.client.flushall()

    def products(self):
        documents = [json.loads(self.client.get(key)) for key in self.client.keys("product:*")]
        return {each["sku"]: product(each["title"], each["price"], each.get("stock")) for each in documents}


class HubProcess:
    def __init__(self, folder, port):
        self.folder, self.port, self.process = folder, port, None

    def start(self):
        command = [sys.executable, "-m", "crdtsync", "start", self.folder / "node", "--hub", self.folder / "hub.toml"]
        command += ["--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0", "--serve", "", "--metrics", ""]
        command += ["--log-level", "error"]
        environment = {k: v for k, v in os.environ.items() if not k.startswith("CRDTSYNC_")}
        self.process = subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL)

    def listens(self):
        assert self.process.poll() is None, "the hub has ended by itself"
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.port)) == 0

    def close(self):
        self.process.kill()
        self.process.wait()


class Traffic:
    """Changes the systems, and keeps the products as they should end up.

    No two systems edit the same field, and the shop edits a title only once.  WooCommerce has no compare-and-set, so a
    second edit could fall between the read and the write with which the hub restores the first.
    """

    def __init__(self, erp, shop, till_url, seed):
        self.erp, self.shop, self.till_url, self.random = erp, shop, till_url, random.Random(seed)
        self.expected, self.numbers = {}, itertools.count(1)
        self.orders, self.unedited, self.unacknowledged = [], [], deque()
        for sku in SOLD:
            self.add_product(sku)

    def run(self, seconds):
        actions = [self.sell, self.sell, self.cancel, self.sell_at_till, self.receive, self.reprice, self.edit_once]
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline:
            self.random.choice(actions)(self.random.choice(SOLD), next(self.numbers))
            self.send_from_till()
            time.sleep(0.01)

    def add_product(self, sku):
        self.erp.run(f"INSERT INTO products VALUES ('{sku}', 'New', '1.00', {OPENING_STOCK})")
        self.expected[sku] = product("New", 1, OPENING_STOCK)

    def sell(self, sku, number):
        quantity = self.random.randint(1, 9)
        self.orders.append((self.shop.sell({sku: quantity}), sku, quantity))
        self.expected[sku]["stock"] -= quantity

    def cancel(self, *_):
        if self.orders:
            order, sku, quantity = self.orders.pop(self.random.randrange(len(self.orders)))
            self.cancel_in_shop(order, sku)
            self.expected[sku]["stock"] += quantity

    def cancel_in_shop(self, order, sku):
        self.shop.cancel(order)

    def sell_at_till(self, sku, number):
        self.unacknowledged.append({"id": number, "sku": sku, "amount": number % 7 + 1})
        self.expected[sku]["stock"] -= number % 7 + 1

    def send_from_till(self):
        """A sale is sent until it is acknowledged, and never afterwards.  Returns whether all are."""
        while self.unacknowledged:
            body = json.dumps(self.unacknowledged[0]).encode()
            if post(self.till_url, sign(TILL_SECRET, f"sale-{self.unacknowledged[0]['id']}", body), body) != 200:
                return False
            self.unacknowledged.popleft()
        return True

    def receive(self, sku, number):
        self.erp.run(f"INSERT INTO receipts VALUES ({number}, '{sku}', {number % 11 + 1})")
        self.expected[sku]["stock"] += number % 11 + 1

    def reprice(self, sku, number):
        self.erp.run(f"UPDATE products SET price = '{number}.50' WHERE sku = '{sku}'")
        self.expected[sku]["price"] = Decimal(f"{number}.50")

    def edit_once(self, sku, number):
        """Add a product, or change an added one for the only time, so that no later change can cover up a loss."""
        arrived = self.shop.products().keys() & self.unedited
        if not arrived:
            self.unedited.append(f"N{number}")
            self.add_product(f"N{number}")
            return
        self.unedited.remove(sku := min(arrived))
        if number % 3:
            self.shop.edit(sku, title=f"Title {number}")
            self.expected[sku]["title"] = f"Title {number}"
        else:
            self.erp.run(f"DELETE FROM products WHERE sku = '{sku}'")
            del self.expected[sku]


def assert_converges(systems, expected):
    """Twice in a row, with a poll in between: a movement that counts twice could pass through the right level."""
    deadline, agreed = time.monotonic() + 40, 0
    while agreed < 2 and time.monotonic() < deadline:
        time.sleep(1.1 if agreed else 0.1)
        agreed = agreed + 1 if all(system.products() == expected for system in systems.values()) else 0
    for name, system in systems.items():
        found = system.products()
        wrong = {
            sku: (found.get(sku), expected.get(sku)) for sku in found | expected if found.get(sku) != expected.get(sku)
        }
        assert not wrong, f"{name} (found, expected): {wrong}"


@contextmanager
def started(folder, erp, copy, seed):
    """A hub process and its traffic, once the systems agree.  They must agree again at the end."""
    port = free_port()
    with WooCommerceStandIn() as shop, closing(HubProcess(folder, port)) as hub:
        tables = {"erp": erp.settings, "shop": shop.settings | QUICK_POLLS, "copy": copy.settings}
        tables = {name: inline(settings) for name, settings in tables.items()}
        text = HUB_FILE.format(port=port, till_secret=TILL_SECRET, copy_options=copy.flow_options, **tables)
        # By default, a person decides whether a level that kills have left in doubt may be raised.
        text = text.replace(SHOP_PRODUCTS, f'{SHOP_PRODUCTS}unexplained = "correct"\n')
        (folder / "hub.toml").write_text(text)
        shop.webhook_url = f"http://127.0.0.1:{port}/hooks/shop"
        shop.faults(duplicate=0.2, reorder=0.2, lose=0.1, seed=seed)
        traffic = Traffic(erp, shop, f"http://127.0.0.1:{port}/hooks/till", seed)
        systems = {"erp": erp, "shop": shop, "copy": copy}
        hub.start()
        until(hub.listens, 60)
        assert_converges(systems, traffic.expected)  # and the second of the opening count is over
        yield hub, traffic
        until(traffic.send_from_till, 60)
        assert_converges(systems, traffic.expected)


def run_with_kills(folder, erp, copy, kills):
    seed = random.randrange(1 << 32)
    print("seed", seed)
    moments = random.Random(seed)
    with started(folder, erp, copy, seed) as (hub, traffic):
        for _ in range(kills):
            killer = threading.Timer(moments.uniform(0.05, 1.2), hub.close)
            killer.start()
            while killer.is_alive():
                traffic.run(0.02)
            hub.start()
            while not hub.listens():
                traffic.run(0.01)
                time.sleep(0.03)


def test_a_product_is_edited_after_a_kill_during_its_creation(tmp_path):
    with started(tmp_path, sqlite(tmp_path / "erp.db"), sqlite(tmp_path / "copy.db"), 0) as (hub, traffic):
        shop, handle = traffic.shop, traffic.shop.handle

        def kill_before_the_response(request):
            response = handle(request)
            if "N1" in shop.products():
                shop.handle = handle
                shop.edit("N1", title="Edited")
                hub.close()
            return response

        shop.handle = kill_before_the_response
        time.sleep(1.05 - time.time() % 1)  # so that all of it falls into one second of the shop's clock
        traffic.add_product("N1")
        traffic.expected["N1"]["title"] = "Edited"
        until(lambda: hub.process.returncode is not None, 60)
        hub.start()
        until(hub.listens, 60)


def test_kills_with_sqlite(tmp_path):
    run_with_kills(tmp_path, sqlite(tmp_path / "erp.db"), sqlite(tmp_path / "copy.db"), KILLS)


def test_kills_with_postgres_and_redis(tmp_path, postgres_dsn, redis_server):  # noqa: F811
    erp = Database({"type": "postgres", "dsn": postgres_dsn}, partial(execute, postgres_dsn))
    erp.run("ALTER TABLE receipts REPLICA IDENTITY FULL")
    run_with_kills(tmp_path, erp, Cache(redis_server), KILLS)
