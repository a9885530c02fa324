"""Sets the demo's systems up, runs the scenario, reports, and removes everything again."""

from __future__ import annotations

import gc
import logging
import os
import secrets
import shutil
import tempfile
import time
from contextlib import ExitStack, closing
from pathlib import Path

from rich.console import Console

from crdtsync.devtools.demo.network import ProxyNetwork
from crdtsync.devtools.demo.shop.erp import Erp, PostgresErp, SQLiteErp
from crdtsync.devtools.demo.shop.groceries import Groceries
from crdtsync.devtools.demo.shop.hub import HubProcess
from crdtsync.devtools.demo.shop.narrator import Narrator
from crdtsync.devtools.demo.shop.open_shop import stay_open
from crdtsync.devtools.demo.shop.report import print_orders, print_products
from crdtsync.devtools.demo.shop.scale import Scale
from crdtsync.devtools.demo.shop.scenario import Scenario
from crdtsync.devtools.demo.shop.t_shirt import sell_a_t_shirt
from crdtsync.devtools.demo.shop.till import Till
from crdtsync.devtools.demo.shop.warehouse import Warehouse
from crdtsync.devtools.demo.shop.web_shop import WebShop
from crdtsync.errors import Misuse
from crdtsync.testing.shopify import ShopifyStandIn
from crdtsync.testing.woocommerce import WooCommerceStandIn

TILLS = ("till-1", "till-2")
INTRODUCTION = """\
One hub keeps an ERP, two web shops and two tills in step.

Data       {lines:,} lines of 84.51°'s published grocery sales, without fuel.
Invented   opening stock, sales channels, shipments, a T-shirt, edits, failures.
Stand-ins  Shopify and WooCommerce are local imitations, not the real services.
Real       the hub process, its connectors, the database and the tills' nodes.
"""
PASSED = """\
Each order is in the ERP once and whole, and each shipment in its shop once.
All five systems match the file."""


def run(lines: int | None, products: int | None, postgres: str | None, keep: Path | None, stay: bool = False) -> int:
    """Returns 0 if every system ends with the expected values, and otherwise 1.  With `stay`, that is after Ctrl-C."""
    began = time.monotonic()
    gc.set_threshold(200_000)  # as `crdtsync start` does; the stand-ins keep millions of objects in a long run
    groceries = Groceries(lines, products)
    if keep and keep.exists() and any(keep.iterdir()):
        raise Misuse(f"{keep} is not empty.", hint="Give --keep a new or empty directory.", changed="")
    folder = keep.absolute() if keep else Path(tempfile.mkdtemp(prefix="crdtsync-shop-"))
    folder.mkdir(parents=True, exist_ok=True)
    console = Console(markup=False, highlight=False, emoji=False, soft_wrap=True)
    console.print(INTRODUCTION.format(lines=groceries.lines))
    passed = False
    try:
        with ExitStack() as stack:
            erp = stack.enter_context(closing(PostgresErp(postgres) if postgres else SQLiteErp(folder)))
            scenario = _set_up(stack, groceries, erp, folder, console)
            agreed = scenario.play()
            passed = _report(scenario, console) and agreed and sell_a_t_shirt(scenario)
            passed = _report_letters(scenario, console) and passed
            console.print(PASSED if passed else "FAILED: the result is not as expected.")
            if stay and passed:
                stay_open(scenario, console)
    finally:
        if keep or (not passed and (folder / "hub.log").exists()):
            console.print(f"The hub file, its log and the data are in {folder}")
        else:
            shutil.rmtree(folder, ignore_errors=True)
    _print_times(console, time.monotonic() - began)
    return 0 if passed else 1


def _report(scenario: Scenario, console: Console) -> bool:
    """Reads every system once more, and returns whether all is as expected."""
    systems = {label: read() for label, read in scenario.product_readers().items()}
    has_products = print_products(console, scenario.groceries.expected(), systems)
    has_orders = print_orders(console, scenario.order_books(), scenario.erp.customers())
    return has_products and has_orders


def _report_letters(scenario: Scenario, console: Console) -> bool:
    letters = scenario.dead_letters()
    console.print(f"Dead letters: {len(letters)}, for 1 bad event.", *letters[:3])
    return len(letters) == 1


def _print_times(console: Console, seconds: float) -> None:
    """A child process counts only once it has ended."""
    times = os.times()
    hub, rest = times.children_user + times.children_system, times.user + times.system
    console.print(f"It took {seconds:,.0f} s. CPU: the hub {hub:,.0f} s; stand-ins, tills and checks {rest:,.0f} s.")


def _set_up(stack: ExitStack, groceries: Groceries, erp: Erp, folder: Path, console: Console) -> Scenario:
    narrator, scale = Narrator(console), Scale(groceries.lines)
    ending = scale.household_ending
    topics = 1 if scale.is_long else 2
    shopify = stack.enter_context(ShopifyStandIn(topics=("orders/create", "products/update")[:topics]))
    # The machine's other users know the default secrets, and could write to the hub with them.
    shopify.access_token, shopify.client_secret = secrets.token_hex(16), secrets.token_hex(16)
    shopify.webhook_secret = shopify.client_secret
    woo = stack.enter_context(WooCommerceStandIn(topics=("order.created", "product.updated")[:topics]))
    if scale.is_long:
        narrator.say("In a run this long, only orders come by webhook. Products are polled.")
        narrator.say(
            f"All orders move stock, but only those of households whose number ends in {ending} go to the ERP."
        )
    polling = {"poll_interval": scale.poll_seconds, "overlap": 1}
    systems = {"erp": erp.settings, "shopify": shopify.settings | polling, "woo": polling}
    network = stack.enter_context(closing(ProxyNetwork(TILLS)))
    hub = stack.enter_context(closing(HubProcess(folder, scale)))
    narrator.say(hub.init(woo.settings))
    hub.amend(systems)
    narrator.say("The demo adds Shopify, webhooks and its own policies to that file.")
    narrator.say("crdtsync start hub --hub hub.toml")
    hub.start()
    narrator.say(f"Watch it in the console: http://{hub.http}/")
    log = stack.enter_context(closing(logging.FileHandler(folder / "tills.log")))
    logging.getLogger("crdtsync").addHandler(log)
    stack.callback(logging.getLogger("crdtsync").removeHandler, log)
    tills = [
        stack.enter_context(closing(Till(name, folder, hub.peers, network, **scale.node_settings))) for name in TILLS
    ]
    shops = WebShop("shopify", "Shopify", shopify, ending), WebShop("woo", "WooCommerce", woo, ending)
    return Scenario(groceries, scale, erp, Warehouse(erp), *shops, tills, network, hub, narrator)
