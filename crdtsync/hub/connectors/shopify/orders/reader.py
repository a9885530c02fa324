"""Completes orders that the API has returned with their refunds and returns, and makes events of them."""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache

from crdtsync.hub.connector import Event
from crdtsync.hub.connectors.shopify import metafields
from crdtsync.hub.connectors.shopify.api import Api, Node
from crdtsync.hub.connectors.shopify.installation import Installation
from crdtsync.hub.connectors.shopify.orders import queries, rest_shape
from crdtsync.hub.connectors.shopify.orders.events import order_event
from crdtsync.hub.connectors.shopify.orders.queries import OrderQueries, OrderShape
from crdtsync.hub.connectors.shopify.records import END_OF_SECOND
from crdtsync.hub.connectors.shopify.usage import Usage

_queries_for = lru_cache(maxsize=32)(OrderQueries)


class OrderReader:
    def __init__(self, api: Api, installation: Installation, usage: Usage) -> None:
        self._api, self._installation, self._usage = api, installation, usage
        self._location = str(api.settings.location)

    @property
    def may_need_routing(self) -> bool:
        return self._usage.by_location or (self._usage.movements and bool(self._location))

    @property
    def needs_routing(self) -> bool:
        """Whether it matters which location fulfils a line."""
        return self.may_need_routing and len(self._installation.locations) > 1

    @property
    def queries(self) -> OrderQueries:
        """They leave out what the app may not read.  `hub check` says what that costs."""
        usage, scopes = self._usage, self._installation.scopes
        shape = OrderShape(
            details=usage.order_records,
            variants=usage.movements and "read_products" in scopes,
            returns="read_returns" in scopes,
            routing=self.needs_routing and self._installation.shows_routing,
            metafields=tuple(usage.order_metafields),
        )
        return _queries_for(shape)

    def order_ids(self, refs: Sequence[str]) -> list[str]:
        """The global ids of orders, from their own and from those of their fulfillment orders."""
        parts = [ref for ref in refs if "/FulfillmentOrder/" in ref]
        found = self._api.lookup(queries.ORDER_OF_PART, parts) if parts and self._installation.shows_routing else ()
        ids = [ref for ref in refs if "/FulfillmentOrder/" not in ref] + [part["orderId"] for part in found if part]
        return list(dict.fromkeys(ids))

    def events(self, nodes: list[Node], asked: OrderQueries) -> list[Event]:
        """`asked` are the queries that the nodes came from."""
        for node in nodes:
            self._api.complete(node, asked.by_id.nested)
        ids = [refund["id"] for node in nodes for refund in node["refunds"]]
        refunds = {refund["id"]: refund for refund in self._api.lookup(asked.refunds, ids) if refund}
        ids = [node["id"] for node in nodes if asked.shape.returns and node["returnStatus"] != "NO_RETURN"]
        returns = {order["id"]: order["returns"] for order in self._api.lookup(asked.returns, ids) if order}
        events = []
        for node in nodes:
            own = [refunds[refund["id"]] for refund in node["refunds"] if refund["id"] in refunds]
            event = order_event(rest_shape.order(node, own, returns.get(node["id"], [])), self._usage, self._location)
            if asked.shape.metafields:
                event.data["metafields"] = metafields.read(node, asked.shape.metafields)
            if self._usage.movements and event.time:  # a stock-take in the same second must not hide the change
                event.time += END_OF_SECOND
            event.current = True
            events.append(event)
        return events
