"""The orders of the WooCommerce stand-in: what their statuses, edits and refunds do to stock and to payments."""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Any

from crdtsync.testing.woocommerce.posts import ApiError, Post
from crdtsync.testing.woocommerce.shop import Product, Shop

TAKING = ("processing", "on-hold", "completed")  # the statuses that take an order's stock
RETURNING = ("cancelled", "pending", "failed")  # and those that put it back
OFFLINE = ("", "bacs", "cheque", "cod")  # payment methods without a gateway
BUILT_IN = (*OFFLINE, "paypal")  # any other stands for a plugin that acts on changes of the status
STATUS_BEFORE_TRASH = "_wp_trash_meta_status"  # a key in an order's metadata


@dataclass(slots=True, eq=False)
class Line:
    id: int
    product: Product
    name: str  # HTML
    quantity: int
    total: Decimal
    reduced: int | None = None  # the units that it has taken from stock
    restocked: int = 0


@dataclass(slots=True)
class Refund:
    id: int
    created: int
    amount: Decimal
    reason: str
    lines: list[tuple[int, Line, int]]  # the id of the refund's own line, the order's line, and the quantity


@dataclass(slots=True)
class Note:
    id: int
    created: int
    text: str  # HTML
    to_customer: bool


@dataclass(slots=True, kw_only=True, eq=False)
class Order(Post):
    lines: list[Line]
    billing: Mapping[str, str]
    customer_id: int = 0
    payment_method: str = ""
    transaction_id: str = ""
    paid: int = 0  # when
    completed: int = 0
    has_taken_stock: bool = False
    refunds: tuple[Refund, ...] = ()
    notes: tuple[Note, ...] = ()
    meta: dict[str, Any] = field(default_factory=dict)

    @property
    def total(self) -> Decimal:
        return sum((line.total for line in self.lines), Decimal(0))

    @property
    def refundable(self) -> Decimal:
        return self.total - sum(refund.amount for refund in self.refunds)

    @property
    def lists(self) -> tuple[str, ...]:
        return ("trash",) if self.status == "trash" else () if self.status == "checkout-draft" else ("any",)


class Orders:
    """`storage` is "hpos" or "posts".  In the latter, an order keeps its date unless its status or total changes."""

    def __init__(self, shop: Shop, storage: str) -> None:
        if storage not in ("hpos", "posts"):
            raise ValueError(f'order_storage must be "hpos" or "posts", not {storage!r}')
        self._shop, self._storage = shop, storage
        self._line_ids, self._note_ids = itertools.count(1), itertools.count(1)
        self.money_moved = 0  # the refunds, captures and voids of gateways

    def place(self, items: Iterable[tuple[Product, int]], status: str, *, checkout: bool, **details: Any) -> Order:
        """`details` are fields of `Order`.  A checkout saves its order before it announces it."""
        lines = [self._line(product, quantity) for product, quantity in items]
        order = Order(id=next(self._shop.ids), lines=lines, status="pending", **details)
        for event in ("updated", "created") if checkout else ("created", "updated"):
            self._shop.notify(f"order.{event}", order.id)
        if status in TAKING and order.payment_method not in OFFLINE:
            order.transaction_id = f"txn-{order.id}"
        self._enter(order, status)
        self._shop.touch("order", order)
        return order

    def _line(self, product: Product, quantity: int) -> Line:
        name = f"{product.parent.name} - {product.name}" if product.parent else product.name
        price = Decimal(product.sale_price or product.regular_price or 0)
        return Line(next(self._line_ids), product, name, quantity, price * quantity)

    def set_status(self, order: Order, status: str) -> None:
        if status != order.status:
            self._call_gateway(order, status)
        self._enter(order, status)
        if status == "refunded" and order.refundable > 0:
            self._add_refund(order, order.refundable, "Order fully refunded.", {})
        self._shop.save("order", order)

    def _call_gateway(self, order: Order, status: str) -> None:
        """Plugins capture a payment when its order is completed, and void or refund it when that is cancelled."""
        if order.transaction_id and order.refundable > 0:
            is_authorized = not order.paid or order.meta.get("_paypal_status") == "AUTHORIZED"
            is_capture = status in ("processing", "completed") and is_authorized
            is_plugins = status in ("completed", "cancelled") and order.payment_method not in BUILT_IN
            self.money_moved += is_capture or is_plugins

    def _enter(self, order: Order, status: str) -> None:
        order.status = status
        if status == "completed" or (status == "processing" and order.payment_method != "cod"):
            order.paid = order.paid or self._shop.now()
        if status == "completed":
            order.completed = self._shop.now()
        if status in TAKING and not order.has_taken_stock:
            order.has_taken_stock = True
            for line in order.lines:
                if not line.reduced and self._move_stock(line, -line.quantity):
                    line.reduced = line.quantity
        elif status in RETURNING and order.has_taken_stock:
            order.has_taken_stock = False
            for line in order.lines:
                if line.reduced and self._move_stock(line, line.reduced):
                    line.reduced = None

    def _move_stock(self, line: Line, units: int) -> bool:
        """False if the line's product is gone, or does not manage stock."""
        holder = line.product.stock_holder
        if holder is None or line.product.id not in self._shop.posts["product"]:
            return False
        if units:
            holder.stock_quantity = (holder.stock_quantity or 0) + units
            self._shop.save("product", holder)
        return True

    def edit(self, order: Order, changes: Iterable[tuple[Line, int, Decimal]]) -> None:
        """Give lines a new quantity and total.  A quantity of 0 removes the line."""
        total = order.total
        for line, quantity, line_total in changes:
            line.quantity, line.total = quantity, line_total
            held = max(quantity - line.restocked, 0)
            if order.status in TAKING and self._move_stock(line, (line.reduced or 0) - held):
                line.reduced = held
        order.lines = [line for line in order.lines if line.quantity]
        self._save(order, keeps_date=order.total == total)

    def set_meta(self, order: Order, meta: Mapping[str, Any]) -> None:
        order.meta |= meta
        self._save(order, keeps_date=True)

    def _save(self, order: Order, *, keeps_date: bool) -> None:
        if keeps_date and self._storage == "posts":
            self._shop.notify("order.updated", order.id)
        else:
            self._shop.save("order", order)

    def refund(
        self,
        order: Order,
        quantities: Mapping[Line, int],
        amount: Decimal,
        reason: str = "",
        *,
        restock: bool,
        by_gateway: bool = False,
    ) -> Refund:
        if by_gateway and order.payment_method in OFFLINE:
            message = "The payment gateway for this order does not support automatic refunds."
            raise ApiError(500, "woocommerce_rest_cannot_create_order_refund", message)
        if amount > order.refundable:
            raise ApiError(500, "woocommerce_rest_cannot_create_order_refund", "Invalid refund amount.")
        self.money_moved += by_gateway
        refund = self._add_refund(order, amount, reason, quantities)
        for line, quantity in quantities.items() if restock else ():
            if line.reduced and self._move_stock(line, units := min(quantity, line.reduced)):
                line.reduced, line.restocked = line.reduced - units, line.restocked + units
        if amount and not order.refundable:
            order.status = "refunded"
        self._shop.save("order", order)
        return refund

    def _add_refund(self, order: Order, amount: Decimal, reason: str, quantities: Mapping[Line, int]) -> Refund:
        lines = [(next(self._line_ids), line, quantity) for line, quantity in quantities.items()]
        refund = Refund(next(self._shop.ids), self._shop.now(), amount, reason, lines)
        order.refunds = (refund, *order.refunds)
        return refund

    def add_note(self, order: Order, text: str, *, to_customer: bool) -> Note:
        """It does not change the order's date, and fires no webhook."""
        note = Note(next(self._note_ids), self._shop.now(), text, to_customer)
        order.notes = (note, *order.notes)
        return note

    def trash(self, order: Order) -> None:
        """The order keeps the stock that it has taken."""
        order.meta[STATUS_BEFORE_TRASH], order.status = f"wc-{order.status}", "trash"
        self._shop.save("order", order, "deleted")

    def restore(self, order: Order) -> None:
        order.status = order.meta.pop(STATUS_BEFORE_TRASH).removeprefix("wc-")
        self._shop.notify("order.updated", order.id)
        self._shop.save("order", order, "restored")

    def purge(self, order: Order) -> None:
        self._shop.posts["order"].remove(order)
        if order.status != "trash":
            self._shop.notify("order.deleted", order.id)
