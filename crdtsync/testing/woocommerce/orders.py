"""What statuses, edits and refunds do to an order of the WooCommerce stand-in: to stock, payments, notes and emails."""

from __future__ import annotations

import html
import itertools
import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from datetime import datetime
from decimal import Decimal
from typing import Any

from crdtsync.testing.woocommerce.checkout import OFFLINE, Cart, Checkout, Gateway, choices_of
from crdtsync.testing.woocommerce.emails import ABOUT_ORDERS, SITE, STAFF_ADDRESS, Email
from crdtsync.testing.woocommerce.order_data import Charge, Line, Note, Order, Refund, Taxes, TaxRate
from crdtsync.testing.woocommerce.posts import ApiError
from crdtsync.testing.woocommerce.shop import Product, Shop

TAKING = ("processing", "on-hold", "completed")  # the statuses that take an order's stock
RETURNING = ("cancelled", "pending", "failed")  # and those that put it back
STATUS_BEFORE_TRASH = "_wp_trash_meta_status"  # a key in an order's metadata
TRASHED_AT = "_wp_trash_meta_time"  # another
STATUS_NAMES = {"pending": "Pending payment", "on-hold": "On hold"}
MARKUP = re.compile(r"<!--.*?-->|<[^<>]*>")


class Orders:
    """`storage` is "hpos" or "posts".  In the latter, an order keeps its date unless its status or total changes."""

    def __init__(self, shop: Shop, storage: str, sent: list[Email]) -> None:
        if storage not in ("hpos", "posts"):
            raise ValueError(f'order_storage must be "hpos" or "posts", not {storage!r}')
        self._shop, self._storage, self._sent = shop, storage, sent
        self.checkout = Checkout()
        self.item_ids, self._note_ids = itertools.count(1), itertools.count(1)
        self.has_fulfillments = False
        self.money_moved = 0  # the refunds, captures and voids of gateways

    def place(
        self,
        cart: Cart,
        status: str,
        *,
        checkout: bool,
        coupons: Iterable[str] = (),
        fees: Iterable[tuple[str, Decimal, str]] = (),
        options: Sequence[Mapping[str, str]] = (),
        **details: Any,
    ) -> Order:
        """A checkout saves its order before it announces it.

        `options` are what the buyer gave for each line, and `details` are fields of `Order`.
        """
        order = Order(id=0, lines=[], status="pending", by_checkout=checkout, **details)
        self.checkout.price(order, cart, coupons, fees)
        for line, typed in zip(order.lines, options, strict=False):
            line.choices = choices_of(line.product, typed)
        order.id, order.tax_ids = next(self._shop.ids), self._tax_ids(order.items)
        for item in order.items:
            item.id = next(self.item_ids)
        for discount in order.discounts:
            discount.id = next(self.item_ids)
        for event in ("updated", "created") if checkout else ("created", "updated"):
            self._shop.notify(f"order.{event}", order.id)
        if checkout and (held := [line for line in order.lines if line.product.stock_holder]):
            goods = "".join(f"<br>- {line.name} ({line.product.sku}) &times; {line.quantity}" for line in held)
            self.add_note(order, f"Stock hold of 60 minutes applied to: {goods}")
        self._enter(order, status, self._pay(order, status))
        self._shop.touch("order", order)
        return order

    def _tax_ids(self, items: Iterable[Charge]) -> dict[TaxRate, int]:
        return {rate: next(self.item_ids) for rate in dict.fromkeys(rate for item in items for rate in item.taxes)}

    def _pay(self, order: Order, status: str) -> str:
        """Returns what the payment method writes into the notes."""
        method, gateways = order.payment_method, self.checkout.gateways
        if method not in (*OFFLINE, "paypal"):
            gateways.setdefault(method, Gateway(method, follows_status=True))
        order.payment_title = gateways[method].title if method in gateways else method
        if status in TAKING and method not in OFFLINE:
            order.transaction_id = f"txn_{order.id}"
            return f"Payment via {order.payment_title} ({order.transaction_id})."
        return "Payment to be made upon delivery. " * (method == "cod") + _change_of_status(order, status)

    # -- statuses and stock

    def set_status(self, order: Order, status: str) -> None:
        if status != order.status:
            self._call_gateway(order, status)
            self._enter(order, status, _change_of_status(order, status))
        if status == "refunded" and order.refundable > 0:
            self._add_refund(order, order.refundable, "Order fully refunded.", [])
        self._shop.save("order", order)

    def _call_gateway(self, order: Order, status: str) -> None:
        if order.transaction_id and order.refundable > 0:
            gateway = self.checkout.gateways.get(order.payment_method)
            is_authorized = not order.paid or order.meta.get("_paypal_status") == "AUTHORIZED"
            is_capture = status in ("processing", "completed") and is_authorized
            is_plugins = status in ("completed", "cancelled") and gateway is not None and gateway.follows_status
            self.money_moved += is_capture or is_plugins

    def _enter(self, order: Order, status: str, note: str) -> None:
        before, order.status = order.status, status
        if status == "completed" or (status == "processing" and order.payment_method != "cod"):
            order.paid = order.paid or self._shop.now()
        if status == "completed":
            order.completed = self._shop.now()
        if status in ("processing", "completed") and self.has_fulfillments:
            order.meta["_auto_fulfill_processed"] = "1"
        if status in TAKING and not order.has_taken_stock:
            self._take_stock(order)
        elif status in RETURNING and order.has_taken_stock:
            self._return_stock(order)
        if status != before:
            self.add_note(order, note)
            self._announce_status(order, before)

    def _take_stock(self, order: Order) -> None:
        order.has_taken_stock, changes = True, []
        for line in order.lines:
            if not line.reduced and (holder := self._move_stock(line, -line.quantity)):
                line.reduced, level = line.quantity, holder.stock_quantity or 0
                changes.append(f"{line.name} ({level + line.quantity}&rarr;{level})")
        if changes:
            self.add_note(order, f"Stock levels reduced: {', '.join(changes)}")

    def _return_stock(self, order: Order) -> None:
        order.has_taken_stock, changes = False, []
        for line in order.lines:
            if line.reduced and (holder := self._move_stock(line, line.reduced)):
                level = holder.stock_quantity or 0
                changes.append(f"{line.name} {level - line.reduced}&rarr;{level}")
                line.reduced = None
        if changes:
            self.add_note(order, f"Stock levels increased: {', '.join(changes)}")

    def _move_stock(self, line: Line, units: int) -> Product | None:
        """Returns whose stock it is.  None if the line's product is gone, or does not manage stock."""
        holder = line.product.stock_holder
        if holder is None or line.product.id not in self._shop.posts["product"]:
            return None
        if units:
            holder.stock_quantity = (holder.stock_quantity or 0) + units
            self._shop.save("product", holder)
        return holder

    # -- edits

    def edit(self, order: Order, changes: Iterable[tuple[Line, int, Decimal]], added: Cart = ()) -> None:
        """Give lines a new quantity and total, and add others.  A quantity of 0 removes the line."""
        total, changes = order.total, list(changes)
        for product, quantity in added:
            order.lines.append(line := self.checkout.line(order, product, quantity))
            line.id = next(self.item_ids)
            changes.append((line, quantity, line.total))
        for line, quantity, line_total in changes:
            line.subtotal = line.subtotal * line_total / line.total if line.total else line_total
            line.quantity, line.total = quantity, line_total
            self.checkout.tax_line(order, line)
            held = max(quantity - line.restocked, 0)
            if order.status in TAKING and self._move_stock(line, (line.reduced or 0) - held):
                line.reduced = held
        order.lines = [line for line in order.lines if line.quantity]
        self.checkout.tax_shipping(order)
        changed = {line for line, _, _ in changes}  # a tax line that only these had is made again
        kept = {rate for item in order.items if item not in changed for rate in item.taxes}
        order.tax_ids = {rate: number for rate, number in order.tax_ids.items() if rate in kept}
        for rate in (rate for item in order.items for rate in item.taxes):
            order.tax_ids[rate] = order.tax_ids.get(rate) or next(self.item_ids)
        self.save(order, keeps_date=order.total == total)

    def save(self, order: Order, *, keeps_date: bool = True) -> None:
        """`keeps_date` counts only in the older storage."""
        if keeps_date and self._storage == "posts":
            self._shop.notify("order.updated", order.id)
        else:
            self._shop.save("order", order)

    def trash(self, order: Order) -> None:
        """The order keeps the stock that it has taken.  In the older storage, its refunds go to the trash too."""
        if self._storage == "posts":
            order.refunds, order.trashed_refunds = (), order.refunds
        order.meta[STATUS_BEFORE_TRASH], order.status = f"wc-{order.status}", "trash"
        order.meta[TRASHED_AT] = str(self._shop.now())
        self._shop.save("order", order, "deleted")

    def restore(self, order: Order) -> None:
        order.status = order.meta.pop(STATUS_BEFORE_TRASH).removeprefix("wc-")
        del order.meta[TRASHED_AT]
        order.refunds, order.trashed_refunds = order.refunds + order.trashed_refunds, ()
        self._shop.notify("order.updated", order.id)
        self._shop.save("order", order, "restored")

    def purge(self, order: Order) -> None:
        self._shop.posts["order"].remove(order)
        if order.status != "trash":
            self._shop.notify("order.deleted", order.id)

    # -- refunds

    def refund(
        self, order: Order, items: Sequence[Charge], amount: Decimal, reason: str, *, restock: bool, by_gateway: bool
    ) -> Refund:
        """`items` come from `refunded`."""
        if by_gateway and order.payment_method in OFFLINE:
            message = "The payment gateway for this order does not support automatic refunds."
            raise ApiError(500, "woocommerce_rest_cannot_create_order_refund", message)
        if amount > order.refundable:
            raise ApiError(500, "woocommerce_rest_cannot_create_order_refund", "Invalid refund amount.")
        self.money_moved += by_gateway
        refund = self._add_refund(order, amount, reason, items, by_gateway=by_gateway)
        quantities = {item.refunded_id: -item.quantity for item in items if isinstance(item, Line) and restock}
        for line in order.lines:
            if (units := min(quantities.get(line.id, 0), line.reduced or 0)) and self._move_stock(line, units):
                line.reduced, line.restocked = (line.reduced or 0) - units, line.restocked + units
        if amount and not order.refundable:
            self._enter(order, "refunded", _change_of_status(order, "refunded"))
        self._shop.save("order", order)
        return refund

    def _add_refund(
        self, order: Order, amount: Decimal, reason: str, items: Sequence[Charge], *, by_gateway: bool = False
    ) -> Refund:
        for item in items:
            item.id = next(self.item_ids)
        refund = Refund(
            id=next(self._shop.ids),
            created=self._shop.now(),
            amount=amount,
            reason=reason,
            items=list(items),
            tax_ids=self._tax_ids(items),
            is_full=amount >= order.refundable,
            by_gateway=by_gateway,
        )
        order.refunds = tuple(sorted((*order.refunds, refund), key=lambda each: -each.created))
        self.send(order, "Refunded order", f"Refund: - $ {amount:.2f}", how="" if refund.is_full else "partially ")
        return refund

    def delete_refund(self, order: Order, number: int) -> None:
        """It returns no stock, does not change the order's date, and fires no webhook."""
        gone = {refund.id: refund for refund in order.refunds}[number]
        order.refunds = tuple(refund for refund in order.refunds if refund is not gone)

    # -- notes and emails

    def add_note(self, order: Order, text: str, *, to_customer: bool = False, by_api: bool = False) -> Note:
        """It does not change the order's date, and fires no webhook."""
        note = Note(next(self._note_ids), self._shop.now(), text, to_customer, by_api)
        order.notes = (note, *order.notes)
        if to_customer:
            day = datetime.fromtimestamp(order.created, self._shop.time_zone)
            self.send(order, "Customer note", MARKUP.sub("", text), date=f"{day:%B} {day.day}, {day.year}")
        return note

    def _announce_status(self, order: Order, before: str) -> None:
        status, names = order.status, []
        if status in TAKING and before in RETURNING and not order.is_announced:
            order.is_announced = True
            names.append("New order")
        if status == "on-hold" and before in RETURNING:
            names.append("Order on-hold")
        elif status == "processing" and before in (*RETURNING, "on-hold"):
            names.append("Processing order")
        elif status == "completed":
            names.append("Completed order")
        elif status == "cancelled" and before in ("processing", "on-hold"):
            names.append("Cancelled order")
        for name in names:
            self.send(order, name, f"Total: $ {order.total:.2f}")

    def send(self, order: Order, name: str, text: str, **words: str) -> None:
        """Send one of `ABOUT_ORDERS`.  `text` is HTML, and `words` fill in the subject."""
        kind, subject = ABOUT_ORDERS[name]
        if to := STAFF_ADDRESS if kind == "staff" else order.billing.get("email"):
            subject = subject.format(site=SITE, id=order.id, **words)
            self._sent.append(Email(to, subject, html.unescape(text), kind, order.id))
            self.add_note(order, f'Email "{name}" sent.')


def refunded(item: Charge, quantity: int, total: Decimal, taxes: Taxes) -> Charge:
    """A refund's item, from positive amounts."""
    copy = replace(item, refunded_id=item.id, total=-total, taxes={rate: -tax for rate, tax in taxes.items()})
    if isinstance(copy, Line):
        copy.quantity, copy.subtotal, copy.subtotal_taxes = -quantity, copy.total, copy.taxes
    return copy


def _change_of_status(order: Order, status: str) -> str:
    old, new = (STATUS_NAMES.get(each, each.capitalize()) for each in (order.status, status))
    return f"Order status changed from {old} to {new}."
