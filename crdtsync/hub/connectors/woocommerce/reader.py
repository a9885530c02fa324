"""Reads WooCommerce through its REST API: polls, scans and single records."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from crdtsync.hub.connector import Event, Page
from crdtsync.hub.connectors.woocommerce.api import PAGE, Api, Refused, after, is_gone
from crdtsync.hub.connectors.woocommerce.events import Item, deletion, is_record, modified, translate
from crdtsync.hub.spec import Flow

QUERIES: dict[str, dict[str, str]] = {"products": {}, "orders": {}, "customers": {"role": "all"}}


def poll(api: Api, resources: Sequence[str], position: dict[str, int] | None) -> Iterator[Page]:
    """The position has the shop's time at the start of the last pass over each resource, and of the last sweep.

    A sweep reads what the API cannot list by time: customers, and variations whose product was not modified.
    """
    now, overlap = api.now(resources[0]), int(api.settings.overlap)
    stored = position or {}
    position = {name: stored.get(name, now) for name in (*resources, "sweep")}
    for resource in ("orders", "products"):
        if resource in stored and resource in resources:
            for status in ("trash", "any"):  # a new product can have the SKU of one in the trash
                for items in api.changed(resource, {"status": status}, stored[resource] - overlap - 1, now):
                    yield from (Page(events) for events in _events(api, resource, items, now))
            position = position | {resource: now}
            yield Page(position=position)
    if stored and now - position["sweep"] >= api.settings.sweep_interval:
        yield from _sweep(api, resources, position["sweep"] - overlap - 1, now)
        position = position | {"sweep": now}
    yield Page(position=position)


def _sweep(api: Api, resources: Sequence[str], since: int, now: int) -> Iterator[Page]:
    if "products" in resources:
        for parent in api.all("products", {"type": "variable"}):
            if events := _variations(api, parent, after(since)):
                yield Page(_dated(events, now))
    if "customers" in resources:
        for items, _, _ in api.pages("customers", QUERIES["customers"]):
            yield Page(_dated([translate("customers", item) for item in items if modified(item) > since], now))


def scan(api: Api, flow: Flow, position: int | None) -> Iterator[Page]:
    """The position is the number of the last page read; pages count down to 1."""
    if position == 1:
        return
    resource, now = flow.resource, api.now(flow.resource)
    query = after(now - flow.options.history) if flow.movements else QUERIES[resource]
    for items, number, total in api.pages(resource, query, (position or 1) - 1):
        *earlier, last = [*_events(api, resource, items, now)] or [[]]
        yield from (Page(events, total=total) for events in earlier)
        yield Page(last, number, total)


def fetch(api: Api, resource: str, refs: Iterable[Any]) -> list[Event]:
    """One event for each reference, in order."""
    refs = [tuple(ref) for ref in refs]
    groups = defaultdict(list)
    for parent_id, number in refs:
        groups[parent_id].append(number)
    parents = api.by_id("products", [parent_id for parent_id in groups if parent_id])
    found: dict[tuple[int, ...], Event] = {}
    for parent_id, numbers in groups.items():
        if not parent_id or parent_id in parents:
            items = api.by_id(path_of(resource, parent_id), numbers, QUERIES[resource])
            found |= {(parent_id, n): translate(resource, item, parents.get(parent_id)) for n, item in items.items()}
    for ref in refs if resource == "orders" else ():
        if ref not in found and (order := _unlisted_order(api, ref[1])):
            found[ref] = translate(resource, order)
    events = [found.get(ref) or deletion(resource, ref[1], parent=ref[0]) for ref in refs]
    for event in events:
        event.current = True
    return events


def _unlisted_order(api: Api, number: int) -> Item | None:
    """A listing can leave out orders by their status, such as drafts and those with a status of a plugin."""
    try:
        order: Item = api.call("GET", f"orders/{number:d}")
    except Refused as error:
        if is_gone(error.code):
            return None
        raise
    return order


def path_of(resource: str, parent_id: int) -> str:
    return f"products/{parent_id:d}/variations" if parent_id else resource


def _events(api: Api, resource: str, items: list[Item], now: int) -> Iterator[list[Event]]:
    """The events of listed items, with each variable product's variations."""
    events = []
    for item in items:
        if is_record(resource, item):
            events.append(translate(resource, item))
        if item.get("type") == "variable" and item.get("status") != "trash":
            events += _variations(api, item, {})
        if len(events) >= 10 * PAGE:
            yield _dated(events, now)
            events = []
    if events:
        yield _dated(events, now)


def _variations(api: Api, parent: Item, query: dict[str, str]) -> list[Event]:
    try:
        return [translate("products", item, parent) for item in api.all(path_of("products", parent["id"]), query)]
    except Refused as error:
        if is_gone(error.code):
            return []
        raise


def _dated(events: list[Event], now: int) -> list[Event]:
    """An item that was read after its second had ended is the last state with that version."""
    for event in events:
        event.current = (event.version or 0) < now
    return events
