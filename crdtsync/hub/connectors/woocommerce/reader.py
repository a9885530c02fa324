"""Reads WooCommerce through its REST API: polls, scans, single records, and what webhooks leave open."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from functools import lru_cache, partial
from typing import Any

from crdtsync.hub.connector import Event, Notes, Page
from crdtsync.hub.connectors.shop_catalogue import PARENTS, CatalogueColumns
from crdtsync.hub.connectors.shop_terms import SALE_DATES
from crdtsync.hub.connectors.woocommerce import fulfillments
from crdtsync.hub.connectors.woocommerce.api import PAGE, Api, Gone, after, path_of
from crdtsync.hub.connectors.woocommerce.catalogue.category_changes import CategoryChanges
from crdtsync.hub.connectors.woocommerce.catalogue.view import View
from crdtsync.hub.connectors.woocommerce.duplicates import displaced, unless_duplicate
from crdtsync.hub.connectors.woocommerce.events import (
    Item,
    as_current,
    deletion,
    departure,
    is_record,
    modified,
    translate,
)
from crdtsync.hub.connectors.woocommerce.order_events import OrderEvents
from crdtsync.hub.connectors.woocommerce.product_values import has_null_levels
from crdtsync.hub.connectors.woocommerce.progress import needs_fulfillments
from crdtsync.hub.connectors.woocommerce.removed_variations import RemovedVariations
from crdtsync.hub.connectors.woocommerce.stock_notes import held_stock
from crdtsync.hub.connectors.woocommerce.type_changes import TypeChanges
from crdtsync.hub.spec import Flow

# In the context `edit`, a description is the stored text, as in the answer to a write.  Otherwise it is rendered.
QUERIES: dict[str, dict[str, str]] = {"products": {"context": "edit"}, "orders": {}, "customers": {"role": "all"}}
ORDERS_WITH_REFUNDS = 1000  # whose refunds or notes are kept, since polls overlap
UNDO_SECONDS = 10  # for which a product in the trash does not count as deleted, since staff may click Undo
SKEW = 5  # s; by which the clock of a proxy may lag behind the shop's
NO_SKU = "The product {id}, {name!r}, has no SKU of its own. Give it one in WooCommerce, or {remedy}."


class Reader:
    def __init__(self, api: Api, flows: Sequence[Flow], notes: Notes, *, lacks_terms: bool = False) -> None:
        self._api, self._notes = api, notes
        self.orders = OrderEvents(flows, notes)
        self._columns = CatalogueColumns(flows)
        self._hides_idle_sales = lacks_terms and not self._columns.mapped >= set(SALE_DATES)
        # Without this context, a variation that has no image shows the one that its product has just been given.
        self._variation_query = QUERIES["products"] if self._columns.is_used else {}
        products = [flow for flow in flows if flow.inbound and flow.resource in ("products", PARENTS)]
        self._product_resources = sorted({flow.resource for flow in products})
        self.type_changes = TypeChanges(notes, self._product_resources)
        self._removed = RemovedVariations(notes, partial(self.read, "products"))
        self._has_sku_keys = any(flow.key_paths == ["sku"] for flow in products)
        self._needs_skus = {_needs_skus(flow) for flow in products if flow.resource != PARENTS} == {True}
        self._null_levels = any(map(has_null_levels, flows))
        self._reads_categories = "categories" in CatalogueColumns(products).mapped
        self._undo_seconds = min(UNDO_SECONDS, int(api.settings.overlap))
        self._rereads_products = self._columns.is_used or any(map(_may_read_descriptions, products))
        self._refunds = lru_cache(ORDERS_WITH_REFUNDS)(lambda order, _ids: api.refunds(order))
        self._held_stock = lru_cache(ORDERS_WITH_REFUNDS)(partial(held_stock, api))

    def view(self) -> View:
        """For one page or batch."""
        is_read = "products" in self._product_resources
        return View(self._api, self._notes, self._columns, is_read=is_read, hides_idle_sales=self._hides_idle_sales)

    def product(self, item: Item, parent: Item | None = None) -> Event:
        if parent and self._variation_query:  # the variation shows only its own image, which may be its parent's too
            parent = parent | {"images": []}
        event = translate("products", item, parent, null_levels=self._null_levels)
        if event.version and self._is_postdated(item):  # its next save would seem to be older
            event.time = event.version = int(self._api.shop_time() - self._api.settings.timeout)
        return event

    def _is_postdated(self, item: Item) -> bool:
        """WordPress gives a new post its date of publication as that of modification, and an import may give any."""
        is_unsaved = item.get("date_modified_gmt") == item.get("date_created_gmt")
        return (is_unsaved or self._api.clock_offset is not None) and modified(item) > self._api.shop_time() + SKEW

    # -- polls and scans

    def poll(self, resources: Sequence[str], position: dict[str, int] | None) -> Iterator[Page]:
        """The position has the shop's time at the start of the last pass over each resource, and of the last sweep.

        A sweep reads what the API cannot list by time: customers, and variations whose product was not modified.
        Under "categories" it has the time from which those are to be read again.
        """
        api, stored = self._api, position or {}
        now, overlap = api.now(resources[0]), int(api.settings.overlap)
        position = {name: stored.get(name, now) for name in (*resources, "sweep")}
        if self._reads_categories:
            position["categories"] = stored.get("categories", now)
        for resource in ("orders", "products"):
            if resource in stored and resource in resources:
                for status in ("trash", "any"):  # a new product can have the SKU of one in the trash
                    query = QUERIES[resource] | {"status": status}
                    for items in api.changed(resource, query, stored[resource] - overlap - 1, now):
                        if (resource, status) == ("products", "trash"):
                            items = [item for item in items if modified(item) <= now - self._undo_seconds]
                        yield from (Page(events) for events in self._listed(resource, items, now, are_changes=True))
                position = position | {resource: now}
                yield Page(position=position)
        if self._reads_categories and now >= position["categories"]:
            categories = CategoryChanges(api, self._notes)
            for items in categories.products(QUERIES["products"]):
                yield Page(self._finished([self.product(item) for item in items], now, self._product_resources))
            position = position | {"categories": now + categories.pause}
        if stored and now - position["sweep"] >= api.settings.sweep_interval:
            yield from self._sweep(resources, position["sweep"] - overlap - 1, now)
            position = position | {"sweep": now}
        yield Page(position=position)

    def _sweep(self, resources: Sequence[str], since: int, now: int) -> Iterator[Page]:
        if "products" in self._product_resources:
            for parent in self._api.all("products", QUERIES["products"] | {"type": "variable"}):
                if events := self._variations(parent, after(since)):
                    yield Page(self._finished(events, now))
        if "customers" in resources:
            for items, _, _ in self._api.pages("customers", QUERIES["customers"]):
                changed = [item for item in items if modified(item) > since]
                yield from (Page(events) for events in self._listed("customers", changed, now))

    def scan(self, flow: Flow, position: int | None) -> Iterator[Page]:
        """The position is the number of the last page read; pages count down to 1."""
        if position == 1:
            return
        api, resource = self._api, list_of(flow.resource)
        now = api.now(resource)
        query = after(now - flow.options.history) if flow.movements else QUERIES[resource]
        if flow.resource == PARENTS:
            query = query | {"type": "variable"}
        if flow.movements and position is None:  # orders in the trash hold stock too
            for items, _, _ in api.pages(resource, query | {"status": "trash"}):
                yield from (Page(events) for events in self._listed(resource, items, now))
        for items, number, total in api.pages(resource, query, (position or 1) - 1):
            *earlier, last = [*self._listed(resource, items, now, flow.resource)] or [[]]
            yield from (Page(events, total=total) for events in earlier)
            yield Page(last, number, total)

    def _listed(
        self, resource: str, items: list[Item], now: int, only: str = "", *, are_changes: bool = False
    ) -> Iterator[list[Event]]:
        """The events of listed items, with each variable product's variations.  `only` is a scan's resource."""
        wanted = [only] if only else self._product_resources
        events, removed = list[Event](), list[Event]()

        def page() -> list[Event]:
            return self._finished(events, now, wanted) + self._departures(events if are_changes else []) + removed

        for item in items:
            if is_record(resource, item) or PARENTS in wanted or are_changes:
                events.append(self._event(resource, item))
            if resource == "products" and "products" in wanted:
                has_variations = item.get("type") == "variable" and item.get("status") != "trash"
                events += (variations := self._variations(item, {}) if has_variations else [])
                self._removed.note(item, variations)
                removed += self._removed.deletions(item, variations) if are_changes else []
            if len(events) >= 10 * PAGE:
                yield page()
                events, removed = [], []
        if events:
            yield page()

    def _departures(self, events: list[Event]) -> list[Event]:
        """They follow the events, since one of those may have taken over the SKU of such a record."""
        found = [gone for event in events for gone in self.type_changes.departures(event)]
        for event in events if self._needs_skus else ():
            found += displaced(event, self._notes, partial(self.read, "products"))
        return found

    def _variations(self, parent: Item, query: dict[str, str]) -> list[Event]:
        try:
            items = list(self._api.all(path_of("products", parent["id"]), self._variation_query | query))
        except Gone:
            return []
        return [self.product(item, parent) for item in items]

    def _finished(self, events: list[Event], now: int, resources: Sequence[str] = ("products",)) -> list[Event]:
        """An item that was read after its second had ended is the last state with that version."""
        for event in events:
            event.current = (event.version or 0) < now
        return self._shown(events, resources)

    def _shown(self, events: list[Event], resources: Sequence[str]) -> list[Event]:
        shown = []
        for event in self.view().of_listed(self._checked(events), resources):
            if not self._lacks_sku(event):
                shown.append(event)
            elif self._api.settings.without_sku != "skip":
                shown.append(_without_sku(event, 'set without_sku = "skip"'))
        return shown

    def _lacks_sku(self, event: Event) -> bool:
        return self._needs_skus and event.resource == "products" and event.data.get("sku") == "" and not event.error

    def note(self, event: Event) -> None:
        """Remember what later events do not show about a product that the hub has read or written."""
        self.type_changes.note(event)
        if event.data.get("type") == "variation" and not event.error:
            self.orders.note_variation(event.data)

    def _checked(self, events: list[Event]) -> list[Event]:
        for event in events:
            self.note(event)
        if not self._has_sku_keys:
            return events
        return [unless_duplicate(event, self._notes, partial(self.read, "products")) for event in events]

    def _event(self, resource: str, item: Item) -> Event:
        if resource != "orders":
            return self.product(item) if resource == "products" else translate(resource, item)
        refunds = None
        if self.orders.needs_refunds(item):
            if needs_fulfillments(item):
                item = item | {"fulfillments": fulfillments.read(self._api, item["id"])}
            refunds = self._refunds(item["id"], ascii(item["refunds"]))
        held = self._held_stock(item["id"], modified(item)) if self.orders.needs_stock_notes(item) else None
        return self.orders.with_sold_skus(self.orders.event(item, refunds, held))

    # -- single records

    def fetch(self, resource: str, refs: Iterable[Any]) -> list[Event]:
        """One event for each reference, in order."""
        events, view = self._checked(self.read(list_of(resource), refs)), self.view()
        view.load_for(events)
        return [self._fetched(view, resource, event) for event in events] if list_of(resource) == "products" else events

    def _fetched(self, view: View, resource: str, event: Event) -> Event:
        """The hub has a record of it, so a product that has lost its SKU is never skipped."""
        is_read = resource == "products" and resource in self._product_resources
        if is_read and not (event.error or is_record(resource, event.data)):
            return departure(event)
        event = view.of(resource, event)
        return _without_sku(event, "delete its record") if self._lacks_sku(event) else event

    def read(self, resource: str, refs: Iterable[Any]) -> list[Event]:
        """Like `fetch`, but it takes no notes, does not look for duplicates, and leaves out `catalogue`."""
        refs = [tuple(ref) for ref in refs]
        groups = defaultdict(list)
        for parent_id, number in refs:
            groups[parent_id].append(number)
        parents = self._api.by_id("products", [parent_id for parent_id in groups if parent_id], QUERIES["products"])
        found: dict[tuple[int, ...], Event] = {}
        for parent_id, numbers in groups.items():
            if parent := parents.get(parent_id):
                items = self._api.by_id(path_of(resource, parent_id), numbers, self._variation_query)
                found |= {(parent_id, number): self.product(item, parent) for number, item in items.items()}
            elif not parent_id:
                found |= {(0, number): event for number, event in self._by_id(resource, numbers).items()}
        now = self._api.clock.time()
        return [as_current(found.get(ref) or deletion(resource, ref[1], now, parent=ref[0])) for ref in refs]

    def _by_id(self, resource: str, numbers: list[int]) -> dict[int, Event]:
        """A list leaves out the trash, variations, drafts of orders, and orders with a status of a plugin."""
        api, query = self._api, QUERIES[resource]
        items = api.by_id(resource, numbers, query)
        if resource != "customers":
            items |= api.by_id(resource, [n for n in numbers if n not in items], query | {"status": "trash"})
            items |= {n: item for n in numbers if n not in items and (item := api.one(f"{resource}/{n:d}", query))}
        events = {}
        for number, item in items.items():
            if item.get("type") == "variation" and item.get("parent_id") and item.get("status") != "trash":
                (events[number],) = self.read(resource, [[item["parent_id"], number]])
            else:
                events[number] = self._event(resource, item)
        return events

    # -- webhooks

    def complete(self, events: list[Event]) -> list[Event]:
        """Stored webhooks as a poll would have shown them.  Those that cannot be trusted are read again."""
        doubtful, completed = defaultdict(list), []
        for event in filter(self._is_doubtful, events):
            doubtful[event.resource].append(tuple(event.ref))
        present = {
            (resource, ref): event
            for resource, refs in doubtful.items()
            for ref, event in zip(refs, self._read_after_undo(resource, refs), strict=True)
        }
        for event in events:
            found = present[event.resource, tuple(event.ref)] if self._is_doubtful(event) else None
            if found is None or (found.deleted and "line_items" in event.data and "line_items" not in found.data):
                found = self._with_refunds_and_holders(event)
            if found is not event:
                found = replace(found, type=event.type, traceparent=event.traceparent, tracestate=event.tracestate)
            completed.append(found)
        return self._shown(completed, self._product_resources) + self._departures(completed)

    def _read_after_undo(self, resource: str, refs: list[Any]) -> list[Event]:
        """A webhook comes only once, so it waits until staff have had the time to take a product out of the trash."""
        events = self.read(resource, refs)
        trashed_at = [event.version or 0 for event in events if event.deleted and resource == "products"]
        if trashed_at and (seconds := max(trashed_at) + self._undo_seconds - self._api.now(resource)) > 0:
            self._api.clock.sleep(min(seconds, self._undo_seconds))
            return self.read(resource, refs)
        return events

    def _is_doubtful(self, event: Event) -> bool:
        """A deletion may have been undone, a duplicate SKU corrected, and a webhook's description is rendered."""
        if event.ref is None:
            return False
        return event.deleted or bool(event.error) or (event.resource == "products" and self._rereads_products)

    def _with_refunds_and_holders(self, event: Event) -> Event:
        if event.resource != "orders" or event.error or "line_items" not in event.data:
            return event
        item = event.data
        has_variations = any(line.get("variation_id") for line in item["line_items"])
        if not (item.get("refunds") or has_variations or self.orders.needs_stock_notes(item)):
            return self.orders.with_sold_skus(event)
        return replace(self._event("orders", item), version=event.version, current=event.current)


def list_of(resource: str) -> str:
    """The list of the API that has a resource's items."""
    return "products" if resource == PARENTS else resource


def _without_sku(event: Event, remedy: str) -> Event:
    """Its id keeps each poll and each verification from reporting this state again."""
    error = NO_SKU.format(id=event.ref[1], name=event.data.get("name"), remedy=remedy)
    return replace(event, id=f"no-sku:{event.ref[1]}:{event.version}", error=error)


def _needs_skus(flow: Flow) -> bool:
    """A flow with a condition decides for itself what it takes."""
    return flow.key_paths == ["sku"] and not (flow.where or flow.transform)


def _may_read_descriptions(flow: Flow) -> bool:
    is_code = bool(flow.transform) or not flow.map
    return is_code or any("description" in path for path in (*flow.map.values(), flow.where))
