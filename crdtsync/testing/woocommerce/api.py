"""The REST API of the WooCommerce stand-in: `/wp-json/wc/v3`."""

from __future__ import annotations

import base64
import hmac
import json
import re
import time
from collections.abc import Callable
from dataclasses import dataclass
from decimal import Decimal
from functools import partial
from typing import Any
from urllib.parse import quote, urlencode

from crdtsync.testing.webhooks import Request, Response, StandIn
from crdtsync.testing.woocommerce import forms, listing
from crdtsync.testing.woocommerce.hooks import Hooks
from crdtsync.testing.woocommerce.orders import Order, Orders
from crdtsync.testing.woocommerce.posts import ApiError
from crdtsync.testing.woocommerce.shapes import Json, Shapes
from crdtsync.testing.woocommerce.shop import Product, Shop

ROUTE = re.compile(r"/wp-json/wc/v3/(?:(?:products|orders)/(\d+)/)?([a-z]+)s(?:/(\d+|batch))?")
BATCH_MAX = 100
OAUTH_SECONDS = 15 * 60
INVALID_IDS = {
    "product": "woocommerce_rest_product_invalid_id",
    "variation": "woocommerce_rest_product_variation_invalid_id",
    "order": "woocommerce_rest_shop_order_invalid_id",
    "customer": "wc_user_invalid_id",
}
TEXTS = ("name", "sku", "status", "regular_price", "sale_price", "description", "short_description", "weight")


@dataclass(slots=True)
class Key:
    key: str
    secret: str
    permissions: str  # read, write or read_write


@dataclass(slots=True)
class Call:
    """A request, taken apart."""

    request: Request
    route: tuple[str, str]  # the method, and "" for the collection, "id" or "batch"
    number: int  # the id in the path
    owner: int  # the product of variations, or the order of notes and refunds
    body: Json

    @property
    def is_forced(self) -> bool:
        return self.request.query.get("force") == "true"


class Api:
    def __init__(self, server: StandIn, key: Key, shop: Shop, orders: Orders, hooks: Hooks) -> None:
        self.url, self.key = server.url, key
        self.site_url = self.url  # in the settings of WordPress
        self._server, self._shop, self._orders, self._hooks = server, shop, orders, hooks
        self._shapes = Shapes(shop)
        self._resources: dict[str, Callable[[Call], Response | None]] = {
            "product": self._products,
            "variation": self._variations,
            "order": self._order,
            "note": self._notes,
            "refund": self._refunds,
            "customer": self._customers,
            "webhook": self._webhooks,
        }

    def handle(self, request: Request) -> Response:
        try:
            self._authenticate(request)
            response = self._route(request)
        except ApiError as error:
            return Response(error.status, error.body)
        except (ValueError, KeyError, TypeError, AttributeError, ArithmeticError) as error:
            return Response(400, ApiError(400, "rest_invalid_param", f"Invalid parameter(s): {error}").body)
        if "_fields" in request.query:
            response.body = _only(request.query["_fields"].split(","), response.body)
        return response

    def read(self, kind: str, number: int) -> Json:
        """The body of a webhook: the object as it is now, or the API's error if it is gone."""
        try:
            return self._shapes.render(self._find(kind, number))
        except ApiError as error:
            return error.body

    def _authenticate(self, request: Request) -> None:
        """Over plain HTTP, WooCommerce accepts only OAuth 1.0a."""
        credentials = base64.b64encode(f"{self.key.key}:{self.key.secret}".encode()).decode()
        if self.url.startswith("https:") and request.headers.get("authorization") == f"Basic {credentials}":
            return
        query = dict(request.query)
        if not (signature := query.pop("oauth_signature", "")):
            raise ApiError(401, "woocommerce_rest_cannot_view", "Sorry, you cannot list resources.")
        parts = (request.method, self.url + request.path, urlencode(sorted(query.items()), quote_via=quote))
        text = "&".join(quote(part, safe="") for part in parts)
        digest = "sha1" if query["oauth_signature_method"] == "HMAC-SHA1" else "sha256"
        expected = base64.b64encode(hmac.digest(f"{self.key.secret}&".encode(), text.encode(), digest)).decode()
        needed = "read" if request.method == "GET" else "write"
        for failed, message in (
            (query["oauth_consumer_key"] != self.key.key, "Consumer key is invalid."),
            (signature != expected, "Invalid signature - provided signature does not match."),
            (abs(int(query["oauth_timestamp"]) - time.time()) > OAUTH_SECONDS, "Invalid timestamp."),
            (needed not in self.key.permissions, f"The API key provided does not have {needed} permissions."),
        ):
            if failed:
                raise ApiError(401, "woocommerce_rest_authentication_error", message)

    def _route(self, request: Request) -> Response:
        match = ROUTE.fullmatch(request.path)
        if match and match[2] in self._resources and bool(match[1]) == (match[2] in ("variation", "note", "refund")):
            tail = match[3] or ""
            number = int(tail) if tail.isdigit() else 0
            route = ("PUT" if request.method == "POST" and number else request.method, "id" if number else tail)
            call = Call(request, route, number, int(match[1] or 0), json.loads(request.body or b"{}"))
            if response := self._resources[match[2]](call):
                return response
        raise ApiError(404, "rest_no_route", "No route was found matching the URL and request method.")

    def _find(self, kind: str, number: int, status: int = 404) -> Any:
        if found := self._shop.posts[kind].get(number):
            return found
        raise ApiError(status, INVALID_IDS[kind], "Invalid ID.")

    def _list(
        self, call: Call, kind: str, render: Callable[[Any], Json], variations: list[Product] | None = None
    ) -> Response:
        posts, total, pages = listing.select(self._shop, kind, call.request.query, variations)
        return self._page(call.request, [render(post) for post in posts], total, pages)

    def _list_of(self, call: Call, items: list[Any], render: Callable[[Any], Json]) -> Response:
        shown, pages = listing.page_of(items, call.request.query)
        return self._page(call.request, [render(item) for item in shown], len(items), pages)

    def _page(self, request: Request, items: list[Json], total: int, pages: int) -> Response:
        headers = {"X-WP-Total": str(total), "X-WP-TotalPages": str(pages)}
        headers["Link"] = f'<{self.site_url}/wp-json/>; rel="https://api.w.org/"'
        if (page := int(request.query.get("page", 1))) < pages:
            query = {name: value for name, value in request.query.items() if not name.startswith("oauth_")}
            following = urlencode(query | {"page": str(page + 1)})
            headers["Link"] = f'<{self.site_url}{request.path}?{following}>; rel="next"'
        return Response(200, items, headers)

    # -- products and variations

    def _products(self, call: Call) -> Response | None:
        render = partial(self._shapes.product, raw=call.request.query.get("context") == "edit")
        match call.route:
            case "GET", "":
                return self._list(call, "product", render)
            case "GET", "id":
                return Response(200, render(self._find("product", call.number)))
        return self._change_products(call)

    def _variations(self, call: Call) -> Response | None:
        match call.route:
            case "GET", "":
                parent = self._shop.posts["product"].get(call.owner)
                variations = list(parent.variations.values()) if parent else []
                if included := call.request.query.get("include"):
                    variations = [each for each in variations if str(each.id) in included.split(",")]
                return self._list(call, "product", self._shapes.variation, variations)
            case "GET", "id":
                return Response(200, self._shapes.variation(self._product(call, call.number)))
        return self._change_products(call)

    def _change_products(self, call: Call) -> Response | None:
        match call.route:
            case "POST", "batch":
                return Response(200, self._batch(call) or [])
            case "POST", "":
                return Response(201, self._write(call, "create", _validated(call.body)))
            case "PUT", "id":
                return Response(200, self._write(call, "update", _validated(call.body) | {"id": call.number}))
            case "DELETE", "id":
                return Response(200, self._write(call, "delete" if call.is_forced else "trash", {"id": call.number}))
        return None

    def _batch(self, call: Call) -> Json:
        """Unlike a single request, it does not check the types of values."""
        actions = {action: call.body[action] for action in ("create", "update", "delete") if call.body.get(action)}
        if sum(map(len, actions.values())) > BATCH_MAX:
            message = f"Unable to accept more than {BATCH_MAX} items for this request."
            raise ApiError(413, "woocommerce_rest_request_entity_too_large", message)

        def attempt(action: str, fields: Json) -> Json:
            try:
                return self._write(call, action, fields)
            except ApiError as error:
                return {"id": fields.get("id", 0), "error": error.body}

        return {
            action: [attempt(action, {"id": item} if action == "delete" else item) for item in items]
            for action, items in actions.items()
        }

    def _product(self, call: Call, number: int, status: int = 404) -> Product:
        """The product or variation, if it belongs to the call's route."""
        product: Product | None = self._shop.posts["product"].get(number)
        if call.owner and not (product and product.parent and product.parent.id == call.owner):
            raise ApiError(404, INVALID_IDS["variation"], "Invalid ID.")
        if product is None:
            raise ApiError(status, INVALID_IDS["product"], "Invalid ID.")
        if product.parent and not call.owner:
            raise ApiError(404, "woocommerce_rest_invalid_product_id", "Use the variations endpoint for a variation.")
        return product

    def _write(self, call: Call, action: str, fields: Json) -> Json:
        """The answer to a deletion shows the product as it was before."""
        self._server.writes += 1
        render = self._shapes.variation if call.owner else partial(self._shapes.product, raw=True)
        if action == "create":
            parent = self._find("product", call.owner) if call.owner else None
            return render(self._shop.create(fields, parent, by_api=True))
        product = self._product(call, int(fields["id"]), 400 if action == "update" else 404)
        if action == "update":
            self._shop.update(product, fields)
            return render(product)
        before = render(product)
        if action == "delete":
            self._shop.purge(product)
        elif product.status == "trash":
            raise ApiError(410, "woocommerce_rest_already_trashed", "The product has already been deleted.")
        else:
            self._shop.set_trashed(product, True)
        return before

    # -- orders

    def _order(self, call: Call) -> Response | None:
        match call.route:
            case "GET", "":
                return self._list(call, "order", self._shapes.order)
            case "GET", "id":
                return Response(200, self._shapes.order(self._find("order", call.number)))
            case "POST", "":
                return Response(201, self._shapes.order(self._create_order(call.body)))
            case "PUT", "id":
                return Response(
                    200, self._shapes.order(self._update_order(self._find("order", call.number), call.body))
                )
            case "DELETE", "id":
                return Response(200, self._delete_order(self._find("order", call.number), call.is_forced))
        return None

    def _create_order(self, body: Json) -> Order:
        self._server.writes += 1
        items = [
            (self._find("product", line.get("variation_id") or line["product_id"], 400), line["quantity"])
            for line in body.get("line_items", ())
        ]
        details = {name: body[name] for name in ("customer_id", "payment_method") if name in body}
        status, billing = body.get("status", "pending"), body.get("billing", {})
        return self._orders.place(items, status, checkout=False, billing=billing, **details)

    def _update_order(self, order: Order, body: Json) -> Order:
        self._server.writes += 1
        lines = {line.id: line for line in order.lines}
        changes = [
            (line, each.get("quantity", line.quantity), Decimal(str(each.get("total", line.total))))
            for each in body.get("line_items", ())
            for line in [lines[each["id"]]]
        ]
        if changes:
            self._orders.edit(order, changes)
        self._orders.set_meta(order, {each["key"]: each["value"] for each in body.get("meta_data", ())})
        if body.get("status", order.status) != order.status:
            self._orders.set_status(order, body["status"])
        return order

    def _delete_order(self, order: Order, is_forced: bool) -> Json:
        self._server.writes += 1
        before = self._shapes.order(order)
        if is_forced:
            self._orders.purge(order)
        elif order.status == "trash":
            raise ApiError(410, "woocommerce_rest_already_trashed", "The shop_order has already been deleted.")
        else:
            self._orders.trash(order)
        return before

    def _notes(self, call: Call) -> Response | None:
        order: Order = self._find("order", call.owner)
        match call.route:
            case "GET", "":  # this list has no pages
                return Response(200, [self._shapes.note(note) for note in order.notes])
            case "POST", "":
                self._server.writes += 1
                text, to_customer = forms.post_text(call.body["note"]), bool(call.body.get("customer_note"))
                return Response(201, self._shapes.note(self._orders.add_note(order, text, to_customer=to_customer)))
        return None

    def _refunds(self, call: Call) -> Response | None:
        order: Order = self._find("order", call.owner)
        match call.route:
            case "GET", "":
                return self._list_of(call, list(reversed(order.refunds)), self._shapes.refund)
            case "POST", "":
                body, lines = call.body, {line.id: line for line in order.lines}
                refund = self._orders.refund(
                    order,
                    {lines[each["id"]]: each["quantity"] for each in body.get("line_items", ())},
                    Decimal(body["amount"]),
                    body.get("reason", ""),
                    restock=body.get("api_restock", True),
                    by_gateway=body.get("api_refund", True),
                )
                self._server.writes += 1
                return Response(201, self._shapes.refund(refund))
        return None

    # -- customers and webhooks

    def _customers(self, call: Call) -> Response | None:
        customer = self._find("customer", call.number) if call.number else None
        match call.route:
            case "GET", "":
                return self._list(call, "customer", self._shapes.customer)
            case "GET", "id" if customer:
                return Response(200, self._shapes.customer(customer))
            case ("POST", "") | ("PUT", "id"):
                self._server.writes += 1
                saved = self._shop.save_customer(customer, call.body)
                return Response(200 if customer else 201, self._shapes.customer(saved))
            case "DELETE", "id" if customer:
                if not call.is_forced:
                    raise ApiError(501, "woocommerce_rest_trash_not_supported", "Customers do not support trashing.")
                self._server.writes += 1
                self._shop.delete_customer(customer)
                return Response(200, self._shapes.customer(customer))
        return None

    def _webhooks(self, call: Call) -> Response | None:
        hooks, body = self._hooks, call.body
        match call.route:
            case "GET", "":
                return self._list_of(
                    call, list(hooks.by_topic.values()) if self._server.webhook_url else [], hooks.shape
                )
            case "POST", "":
                return Response(201, hooks.shape(hooks.create(body["topic"], body["delivery_url"], body["secret"])))
            case "PUT", "id":
                hook = {hook.id: hook for hook in hooks.by_topic.values()}[call.number]
                hook.status = body["status"]
                return Response(200, hooks.shape(hook))
        return None


def _validated(fields: Json) -> Json:
    invalid = [name for name in TEXTS if not isinstance(fields.get(name, ""), str)]
    if not isinstance(fields.get("stock_quantity"), int | None):
        invalid.append("stock_quantity")
    if invalid:
        raise ValueError(", ".join(invalid))
    return fields


def _only(names: list[str], body: Any) -> Any:
    if isinstance(body, list):
        return [_only(names, item) for item in body]
    return {name: value for name, value in body.items() if name in names}
