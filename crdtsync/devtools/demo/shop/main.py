"""Sets the demo's systems up, runs the scenario, reports, and removes everything again."""

from __future__ import annotations

import logging
import shutil
import tempfile
import time
from contextlib import ExitStack, closing
from pathlib import Path

from rich.console import Console
from rich.progress import BarColumn, MofNCompleteColumn, Progress

from crdtsync.devtools.demo.network import ProxyNetwork
from crdtsync.devtools.demo.shop.erp import Erp, PostgresErp, SQLiteErp
from crdtsync.devtools.demo.shop.groceries import Groceries
from crdtsync.devtools.demo.shop.hub import HubProcess
from crdtsync.devtools.demo.shop.open_shop import stay_open
from crdtsync.devtools.demo.shop.report import print_report
from crdtsync.devtools.demo.shop.scenario import POLL_SECONDS, Scenario
from crdtsync.devtools.demo.shop.till import Till
from crdtsync.errors import Misuse
from crdtsync.testing.shopify import ShopifyStandIn
from crdtsync.testing.woocommerce import WooCommerceStandIn

TILLS = ("till-1", "till-2")
PRODUCT_WEBHOOKS_LINES_MAX = 20_000  # every stock write is echoed by one, which would take most of a longer run
INTRODUCTION = """\
One hub keeps an ERP, two web shops and two tills in step.

Data       {lines:,} lines of 84.51°'s published grocery sales, without fuel.
Invented   opening stock, each store's sales channel, the edits, all failures.
Stand-ins  Shopify and WooCommerce are local imitations, not the real services.
Real       the hub process, its connectors, the database and the tills' nodes.
"""


def run(lines: int | None, products: int | None, postgres: str | None, keep: Path | None, stay: bool = False) -> int:
    """Returns 0 if every system ends with the expected values, and otherwise 1.  With `stay`, that is after Ctrl-C."""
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
            with scenario.progress:
                systems = scenario.play()
            passed = print_report(console, groceries.expected(), systems)
            letters = scenario.dead_letters()
            console.print(f"Dead letters: {len(letters)}, for 1 bad event.", *letters[:3])
            passed = passed and len(letters) == 1
            console.print("All five systems match the file." if passed else "FAILED: the result is not as expected.")
            if stay and passed:
                stay_open(scenario, console)
    finally:
        if keep or (not passed and (folder / "hub.log").exists()):
            console.print(f"The hub file, its log and the data are in {folder}")
        else:
            shutil.rmtree(folder, ignore_errors=True)
    return 0 if passed else 1


def _set_up(stack: ExitStack, groceries: Groceries, erp: Erp, folder: Path, console: Console) -> Scenario:
    began = time.monotonic()

    def say(text: str) -> None:
        console.print(f"{time.monotonic() - began:4.0f} s  {text}")

    erp.load(groceries.catalogue)
    count = 1 if groceries.lines > PRODUCT_WEBHOOKS_LINES_MAX else 2
    shopify = stack.enter_context(ShopifyStandIn(topics=("orders/create", "products/update")[:count]))
    woo = stack.enter_context(WooCommerceStandIn(topics=("order.created", "product.updated")[:count]))
    if count == 1:
        say("In a run this long, only orders come by webhook. Products are polled.")
    polling = {"poll_interval": POLL_SECONDS, "overlap": 1}
    systems = {"erp": erp.settings, "shopify": shopify.settings | polling, "woo": woo.settings | polling}
    network = stack.enter_context(closing(ProxyNetwork(TILLS)))
    hub = stack.enter_context(closing(HubProcess(folder, systems, erp.table)))
    say("crdtsync start hub --hub hub.toml")
    hub.start()
    say(f"Watch it in the console: http://{hub.http}/")
    log = stack.enter_context(closing(logging.FileHandler(folder / "tills.log")))
    logging.getLogger("crdtsync").addHandler(log)
    stack.callback(logging.getLogger("crdtsync").removeHandler, log)
    tills = [stack.enter_context(closing(Till(name, folder, hub.peers, network))) for name in TILLS]
    columns = ("        {task.description}", BarColumn(), MofNCompleteColumn())
    progress = Progress(*columns, console=console, refresh_per_second=4, disable=not console.is_terminal)
    return Scenario(groceries, erp, shopify, woo, tills, network, hub, progress, say)
