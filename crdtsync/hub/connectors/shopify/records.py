"""The flat shapes of variants and customers, which are the same from webhooks and from GraphQL.

Webhooks have the shape of the REST API.  A GraphQL node is first put into that shape, so that one function builds each
kind of event.  A version is the shop's `updated_at` in seconds.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import Any

from crdtsync.hub.connector import Event
from crdtsync.hub.connectors.shop_catalogue import PARENTS
from crdtsync.hub.connectors.shopify import metafields, prices
from crdtsync.hub.connectors.shopify.api import Node
from crdtsync.hub.kit.alias_scopes import CREATED, creation_mark, split_mark

# flat name -> name in GraphQL
PRODUCT_FIELDS = {
    "title": "title",
    "description": "descriptionHtml",
    "vendor": "vendor",
    "product_type": "productType",
    "status": "status",
}
VARIANT_FIELDS = {"price": "price", "compare_at_price": "compareAtPrice", "barcode": "barcode"}
USUAL_FIELDS = (*PRODUCT_FIELDS, *VARIANT_FIELDS, "tags", "stock")  # a flow maps these by their names
WRITABLE = (*USUAL_FIELDS, *prices.SALE_FIELDS)
CUSTOMER_FIELDS = {"email": "email", "first_name": "firstName", "last_name": "lastName", "phone": "phone"}
HELD = ("reserved", "damaged", "safety_stock", "quality_control")  # on hand, but neither sold nor for sale
QUANTITIES = ("available", *HELD)
END_OF_SECOND = 0.999
CREATION = metafields.Name("crdtsync", "created")  # of a variant that the hub has created: its `creation_mark`


@dataclass(frozen=True)
class VariantShape:
    """What is read of a variant."""

    location: str = ""  # of `stock`.  Empty: the sum of all
    levels: tuple[str, ...] = ()  # the locations in `levels`
    adds_held: bool = False  # whether a level includes the units that are held back
    product_metafields: tuple[metafields.Name, ...] = ()
    variant_metafields: tuple[metafields.Name, ...] = ()
    further_fields: str = ""  # that the catalogue needs, in GraphQL
    null_levels: bool = False  # `stock` is null if it is not tracked, and not absent

    @property
    def locations(self) -> list[str]:
        return sorted({self.location, *self.levels} - {""})


def gid(kind: str, id: object) -> str:
    return f"gid://shopify/{kind}/{number(id)}"


def number(id: object) -> str:
    """An id without its prefix.  It is text, because it does not fit in a float.  Raises ValueError."""
    return str(int(str(id).rpartition("/")[2]))


def is_id(value: object) -> bool:
    return bool(re.fullmatch(r"(gid://shopify/\w+/)?[0-9]{1,19}", str(value)))


def moment(time: str) -> datetime:
    return datetime.fromisoformat(time).astimezone(UTC)


def end_of_second(time: str) -> datetime:
    """When a movement counts: a stock-take in the same second must not hide it."""
    return moment(time) + timedelta(seconds=END_OF_SECOND)


def seconds(*times: str | None) -> int:
    """The latest of some ISO 8601 times."""
    return max(int(moment(time).timestamp()) for time in times if time)


def money(value: Any) -> Decimal | None:
    """With at least two decimals, whether Shopify sent "25.0" or "25.00"."""
    return None if value is None else Decimal(str(value)).normalize() + Decimal("0.00")


def tags(value: Any) -> list[str]:
    joined = ",".join(map(str, value)) if isinstance(value, list | tuple | set) else str(value or "")
    return sorted({tag.strip() for tag in joined.split(",")} - {""})


def text(value: Any) -> str | None:
    """Shopify returns both "" and null for empty text."""
    return None if value is None or value == "" else str(value)


def whole(value: Any) -> int:
    if (amount := Decimal(str(value))) != int(amount):
        raise ValueError(f"{value} is not a whole number")
    return int(amount)


FORMS: dict[str, Callable[[Any], Any]] = {
    **dict.fromkeys((*prices.OWN_FIELDS, *prices.SALE_FIELDS), money),
    "tags": tags,
    "stock": lambda value: None if value is None else whole(value),
    "status": lambda value: str(value).lower(),
}


def canonical(field: str, value: Any) -> Any:
    """A value of a variant's field in the form that events have.  Raises ValueError or ArithmeticError."""
    return FORMS[field](value) if field in FORMS else text(value)


def variant_event(product: Node, variant: Node, stock: int | None, stock_updated: str | None = None) -> Event:
    product, sku = {**product, "description": product.get("body_html")}, text(variant.get("sku"))
    shared = (*PRODUCT_FIELDS, "tags", "handle")
    data = {
        "sku": sku,
        **{field: canonical(field, product[field]) for field in shared if field in product},
        **{field: canonical(field, variant[field]) for field in VARIANT_FIELDS if field in variant},
        "variant_title": variant.get("title"),
        "variant_id": number(variant["id"]),
        "product_id": number(product["id"]),
    }
    if data.keys() >= set(prices.OWN_FIELDS):
        data |= prices.sale_fields(data["price"], data["compare_at_price"])
    aliases = [gid("ProductVariant", variant["id"]), gid("Product", product["id"])]
    if item := variant.get("inventory_item_id"):
        data["inventory_item_id"] = number(item)
        aliases.append(gid("InventoryItem", item))
    if stock is not None:
        data["stock"] = stock
    version = seconds(product["updated_at"], variant.get("updated_at"), stock_updated)
    return Event("products", data, time=version, version=version, ref=aliases[0], aliases=aliases)


def level_event(item: object, data: Node, updated: str) -> Event:
    """It has no key, and applies to the variant of an inventory item."""
    version = seconds(updated)
    return Event("products", data, time=version, version=version, aliases=[gid("InventoryItem", item)])


def levels_of(item: Node, shape: VariantShape) -> tuple[Node, str | None]:
    """The stock fields of an inventory item, and when they last changed.

    A level is absent if stock is not tracked, or if the location does not stock the item.
    """
    stocked = {id: level for id in shape.locations if item["tracked"] and (level := item.get(f"at{id}"))}
    levels, held, data = {}, {}, Node()
    for id, level in stocked.items():
        quantities = {each["name"]: each["quantity"] for each in level["quantities"]}
        held[id] = sum(quantities.get(name, 0) for name in HELD)
        levels[id] = quantities["available"] + (held[id] if shape.adds_held else 0)
    if shape.location in levels:
        data["stock"] = levels[shape.location]
    if shape.levels:
        data["levels"] = {id: levels[id] for id in shape.levels if id in levels}
    if shape.locations:
        data["held"] = held
    return data, max((level["updatedAt"] for level in stocked.values()), default=None)


def creation_of(variant: Node) -> tuple[str, str]:
    """The id and the key of the write that has created it, or empty texts."""
    return split_mark((variant.get(CREATION.alias) or {}).get("value"))


def variant_from_node(node: Node, shape: VariantShape) -> Event:
    product, item = node["product"], node["inventoryItem"]
    levels, levels_updated = levels_of(item, shape)
    event = variant_event(
        {**product, "body_html": product["descriptionHtml"], "product_type": product["productType"]}
        | {"updated_at": product["updatedAt"]},
        {**node, "compare_at_price": node["compareAtPrice"], "inventory_item_id": item["id"]}
        | {"updated_at": node["updatedAt"]},
        node.get("inventoryQuantity") if item["tracked"] and not shape.location else None,
        levels_updated,
    )
    event.data |= levels
    write_id, key = creation_of(node)
    if key and key.strip() != event.data["sku"]:  # the last alias stays the inventory item
        event.aliases = [*event.aliases[:-1], CREATED + creation_mark(write_id, key), event.aliases[-1]]
    if shape.null_levels and not item["tracked"]:
        event.data["stock"] = None
    if shape.product_metafields:
        event.data["metafields"] = metafields.read(product, shape.product_metafields)
    if shape.variant_metafields:
        event.data["variant_metafields"] = metafields.read(node, shape.variant_metafields)
    event.current = True
    return event


def customer_event(customer: Node) -> Event:
    fields = ("email", "phone", "first_name", "last_name", "note", "state")
    data = {"id": number(customer["id"]), **{name: text(customer[name]) for name in fields if name in customer}}
    version, ref = seconds(customer["updated_at"]), gid("Customer", customer["id"])
    return Event("customers", data, time=version, version=version, ref=ref, aliases=[ref])


def contact_fields(node: Node) -> Node:
    """Return the contact fields of a customer from GraphQL, under the names that webhooks use."""
    return {
        "email": (node["defaultEmailAddress"] or {}).get("emailAddress"),
        "phone": (node["defaultPhoneNumber"] or {}).get("phoneNumber"),
        "first_name": node["firstName"],
        "last_name": node["lastName"],
    }


def customer_from_node(node: Node, names: Sequence[metafields.Name]) -> Event:
    shaped = {**node, **contact_fields(node), "state": node["state"].lower(), "updated_at": node["updatedAt"]}
    event = customer_event(shaped)
    if names:
        event.data["metafields"] = metafields.read(node, names)
    event.current = True
    return event


def deletion(resource: str, id: str, version: float, *, current: bool = False) -> Event:
    """The deletion of all records that were seen under a global id."""
    data = {} if resource in ("products", PARENTS) else {"id": number(id)}
    return Event(resource, data, deleted=True, time=version, version=version, current=current, aliases=[id])
