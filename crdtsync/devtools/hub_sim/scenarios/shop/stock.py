"""Stock in a ledger.  The ERP counts and receives goods, a shop sells them, and tills post to the store."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import UTC, datetime
from functools import partial
from random import Random
from typing import Any, NamedTuple

from crdtsync.devtools.hub_sim.plan import Action, Plan
from crdtsync.devtools.hub_sim.scenario import Draft
from crdtsync.devtools.hub_sim.scenarios.shop import base
from crdtsync.devtools.hub_sim.scenarios.shop.base import ShopScenario
from crdtsync.devtools.hub_sim.scenarios.shop.levels import Level, Movement
from crdtsync.devtools.hub_sim.world import World
from crdtsync.hub.operations import letters, views
from crdtsync.hub.store.state import State

SHOP = "woo"
SCHEMA = """
CREATE TABLE products (sku TEXT PRIMARY KEY, name TEXT, counted INTEGER);
CREATE TABLE receipts (id INTEGER PRIMARY KEY AUTOINCREMENT, sku TEXT, quantity INTEGER, received REAL)"""
FLOWS = """
[entities.product.fields]
title = "lww"
stock = "ledger"

[[flows]]
system = "erp"
entity = "product"
direction = "%(direction)s"
resource = "products"
key = "sku"
map = { title = "name", stock = "counted" }

[[flows]]
system = "erp"
entity = "product"
direction = "in"
resource = "receipts"
key = "sku"
movements = { field = "stock", amount = "quantity"%(dates)s }

[[flows]]
system = "woo"
entity = "product"
direction = "both"
resource = "products"
unexplained = "%(unexplained)s"

[[flows]]
system = "woo"
entity = "product"
direction = "in"
resource = "orders"
movements = "stock"
"""
WEIGHTS = {"sale": 10, "cancellation": 2, "refund": 2, "receipt": 3, "till": 4, "count": 1}
OPENING_LEVEL, COUNT_MAX = 500, 20_000
COUNT_STEP = 100  # between the levels that can be counted, each of which is counted at most once
UPLOAD_SECONDS = 4  # after the last fault, by which the hub has all sales
TILL_SECONDS = 0.3  # after which a till tries again if its node is down


class Posting(NamedTuple):
    """A till's sale.  It keeps them, and can upload them again."""

    node: str
    id: str
    sku: str
    amount: int
    time: float


class Order(NamedTuple):
    id: int
    time: float
    lines: dict[str, int]


class Stock(ShopScenario):
    name = "stock"
    calm = 6  # longer than the hub waits before it judges a level
    rests_for_restore = False

    @classmethod
    def draw(cls, random: Random, nodes: list[str]) -> Draft:
        choices = {
            "direction": random.choice(("in", "both")),
            "unexplained": random.choice(("correct", "correct", "conflict", "adjust")),
            "dates": random.choice(("", ', at = "received"', ', at = "received"')),
        }
        skus = [f"A-{number}" for number in range(random.randint(2, 6))]
        setup = choices | {
            "shops": base.draw_shops(random, [SHOP]),
            "skus": skus,
            "has_products": random.random() < 0.5,
        }
        weights = WEIGHTS | ({} if choices["unexplained"] == "adjust" else {"typed level": 0.5})
        counts, actions = random.sample(range(1000, COUNT_MAX, COUNT_STEP), base.WRITES), []
        for serial, (at, kind) in enumerate(base.draw_writes(random, weights)):
            sku, units = random.choice(skus), random.randint(1, 9)
            arguments: dict[str, Any] = {"sku": sku, "units": counts[serial] if kind == "count" else units}
            if kind == "sale":
                lines = {each: random.randint(1, 9) for each in random.sample(skus, random.randint(1, 2))}
                arguments = {"system": SHOP, "lines": lines}
            elif kind in ("cancellation", "refund"):
                arguments = {"system": SHOP, "age": random.choice((0, 1, 3, 10))}
            elif kind == "till":
                arguments |= {"system": random.choice(nodes), "id": f"till-{serial}"}
            elif kind == "typed level":
                arguments |= {"system": SHOP}
            actions.append(Action(at, kind, arguments))
        actions += base.draw_faults(random, actions, [SHOP]) + base.draw_incidents(random, actions)
        return Draft(base.hub_file(FLOWS % choices, nodes, [SHOP]), setup, actions)

    def __init__(self, world: World, plan: Plan) -> None:
        super().__init__(world, plan, SCHEMA)
        self._site = self.shops[SHOP].site
        self._levels = {sku: Level(OPENING_LEVEL) for sku in plan.setup["skus"]}
        self._orders: list[Order] = []  # those of which nothing has been returned
        self._postings: list[Posting] = []
        self._ended_at, self._uncounted = 0.0, set[str]()
        self.writers = {
            "count": self._count,
            "receipt": self._receive,
            "sale": self._sell,
            "cancellation": partial(self._take_back, is_refund=False),
            "refund": partial(self._take_back, is_refund=True),
            "typed level": self._type_level,
            "till": self._sell_at_till,
        }
        with self.erp.transaction() as transaction:
            for sku in self._levels:
                transaction.insert("products", {"sku": sku, "name": sku, "counted": OPENING_LEVEL})
        for sku in self._levels if plan.setup["has_products"] else ():
            self._site.add_product(sku, sku, "5", OPENING_LEVEL)

    # -- the writes

    def _count(self, sku: str, units: int) -> None:
        with self.erp.transaction() as transaction:
            transaction.update("products", {"sku": sku}, {"counted": units})
        self._levels[sku].count, self._levels[sku].counted_at = units, self.world.clock.time()

    def _receive(self, sku: str, units: int) -> None:
        with self.erp.transaction() as transaction:
            transaction.insert("receipts", {"sku": sku, "quantity": units, "received": self.world.clock.time()})
        self._levels[sku].movements.append(Movement("receipt", self.world.clock.time(), units))

    def _sell(self, system: str, lines: dict[str, int]) -> None:
        if not lines.keys() <= self._site.products().keys():
            return
        now = self.world.clock.time()
        self._orders.append(order := Order(self._site.sell(lines), now, lines))
        for sku, units in lines.items():
            self._levels[sku].movements.append(Movement("sale", now, -units, order.id))

    def _take_back(self, system: str, age: int, *, is_refund: bool) -> None:
        """`age` is the number of later orders."""
        if not self._orders:
            return
        order, now = self._orders.pop(-1 - age % len(self._orders)), self.world.clock.time()
        lines = dict([*order.lines.items()][:1]) if is_refund else order.lines
        for sku, units in lines.items():
            self._levels[sku].movements.append(Movement("return", now, units, order.id))
        if is_refund:
            self._site.refund(order.id, lines)
            return
        self._site.cancel(order.id)

    def _type_level(self, system: str, sku: str, units: int) -> None:
        """A mistake, which the hub or the operator takes back."""
        if product := self._site.products().get(sku):
            self._site.edit(sku, stock=product["stock"] + units)

    def _sell_at_till(self, system: str, id: str, sku: str, units: int) -> None:
        posting = Posting(system, id, sku, -units, self.world.clock.time())
        self._postings.append(posting)
        self._levels[sku].movements.append(Movement("till", posting.time, -units))
        self._upload(posting)

    def _upload(self, posting: Posting) -> None:
        node = next((hub.node for hub in self.world.hubs() if hub.node.name == posting.node), None)
        if node is None:
            self.world.later(TILL_SECONDS, partial(self._upload, posting))
            return
        ledger = node.map(f"product:{posting.sku}").ledger("stock")
        ledger.post(posting.id, posting.amount, at=datetime.fromtimestamp(posting.time, UTC))

    def heal(self) -> None:
        """After a restore, the tills upload again."""
        super().heal()
        self._ended_at = self.world.clock.time()
        if any(fault.kind == "hub restore" for fault in self.world.node_faults):
            for posting in self._postings:
                self._upload(posting)
        self._note_forgotten_writes()
        self._count_what_was_lost()

    def note_restore(self) -> None:
        """The ERP's writes that the hub had yet to read are gone without a trace."""
        lost = self.erp.undone & self.erp.missed.keys()
        changes = (each for each in self.erp.journal if each.by == "application" and each.transaction in lost)
        self._uncounted.update(each.after["sku"] for each in changes if each.after)

    def _note_forgotten_writes(self) -> None:
        """A write is also gone without a trace if both the ERP and the hub have gone back to before it."""
        restores = [fault for fault in self.world.node_faults if fault.kind == "hub restore"]
        for change in self.erp.journal:
            is_undone = change.by == "application" and change.transaction in self.erp.undone
            if is_undone and change.after and any(fault.start < change.time < fault.end for fault in restores):
                self._uncounted.add(change.after["sku"])

    def _count_what_was_lost(self) -> None:
        while self._uncounted:
            self.world.wait(lambda: not self.erp.is_locked, self.patience)
            self.world.count("count after the ERP has lost unread writes")
            self._uncounted.remove(sku := min(self._uncounted))
            self._count_anew(sku)

    def _count_anew(self, sku: str) -> None:
        self._count(sku, max(COUNT_MAX, self._levels[sku].count) + 10 * COUNT_STEP)

    def answer(self, conflict: Mapping[str, Any]) -> dict[str, Any] | None:
        """The operator looks at the shelf, and chooses the side that shows that level, or else gives it."""
        if conflict["kind"] != "unexplained" or (state := self.world.state()) is None:
            return None
        level, now = self._levels[conflict["key"]], self.world.clock.time()
        if conflict["sides"][0]["system"] == SHOP and not conflict.get("incident"):
            return {"side": "hub"}  # no level that staff type is real
        if not self.has_ended and (conflict["sides"][0]["system"] == "later" or self.world.random.random() < 0.5):
            return None
        if self.has_ended and now < self._ended_at + UPLOAD_SECONDS:
            return None
        for side in views.conflict(state, conflict["id"])["sides"] if self.has_ended else ():
            if {each["value"] for each in side["results"]} == {level.true_level}:
                return {"side": side["system"]}
        level.count, level.counted_at = level.true_level, now
        return {"value": level.true_level}

    def correct(self, letter: Mapping[str, Any], state: State) -> None:
        """A receipt has got the id of one that the ERP has lost, or has no time.  The operator counts its product."""
        is_doubtful = "was restored" in letter["reason"] or "lacks this document" in letter["reason"]
        if is_doubtful and self.has_ended and not self.erp.is_locked:
            self._count_anew(views.dead_letter(state, letter["id"])["payload"]["sku"])
            letters.drop(state, [letter["id"]])

    # -- the oracle

    def _found(self) -> dict[str, dict[str, Any]]:
        """By product and place."""
        found: dict[str, dict[str, Any]] = {sku: {SHOP: None} for sku in self._levels}
        for sku, product in self._site.products().items():
            found[sku][SHOP] = product["stock"]
        for row in self.erp.rows("products") if self.plan.setup["direction"] == "both" else ():
            found[row["sku"]][base.ERP] = row["counted"]
        for hub in self.world.hubs():
            for sku, places in found.items():
                places[f"node {hub.node.name}"] = hub.node.map(f"product:{sku}").ledger("stock").value
        return found

    def differences(self) -> list[str]:
        return [
            f"{sku} is {places}, and should be {self._levels[sku]}"
            for sku, places in self._found().items()
            if len(set(places.values())) > 1 or places[SHOP] != self._levels[sku].true_level
        ] or self.complaints()

    def check(self) -> None:
        """The levels have been judged already, since a wrong one may still be corrected."""
