"""The mutations of metafields."""

from __future__ import annotations

import json
import re
from datetime import date, datetime
from typing import Any

from crdtsync.testing.shopify.model import Metafield, number
from crdtsync.testing.shopify.mutations import refused
from crdtsync.testing.shopify.nodes import metafield_node
from crdtsync.testing.shopify.paging import Node
from crdtsync.testing.shopify.shop import Owner, Shop

METAFIELDS_MAX = 25
PATTERNS = {
    "single_line_text_field": r"[^\n]+",
    "number_integer": r"-?\d+",
    "number_decimal": r"-?\d+(\.\d{1,9})?",
    "boolean": "true|false",
}
PARSERS: dict[str, Any] = {"date": date.fromisoformat, "date_time": datetime.fromisoformat, "json": json.loads}


def _fits(type: str, value: str) -> bool:
    try:
        if type.startswith("list."):
            return isinstance(json.loads(value), list)
        PARSERS.get(type, str)(value)
    except ValueError:
        return False
    return bool(re.fullmatch(PATTERNS.get(type, r"(?s).+"), value))


class MetafieldMutations:
    def __init__(self, shop: Shop) -> None:
        self.shop = shop
        self.owners = {
            "PRODUCT": shop.products,
            "PRODUCTVARIANT": shop.variants,
            "ORDER": shop.orders,
            "CUSTOMER": shop.customers,
        }

    def metafieldsSet(self, _: Any, metafields: list[Node]) -> Node:
        if len(metafields) > METAFIELDS_MAX:
            return refused("Exceeded the maximum metafields input limit", "metafields", code="LESS_THAN_OR_EQUAL_TO")
        changes = []
        for index, given in enumerate(metafields):
            (kind, owner), name = self._owner(given), (given["namespace"], given["key"])
            if owner is None:
                return refused("Owner does not exist", "metafields", index, code="INVALID_VALUE")
            stored, defined = owner.metafields.get(name), self.shop.definitions.get((kind, *name))
            type = given.get("type") or defined
            if "compareDigest" in given and given["compareDigest"] != (stored and stored.digest):
                return refused("The resource has been updated since it was loaded", "metafields", code="STALE_OBJECT")
            if not type or type != (defined or type):
                return refused("Type must be given, and be that of the definition", "metafields", code="INVALID_TYPE")
            if not _fits(type, given["value"]):
                return refused(f"Value is not a valid {type}", "metafields", index, code="INVALID_VALUE")
            changes.append((owner, name, Metafield(type, given["value"])))
        for owner, name, metafield in changes:
            owner.metafields[name] = metafield
        for owner in dict.fromkeys(owner for owner, _, _ in changes):
            self.shop.updated(owner)
        return {"metafields": [metafield_node(metafield) for _, _, metafield in changes], "userErrors": []}

    def metafieldsDelete(self, _: Any, metafields: list[Node]) -> Node:
        for given in metafields:
            owner = self._owner(given)[1]
            if owner and owner.metafields.pop((given["namespace"], given["key"]), None):
                self.shop.updated(owner)
        return {"userErrors": []}

    def _owner(self, given: Node) -> tuple[str, Owner | None]:
        kind = given["ownerId"].removeprefix("gid://shopify/").partition("/")[0].upper()
        return kind, self.owners.get(kind, {}).get(number(given["ownerId"]))
