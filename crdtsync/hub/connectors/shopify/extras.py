"""What a deletion takes along and no flow reads, as far as the API can give it back."""

from __future__ import annotations

from collections.abc import Sequence

from crdtsync.hub.connectors.shopify import metafields
from crdtsync.hub.connectors.shopify.api import Api, Node
from crdtsync.hub.connectors.shopify.documents import Lookup, Nested
from crdtsync.hub.connectors.shopify.mutations import Call, Task

RESERVED = ("app--", "shopify--")  # namespaces that only their owners may write


def _with_metafields(kind: str, fields: str) -> Lookup:
    return Lookup(kind, f"id {fields}", (Nested(kind, "metafields", "namespace key type value", 20),))


PRODUCT = _with_metafields("Product", "templateSuffix seo { title description }")
VARIANT = _with_metafields("ProductVariant", "taxable inventoryPolicy selectedOptions { name value }")
CUSTOMER = _with_metafields("Customer", "tags taxExempt")


def read(api: Api, lookup: Lookup, ids: Sequence[str]) -> dict[str, Node]:
    """By global id, without those that are gone."""
    return {node["id"]: node for node in api.lookup(lookup, list(dict.fromkeys(ids))) if node}


def set_metafields(api: Api, task: Task, owner: str, saved: Node) -> None:
    """Each is a call of its own, so that one which Shopify refuses holds up no other."""
    calls: list[Call[Task]] = [
        ([task], {"metafields": [{"ownerId": owner, **each}]})
        for each in saved["metafields"]
        if not each["namespace"].startswith(RESERVED)
    ]
    metafields.SET.run(api, calls)
