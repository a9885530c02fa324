"""The order cycle.  Orders with their lines and customers reach the ERP, which ships, cancels and adds notes."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Mapping
from contextlib import suppress
from random import Random
from typing import Any, TypeVar

from crdtsync.devtools.hub_sim.held import HeldRow
from crdtsync.devtools.hub_sim.plan import Action, Plan
from crdtsync.devtools.hub_sim.scenario import Draft
from crdtsync.devtools.hub_sim.scenarios.shop import base
from crdtsync.devtools.hub_sim.scenarios.shop.base import ShopScenario
from crdtsync.devtools.hub_sim.scenarios.shop.books import Books, OrderKey, order_key
from crdtsync.devtools.hub_sim.scenarios.shop.orders_file import FLOWS, SCHEMA
from crdtsync.devtools.hub_sim.systems.journal import Row
from crdtsync.devtools.hub_sim.world import World
from crdtsync.hub.operations import letters
from crdtsync.hub.operations.errors import NotFound
from crdtsync.hub.store.state import State

IN_SHOPS = {"order": 8, "account": 1, "shop cancellation": 1, "refund": 1, "order edit": 1}
IN_ERP = {"shipment": 7, "cancellation": 1.5, "note": 1.5, "tracking": 1}
PRODUCTS, PEOPLE, FIRST_ORDERS = 4, 6, 4
REPLAY_SECONDS = 2.0  # between two looks of the operator at the dead letters

T = TypeVar("T")


class Orders(ShopScenario):
    name = "orders"

    @classmethod
    def draw(cls, random: Random, nodes: list[str]) -> Draft:
        shops, actions = random.choice((["woo"], ["woo"], ["woo"], ["woo", "outlet"])), []
        for serial, (at, kind) in enumerate(base.draw_writes(random, IN_SHOPS | IN_ERP)):
            arguments: dict[str, Any] = {"system": random.choice(shops)} if kind in IN_SHOPS else {}
            if kind == "order":
                products = random.sample(range(PRODUCTS), random.randint(1, 3))
                arguments["lines"] = {f"{arguments['system']}-{each}": random.randint(1, 4) for each in products}
            if kind in ("order", "account"):
                arguments["person"] = random.randrange(PEOPLE)
            else:
                arguments["age"] = random.choice((0, 1, 2, 5))  # the number of later ones that it could choose
            if kind in ("shipment", "note", "tracking"):
                arguments["text"] = f"T{serial}"
            if kind == "shipment":
                arguments["is_partial"] = random.random() < 0.5
            actions.append(Action(at, kind, arguments))
        actions += base.draw_faults(random, actions, shops) + base.draw_incidents(random, actions)
        hub_file = base.hub_file(FLOWS % {"shops": shops}, nodes, shops)
        return Draft(hub_file, {"shops": base.draw_shops(random, shops)}, actions)

    def __init__(self, world: World, plan: Plan) -> None:
        super().__init__(world, plan, SCHEMA)
        self._books = Books(self.erp, self.shops)
        self._shipped = defaultdict[OrderKey, Counter[str]](Counter)  # the warehouse knows that after a restore too
        self.writers = {
            "order": self._order,
            "account": self._open_account,
            "shop cancellation": self._cancel_in_shop,
            "refund": self._refund,
            "order edit": self._edit_order,
            "shipment": self._ship,
            "cancellation": self._cancel,
            "note": self._add_note,
            "tracking": self._change_tracking,
        }
        for name, shop in self.shops.items():
            for number in range(PRODUCTS):
                shop.site.add_product(f"{name}-{number}", f"Cups & saucers {number}", "2.50", 1000)
            for _ in range(FIRST_ORDERS):
                self._order(name, 0, {f"{name}-0": 3, f"{name}-1": 2})
        world.later(REPLAY_SECONDS, self._replay_letters)

    # -- in the shops

    def _account_of(self, system: str, person: int) -> int | None:
        email = _email(person)
        return next((each["id"] for each in self.shops[system].site.customers() if each["email"] == email), None)

    def _open_account(self, system: str, person: int) -> None:
        if self._account_of(system, person) is None:
            self.shops[system].site.add_customer(_email(person), f"First {person}", f"Last {person}")

    def _order(self, system: str, person: int, lines: dict[str, int]) -> None:
        """Whoever has no account buys as the stand-in's guest."""
        self._books.note_order((system, self.shops[system].site.sell(lines, self._account_of(system, person))), lines)

    def _open_in_shop(self, system: str, age: int) -> tuple[int, dict[str, int]] | None:
        """An order of which the shop knows no shipment, and that its staff have not changed yet."""
        site, books = self.shops[system].site, self._books
        numbers = [number for shop, number in books.placed if shop == system and (shop, number) not in books.changed]
        numbers = [each for each in numbers if site.order_status(each) == "open" and not site.shipments(each)]
        if not numbers:
            return None
        books.changed.add(key := (system, _pick(numbers, age)))
        return key[1], books.placed[key]

    def _cancel_in_shop(self, system: str, age: int) -> None:
        if found := self._open_in_shop(system, age):
            self.shops[system].site.cancel(found[0])

    def _refund(self, system: str, age: int) -> None:
        if found := self._open_in_shop(system, age):
            self.shops[system].site.refund(found[0], {min(found[1]): 1})

    def _edit_order(self, system: str, age: int) -> None:
        """A line gets more units, and the last of several goes."""
        if found := self._open_in_shop(system, age):
            number, lines = found
            if len(lines) > 1:
                self._books.note_removal((system, number), max(lines))
            self.shops[system].site.edit_order(number, {max(lines): 0} | {min(lines): lines[min(lines)] + 1})

    # -- in the ERP

    def _open_in_erp(self, age: int, *, is_unshipped: bool = False) -> tuple[Row, list[Row]] | None:
        """An open order with its lines.  Each has as `quantity` what is left to ship."""
        lines, found = self.erp.rows("order_lines"), []
        for order in self.erp.rows("orders"):
            own = [line for line in lines if line["order_id"] == order["id"]]
            shipped = self._shipped[order_key(order, own)]
            left = [
                line | {"quantity": units} for line in own if (units := line["quantity"] - shipped[line["sku"]]) > 0
            ]
            if order["status"] == "open" and left and not (is_unshipped and any(shipped[line["sku"]] for line in own)):
                found.append((order, left))
        return _pick(found, age) if found else None

    def _ship(self, age: int, text: str, *, is_partial: bool) -> None:
        if (found := self._open_in_erp(age)) is None:
            return
        order, lines = found
        lines = [line | {"quantity": 1} for line in lines[:2]] if is_partial else lines
        with self.erp.transaction() as transaction:
            shipment = transaction.insert(
                "shipments", {"order_id": order["id"], "carrier": text, "tracking_number": text}
            )
            for line in lines:
                row = {"shipment_id": shipment["id"], "line_id": line["id"], "quantity": line["quantity"]}
                transaction.insert("shipment_lines", row)
        self._shipped[_key(found)].update({line["sku"]: line["quantity"] for line in lines})
        self._books.note_shipment(_key(found), text, {line["sku"]: line["quantity"] for line in lines})

    def _change_tracking(self, age: int, text: str) -> None:
        if shipments := self.erp.rows("shipments"):
            with self.erp.transaction() as transaction:
                transaction.update("shipments", {"id": _pick(shipments, age)["id"]}, {"tracking_number": text})
            self._books.shipments[_pick(shipments, age)["carrier"]].tracking_number = text

    def _cancel(self, age: int) -> None:
        if found := self._open_in_erp(age, is_unshipped=True):
            with self.erp.transaction() as transaction:
                transaction.update("orders", {"id": found[0]["id"]}, {"status": "cancelled"})
            self._books.cancelled.add(_key(found))

    def _add_note(self, age: int, text: str) -> None:
        if found := self._open_in_erp(age):
            with self.erp.transaction() as transaction:
                transaction.insert("order_notes", {"order_id": found[0]["id"], "text": text, "to_customer": False})
            self._books.notes[_key(found)].append(text)

    def _replay_letters(self) -> None:
        """After a gap, the hub finds rows that it may have sent already, and leaves the decision to the operator."""
        self.world.later(REPLAY_SECONDS, self._replay_letters)
        has_gap = any(each.kind in ("hub restore", "lost log") for each in self.plan.actions)
        if (state := self.world.state()) is None or not has_gap:
            return
        if ids := [letter["id"] for letter in self.dead_letters() if "dlq replay" in letter["reason"]]:
            self.world.trace(f"the operator replays {ids}")
            self.world.count("dead letter replayed", len(ids))
            with suppress(NotFound):
                letters.replay(state, ids, wait=0)

    def answer(self, conflict: Mapping[str, Any]) -> dict[str, Any] | None:
        """A restored hub asks which of two values is the later one.  The ERP edits nothing but to cancel."""
        if conflict["kind"] == "deletions":
            return {"side": "hub"}
        if conflict["kind"] != "manual":
            return None
        sides = {side["system"]: side["value"] for side in conflict["sides"]}
        shop = next(system for system in sides if system in self.shops)
        return {"side": base.ERP if sides.get(base.ERP) == "cancelled" else shop}

    def side_for(self, row: HeldRow, state: State) -> str:
        """An order that staff have cancelled in the ERP stays so."""
        usual = super().side_for(row, state)
        cancelling = (side for side in (usual, base.ERP) if (row.previews[side] or {}).get("status") == "cancelled")
        return next(cancelling, usual)

    # -- the oracle

    def differences(self) -> list[str]:
        return self._books.differences(self.dead_letters()) or self.problems()

    def check(self) -> None:
        self._books.check_journal()


def _pick(choices: list[T], age: int) -> T:
    return choices[-1 - age % len(choices)]


def _email(person: int) -> str:
    return f"person{person}@shop.example"


def _key(found: tuple[Row, list[Row]]) -> OrderKey:
    return order_key(*found)
