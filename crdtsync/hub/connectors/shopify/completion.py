"""Reads what webhooks leave open, just before the hub applies them.

| a webhook of | does not tell |
|---|---|
| an order | which location fulfils a line, what became of a return, or metafields |
| a stock level | how many units are held back |
| a product or a customer | metafields, one of which says whether the hub has created a variant |
| a product in the catalogue | its collections, whether it is a parent, or where its images came from |
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from itertools import chain

from crdtsync.hub.connector import Event, Unavailable
from crdtsync.hub.connectors.shop_catalogue import PARENTS
from crdtsync.hub.connectors.shopify.reader import Reader
from crdtsync.hub.connectors.shopify.records import number

INCOMPLETE = "incomplete"  # a key in the data of a stored webhook whose order or product has to be read
HIDDEN = (
    "Shopify does not show the app this order, so the location of its stock is unknown. Check the stock of its lines, "
    "and drop this entry. Orders that are older than 60 days need the scope read_all_orders."
)


def completed(reader: Reader, events: list[Event], is_new_sku: Callable[[str], bool]) -> list[Event]:
    """Raises Unavailable if an order or a product has to be read, and cannot be."""
    events = _with_creations(reader, events, is_new_sku)
    events = _with_held_units(reader, _with_products(reader, _with_orders(reader, events)))
    return events + _metafields(reader, events)


def _is_record(event: Event, resource: str) -> bool:
    return event.resource == resource and not (event.deleted or event.error or event.current)


def _with_creations(reader: Reader, events: list[Event], is_new_sku: Callable[[str], bool]) -> list[Event]:
    """A variant with a SKU that the hub does not know may be one that it has just created under another."""
    plain = (event for event in events if _is_record(event, "products") and not event.data.get(INCOMPLETE))
    if new := [event for event in plain if event.ref and (sku := event.data.get("sku")) and is_new_sku(sku)]:
        for event, present in zip(new, reader.variants([event.ref for event in new]), strict=True):
            event.aliases = present.aliases if present else event.aliases
    return events


def _with_orders(reader: Reader, events: list[Event]) -> list[Event]:
    """A guess would not do: the hub would write it to every shop before the next poll corrects it."""
    orders = [event for event in events if _is_record(event, "orders")]
    routed = bool(orders) and reader.orders.may_need_routing and reader.orders.queries.shape.routing
    always = routed or bool(reader.usage.order_metafields)
    doubtful = {event.ref: event for event in orders if event.data.pop(INCOMPLETE, False) or always}
    if not doubtful:
        return events
    read = {event.ref: event for event in reader.fetch("orders", list(doubtful)) if not event.deleted}
    kept = []
    for event in events:
        if not (_is_record(event, "orders") and event.ref in doubtful):
            kept.append(event)
        elif event.ref not in read and event.data:
            kept += _unconfirmed(event, routed, reader.usage.order_records)
    for ref, event in read.items():
        cause = doubtful.get(ref, event)
        kept.append(replace(event, type=cause.type, correlation=cause.correlation))
    return kept


def _with_products(reader: Reader, events: list[Event]) -> list[Event]:
    """A product that is gone by now has a webhook for that."""
    kept, causes = [], {}
    for event in events:
        if event.resource in ("products", PARENTS) and event.data.get(INCOMPLETE):
            causes[number(event.ref)] = event
        else:
            kept.append(event)
    for event in chain.from_iterable(reader.of_products([cause.ref for cause in causes.values()]) if causes else ()):
        cause = causes[event.data.get("product_id") or number(event.aliases[0])]  # a deletion has no data
        kept.append(replace(event, type=cause.type, correlation=cause.correlation))
    return kept


def _unconfirmed(event: Event, routed: bool, is_record: bool) -> list[Event]:
    """What becomes of the webhook of an order that is deleted, or older than the app may see."""
    if not routed:
        return [event]
    matters = is_record or any(line["returns"] for line in event.data["lines"])
    return [replace(event, error=HIDDEN)] if matters else []


def _with_held_units(reader: Reader, events: list[Event]) -> list[Event]:
    """If the shop does not answer, the levels are left out, and the next poll brings them."""
    if not reader.usage.adds_held:
        return events
    kept, causes = [], {}
    for event in events:
        if _is_record(event, "products") and not {"stock", "levels"}.isdisjoint(event.data):
            causes[event.aliases[-1]] = event  # that alias is the inventory item
            event.data = {name: value for name, value in event.data.items() if name not in ("stock", "levels")}
            if not event.data:
                continue
        kept.append(event)
    with suppress(Unavailable):
        for level in reader.levels(list(causes)):
            cause = causes[level.aliases[0]]
            kept.append(replace(level, type=cause.type, correlation=cause.correlation))
    return kept


def _metafields(reader: Reader, events: list[Event]) -> list[Event]:
    """The records that have any, as they are now.  If the shop does not answer, a poll or a scan brings them."""
    usage, found = reader.usage, []
    wanted = {"products": usage.product_metafields + usage.variant_metafields, "customers": usage.customer_metafields}
    for resource in filter(wanted.get, wanted):
        if refs := list(dict.fromkeys(event.ref for event in events if event.ref and _is_record(event, resource))):
            with suppress(Unavailable):
                found += [event for event in reader.fetch(resource, refs) if not event.deleted]
    return found
