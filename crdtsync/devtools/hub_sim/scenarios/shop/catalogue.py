"""A catalogue that the ERP and a shop both edit.

Each product has a number, with which all its SKUs begin, and each edit has a value of its own.  So the oracle can tell
from the final rows alone which edit has won.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Mapping
from decimal import Decimal
from random import Random
from typing import Any, NamedTuple

from crdtsync.devtools.hub_sim.held import HeldRow
from crdtsync.devtools.hub_sim.plan import Action, Plan
from crdtsync.devtools.hub_sim.scenario import NODE_FAULTS, Draft
from crdtsync.devtools.hub_sim.scenarios.shop import base
from crdtsync.devtools.hub_sim.scenarios.shop.base import ERP, ShopScenario
from crdtsync.devtools.hub_sim.scenarios.tables.base import WITHOUT_RESTORE
from crdtsync.devtools.hub_sim.violation import Violation
from crdtsync.devtools.hub_sim.world import World
from crdtsync.hub.recovery.undated_keys import KEY
from crdtsync.hub.store.state import State

SHOP = "woo"
SCHEMA = "CREATE TABLE products (sku TEXT PRIMARY KEY, name TEXT, price DECIMAL(12, 2))"
FLOWS = """
[entities.product.fields]
title = "lww"
price = { type = "decimal" }

[[flows]]
system = "erp"
entity = "product"
direction = "both"
resource = "products"
key = "sku"
map = { title = "name", price = "price" }

[[flows]]
system = "woo"
entity = "product"
direction = "both"
resource = "products"
map = { title = "name", price = "regular_price" }
"""
WEIGHTS = {"edit": 20, "create": 2, "delete": 1}
TITLES = ("Kettle {}", "Cups & saucers {}", "Pot <{}> l")  # the shop stores the last two in another form
COLUMNS = {"title": "name", "price": "price"}
SECOND = 1.0  # the shop dates its changes in whole seconds

Product = dict[str, Any]  # sku, title and price


class Edit(NamedTuple):
    """An edit changes one field, or `exists`.  A creation is an edit of all of them."""

    system: str
    time: float
    field: str
    value: Any
    is_unguarded: bool  # it fell between the hub's read and its write, in a shop without compare-and-set


class Catalogue(ShopScenario):
    name = "catalogue"

    @classmethod
    def draw(cls, random: Random, nodes: list[str]) -> Draft:
        origins, actions = [random.choice((ERP, SHOP)) for _ in range(random.randint(3, 8))], []
        setup = {"shops": base.draw_shops(random, [SHOP]), "origins": origins}
        ends = [math.inf] * len(origins)  # by product, until when people edit it
        # Without the log, as after its restore, the hub takes a rename for a deletion and a creation.
        weights, node_faults = random.choice(((WEIGHTS, NODE_FAULTS), (WEIGHTS | {"rename": 1}, WITHOUT_RESTORE)))
        for serial, (at, kind) in enumerate(base.draw_writes(random, weights), 100):
            numbers = [number for number, end in enumerate(ends) if at < end]
            kind = kind if numbers else "create"
            number = len(ends) if kind == "create" else random.choice(numbers)
            arguments: dict[str, Any] = {"system": random.choice((ERP, SHOP)), "number": number}
            if kind == "create":
                ends.append(math.inf)
            elif kind == "delete":
                ends[number] = min(ends[number], at + SECOND)
            elif kind == "edit":
                title, price = random.choice(TITLES).format(serial), f"{serial}.50"
                arguments |= random.choice(({"field": "title", "value": title}, {"field": "price", "value": price}))
            elif kind == "rename":
                arguments["sku"] = f"{number}-{serial}"
            actions.append(Action(at, kind, arguments))
        actions += base.draw_faults(random, actions, [SHOP])
        actions += [] if "rename" in weights else base.draw_incidents(random, actions)
        return Draft(base.hub_file(FLOWS, nodes, [SHOP]), setup, actions, node_faults)

    def __init__(self, world: World, plan: Plan) -> None:
        super().__init__(world, plan, SCHEMA)
        self._shop, self._site = self.shops[SHOP], self.shops[SHOP].site
        self._edits: dict[int, list[Edit]] = defaultdict(list)  # by product, oldest first
        self._given_up: dict[tuple[int, str], float] = {}  # by product and field, when an answer has left an edit out
        self.writers = {"create": self._create, "edit": self._edit, "rename": self._rename, "delete": self._delete}
        for number, system in enumerate(plan.setup["origins"]):
            self._create(system, number)

    # -- the writes

    def _create(self, system: str, number: int) -> None:
        sku, title = f"{number}-new", f"Product {number}"
        if system == SHOP:
            self._site.add_product(sku, title, "1", None)
        else:
            with self.erp.transaction() as transaction:
                transaction.insert("products", {"sku": sku, "name": title, "price": 1})
        for field, value in {"exists": True, "sku": sku, "title": title, "price": Decimal(1)}.items():
            self._note(system, number, field, value)

    def _edit(self, system: str, number: int, field: str, value: str) -> None:
        if (product := self._find(system, number)) is None:
            return
        if system == SHOP:
            self._site.edit(product["sku"], **{field: value})  # type: ignore[arg-type]
        else:
            with self.erp.transaction() as transaction:
                transaction.update("products", {"sku": product["sku"]}, {COLUMNS[field]: value})
        self._note(system, number, field, Decimal(value) if field == "price" else value)

    def _rename(self, system: str, number: int, sku: str) -> None:
        if (product := self._find(system, number)) is None:
            return
        if system == SHOP:
            self._site.rename(product["sku"], sku)
        else:
            with self.erp.transaction() as transaction:
                transaction.update("products", {"sku": product["sku"]}, {"sku": sku})
        self._note(system, number, "sku", sku)

    def _delete(self, system: str, number: int) -> None:
        if (product := self._find(system, number)) is None:
            return
        if system == SHOP:
            self._site.delete(product["sku"])
        else:
            with self.erp.transaction() as transaction:
                transaction.delete("products", {"sku": product["sku"]})
        self._note(system, number, "exists", False)

    def _note(self, system: str, number: int, field: str, value: Any) -> None:
        is_unguarded = system == SHOP and self._shop.open_comparisons > 0
        self._edits[number].append(Edit(system, self.world.clock.time(), field, value, is_unguarded))

    def _products(self, system: str) -> list[Product]:
        if system == SHOP:
            rows = [(sku, item["title"], item["price"]) for sku, item in self._site.products().items()]
        else:
            rows = [(row["sku"], row["name"], row["price"]) for row in self.erp.rows("products")]
        return [
            {"sku": sku, "title": title, "price": price and Decimal(str(price))} for sku, title, price in sorted(rows)
        ]

    def _find(self, system: str, number: int) -> Product | None:
        return next((each for each in self._products(system) if each["sku"].startswith(f"{number}-")), None)

    def answer(self, conflict: Mapping[str, Any]) -> dict[str, Any] | None:
        """The operator knows which of two values is the later one, and confirms every deletion."""
        if conflict["kind"] == "deletions":
            is_joined = any(side["system"] == "merge" for side in conflict["sides"])  # no two products are alike
            return {"side": "merge" if is_joined else self._lost_or_deleted(conflict)}
        if conflict["kind"] != "manual":
            return None
        if not conflict["field"]:
            return {"side": next(side["system"] for side in conflict["sides"] if not side["value"])}
        edits = self._edits[int(conflict["key"].partition("-")[0])]
        if conflict["field"] == KEY:
            return {"side": next(edit.system for edit in reversed(edits) if edit.field == "sku")}
        return {"value": next(edit.value for edit in reversed(edits) if edit.field == conflict["field"])}

    def side_for(self, row: HeldRow, state: State) -> str:
        """Choose the side whose preview has most of the product's last edits, and give up the others."""
        number = int(row.key.partition("-")[0])
        latest = {edit.field: edit.value for edit in self._edits[number]}
        is_kept = latest.get("exists", True) and latest.get("sku", row.key) in (row.new_keys or [row.key])

        def wrong(side: str) -> list[str]:
            shown = (row.previews[side] or {}).items()
            return [name for name, value in shown if str(value) != str(latest.get(name, value))]

        sides = [each for each, preview in row.previews.items() if (preview is not None) == is_kept] or [*row.previews]
        side = min(reversed(sides), key=lambda each: len(wrong(each)))
        self._given_up |= {(number, name): self.world.clock.time() for name in wrong(side)}
        return side

    def _lost_or_deleted(self, conflict: Mapping[str, Any]) -> str:
        """A product can also be missing because the hub's insert has never arrived."""
        system, skus = conflict["sides"][0]["system"], conflict["effects"][0]["examples"]
        deleted = [sku for sku in skus if any(each.value is False for each in self._edits[int(sku.partition("-")[0])])]
        if deleted == list(skus):
            return str(system)
        if (state := self.world.state()) is not None:
            for sku in deleted:
                state.bucket.delete(f"product:{sku}")
        return "hub"

    # -- the oracle

    def differences(self) -> list[str]:
        found = {system: self._products(system) for system in (ERP, SHOP)}
        return [
            f"only {system} has {product}"
            for system, other in ((ERP, SHOP), (SHOP, ERP))
            for product in found[system]
            if product not in found[other]
        ] or self.complaints()

    def check(self) -> None:
        products = self._products(ERP)
        for number, edits in self._edits.items():
            found = [each for each in products if each["sku"].startswith(f"{number}-")]
            was_deleted = any(edit.value is False for edit in edits)
            if (len(found) == 2 or (len(found) == 1 and was_deleted)) and self._may_be_created_again(number, edits):
                self.world.count("excused: a product was created again")
                continue
            if len(found) > 1:
                raise Violation(f"doubled: product {number} exists as {found}")
            self._check_existence(number, edits, bool(found))
            for field, value in found[0].items() if found else ():
                self._check_field(number, edits, field, value)

    def _may_be_created_again(self, number: int, edits: list[Edit]) -> bool:
        """The shop has renamed or deleted the hub's new product, and a fault can have lost its id there."""
        moved = next((edit for edit in edits if edit.system == SHOP and edit.field in ("sku", "exists")), None)
        if edits[0].system != ERP or moved is None:
            return False
        spans = [(fault.start, fault.end) for fault in self.world.node_faults]
        spans += [(time, time + SECOND) for time in self.lost_answers]
        products = self._site.shop.posts["product"].values()
        second = min(each.created for each in products if each.sku.startswith(f"{number}-"))  # of the hub's write
        return any(start <= min(moved.time, second + 2 * SECOND) and second <= end for start, end in spans)

    def _check_existence(self, number: int, edits: list[Edit], exists: bool) -> None:
        deletions = [edit for edit in edits if edit.value is False]
        if not exists and not deletions:
            raise Violation(f"destroyed: nobody has deleted product {number}")
        if exists and deletions:
            raise Violation(f"returned: product {number} exists after {deletions[-1]}")

    def _check_field(self, number: int, edits: list[Edit], field: str, value: Any) -> None:
        """The last edit wins."""
        own = [edit for edit in edits if edit.field == field]
        if (winner := next((edit for edit in own if edit.value == value), None)) is None:
            raise Violation(f"invented: nobody has given product {number} the {field} {value!r}")
        for loser in own[own.index(winner) + 1 :]:
            if loser.is_unguarded:
                self.world.count("excused: the hub overwrote an edit between its read and its write")
            elif loser.time < self._given_up.get((number, field), 0):
                self.world.count("excused: no answer had all edits")
            else:
                raise Violation(f"lost edit: product {number} has {winner}, and not the later {loser}")
