"""Keeps the demo running after its check: sales, work to try the console on, and the stock-taking page."""

from __future__ import annotations

import itertools
import time
from collections.abc import Callable
from decimal import Decimal

from rich.console import Console

import crdtsync
from crdtsync.devtools.demo.shop.hub_file import SHOPS
from crdtsync.devtools.demo.shop.scenario import WEBHOOKS_PENDING_MAX, Scenario
from crdtsync.devtools.demo.shop.stock_page import Bookings, install_page
from crdtsync.hub.operations import actions, status
from crdtsync.hub.operations.reading import wait_until
from crdtsync.hub.store.state import State
from crdtsync.support.clock import SYSTEM_CLOCK

SECONDS_PER_BASKET = 1
STOCK_MIN = 50  # a till books a delivery before the stock falls below this
NEW_SKU = "NEW-1"
PAGE_ADVICE = """\
  Open it, and choose Offline under Network in the browser's developer tools.
  Reload, sell or count, and go online again. The result is printed here.
  Nobody else buys product {sku}."""


def stay_open(scenario: Scenario, console: Console) -> None:
    """Returns on Ctrl-C."""
    try:
        console.print("\nMaking some work for an operator.")
        for shop in scenario.shops:
            shop.stand_in.faults()
        with crdtsync.connect(scenario.hub.programs) as client:
            store = State(client)
            _open_conflicts(scenario, store)
            _refuse_a_product(scenario, store)
            waiting = "Open conflicts: {open_conflicts}. Dead letters: {dead_letters}.".format(
                **status.queue_sizes(store)
            )
        console.print(f"{waiting} Sales go on until you press Ctrl-C.")
        console.print(f"Console: http://{scenario.hub.http}/", style="bold")
        console.print("  For up to two minutes, its latency still includes the outages above.")
        skus = list(scenario.groceries.catalogue)
        spared = skus[len(skus) // 2]
        _sell_for_ever(scenario, spared, _open_page(scenario, console, spared))
    except KeyboardInterrupt:
        console.print("\nStopping.")


def _open_page(scenario: Scenario, console: Console, spared: str) -> Bookings:
    install_page(scenario.hub.app)
    console.print(f"Stock-taking page: http://{scenario.hub.http}/app/", style="bold")
    console.print(PAGE_ADVICE.format(sku=spared))
    systems = {"ERP": scenario.erp.products, **{shop.label: shop.products for shop in scenario.shops}}
    return Bookings(scenario.tills[0].node, systems, scenario.say)


def _wait(scenario: Scenario, condition: Callable[[], bool]) -> None:
    wait_until(SYSTEM_CLOCK, condition, time.monotonic() + scenario.scale.patience)
    scenario.hub.check()


def _open_conflicts(scenario: Scenario, store: State) -> None:
    """Both shops rename two products while the hub does not write to them, and the ERP gets a mistyped price."""
    best = list(scenario.groceries.catalogue.items())[:3]
    for name in SHOPS:
        actions.pause(store, name, by="demo")

    def paused() -> bool:
        workers = status.heartbeats(store)["hub"]["workers"]
        return all(workers[f"inbox/{name}"]["state"] == "paused" for name in SHOPS)

    _wait(scenario, paused)
    for sku, product in best[:2]:
        scenario.shopify.stand_in.edit(sku, title=f"{product.title}, family size")
        scenario.woo.stand_in.edit(sku, title=f"{product.title}, special offer")
    for name in SHOPS:
        actions.resume(store, name)
    sku, product = best[-1]
    scenario.erp.edit(sku, price=100 * max(product.price or Decimal(1), Decimal(1)))
    _wait(scenario, lambda: status.queue_sizes(store)["open_conflicts"] > len(best[:2]))


def _refuse_a_product(scenario: Scenario, store: State) -> None:
    """The ERP refuses a new product under a rule that is then lifted, so that a replay succeeds."""
    before = status.queue_sizes(store)["dead_letters"]
    scenario.erp.refuse_product(NEW_SKU, True)
    node = scenario.tills[0].node
    with node.batch():
        product = node.map(f"product:{NEW_SKU}")
        product.lwwregister("title").set("Gift basket")
        product.lwwregister("price").set(Decimal(25))
        product.ledger("stock").count(20)
    _wait(scenario, lambda: status.queue_sizes(store)["dead_letters"] > before)
    scenario.erp.refuse_product(NEW_SKU, False)


def _sell_for_ever(scenario: Scenario, spared: str, bookings: Bookings) -> None:
    """The product `spared` is not sold, so that only the page changes its stock."""
    for turn in itertools.count():
        for sold in scenario.groceries.baskets():
            wanted = {sku: units for sku, units in sold.units.items() if sku != spared}
            basket = sold._replace(id=f"{sold.id}-{turn}", units=wanted)
            for sku, units in basket.units.items():
                stock = scenario.tills[0].node.map(f"product:{sku}").ledger("stock")
                if stock.value < units + STOCK_MIN:
                    stock.post(f"delivery:{basket.id}", units + 2 * STOCK_MIN)
            if scenario.pending_webhooks < WEBHOOKS_PENDING_MAX:
                scenario.sell(basket)
            scenario.keep_working()
            bookings.report()
            time.sleep(SECONDS_PER_BASKET)
