"""Writes the metafields of products and variants, each with a compare-and-set."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from crdtsync.hub.connectors.shopify import metafields, queries
from crdtsync.hub.connectors.shopify.api import Api, Node
from crdtsync.hub.connectors.shopify.documents import Lookup
from crdtsync.hub.connectors.shopify.metafields import Name
from crdtsync.hub.connectors.shopify.mutations import Task
from crdtsync.hub.connectors.shopify.products.items import Item

OWNERS = {"metafields": "Product", "variant_metafields": "ProductVariant"}  # by the root of the path


@dataclass(eq=False)
class Change(Task):
    """Changes one metafield in a call of its own, so that a value which Shopify refuses holds up no other."""

    item: Item
    path: tuple[str, str, str]


def _named(data: Node, root: str) -> dict[Name, Any]:
    namespaces = data.get(root) or {}
    return {Name(namespace, key): value for namespace, keys in namespaces.items() for key, value in keys.items()}


def _stored_form(type: str, value: Any) -> Any:
    """Shopify has no empty metafields.  Raises ValueError, ArithmeticError or KeyError."""
    if value is None or value == "" or (value == [] and type.startswith("list.")):
        return None
    return metafields.typed({"type": type, "value": metafields.as_text(type, value)})


def _is_unseen(known: Any, stored: Node | None) -> bool:
    type = stored["type"] if stored else metafields.type_for(known)
    try:
        return bool(_stored_form(type, known) != metafields.typed(stored))
    except (ValueError, ArithmeticError, KeyError):
        return False


class MetafieldWriter:
    """For one batch, since it remembers the shop's definitions."""

    def __init__(self, api: Api) -> None:
        self._api = api
        self._definitions: dict[tuple[str, Name], str | None] = {}
        self._set: list[tuple[list[Change], Node]] = []
        self._deleted: list[tuple[list[Change], Node]] = []

    def write(self, wanted: Sequence[tuple[Item, Node]]) -> list[Item]:
        """`wanted`: each item with the data to take its metafields from.  Returns the items that have any."""
        concerned: dict[Item, None] = {}
        for root, kind in OWNERS.items():
            named = {item: values for item, data in wanted if (values := _named(data, root))}
            names = sorted({name for values in named.values() for name in values})
            lookup = Lookup(kind, f"id {metafields.selection(names, metafields.FIELDS)}")
            owners = self._api.lookup(lookup, [item.product if kind == "Product" else item.id for item in named])
            for (item, values), owner in zip(named.items(), owners, strict=True):
                concerned[item] = None
                if owner:  # or else it has just been deleted, which the next read shows
                    for name, value in values.items():
                        self._plan(Change(item.write, item, (root, *name)), owner["id"], owner[name.alias], value)
        for (change,), payload in metafields.SET.run(self._api, self._set):
            change.item.metafields[change.path] = metafields.typed(payload["metafields"][0])
        for (change,), _ in metafields.DELETE.run(self._api, self._deleted):
            change.item.metafields[change.path] = None
        for (change,), _ in (*self._set, *self._deleted):
            if change.result.status != "ok":
                change.item.fail(change.result.status, f"{'.'.join(change.path)}: {change.result.reason}")
        return list(concerned)

    def _plan(self, change: Change, owner: str, stored: Node | None, value: Any) -> None:
        item, root, name = change.item, change.path[0], Name(*change.path[1:])
        type = stored["type"] if stored else self._defined_type(OWNERS[root], name) or metafields.type_for(value)
        try:
            form = _stored_form(type, value)
        except (ValueError, ArithmeticError, KeyError):
            item.fail("rejected", f"{value!r:.80} does not fit the metafield {name}, whose type in Shopify is {type}.")
            return
        known = _named(item.write.known, root)
        if form == metafields.typed(stored):
            item.metafields[change.path] = form
        elif name in known and _is_unseen(known[name], stored):
            item.fail("stale", f"The metafield {name} was changed in Shopify.")
        elif form is None:
            self._deleted.append(([change], {"metafields": [{"ownerId": owner, **name._asdict()}]}))
        else:
            text = metafields.as_text(type, value)
            self._set.append(([change], {"metafields": [name.input(owner, type, text, stored)]}))

    def _defined_type(self, kind: str, name: Name) -> str | None:
        if (kind, name) not in self._definitions:
            found = self._api.query(queries.DEFINITION, owner=kind.upper(), **name._asdict())["metafieldDefinitions"]
            self._definitions[kind, name] = found["nodes"][0]["type"]["name"] if found["nodes"] else None
        return self._definitions[kind, name]
