"""The mistakes in a Shopify flow that show without a connection."""

from __future__ import annotations

from collections.abc import Iterator

from crdtsync.hub.connectors.shopify.metafields import Name
from crdtsync.hub.connectors.shopify.records import CUSTOMER_FIELDS, WRITABLE
from crdtsync.hub.connectors.shopify.settings import Options
from crdtsync.hub.connectors.shopify.usage import METAFIELD_ROOTS, path_of, written_paths
from crdtsync.hub.spec import Flow

ONLY_WRITTEN = ("shipments", "cancellations", "order_notes")
RESOURCES = ("products", "orders", "customers", *ONLY_WRITTEN)
OPTIONS = {
    "bulk": ("products",),
    "notify_customer": ("shipments", "cancellations"),
    "restock": ("cancellations",),
    "refund": ("cancellations",),
}

Mistake = tuple[str, str]  # the key in the hub file, and the message


def mistakes(flow: Flow) -> Iterator[Mistake]:
    if flow.resource not in RESOURCES:
        yield "resource", f"`resource` must be one of {', '.join(RESOURCES)}."
    elif flow.outbound and flow.resource == "orders":
        yield "direction", 'Shopify\'s orders are only read. Use direction = "in".'
    elif flow.inbound and flow.resource in ONLY_WRITTEN:
        yield "direction", f'Shopify\'s {flow.resource} are only written. Use direction = "out".'
    elif flow.movements and flow.resource != "orders":
        yield "movements", '`movements` needs resource = "orders".'
    elif flow.resource not in ONLY_WRITTEN:
        yield from _paths(flow)
        yield from _written(flow)
    for name, resources in OPTIONS.items():
        value = getattr(flow.options, name)
        if flow.resource not in resources and bool(value) != bool(getattr(Options(), name)):
            yield name, f"`{name}` applies to {' and '.join(resources)}."


def _paths(flow: Flow) -> Iterator[Mistake]:
    for expression in flow.map.values():
        root, *rest = path_of(expression) or ("",)
        if root in METAFIELD_ROOTS and not (len(rest) >= 2 and Name(*rest[:2]).is_valid):
            yield "map", f"{expression!r} must name a namespace and a key, as in {root}.custom.material."
        elif root == "levels" and rest and not (len(rest) == 1 and rest[0].isascii() and rest[0].isdecimal()):
            yield "map", f"""{expression!r} must name the id of a location, as in 'levels."123"'."""


def _written(flow: Flow) -> Iterator[Mistake]:
    products = flow.resource == "products"
    if products and flow.outbound and flow.key_paths != ["sku"]:
        yield "key", 'Products are written by their SKU. Use key = "sku".'
    choices = (*WRITABLE, "levels", *METAFIELD_ROOTS) if products else tuple(CUSTOMER_FIELDS)
    for name, path in written_paths(flow):
        length = 0 if not path or path[0] not in choices else 3 if path[0] in METAFIELD_ROOTS else 1
        if not path or not (len(path) == length or (products and path[0] == "levels")):
            advice = f"List {name!r} in `read_only`, or use {', '.join(choices)}."
            yield "map", f"{flow.map[name]!r} cannot be written. {advice}"
