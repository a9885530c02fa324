"""Creates a product with one variant for each new record."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from crdtsync.hub.connector import Result
from crdtsync.hub.connectors.shopify import prices, queries
from crdtsync.hub.connectors.shopify.api import Api, Node
from crdtsync.hub.connectors.shopify.mutations import Call, Mutation
from crdtsync.hub.connectors.shopify.products.identifiers import by_identifiers, handle_for
from crdtsync.hub.connectors.shopify.products.items import (
    Item,
    check_sale,
    checked,
    flat,
    is_stock,
    product_input,
    variant_input,
)
from crdtsync.hub.connectors.shopify.products.stock import StockWriter
from crdtsync.hub.connectors.shopify.reader import Reader
from crdtsync.hub.connectors.shopify.records import CREATION, creation_of, gid, variant_from_node
from crdtsync.hub.kit.alias_scopes import creation_mark

ONLY_OPTION = {"optionName": "Title", "name": "Default Title"}  # of a product without options


def product_set(variant: str) -> Mutation:
    fields = f"product {{ variants(first: 1) {{ nodes {{ {variant} }} }} }}"
    return Mutation("productSet", {"input": "ProductSetInput!"}, fields)


def marks_for(reader: Reader, item: Item) -> list[Node]:
    """The metafields by which a flow that reads the shop recognises a variant that it has created."""
    value = {"type": "single_line_text_field", "value": creation_mark(item.write.id, item.write.key)}
    return [CREATION._asdict() | value] if "products" in reader.usage.inbound else []


def first_values(item: Item) -> Node | None:
    """The flat values that a variant is created with.  None if the item is rejected for them."""
    try:
        check_sale(item.write.data)
        values = checked({name: value for name, value in flat(item.write.data).items() if value is not None})
        return values if values.keys().isdisjoint(prices.SALE_FIELDS) else values | prices.own_fields(values)
    except ValueError as error:
        item.fail("rejected", str(error))
        return None


def first_levels(stock: StockWriter, values: Node, tracked: Sequence[str]) -> dict[str, int]:
    """By location.  `tracked`: the levels that Shopify is to track, even without a value."""
    return {stock.location_of(name): values.get(name, 0) for name in (*tracked, *filter(is_stock, values))}


def create(
    reader: Reader, stock: StockWriter, items: Sequence[Item], tracked: Sequence[str], inputs: Mapping[Item, Node]
) -> list[Item]:
    """Returns the items that it has created.  `inputs` has what the catalogue adds to their products."""
    wanted = []
    for item in items:
        if (values := first_values(item)) is None:
            continue
        if not (title := inputs.get(item, {}).get("title") or values.get("title")):
            reason = f"Shopify has no SKU {item.sku!r}, and a new product needs a title."
            item.fail("rejected", f"{reason} Map one, or set creates = false.")
            continue
        wanted.append((item, values, handle_for(f"{title[:100]} {item.sku[:100]}")))
    # The search lags, so it may miss a product whose creation went unanswered.  The look-up by handle does not.
    taken = _first_variants(reader.api, [handle for _, _, handle in wanted if handle])
    calls: list[Call[Item]] = []
    handles = set(taken)
    for item, values, handle in wanted:
        first = taken.get(handle, {})
        is_own = first.get("sku") == item.sku or (item.write.id and creation_of(first)[0] == item.write.id)
        if is_own and (event := reader.variants([first["id"]])[0]):
            if event.data["sku"] == item.sku:
                item.found(event)
            else:
                item.result = Result("stale", "The variant has got another SKU in Shopify.", event)
            continue
        levels = first_levels(stock, values, tracked)
        variant = {"sku": item.sku, "optionValues": [ONLY_OPTION], "inventoryItem": {"tracked": bool(levels)}}
        variant |= {"metafields": marks} if (marks := marks_for(reader, item)) else {}
        product = new_product(values, variant | variant_input(values), levels) | inputs.get(item, {})
        if handle and handle not in handles:
            handles.add(product.setdefault("handle", handle))
        calls.append(([item], {"input": product}))
    if not calls:
        return []
    asked, created = reader.variant_queries, []
    for (item,), payload in product_set(asked.by_id.fields).run(reader.api, calls):
        item.found(variant_from_node(payload["product"]["variants"]["nodes"][0], asked.shape))
        item.stored = {name: item.before[name] for name in flat(item.write.data) if name in item.before}
        item.is_new = True
        created.append(item)
    return created


def _first_variants(api: Api, handles: Sequence[str]) -> dict[str, Node]:
    """By handle, the first variant of each product that has one of these."""
    fields = f"variants(first: 1) {{ nodes {{ id sku {queries.CREATED} }} }}"
    found = by_identifiers(api, [{"handle": handle} for handle in handles], fields)
    return {handle: node["variants"]["nodes"][0] for handle, node in zip(handles, found, strict=True) if node}


def new_product(values: Node, variant: Node, levels: dict[str, int] | None) -> Node:
    """The input of `product_set` for a product with one variant.  `levels` are its available units by location."""
    if levels:
        variant["inventoryQuantities"] = [
            {"locationId": gid("Location", location), "name": "available", "quantity": level}
            for location, level in levels.items()
        ]
    options = [{"name": each["optionName"], "values": [{"name": each["name"]}]} for each in variant["optionValues"]]
    return product_input(values) | {"tags": values.get("tags", []), "productOptions": options, "variants": [variant]}
