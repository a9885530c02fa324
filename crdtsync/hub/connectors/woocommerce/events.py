"""Turns WooCommerce's products and customers into events.  `order_events` does the same for orders.

A version is the time of the last modification, in whole seconds.  A reference is [parent id or 0, id].
"""

from __future__ import annotations

from dataclasses import replace
from datetime import UTC, datetime
from typing import Any
from urllib.parse import unquote

from crdtsync.hub.connector import Event
from crdtsync.hub.connectors.woocommerce.catalogue.marks import mark_of
from crdtsync.hub.connectors.woocommerce.texts import from_html, is_same_key, unrendered
from crdtsync.hub.kit.alias_scopes import CREATED, ITSELF, creation_mark, split_mark

Item = dict[str, Any]

NUMBERS_AS_TEXT = ("price", "regular_price", "sale_price", "weight")  # empty where there is none
DESCRIPTIONS = ("description", "short_description")
STAFF = ("administrator", "shop_manager", "editor", "author", "contributor")  # the roles that are no customers
CREATION = "_crdtsync_created"  # in the metadata of a product that a two-way flow has created: its `creation_mark`
MALFORMED = (KeyError, TypeError, ValueError, AttributeError, ArithmeticError)


def modified(item: Item) -> int:
    return seconds(item.get("date_modified_gmt") or item.get("date_created_gmt"))


def seconds(text: str | None) -> int:
    """Drafts can lack a date."""
    return int(datetime.fromisoformat(text).replace(tzinfo=UTC).timestamp()) if text else 0


def meta_of(item: Item) -> dict[str, Any]:
    return {entry["key"]: entry["value"] for entry in item.get("meta_data") or ()}


def creation_of(product: Item) -> tuple[str, str]:
    """The id and the key of the write that has created it, or empty texts."""
    return split_mark(meta_of(product).get(CREATION))


def deletion(resource: str, number: int, when: float, *, parent: int = 0) -> Event:
    """It has no key, because a product in the trash may share its SKU with a new one."""
    at, aliases = int(when), [f"{resource}:{number}"]
    return Event(resource, {"id": number}, deleted=True, time=at, version=at, ref=[parent, number], aliases=aliases)


def departure(product: Event, resource: str = "products", scope: str = ITSELF) -> Event:
    """The deletion of the record that a product which still exists was, or with `PARTS` of its former variations."""
    gone = deletion("products", product.ref[1], product.version or 0, parent=product.ref[0])
    return replace(gone, resource=resource, current=product.current, aliases=[gone.aliases[0] + scope])


def as_current(event: Event) -> Event:
    event.current = True
    return event


def is_placeholder(product: Item) -> bool:
    """The CSV importer and the editor reserve a product before they fill it, and may delete it without a trace."""
    return product.get("status") in ("importing", "auto-draft")


def is_record(resource: str, item: Item) -> bool:
    """Staff are no customers.  A variable product is a record if it holds stock, or if a flow writes it."""
    if resource == "customers":
        return item.get("role") not in STAFF
    if resource == "products" and is_placeholder(item):
        return False
    if resource != "products" or item.get("type") != "variable" or item.get("status") == "trash":
        return True
    return item.get("manage_stock") is True or mark_of(item).is_record


def key_of(product: Item) -> str:
    """Staff rarely give a variable product a SKU, so its slug stands in.  WordPress escapes other scripts in it."""
    slug = product.get("slug", "") if product.get("type") == "variable" else ""
    return str(product.get("sku") or unquote(slug))


def translate(resource: str, item: Item, parent: Item | None = None, *, null_levels: bool = False) -> Event:
    """The event of an item; `parent` is a variation's product.  An item of an unknown shape gets an `error`.

    A product that does not manage its own stock has no `stock_quantity`, or with `null_levels` a null.
    """
    try:
        number, at = int(item["id"]), modified(item)
        if item.get("status") == "trash":
            return deletion(resource, number, at, parent=parent["id"] if parent else 0)
        event = Event(resource, item, time=at or None, version=at, ref=[0, number], aliases=[f"{resource}:{number}"])
        if resource == "products":
            _product(event, parent, null_levels)
            write_id, key = creation_of(item)
            if key:
                event.data["meta_data"] = [each for each in item["meta_data"] if each["key"] != CREATION]
            if key and not is_same_key(key, key_of(item)):
                event.aliases = [*event.aliases, CREATED + creation_mark(write_id, key)]
        elif resource == "customers":
            event.data = _customer(item)
    except MALFORMED as error:
        return malformed(resource, item, error)
    return event


def last_state(product: Item) -> Event:
    """The event of a product in the trash, with its data.  The API does not show the status that it had before."""
    return translate("products", product | {"status": ""})


def malformed(resource: str, item: Item, error: Exception) -> Event:
    return Event(resource, item, error=f"This is not one of WooCommerce's {resource}: {error!r}.")


def _customer(item: Item) -> Item:
    """WordPress escapes a user's names with some saves of the account, and not with others."""
    names = {name: from_html(item[name]) for name in ("first_name", "last_name") if item.get(name)}
    return item | names | ({"phone": item["billing"].get("phone") or None} if "billing" in item else {})


def _product(event: Event, parent: Item | None, null_levels: bool) -> None:
    data = event.data = {**event.data, **{name: None for name in NUMBERS_AS_TEXT if event.data.get(name) == ""}}
    if parent:
        options = ", ".join(attribute["option"] for attribute in data.get("attributes", ()))
        name = " - ".join(filter(None, (parent["name"], options)))
        data |= {"type": "variation", "parent_id": parent["id"], "name": name, "parent_key": key_of(parent)}
        data |= {"parent_tax_class": parent.get("tax_class"), "tax_status": parent.get("tax_status")}
        data["parent_image_id"] = next((image["id"] for image in parent.get("images", ())), None)
        if data["sku"] == parent["sku"]:  # inherited, so it does not identify the variation
            data["sku"] = ""
        if "description" in data:
            data["description"] = unrendered(data["description"])
    if "name" in data:
        data["name"] = from_html(data["name"])
    if data.get("manage_stock") is not True:  # null, or the parent's quantity
        data.pop("stock_quantity", None)
        data |= {"stock_quantity": None} if null_levels else {}
    if data.get("type") == "variation":  # the second alias lets the deletion of a product reach its variations
        event.ref[0] = data["parent_id"]
        event.aliases = [*event.aliases, f"products:{data['parent_id']}"]
        return
    event.aliases = [event.aliases[0] + ITSELF]
    if data.get("type") == "variable":  # only its variations have prices
        event.aliases = [*event.aliases, f"parents:{data['id']}"]
        data |= dict.fromkeys(("price", "regular_price", "sale_price"))
