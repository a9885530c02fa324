"""The JSON forms of the WooCommerce stand-in's data: the fields of the REST API that matter for synchronisation."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import UTC, datetime, tzinfo
from functools import lru_cache
from typing import Any

from crdtsync.testing.woocommerce import forms
from crdtsync.testing.woocommerce.orders import Line, Note, Order, Refund
from crdtsync.testing.woocommerce.posts import Post
from crdtsync.testing.woocommerce.shop import Customer, Product, Shop

ADDRESS = dict.fromkeys(
    ("first_name", "last_name", "company", "address_1", "address_2", "city", "state", "postcode", "country", "phone"),
    "",
)

Json = dict[str, Any]


@lru_cache(1024)
def _text(seconds: int, zone: tzinfo = UTC) -> str | None:
    return datetime.fromtimestamp(seconds, zone).strftime("%Y-%m-%dT%H:%M:%S") if seconds else None


def _meta(number: int, values: Mapping[str, Any]) -> list[Json]:
    return [{"id": number, "key": key, "value": value} for key, value in values.items()]


def _sku(item: Product) -> str:
    return item.sku or (item.parent.sku if item.parent else "")


class Shapes:
    def __init__(self, shop: Shop) -> None:
        self._shop = shop

    def render(self, item: Post, *, raw: bool = False) -> Json:
        """As webhooks have it.  `raw` is the context `edit`, in which descriptions are not rendered."""
        if isinstance(item, Product):
            return self.product(item, raw=raw)
        if isinstance(item, Order):
            return self.order(item)
        assert isinstance(item, Customer)
        return self.customer(item)

    def _dates(self, item: Post) -> Json:
        return {
            "id": item.id,
            "date_created": _text(item.created, self._shop.time_zone),
            "date_created_gmt": _text(item.created),
            "date_modified": _text(item.modified, self._shop.time_zone),
            "date_modified_gmt": _text(item.modified),
        }

    def variation(self, item: Product) -> Json:
        """As `/products/ID/variations` has it.  The name is its options, and the description always rendered."""
        holder, parent = item.stock_holder, item.parent
        is_sold_out = holder and (holder.stock_quantity or 0) <= 0
        when_sold_out = "outofstock" if (holder or item).backorders == "no" else "onbackorder"
        options = item.name.split(", ") if parent else []
        return self._dates(item) | {
            "type": item.type,
            "name": item.name,
            "parent_id": parent.id if parent else 0,
            "status": item.status,
            "sku": _sku(item),
            "description": item.description and forms.rendered(item.description),
            "price": item.sale_price or item.regular_price,
            "regular_price": item.regular_price,
            "sale_price": item.sale_price,
            "on_sale": bool(item.sale_price),
            "virtual": item.virtual,
            "manage_stock": item.manage_stock or ("parent" if holder else False),
            "stock_quantity": holder.stock_quantity if holder else None,
            "stock_status": when_sold_out if is_sold_out else "instock",
            "backorders": (holder or item).backorders,
            "weight": item.weight or (parent.weight if parent else ""),
            "attributes": [{"id": 0, "name": f"Option {n}", "option": each} for n, each in enumerate(options, 1)],
            "meta_data": [],
        }

    def product(self, item: Product, *, raw: bool = False) -> Json:
        """As `/products` and the webhooks have it, for a variation too."""
        shape = self.variation(item) | {
            "name": f"{item.parent.name} - {item.name}" if item.parent else item.name,
            "short_description": item.short_description and forms.rendered(item.short_description),
            "categories": [],
            "tags": [],
            "variations": [each.id for each in item.variations.values() if each.status != "trash"],
            "related_ids": self._shop.random.sample((1, 2, 3), 3),
        }
        if raw:
            shape |= {"description": item.description, "short_description": item.short_description}
        return shape

    def _line(self, line: Line) -> Json:
        """It has the product's present SKU, and nothing of a product that was deleted permanently."""
        products = self._shop.posts["product"]
        item = next((each for each in (line.product, line.product.parent) if each and each.id in products), None)
        meta = {"_reduced_stock": line.reduced, "_restock_refunded_items": line.restocked or None}
        return {
            "id": line.id,
            "name": line.name,
            "product_id": (item.parent or item).id if item else 0,
            "variation_id": item.id if item and item.parent else 0,
            "quantity": line.quantity,
            "subtotal": f"{line.total:.2f}",
            "total": f"{line.total:.2f}",
            "total_tax": "0.00",
            "meta_data": _meta(line.id, {key: str(units) for key, units in meta.items() if units is not None}),
            "sku": _sku(item) if item else None,
            "price": float(line.total / line.quantity) if line.quantity else 0,
        }

    def order(self, item: Order) -> Json:
        address = {name: item.billing.get(name, "") for name in ADDRESS}
        return self._dates(item) | {
            "parent_id": 0,
            "number": str(item.id),
            "status": item.status,
            "currency": "USD",
            "total": f"{item.total:.2f}",
            "total_tax": "0.00",
            "shipping_total": "0.00",
            "customer_id": item.customer_id,
            "customer_note": "",
            "billing": address | {"email": item.billing.get("email", "")},
            "shipping": address if item.payment_method else ADDRESS,  # only a checkout copies it
            "payment_method": item.payment_method,
            "transaction_id": item.transaction_id,
            "date_paid_gmt": _text(item.paid),
            "date_completed_gmt": _text(item.completed),
            "line_items": [self._line(line) for line in item.lines],
            "refunds": [
                {"id": each.id, "reason": each.reason, "total": f"-{each.amount:.2f}"} for each in item.refunds
            ],
            "meta_data": _meta(item.id, item.meta),
        }

    def refund(self, item: Refund) -> Json:
        lines = [
            {"id": number, "quantity": -quantity, "meta_data": _meta(number, {"_refunded_item_id": str(line.id)})}
            for number, line, quantity in item.lines
        ]
        details = {"amount": f"{item.amount:.2f}", "reason": item.reason, "line_items": lines}
        return {"id": item.id, "date_created_gmt": _text(item.created)} | details

    def note(self, item: Note) -> Json:
        details = {"author": "system", "note": item.text, "customer_note": item.to_customer}
        return {"id": item.id, "date_created_gmt": _text(item.created)} | details

    def customer(self, item: Customer) -> Json:
        names = {"email": item.email, "first_name": item.first_name, "last_name": item.last_name, "role": item.role}
        addresses = {"billing": ADDRESS | {"email": "", "phone": item.phone}, "shipping": ADDRESS}
        return self._dates(item) | names | addresses | {"meta_data": []}
