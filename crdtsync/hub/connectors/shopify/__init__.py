"""The Shopify connector: products and customers both ways, orders in, and what happens to them out.

See docs/reference/connectors/shopify.md.
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from pathlib import Path
from typing import Any

from crdtsync.hub.capabilities import (
    CanFetch,
    CanIdentify,
    CanLookUp,
    CanPoll,
    CanReceive,
    CanRemove,
    CanScan,
    CanWrite,
)
from crdtsync.hub.connector import Connector, Event, Page, Problem, Receipt, Request, Result, Write
from crdtsync.hub.connectors.httpclient import without_secrets
from crdtsync.hub.connectors.kept_values import KeptValues
from crdtsync.hub.connectors.other_shops import SharesProducts
from crdtsync.hub.connectors.shop_catalogue import DEFAULT_MAP, PARENT_MAP, PARENTS, is_catalogue, lock_of
from crdtsync.hub.connectors.shopify import bulk, checks, queries, removal, settings
from crdtsync.hub.connectors.shopify.api import Api
from crdtsync.hub.connectors.shopify.catalogue.parents import ParentWriter
from crdtsync.hub.connectors.shopify.catalogue.writer import CatalogueWriter
from crdtsync.hub.connectors.shopify.completion import completed
from crdtsync.hub.connectors.shopify.customers import CustomerWriter
from crdtsync.hub.connectors.shopify.orders.cancellations import count_cancellations, write_cancellations
from crdtsync.hub.connectors.shopify.orders.notes import write_notes
from crdtsync.hub.connectors.shopify.orders.shipments import ShipmentWriter
from crdtsync.hub.connectors.shopify.products.renames import rename
from crdtsync.hub.connectors.shopify.products.whole_rows import Variants
from crdtsync.hub.connectors.shopify.products.writer import ProductWriter
from crdtsync.hub.connectors.shopify.reader import Reader
from crdtsync.hub.connectors.shopify.records import USUAL_FIELDS, number
from crdtsync.hub.connectors.shopify.usage import PARENT_FIELDS, Usage
from crdtsync.hub.connectors.shopify.validation import ONLY_WRITTEN, catalogue_mistakes, mistakes
from crdtsync.hub.connectors.shopify.webhooks import Webhooks
from crdtsync.hub.kit.hub_objects import HubObject, Use
from crdtsync.hub.kit.identities import Identity
from crdtsync.hub.kit.whole_rows import WholeRow
from crdtsync.hub.spec import Flow, System

# What `poll` follows for each resource.  Customers cannot be searched by the time of day.
FEEDS = {"orders": ["orders"], "products": ["PRODUCT", "PRODUCT_VARIANT", "products"], "customers": []}
FEEDS[PARENTS] = ["PRODUCT", "products"]
PRODUCTS = ("products", PARENTS)
NO_SKU = 'The variant {id} of {title!r} has no SKU. Give it one in Shopify, or set without_sku = "skip".'
MOVEMENTS = {"document": "id", "lines": "lines[?sku]", "id": "id", "amount": "units", "sign": -1, "at": "sold_at"}
MOVEMENTS |= {"record": "variants", "returns": "returns", "location": "location"}
LAST_IN_SECOND = 0.99999
BULK_FROM = 10_000  # variants


class Shopify(
    Connector, SharesProducts, CanPoll, CanReceive, CanScan, CanFetch, CanWrite, CanIdentify, CanLookUp, CanRemove
):
    Settings = settings.Settings
    Options = settings.Options
    coarse_versions = True
    never_reuses_refs = True
    is_shop = True

    def __init__(self, system: System, flows: Sequence[Flow], folder: Path) -> None:
        super().__init__(system, flows, folder)
        self.usage = Usage(flows)
        self.api = Api(self.settings, folder)
        self.reader = Reader(self.api, self.usage, lambda: self.stored_notes)
        self.webhooks = Webhooks(self.settings, self.usage)
        self.products, self.customers = ProductWriter(self.reader), CustomerWriter(self.reader)
        self.needs_sku = any(flow.resource == "products" and "sku" in flow.key_paths for flow in flows)
        self._variation_flows = [flow for flow in flows if flow.resource == "products" and is_catalogue(flow)]
        self.written = {flow.resource for flow in flows if flow.outbound}

    @classmethod
    def defaults(cls, flow: Mapping[str, Any]) -> dict[str, Any]:
        resource = flow.get("resource", "orders" if flow.get("movements") else "products")
        if resource == "products":
            paths = {name: name for name in USUAL_FIELDS} | (DEFAULT_MAP if flow.get("catalogue") else {})
            return {"resource": resource, "key": "sku", "map": paths, "counts": False}
        if resource == PARENTS:
            paths = {name: name for name in PARENT_FIELDS if name in USUAL_FIELDS}
            return {
                "key": "sku",
                "map": paths | PARENT_MAP,
            }
        if resource == "orders" and flow.get("movements"):
            return {"resource": resource, "key": "sku", "movements": dict(MOVEMENTS), "backfill": False}
        return {"deletes": False} if resource in ONLY_WRITTEN else {}

    @classmethod
    def renames_in_place(cls, flow: Flow) -> bool:
        return flow.resource in PRODUCTS

    def can(self, method: str) -> bool:
        if method == "receive":
            return bool(self.settings.signing_secrets)
        return self.settings.has_api and super().can(method)

    def validate(self) -> list[Problem]:
        return [
            Problem(message, flow, key)
            for flow in self.flows
            for key, message in (*mistakes(flow), *catalogue_mistakes(flow, self.settings))
        ]

    def check(self) -> list[Problem]:
        return list(checks.problems(self.reader, self.system.name, self.flows)) if self.settings.has_api else []

    def identity(self) -> Identity:
        """A shop never counts as empty: buyers would see what the hub has written to the wrong one."""
        shop = self.api.query(queries.SHOP)["shop"]
        return Identity({"shop": number(shop["id"])}, without_secrets(self.settings.url))

    def hub_objects(self, use: Use) -> list[HubObject]:
        found = []
        if use.read and self.settings.signing_secrets:
            found = removal.subscriptions(self.api, self.system.name) or [removal.UNLISTED_WEBHOOKS]
        if not set(PRODUCTS).isdisjoint(use.written) and self.reader.catalogue.has_keys():
            found.append(removal.KEY_DEFINITION)
        return found

    def remove_hub_object(self, found: HubObject) -> None:
        removal.unsubscribe(self.api, found)

    def receive(self, request: Request) -> Receipt:
        receipt = self.webhooks.receive(request)
        receipt.events = self._adapted(receipt.events)
        return receipt

    def complete_webhooks(self, events: list[Event]) -> list[Event]:
        creating = [flow for flow in self.flows if flow.resource == "products" and flow.outbound and flow.creates]

        def is_new_sku(sku: str) -> bool:
            return not all(self.has_record(flow, sku) for flow in creating)

        return self._adapted(completed(self.reader, events, is_new_sku))

    def lag(self) -> float:
        return float(self.settings.overlap)

    def poll(self, position: Any) -> Iterator[Page]:
        """A position maps each feed to a time.  A new feed starts now, even if the shop is down, so it has no gap."""
        feeds = list(dict.fromkeys(feed for each in FEEDS if each in self.usage.inbound for feed in FEEDS[each]))
        feeds += ["fulfillmentOrders"] * self.reader.orders.may_need_routing
        feeds += ["collections"] * bool(self.usage.product_resources and "categories" in self.usage.catalogue.mapped)
        stored, now = position or {}, int(time.time())
        position = {feed: stored.get(feed, now) for feed in feeds}
        if position != stored or not feeds:
            yield Page([], position)
        for feed in filter(stored.__contains__, feeds):
            for events, reached in self.reader.changes(feed, position[feed]):
                position = {**position, feed: reached}
                yield Page(self._adapted(events), position)

    def lists_records(self, flow: Flow) -> bool:
        """A shop's own customers are no drift.  Orders are not listed where leaving a filter would delete them."""
        if flow.resource == "orders":
            return self.can("scan") and not (flow.movements or (flow.deletes and (flow.where or flow.transform)))
        return self.can("scan") and (flow.resource in PRODUCTS or (flow.resource == "customers" and flow.inbound))

    def records_expire(self, flow: Flow) -> bool:
        """Most apps see only the last 60 days of orders."""
        return flow.resource == "orders"

    def scan(self, flow: Flow, position: Any) -> Iterator[Page]:
        total, in_bulk = None, isinstance(position, list | tuple)
        if flow.resource == "products" and position is None:
            count = self.api.query(queries.VARIANT_COUNT)["productVariantsCount"]["count"]
            total = count if count < BULK_FROM else None  # Shopify stops counting there
            in_bulk = count >= BULK_FROM if flow.options.bulk is None else flow.options.bulk
        if in_bulk and self.usage.catalogue.is_used:  # an export has the lists of a product in lines of their own
            in_bulk, position = False, None
        if in_bulk:
            pages = bulk.scan(self.reader, position, total)
        else:
            pages = self.reader.scan(flow.resource, position or "0", total)
        for page in pages:
            page.events = self._adapted(page.events)
            if flow.resource in PRODUCTS:
                self._kept(flow).hide(page.events)
            yield page

    def fetch(self, flow: Flow, refs: Sequence[Any]) -> list[Event]:
        events = self.reader.fetch(flow.resource, refs)
        # An order that was deleted, or is too old for the app to see, has not been restocked.
        return self._adapted([event for event in events if not (event.deleted and flow.movements)])

    def write(self, flow: Flow, writes: Sequence[Write]) -> list[Result]:
        match flow.resource:
            case "shipments":
                return ShipmentWriter(self.api, flow).write(writes)
            case "cancellations":
                return write_cancellations(self.api, flow, writes)
            case "order_notes":
                return write_notes(self.api, flow, writes)
            case "customers":
                return self.customers.write(writes, creates=flow.creates)
        is_rename = bool(writes) and writes[0].previous is not None
        with self._lock(flow):
            if flow.resource == PARENTS:
                parents = self._parents(flow)
                return parents.rename(writes) if is_rename else parents.write(writes, creates=flow.creates)
            if is_rename:
                return rename(self.products, writes)
            return self.products.write(writes, self._kept(flow), self._catalogue(flow), creates=flow.creates)

    def emails(self, flow: Flow, writes: Sequence[Write]) -> list[str]:
        """Shopify sends none unless it is asked to, and so none for a new customer."""
        if not flow.options.notify_customer:
            return []
        if flow.resource == "shipments":
            return ["shipment"] * ShipmentWriter(self.api, flow).count_changes(writes)
        return ["cancellation"] * count_cancellations(self.api, flow, writes)

    def look_up(self, flow: Flow, writes: Sequence[Write]) -> list[WholeRow | None]:
        if flow.resource in PRODUCTS:
            return (self._parents(flow) if flow.resource == PARENTS else self._variants(flow)).look_up(writes)
        if flow.resource == "customers":
            return self.customers.look_up(writes)
        raise NotImplementedError(f"{flow.name} only adds to orders.")

    def put_back(self, flow: Flow, contents: Sequence[Any]) -> list[Result]:
        with self._lock(flow):
            if flow.resource == PARENTS:
                variants = next((self._variants(each) for each in self._variation_flows if each.outbound), None)
                return [self._parents(flow).put_back(content, variants) for content in contents]
            writer = self._variants(flow) if flow.resource == "products" else self.customers
            return [writer.put_back(content) for content in contents]

    def _lock(self, flow: Flow) -> AbstractContextManager[object]:
        return lock_of(self.system.name) if is_catalogue(flow) else nullcontext()

    def _variants(self, flow: Flow) -> Variants:
        return Variants(self.products, self._kept(flow), partial(self._catalogue, flow))

    def _parents(self, flow: Flow) -> ParentWriter:
        return ParentWriter(self.products, self._catalogue_writer(flow), self._kept(flow))

    def _catalogue(self, flow: Flow) -> CatalogueWriter | None:
        return self._catalogue_writer(flow) if is_catalogue(flow) else None

    def _catalogue_writer(self, flow: Flow) -> CatalogueWriter:
        def has_record(resource: str, key: str) -> bool:
            flows = (each for each in self.flows if each.resource == resource and is_catalogue(each))
            return any(self.has_record(each, key) for each in flows)

        self.stored_inventory.note(removal.KEY_DEFINITION)
        return CatalogueWriter(self.reader, self.stored_notes, has_record, flow, self.other_shops)

    def _kept(self, flow: Flow) -> KeptValues:
        return KeptValues(flow, self.flows, self.stored_notes)

    def close(self) -> None:
        self.api.http.close()

    def _adapted(self, events: list[Event]) -> list[Event]:
        kept = []
        for event in events:
            if event.deleted and event.version is not None and event.resource not in self.written:
                # Before it writes, the hub settles equal versions by reading again.  Otherwise a deletion must win.
                event.version = int(event.version) + LAST_IN_SECOND
            if self.needs_sku and event.resource == "products" and event.data.get("sku", "") is None:
                if self.settings.without_sku == "skip":
                    continue
                id, title = event.data["variant_id"], event.data.get("title")
                event.id = f"no-sku:{id}:{event.version}"  # so that each poll does not report this state again
                event.error = NO_SKU.format(id=id, title=title)
            kept.append(event)
        return kept
