"""Creates a product with one variant for each new record."""

from __future__ import annotations

import re
from collections.abc import Sequence

from crdtsync.hub.connectors.shopify.api import Api, Node
from crdtsync.hub.connectors.shopify.mutations import Call, Mutation
from crdtsync.hub.connectors.shopify.products.items import Item, checked, flat, is_stock, product_input, variant_input
from crdtsync.hub.connectors.shopify.products.stock import StockWriter
from crdtsync.hub.connectors.shopify.reader import Reader
from crdtsync.hub.connectors.shopify.records import gid, variant_from_node
from crdtsync.hub.kit.batching import chunks

HANDLES_PER_REQUEST = 25
ONLY_OPTION = {"optionName": "Title", "name": "Default Title"}  # of a product without options


def product_set(variant: str) -> Mutation:
    fields = f"product {{ variants(first: 1) {{ nodes {{ {variant} }} }} }}"
    return Mutation("productSet", {"input": "ProductSetInput!"}, fields)


def create(reader: Reader, stock: StockWriter, items: Sequence[Item], tracked: Sequence[str]) -> list[Item]:
    """Returns the items that it has created.  `tracked`: the levels that Shopify is to track, even without a value."""
    wanted = []
    for item in items:
        try:
            values = checked({name: value for name, value in flat(item.write.data).items() if value is not None})
        except ValueError as error:
            item.fail("rejected", str(error))
            continue
        if "title" not in values:
            reason = f"Shopify has no SKU {item.sku!r}, and a new product needs a title."
            item.fail("rejected", f"{reason} Map one, or set creates = false.")
            continue
        handle = re.sub(r"[^a-z0-9]+", "-", f"{values['title'][:100]} {item.sku[:100]}".lower()).strip("-")
        wanted.append((item, values, handle))
    # The search lags, so it may miss a product whose creation went unanswered.  The look-up by handle does not.
    taken = _first_variants(reader.api, [handle for _, _, handle in wanted if handle])
    calls: list[Call[Item]] = []
    handles = set(taken)
    for item, values, handle in wanted:
        first = taken.get(handle, {})
        if first.get("sku") == item.sku and (event := reader.variants([first["id"]])[0]):
            item.found(event)
            continue
        levels = {stock.location_of(name): values.get(name, 0) for name in (*tracked, *filter(is_stock, values))}
        variant = {"sku": item.sku, "optionValues": [ONLY_OPTION], "inventoryItem": {"tracked": bool(levels)}}
        product = new_product(values, variant | variant_input(values), levels)
        if handle and handle not in handles:
            handles.add(product.setdefault("handle", handle))
        calls.append(([item], {"input": product}))
    if not calls:
        return []
    asked, created = reader.variant_queries, []
    for (item,), payload in product_set(asked.by_id.fields).run(reader.api, calls):
        item.found(variant_from_node(payload["product"]["variants"]["nodes"][0], asked.shape))
        item.stored = {name: item.before[name] for name in flat(item.write.data) if name in item.before}
        created.append(item)
    return created


def _first_variants(api: Api, handles: Sequence[str]) -> dict[str, Node]:
    """By handle, the first variant of each product that has one of these."""
    found: dict[str, Node] = {}
    for part in chunks(handles, HANDLES_PER_REQUEST):
        variables = {f"h{index}": handle for index, handle in enumerate(part)}
        declared = ", ".join(f"${name}: String" for name in variables)
        fields = "{ variants(first: 1) { nodes { id sku } } }"
        lookups = (f"{name}: productByIdentifier(identifier: {{handle: ${name}}}) {fields}" for name in variables)
        data = api.query(f"query({declared}) {{ {' '.join(lookups)} }}", **variables)
        found |= {handle: data[name]["variants"]["nodes"][0] for name, handle in variables.items() if data[name]}
    return found


def new_product(values: Node, variant: Node, levels: dict[str, int] | None) -> Node:
    """The input of `product_set` for a product with one variant.  `levels` are its available units by location."""
    if levels:
        variant["inventoryQuantities"] = [
            {"locationId": gid("Location", location), "name": "available", "quantity": level}
            for location, level in levels.items()
        ]
    options = [{"name": each["optionName"], "values": [{"name": each["name"]}]} for each in variant["optionValues"]]
    return product_input(values) | {"tags": values.get("tags", []), "productOptions": options, "variants": [variant]}
