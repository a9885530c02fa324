"""What happens in the demo: the catalogue spreads, the sales are replayed, things fail, and a mistake is undone."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from decimal import Decimal

from rich.progress import Progress

from crdtsync.devtools.demo.network import ProxyNetwork
from crdtsync.devtools.demo.shop.erp import Erp
from crdtsync.devtools.demo.shop.groceries import Basket, Groceries, Product
from crdtsync.devtools.demo.shop.hub import REVIEW_ABOVE, HubProcess
from crdtsync.devtools.demo.shop.report import Products, differences, stock_gap
from crdtsync.devtools.demo.shop.till import Till
from crdtsync.hub.operations.reading import instant
from crdtsync.hub.state import DEAD_LETTERS, State
from crdtsync.testing.shopify import ShopifyStandIn
from crdtsync.testing.webhooks import post
from crdtsync.testing.woocommerce import WooCommerceStandIn

POLL_SECONDS = 2  # the shops' `poll_interval`
REPLAY_SECONDS = 30  # the replay is slowed to this, so that each failure lasts for a while
LINES_PER_SECOND_MIN = 100
PATIENCE = 60  # seconds without progress after which the demo stops waiting
LINES_PER_PATIENCE = 100_000  # in a long run, one poll can take minutes
WEBHOOKS_PENDING_MAX = 2000
FAULTS = {"duplicate": 0.1, "reorder": 0.1, "lose": 0.05}


@dataclass
class Scenario:
    groceries: Groceries
    erp: Erp
    shopify: ShopifyStandIn
    woo: WooCommerceStandIn
    tills: Sequence[Till]
    network: ProxyNetwork
    hub: HubProcess
    progress: Progress
    say: Callable[[str], None]

    @property
    def pending_webhooks(self) -> int:
        return self.shopify.pending_webhooks + self.woo.pending_webhooks

    def play(self) -> dict[str, Products]:
        """Returns what each system has at the end."""
        self.say(f"The hub copies {len(self.groceries.catalogue):,} products from the ERP to both shops and tills.")
        systems, equal = self.wait_for("Catalogue", self.groceries.catalogue, hold=0)
        if not equal:
            self.say("The catalogue did not reach every system.")
            return systems
        time.sleep(1)  # the shops date orders in whole seconds, and one dated before the opening count is superseded
        self.replay()
        systems, equal = self.wait_for("Settling", self.groceries.expected(), hold=POLL_SECONDS + 1)
        self.say("The systems have settled." if equal else "The systems have stopped getting closer.")
        counts = {
            name: number + self.woo.webhooks.counts[name] for name, number in self.shopify.webhooks.counts.items()
        }
        self.say("Webhooks: {delivered:,} delivered, {duplicated:,} duplicated, {lost:,} lost.".format(**counts))
        return self.spoil_and_undo() if equal else systems

    def spoil_and_undo(self) -> dict[str, Products]:
        """Returns what each system has after the undo, or before it if the zeros did not reach them all."""
        good = self.groceries.expected()
        zeroed = {
            sku: one._replace(price=Decimal(0)) for sku, one in good.items() if 0 < (one.price or 0) <= REVIEW_ABOVE
        }
        since = str(instant(time.time() - 1))  # the ERP has been quiet for longer than that
        self.erp.zero_prices(up_to=REVIEW_ABOVE)
        self.say(f"A bad script sets {len(zeroed):,} prices in the ERP to 0.")
        systems, equal = self.wait_for("Zeroing", good | zeroed, hold=0)
        if not equal:
            self.say("The zeros did not reach every system.")
            return systems
        self.say("All five systems have the zeros now.")
        arguments = ("undo", "--system", "erp", "--since", since, "--yes")
        self.say(f"crdtsync hub {' '.join(arguments)}")
        for line in filter(None, self.hub.command(*arguments, "--limit", "2")):
            self.say(f"  {line}")
        systems, equal = self.wait_for("Undoing", good, hold=POLL_SECONDS + 1)
        self.say("All five systems have their prices back." if equal else "The undo did not restore every price.")
        return systems

    def replay(self) -> None:
        incidents = [
            (0.00, self.start_webhooks),
            (0.08, self.send_bad_event),
            (0.20, self.kill_hub),
            (0.30, self.restart_hub),
            (0.45, self.cut_till),
            (0.55, self.edit_prices),
            (0.55, self.edit_titles),
            (0.65, self.stop_shop),
            (0.75, self.reconnect_till),
            (0.85, self.resume_shop),
        ]
        total, done, began, channels = self.groceries.lines, 0, time.monotonic(), Counter[str]()
        pace = max(total / REPLAY_SECONDS, LINES_PER_SECOND_MIN)
        task = self.progress.add_task("Sales", total=total)
        for basket in self.groceries.baskets():
            while incidents and done >= incidents[0][0] * total:
                incidents.pop(0)[1]()
                began = time.monotonic() - done / pace  # no rush to make up for the time that it took
            while self.pending_webhooks > WEBHOOKS_PENDING_MAX:
                self.hub.check()
                time.sleep(0.05)
            channels[self.sell(basket)] += basket.lines
            done += basket.lines
            self.hub.check()
            self.progress.update(task, completed=done)
            time.sleep(max(began + done / pace - time.monotonic(), 0))
        for _, incident in incidents:
            incident()
        self.progress.remove_task(task)
        self.say(f"Lines sold: {', '.join(f'{name} {lines:,}' for name, lines in sorted(channels.items()))}.")

    def sell(self, basket: Basket) -> str:
        """Sell a basket through the channel of its store, and return the channel's name."""
        channel = basket.store % 4
        if channel >= 2:
            self.tills[channel - 2].sell(basket)
        elif basket.units:
            (self.woo if channel else self.shopify).sell(basket.units)
        return ("Shopify", "WooCommerce", *(till.name for till in self.tills))[channel]

    def start_webhooks(self) -> None:
        for seed, (name, shop) in enumerate((("shopify", self.shopify), ("woo", self.woo))):
            shop.webhook_url = f"http://{self.hub.webhooks}/hooks/{name}"
            shop.faults(**FAULTS, seed=seed)
        shares = "{duplicate:.0%} come twice, {reorder:.0%} late and {lose:.0%} never".format(**FAULTS)
        self.say(f"Sales begin. Of the webhooks, {shares}.")

    def send_bad_event(self) -> None:
        message = self.woo.signed("order.created", b'{"id": 1, "status": "processing", "line_items": [{"sku')
        status = post(self.woo.webhook_url or "", *message)
        self.say(f"A bad event: WooCommerce sends half an order. The hub answers {status or 'nothing'}.")

    def kill_hub(self) -> None:
        self.hub.kill()
        self.say("The hub is killed with SIGKILL. Shops and tills go on selling.")

    def restart_hub(self) -> None:
        self.hub.start()
        self.say("The hub is started again.")

    def cut_till(self) -> None:
        self.network.cut(self.tills[1].name)
        self.say(f"{self.tills[1].name} goes offline, and goes on selling.")

    def reconnect_till(self) -> None:
        till = self.tills[1]
        self.say(f"{till.name} is online again, with {till.node.pending():,} changes to send.")
        self.network.heal(till.name)

    def edit_prices(self) -> None:
        editors = {"erp": self.erp.edit, "shopify": self.shopify.edit, "woo": self.woo.edit}
        edits = self.groceries.price_edits()
        for sku, prices in edits.items():
            for system, price in prices.items():
                editors[system](sku, price=price)
        sku, prices = next(iter(edits.items()))
        self.say(f"{len(edits)} prices are edited in up to three places at once. The ERP's must win.")
        self.say("  {}: ERP {erp}, Shopify {shopify}, WooCommerce {woo}".format(sku, **prices))

    def edit_titles(self) -> None:
        edits = self.groceries.title_edits()
        for index, (sku, title) in enumerate(edits.items()):
            (self.shopify if index % 4 < 2 else self.woo).edit(sku, title=title)
        self.say(f"{len(edits)} titles are edited, each in one shop. They must reach every system.")

    def stop_shop(self) -> None:
        self.woo.down = True
        self.say("WooCommerce is down: its API answers 503.")

    def resume_shop(self) -> None:
        self.woo.down = False
        self.say("WooCommerce is back.")

    def read_systems(self) -> dict[str, Products]:
        found: dict[str, Products] = {self.erp.label: self.erp.products()}
        for name, shop in (("Shopify", self.shopify), ("WooCommerce", self.woo)):
            products = shop.products().items()
            found[f"{name} stand-in"] = {sku: Product(p["title"], p["price"], p["stock"]) for sku, p in products}
        return found | {till.name: till.products() for till in self.tills}

    def dead_letters(self) -> list[str]:
        """Their reasons.  The hub keeps them in the store, so a till has them too."""
        state = State(self.tills[0].node)
        return [state.rows.get(key)["reason"] for key in state.bucket.keys(DEAD_LETTERS)]

    def wait_for(self, label: str, expected: Products, hold: float) -> tuple[dict[str, Products], bool]:
        """Wait until every system has had these products for `hold` seconds, or until there is no more progress."""
        task, smallest = self.progress.add_task(label), float("inf")
        improved = differed = time.monotonic()
        patience = PATIENCE * (1 + self.groceries.lines // LINES_PER_PATIENCE)
        while True:
            self.hub.check()
            began = time.monotonic()
            systems = self.read_systems()
            wrong = sum(len(differences(expected, products)) for products in systems.values())
            now, total = time.monotonic(), len(expected) * len(systems)
            self.progress.update(task, total=total, completed=total - wrong)
            if (gap := wrong + sum(stock_gap(expected, products) for products in systems.values())) < smallest:
                smallest, improved = gap, now
            differed = now if wrong or self.pending_webhooks else differed
            if (not wrong and now - differed >= hold) or now - improved > patience:
                self.progress.remove_task(task)
                return systems, not wrong
            time.sleep(min(max(4 * (now - began), 0.2), 15))  # looking must not take the processor from the hub
