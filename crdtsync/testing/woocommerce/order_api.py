"""The routes of the WooCommerce stand-in for orders and what belongs to them."""

from __future__ import annotations

from decimal import Decimal

from crdtsync.testing.webhooks import Response
from crdtsync.testing.woocommerce import forms
from crdtsync.testing.woocommerce.calls import Call, Routes, Site
from crdtsync.testing.woocommerce.fulfillments import Fulfillments
from crdtsync.testing.woocommerce.order_data import Charge, Order
from crdtsync.testing.woocommerce.order_shapes import OrderShapes, fulfillment
from crdtsync.testing.woocommerce.orders import Orders, refunded
from crdtsync.testing.woocommerce.posts import ApiError
from crdtsync.testing.woocommerce.shapes import Json


class OrderApi:
    def __init__(self, site: Site, orders: Orders, fulfillments: Fulfillments) -> None:
        self._fulfillments = fulfillments
        self._site, self._orders, self._shapes = site, orders, OrderShapes(site.shop)
        self.routes: Routes = {
            "orders": self._order,
            "orders/ID/notes": self._notes,
            "orders/ID/refunds": self._refunds,
            "orders/ID/fulfillments": self._fulfillment,
        }

    def _order(self, call: Call) -> Response | None:
        match call.route:
            case "GET", "":
                return self._site.page(call, "order", self._shapes.order)
            case "GET", "id":
                return Response(200, self._shapes.order(self._site.find("order", call.number)))
            case "POST", "":
                return Response(201, self._shapes.order(self._create_order(call.body)))
            case "PUT", "id":
                return Response(
                    200, self._shapes.order(self._update_order(self._site.find("order", call.number), call.body))
                )
            case "DELETE", "id":
                return Response(200, self._delete_order(self._site.find("order", call.number), call.is_forced))
        return None

    def _create_order(self, body: Json) -> Order:
        self._site.server.writes += 1
        items = [
            (self._site.find("product", line.get("variation_id") or line["product_id"], 400), line["quantity"])
            for line in body.get("line_items", ())
        ]
        details = {name: body[name] for name in ("customer_id", "payment_method") if name in body}
        status, billing = body.get("status", "pending"), body.get("billing", {})
        return self._orders.place(items, status, checkout=False, billing=billing, **details)

    def _update_order(self, order: Order, body: Json) -> Order:
        self._site.server.writes += 1
        lines = {line.id: line for line in order.lines}
        changes = [
            (line, each.get("quantity", line.quantity), Decimal(str(each.get("total", line.total))))
            for each in body.get("line_items", ())
            for line in [lines[each["id"]]]
        ]
        if changes:
            self._orders.edit(order, changes)
        order.meta |= _meta(body)
        self._orders.save(order)
        if body.get("status", order.status) != order.status:
            self._orders.set_status(order, body["status"])
        return order

    def _delete_order(self, order: Order, is_forced: bool) -> Json:
        self._site.server.writes += 1
        before = self._shapes.order(order)
        if is_forced:
            self._orders.purge(order)
        elif order.status == "trash":
            raise ApiError(410, "woocommerce_rest_already_trashed", "The shop_order has already been deleted.")
        else:
            self._orders.trash(order)
        return before

    def _notes(self, call: Call) -> Response | None:
        order: Order = self._site.find("order", call.owner)
        match call.route:
            case "GET", "":  # this list has no pages
                hidden = {"customer": False, "internal": True}.get(call.request.query.get("type", "any"))
                return Response(200, [self._shapes.note(note) for note in order.notes if note.to_customer != hidden])
            case "POST", "":
                self._site.server.writes += 1
                text, to_customer = forms.post_text(call.body["note"]), bool(call.body.get("customer_note"))
                note = self._orders.add_note(order, text, to_customer=to_customer, by_api=True)
                return Response(201, self._shapes.note(note))
            case "DELETE", "id" if call.is_forced:
                for note in order.notes:
                    if note.id == call.number:
                        self._site.server.writes += 1
                        order.notes = tuple(each for each in order.notes if each is not note)
                        return Response(200, self._shapes.note(note))
        return None

    def _refunds(self, call: Call) -> Response | None:
        order: Order = self._site.find("order", call.owner)
        match call.route:
            case "GET", "":
                return self._site.page_of(
                    call, sorted(order.refunds, key=lambda refund: refund.id), self._shapes.refund
                )
            case "POST", "":
                body = call.body
                refund = self._orders.refund(
                    order,
                    _refunded_items(order, body.get("line_items", ())),
                    Decimal(body["amount"]),
                    body.get("reason", ""),
                    restock=body.get("api_restock", True),
                    by_gateway=body.get("api_refund", True),
                )
                self._site.server.writes += 1
                return Response(201, self._shapes.refund(refund))
        return None

    def _fulfillment(self, call: Call) -> Response | None:
        if not self._orders.has_fulfillments:
            return None
        order: Order = self._site.find("order", call.owner)
        item = next((each for each in order.fulfillments if each.id == call.number), None)
        status, notify = call.body.get("status", "unfulfilled"), bool(call.body.get("notify_customer"))
        self._site.server.writes += call.route[0] != "GET"
        match call.route:
            case "GET", "":
                return Response(200, [fulfillment(order, each, is_stored=True) for each in order.fulfillments])
            case "POST", "":
                item = self._fulfillments.create(order, status, _meta(call.body), notify=notify)
                return Response(201, fulfillment(order, item))
            case "PUT", "id" if item:
                self._fulfillments.update(order, item, status, _meta(call.body), notify=notify)
                return Response(200, fulfillment(order, item))
            case "DELETE", "id" if item:
                self._fulfillments.delete(order, item)
                return Response(200, {"message": "Fulfillment deleted successfully."})
        return None


def _meta(body: Json) -> Json:
    return {each["key"]: each["value"] for each in body.get("meta_data", ())}


def _refunded_items(order: Order, asked: list[Json]) -> list[Charge]:
    """Shipping and fees are among a request's `line_items`.  An id that the order lacks is ignored."""
    by_id, rates, items = {int(each["id"]): each for each in asked}, {rate.id: rate for rate in order.tax_ids}, []
    for item in order.items:
        if each := by_id.get(item.id):
            taxes = {rates[int(tax["id"])]: Decimal(str(tax["refund_total"])) for tax in each.get("refund_tax", ())}
            items.append(refunded(item, each.get("quantity", 0), Decimal(str(each.get("refund_total", 0))), taxes))
    return items
