"""The stand-in as a test sees it: its HTTP endpoints, and the actions of a merchant and of buyers."""

from __future__ import annotations

import base64
import hmac
import json
import os
import re
import secrets
import time
import uuid
from collections.abc import Callable, Iterable, Mapping
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path
from typing import Any, Literal
from urllib.parse import parse_qsl

from crdtsync.testing.shopify.api import Api
from crdtsync.testing.shopify.bills import Bill, Discount
from crdtsync.testing.shopify.catalogue.desk import CatalogueDesk
from crdtsync.testing.shopify.model import Metafield, Order, gid, money
from crdtsync.testing.shopify.order_desk import OrderDesk
from crdtsync.testing.shopify.schema import VERSION, introspected
from crdtsync.testing.shopify.shop import Owner, Shop
from crdtsync.testing.webhooks import Request, Response, StandIn

Price = Decimal | str | int | float

TOPICS = (
    *("products/create", "products/update", "products/delete", "inventory_levels/update"),
    *("orders/create", "orders/updated", "orders/cancelled", "orders/delete", "refunds/create"),
    *("fulfillment_orders/moved", "returns/process"),
    *("customers/create", "customers/update", "customers/delete", "customers/redact"),
)
RETRIES = 8  # like Shopify, but within seconds rather than four hours
TOKEN_SECONDS = 86_399


class ShopifyStandIn(StandIn):
    """A shop in memory that serves the Admin API on loopback while its `with` block runs.  Thread-safe.

    `port`: 0 takes a free one.  `rate`: the query cost points restored each second; Shopify's plans have 100 to 2,000.
    `schema`: the result of an introspection query of the real API (.json or .json.gz), to validate every query with.
    `topics`: the webhooks to send.  An unknown SKU, order or customer raises KeyError.

    `url` is the API's address, and `writes` counts its mutations.  While `down` is true, the API answers 503.
    `catalogue()` shows the products, and `admin` edits their options, collections and images as staff would.
    No image is downloaded: `media` has each address that the shop was given, and those in `broken_images` fail.
    """

    access_token = "stand-in-access-token"
    client_id = "stand-in-client"
    client_secret = webhook_secret = "stand-in-client-secret"  # Shopify signs an app's webhooks with its client secret

    def __init__(
        self,
        *,
        port: int = 0,
        rate: float = 100_000,
        schema: str | os.PathLike[str] | None = None,
        topics: Iterable[str] = TOPICS,
    ) -> None:
        real = introspected(Path(schema)) if schema else None
        super().__init__(port=port)
        self.topics = set(topics).intersection(TOPICS)
        self.tokens: dict[str, float] = {}  # those granted for client credentials, and when they expire
        self._shop = Shop(self._notify)
        self._desk = OrderDesk(self._shop)
        self.api = Api(self._desk, self.url, real, rate, self._subscriptions, self._unsubscribe)
        self.admin = CatalogueDesk(self.api.catalogue, self.lock)
        self.catalogue = self.admin.catalogue
        self.broken_images = self.api.catalogue.broken_addresses  # the shop fails to download these addresses
        self.media = self.api.catalogue.downloads  # each address that it was asked to download

    @property
    def settings(self) -> dict[str, Any]:
        """The keys of `[systems.NAME]` in a hub file."""
        return {
            "type": "shopify",
            "url": self.url,
            "access_token": self.access_token,
            "webhook_secret": self.webhook_secret,
            "location": str(self._shop.location),
            "overlap": "1s",  # unlike Shopify's, the stand-in's search lags only on request
        }

    @property
    def search_lag(self) -> float:
        """The seconds for which a search by time misses a record that has changed."""
        return self._shop.search_lag

    @search_lag.setter
    def search_lag(self, seconds: float) -> None:
        self._shop.search_lag = seconds

    @property
    def money_moved(self) -> int:
        """The number of refunds and voided payments that calls of the API have caused."""
        return self._desk.money_moved

    def emails(self) -> list[dict[str, str]]:
        """The emails to buyers that calls of the API have caused, each with `to`, `subject` and `text`."""
        with self.lock:
            return list(self._desk.emails)

    def withhold(self, *fields: Literal["name", "email", "phone", "address"]) -> None:
        """Deny the app these kinds of protected customer data, and no others."""
        self.api.protected.withheld = set(fields)

    def add_location(self, name: str, levels: Mapping[str, int], *, service: bool = False) -> int:
        """Add a location that stocks these SKUs, and return its id.  With `service`, a fulfillment service runs it."""
        with self.lock:
            location = next(self._shop.ids)
            self._shop.locations[location] = name
            self._shop.services |= {location} if service else set()
            for sku, available in levels.items():
                self._shop.set_level(self._shop.variant(sku), location, available)
            return location

    def add_product(self, sku: str, title: str, price: Price, stock: int | None) -> None:
        """Add a product with one variant.  With `stock=None`, its stock is not tracked."""
        amount = money(price)
        with self.lock:
            product = self._shop.new_product(title)
            self._shop.new_variant(product, sku, amount, {} if stock is None else {self._shop.location: stock})
            self._shop.changed(product)

    def add_variant(self, sibling: str, sku: str, price: Price, stock: int) -> None:
        """Add a variant to the product that has the SKU `sibling`."""
        with self.lock:
            product = self._shop.variant(sibling).product
            options = dict.fromkeys(product.options, sku)
            self._shop.new_variant(product, sku, money(price), {self._shop.location: stock}).options = options
            self._shop.changed(product)

    def edit(self, sku: str, *, title: str | None = None, price: Price | None = None, stock: int | None = None) -> None:
        with self.lock:
            variant = self._shop.variant(sku)
            if price is not None:
                variant.price = money(price)
            if title is not None:
                variant.product.title = title.strip()
            if stock is None:
                self._shop.changed(variant.product, [] if price is None else [variant])
            else:
                self._shop.set_level(variant, self._shop.location, stock)

    def rename(self, sku: str, new_sku: str) -> None:
        """Give a variant another SKU."""
        with self.lock:
            self._shop.rename(self._shop.variant(sku), new_sku)

    def delete(self, sku: str) -> None:
        """Delete a variant, and its product if that has no other."""
        with self.lock:
            variant = self._shop.variant(sku)
            self._shop.delete_variants(variant.product, [variant])

    def products(self) -> dict[str, dict[str, Any]]:
        """SKU -> title, price and stock."""
        with self.lock:
            return {
                found.sku: {
                    "title": found.product.title,
                    "price": found.price,
                    "stock": found.levels.get(self._shop.location),
                }
                for found in self._shop.variants.values()
            }

    def levels(self, sku: str) -> dict[int, int]:
        """Location -> available units."""
        with self.lock:
            return dict(self._shop.variant(sku).levels)

    def hold(self, sku: str, units: int, name: str = "reserved", *, location: int | None = None) -> None:
        """Set available units aside, or release them if `units` is negative.

        `name` is "reserved", "damaged", "safety_stock" or "quality_control".
        """
        with self.lock:
            self._shop.hold(self._shop.variant(sku), location or self._shop.location, name, units)

    def define_metafield(self, name: str, type: str, *, variant: bool = False) -> None:
        """Fix the type of a metafield of products, or of variants.  `name` is "namespace.key"."""
        namespace, _, key = name.partition(".")
        with self.lock:
            self._shop.definitions["PRODUCTVARIANT" if variant else "PRODUCT", namespace, key] = type

    def set_metafield(self, owner: str | int, name: str, type: str, value: str, *, variant: bool = False) -> None:
        """`owner` is the id of an order or a customer, or a SKU, which stands for its product or its variant."""
        namespace, _, key = name.partition(".")
        with self.lock:
            record = self._owner(owner, variant)
            record.metafields[namespace, key] = Metafield(type, value)
            self._shop.updated(record)

    def metafields(self, owner: str | int, *, variant: bool = False) -> dict[str, tuple[str, str]]:
        """The type and the value of each metafield, by "namespace.key"."""
        with self.lock:
            found = self._owner(owner, variant).metafields
            return {".".join(name): (each.type, each.value) for name, each in found.items()}

    def add_discount(
        self, name: str, *, percent: Price = 0, amount: Price = 0, free_shipping: bool = False, automatic: bool = False
    ) -> None:
        """Add a discount code, or an automatic discount, which every later order gets."""
        with self.lock:
            self._shop.discounts[name] = Discount(name, money(percent), money(amount), free_shipping, automatic)

    def sell(
        self,
        quantities: Mapping[str, int],
        *,
        customer: int | None = None,
        location: int | Mapping[str, int] | None = None,
        payment: Literal["paid", "authorized", "pending"] = "paid",
        codes: Iterable[str] = (),
        shipping: Price = 0,
        tax_rate: Price = 0,
        taxes_included: bool = False,
        fee: Price = 0,
        duty: Price = 0,
        tip: Price = 0,
        properties: Mapping[str, Mapping[str, str]] | None = None,
    ) -> int:
        """Place an order and return its id.  Stock may become negative.

        `location` fulfils the order, or is a location for each SKU.  The default is the first location.
        `codes` are those of `add_discount`, and `tax_rate` is a fraction such as "0.19".
        `properties` are what the buyer has typed for a SKU, as in {"MUG": {"Engraving": "Ann"}}.
        """
        routes = dict.fromkeys(quantities, location) if isinstance(location, int) else location
        with self.lock:
            buyer = None if customer is None else self._shop.customers[customer]
            known = self._shop.discounts
            discounts = [each for each in known.values() if each.automatic] + [known[code] for code in codes]
            rate = Decimal(str(tax_rate))
            bill = Bill(discounts, rate, taxes_included, money(shipping), money(duty), money(fee), money(tip))
            return self._shop.sell(quantities, buyer, routes, payment.upper(), bill, properties).id

    def edit_order(self, order_id: int, changes: Mapping[str, int]) -> None:
        """Add units of SKUs as new lines, or remove them with a negative number.  No money moves."""
        with self.lock:
            order = self._shop.orders[order_id]
            if added := {sku: units for sku, units in changes.items() if units > 0}:
                self._desk.add_lines(order, added)
            if removed := {sku: -units for sku, units in changes.items() if units < 0}:
                self._desk.refund(order, removed, restock=True, pays=False)

    def move(self, order_id: int, quantities: Mapping[str, int], location: int) -> None:
        """Have another location fulfil unshipped units of an order."""
        with self.lock:
            self._desk.move(self._shop.orders[order_id], quantities, location)

    def ship(self, order_id: int, tracking_number: str | None = None) -> None:
        """Fulfil the rest of an order, as staff do in the admin."""
        with self.lock:
            self._desk.ship(self._shop.orders[order_id], {"number": tracking_number})

    def cancel(self, order_id: int) -> None:
        """Cancel an order, and refund and restock what has not been refunded."""
        with self.lock:
            self._desk.cancel(self._shop.orders[order_id], restock=True, refund=True)

    def delete_order(self, order_id: int) -> None:
        """Delete an order for good, which does not return its stock."""
        with self.lock:
            self._shop.delete_order(self._shop.orders[order_id])

    def refund(
        self, order_id: int, quantities: Mapping[str, int], *, restock: bool = True, shipping: bool = False
    ) -> None:
        with self.lock:
            self._desk.refund(self._shop.orders[order_id], quantities, restock=restock, shipping=shipping)

    def open_return(self, order_id: int, quantities: Mapping[str, int]) -> int:
        """Open a return of shipped units, which the buyer still has, and return its id."""
        with self.lock:
            return self._desk.open_return(self._shop.orders[order_id], quantities).id

    def process_return(
        self,
        return_id: int,
        *,
        restock: bool = True,
        location: int | None = None,
        exchange: Mapping[str, int] | None = None,
    ) -> None:
        """Receive the goods of a return.  The buyer gets the SKUs in `exchange`, or else a refund."""
        with self.lock:
            self._desk.process_return(self._shop.returns[return_id], restock, location or self._shop.location, exchange)

    def order_status(self, order_id: int) -> str:
        """One of "open", "shipped" and "cancelled"."""
        with self.lock:
            order: Order = self._shop.orders[order_id]
            if order.cancelled is not None:
                return "cancelled"
            return "shipped" if order.fulfillment_status == "FULFILLED" else "open"

    def shipments(self, order: int | None = None) -> list[dict[str, Any]]:
        """The fulfillments of an order, or of all.  Shopify needs one for each location that a shipment draws on."""
        with self.lock:
            found = self._shop.fulfillments.values() if order is None else self._shop.orders[order].fulfillments
            return [
                {
                    "order": each.order.id,
                    "carrier": each.tracking.get("company"),
                    "tracking_number": each.tracking.get("number"),
                    "lines": {line.sku: quantity for line, quantity in each.lines.items()},
                }
                for each in found
            ]

    def notes(self, order: int) -> list[str]:
        """The notes in the order's metafield `crdtsync.notes`."""
        found = self.metafields(order).get("crdtsync.notes")
        return found[1].split("\n---\n") if found else []

    def customers(self) -> list[dict[str, Any]]:
        with self.lock:
            return [
                {"id": each.id, "email": each.email, "first_name": each.first_name, "last_name": each.last_name}
                for each in self._shop.customers.values()
            ]

    def add_customer(self, email: str, first_name: str = "", last_name: str = "") -> int:
        """Add a customer and return the id."""
        with self.lock:
            return self._shop.new_customer(email, first_name, last_name).id

    def redact(self, customer: int) -> None:
        """Forget a customer, and send `customers/redact`."""
        with self.lock:
            self._shop.redact(self._shop.customers[customer])

    def handle(self, request: Request) -> Response:
        if request.method == "GET" and (found := re.fullmatch(r"/bulk/(\d+)", request.path)):
            return self._download(int(found[1]), request.headers.get("range", ""))
        if request.method == "POST" and request.path == "/admin/oauth/access_token":
            return self._grant(dict(parse_qsl(request.body.decode(errors="replace"))))
        if request.method == "POST" and re.fullmatch(r"/admin/api/[\w-]+/graphql\.json", request.path):
            return self._graphql(request)
        return Response(404, {"errors": "Not Found"})

    def _owner(self, owner: str | int, variant: bool) -> Owner:
        if isinstance(owner, int):
            record: Owner = self._shop.orders.get(owner) or self._shop.customers[owner]
            return record
        return self._shop.variant(owner) if variant else self._shop.variant(owner).product

    def _download(self, operation: int, wanted: str) -> Response:
        if (content := self.api.bulk_results.get(operation)) is None:
            return Response(404, b"")
        if not (limits := re.fullmatch(r"bytes=(\d+)-(\d+)", wanted)):
            return Response(200, content)
        part = content[int(limits[1]) : int(limits[2]) + 1]
        return Response(206 if part else 416, part)

    def _grant(self, form: dict[str, str]) -> Response:
        expected = {"client_id": self.client_id, "client_secret": self.client_secret}
        if form != {"grant_type": "client_credentials", **expected}:
            return Response(400, {"error": "invalid_client"})
        token = secrets.token_hex(16)
        self.tokens[token] = time.time() + TOKEN_SECONDS
        return Response(200, {"access_token": token, "expires_in": TOKEN_SECONDS})

    def _graphql(self, request: Request) -> Response:
        token = request.headers.get("x-shopify-access-token", "")
        if token != self.access_token and self.tokens.get(token, 0) < time.time():
            return Response(401, {"errors": "Invalid access token"})
        try:
            body = json.loads(request.body)
            query, variables = str(body["query"]), dict(body.get("variables") or {})
        except (ValueError, KeyError, TypeError):
            return Response(400, {"errors": "Bad Request"})
        answer, mutations = self.api.execute(query, variables)
        self.writes += mutations
        return Response(200, answer, {"X-Shopify-API-Version": VERSION})

    def _subscriptions(self) -> list[dict[str, Any]]:
        topics = sorted(self.topics - {"customers/redact"}) if self.webhook_url else []  # the API does not list that
        ids = {topic: gid("WebhookSubscription", number) for number, topic in enumerate(sorted(TOPICS), 1)}
        return [
            {"id": ids[topic], "topic": topic.upper().replace("/", "_"), "uri": self.webhook_url} for topic in topics
        ]

    def _unsubscribe(self, number: int) -> None:
        self.topics.discard(sorted(TOPICS)[number - 1])

    def _notify(self, topic: str, payload: Callable[[], dict[str, Any]]) -> None:
        if not self.webhook_url or topic not in self.topics:
            return
        body = json.dumps(self.api.protected.blanked(payload())).encode()
        signature = hmac.digest(self.webhook_secret.encode(), body, "sha256")
        headers = {
            "Content-Type": "application/json",
            "X-Shopify-Topic": topic,
            "X-Shopify-Hmac-Sha256": base64.b64encode(signature).decode(),
            "X-Shopify-Shop-Domain": "stand-in.myshopify.com",
            "X-Shopify-API-Version": VERSION,
            "X-Shopify-Webhook-Id": str(uuid.uuid4()),
            "X-Shopify-Triggered-At": datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%S.%f000Z"),
        }
        self.webhooks.send(lambda: (headers, body), retries=RETRIES)
