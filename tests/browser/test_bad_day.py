"""Three browsers and a till sell and count the same products through 20 random cuts, reloads and server kills.

Three servers run a hub, which writes the stock to two shops and to a SQLite ERP. Each can take any of them over.
The seed fixes the faults and the writes, but not how they interleave with replication.
BAD_DAY_SEED sets another, and `pytest -s` prints the faults.
"""

from __future__ import annotations

import json
import os
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from dataclasses import dataclass, field
from decimal import Decimal
from random import Random

import pytest

from crdtsync.devtools.demo.shop import groceries
from crdtsync.devtools.demo.shop.erp import SQLiteErp
from crdtsync.testing.shopify import ShopifyStandIn
from crdtsync.testing.woocommerce import WooCommerceStandIn
from tests.browser.devices import Browser, Till
from tests.browser.journal import Journal, Kind
from tests.browser.products import Product
from tests.browser.servers import Server, cluster
from tests.cli.running import call
from tests.system.integration.waiting import eventually

pytestmark = pytest.mark.long

SEED = int(os.environ.get("BAD_DAY_SEED", "1"))
SERVERS = ("a", "b", "c")
SKEWS = {"anna": 0, "ben": 600_000, "cleo": -3_600_000}  # of the browsers' clocks, in ms
OPENING = {f"P-{number}": 1000 for number in range(8)}
COUNTED = list(OPENING)[:5]  # no count can hide a lost or repeated sale of the others
TOKEN_SECONDS = 15
WRITES_PER_FAULT = 12
SECONDS_PER_WRITE = 0.15
SHOP_SETTINGS = {"nodes": SERVERS, "poll_interval": 2, "overlap": 1}
FLOWS = """
[entities.product.fields]
title = "lww"
price = { type = "decimal" }
stock = "ledger"

[[flows]]
system = "erp"
entity = "product"
direction = "both"
resource = "products"
key = "sku"

[[flows]]
system = ["shopify", "woo"]
entity = "product"
direction = "both"
resource = "products"
"""


@dataclass
class Day:
    random: Random
    servers: list[Server]
    browsers: list[Browser]
    till: Till
    journal: Journal
    repairs: list[tuple[int, Callable[[], None]]] = field(default_factory=list)  # with the turn in which each is due
    turn: int = 0

    def play(self) -> None:
        faults = [self.cut_browser, self.lose_responses, self.reload, self.kill_browser, self.cut_server] * 2
        faults += [self.cut_till, self.reload_till] * 2 + [self.kill_server] * 4 + [self.fail_over_unnoticed] * 2
        self.random.shuffle(faults)
        for self.turn, fault in enumerate(faults):
            print(f"{time.strftime('%X')} {self.turn + 1}. {fault.__name__}: {fault()}")
            self.work(WRITES_PER_FAULT)
            self.repair(self.turn)
        self.repair(len(faults) + 2)

    def work(self, writes: int) -> None:
        for _ in range(writes):
            device = self.random.choice([*self.browsers, self.till])
            if self.random.random() < 0.1:
                self.write(device, "count", self.random.choice(COUNTED), self.random.randint(800, 1200))
            else:
                self.sell(device)
            time.sleep(SECONDS_PER_WRITE)

    def sell(self, device: Browser | Till) -> None:
        self.write(device, "sale", self.random.choice(list(OPENING)), self.random.randint(1, 5))

    def write(self, device: Browser | Till, kind: Kind, sku: str, units: int) -> None:
        eventually(lambda: self.journal.allows(kind, sku))
        screen = device.tab if isinstance(device, Browser) else device
        (screen.sell if kind == "sale" else screen.count)(sku, units)
        self.journal.note(device.name, kind, sku, units)

    def later(self, repair: Callable[[], None]) -> None:
        """A fault lasts for one to three turns, so they overlap."""
        self.repairs.append((self.turn + self.random.randint(0, 2), repair))

    def repair(self, turn: int) -> None:
        for due, repair in self.repairs:
            if due <= turn:
                repair()
        self.repairs = [(due, repair) for due, repair in self.repairs if due > turn]

    # -- Faults. Each returns what it hit, and most strike right after a sale, which is then on its way.

    def busy_browser(self) -> Browser:
        browser = self.random.choice(self.browsers)
        self.sell(browser)
        return browser

    def cut_browser(self) -> str:
        browser = self.busy_browser()
        browser.cut()
        self.later(browser.heal)
        return browser.name

    def lose_responses(self) -> str:
        browser = self.random.choice(self.browsers)
        browser.lose_responses()
        self.sell(browser)
        self.later(lambda: (browser.cut(), browser.heal()))
        return browser.name

    def reload(self) -> str:
        browser = self.busy_browser()
        browser.tab.reload()
        return browser.name

    def kill_browser(self) -> str:
        browser = self.busy_browser()
        browser.kill()
        browser.start()
        return browser.name

    def cut_till(self) -> str:
        self.sell(self.till)
        self.till.cut()
        self.later(self.till.heal)
        return self.till.name

    def reload_till(self) -> str:
        self.sell(self.till)
        self.till.reload()
        return self.till.name

    def cut_server(self) -> str:
        server = self.random.choice(self.servers)
        server.cut()
        self.later(server.heal)
        return server.name

    def kill_server(self) -> str:
        server = self.random.choice(self.servers)
        self.busy_browser()
        server.kill()
        self.later(lambda: server.running or server.start())
        return server.name

    def fail_over_unnoticed(self) -> str:
        """A server dies with writes that no other has. The devices send them to another, and then it returns."""
        server = self.random.choice(self.servers)
        server.cut()
        self.work(WRITES_PER_FAULT // 2)
        server.kill()
        server.heal()
        self.later(lambda: server.running or server.start())
        return server.name


def hub_file(systems: dict[str, dict]) -> str:
    text = '[hub]\nlisten = "127.0.0.1:0"\n'
    for name, settings in systems.items():
        text += f"[systems.{name}]\n"
        text += "".join(f"{key} = {json.dumps(value)}\n" for key, value in settings.items())
    return text + FLOWS


@pytest.mark.timeout(900)
def test_every_system_ends_with_the_stock_of_the_journals(tmp_path, launch, origin, provider):
    provider.lifetime = TOKEN_SECONDS
    with ExitStack() as stack:
        erp = stack.enter_context(closing(SQLiteErp(tmp_path)))
        erp.db.execute("CREATE TABLE products (sku TEXT PRIMARY KEY, title TEXT, price NUMERIC(10, 2), stock INTEGER)")
        erp.load({sku: groceries.Product(sku, Decimal(2), level) for sku, level in OPENING.items()})
        shops = {"shopify": stack.enter_context(ShopifyStandIn()), "woo": stack.enter_context(WooCommerceStandIn())}
        systems = {"erp": erp.settings | {"path": str(tmp_path / "erp.db"), "nodes": SERVERS}}
        systems |= {name: shop.settings | SHOP_SETTINGS for name, shop in shops.items()}
        (tmp_path / "hub.toml").write_text(hub_file(systems))
        servers = stack.enter_context(cluster(tmp_path, SERVERS, provider, origin, "--hub", str(tmp_path / "hub.toml")))
        till = stack.enter_context(closing(Till(tmp_path, servers)))
        browsers = []
        for first, (name, skew) in enumerate(SKEWS.items()):
            preferred = servers[first:] + servers[:first]
            browser = Browser(name, tmp_path, launch, origin, provider.url, preferred, skew)
            browsers.append(stack.enter_context(closing(browser)))

        def differences(expected: dict[str, Product]) -> dict[str, object]:
            replicas = {each.name: each.products() or {} for each in [*servers, till]}
            replicas |= {browser.name: browser.tab.products() for browser in browsers}
            levels = {name: {sku: one["stock"] for sku, one in shop.products().items()} for name, shop in shops.items()}
            levels["erp"] = {sku: one.stock for sku, one in erp.products().items()}
            stock = {sku: product.stock for sku, product in expected.items()}
            wrong = {name: found.items() ^ expected.items() for name, found in replicas.items() if found != expected}
            return wrong | {name: found.items() ^ stock.items() for name, found in levels.items() if found != stock}

        eventually(lambda: differences({sku: Product(level) for sku, level in OPENING.items()}), {})
        journal = Journal(OPENING)
        Day(Random(SEED), servers, browsers, till, journal).play()

        (tmp_path / "journal.txt").write_text("\n".join(map(str, journal.entries)))
        eventually(lambda: differences(journal.products()), {})
        for browser in browsers:
            eventually(lambda tab=browser.tab: tab.status("pending", "current", "rejected"), (0, True, []))
        eventually(till.node.pending, 0)
        eventually(lambda: call("hub", "status", "--strict", "--node", str(servers[0].directory)).code, 0)
        assert differences(journal.products()) == {}
        print(f"{len(journal.entries) - len(OPENING)} writes: {journal.products()}")
