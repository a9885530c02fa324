"""Writes variants.

A batch is read, changed and read again.  Only stock has a compare-and-set in Shopify.  For other fields the first read
stands in for it: a value that the hub has not seen yet makes the write `stale` instead of being overwritten.
"""

from __future__ import annotations

import hashlib
import re
import uuid
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from itertools import chain
from typing import Any

from crdtsync.hub import jsontext
from crdtsync.hub.connector import Event, Result, Unavailable, Write
from crdtsync.hub.connectors.shopify import queries
from crdtsync.hub.connectors.shopify.api import InvalidInput, Node, chunks
from crdtsync.hub.connectors.shopify.reader import Reader
from crdtsync.hub.connectors.shopify.records import (
    PRODUCT_FIELDS,
    VARIANT_FIELDS,
    WRITABLE,
    canonical,
    gid,
    variant_from_node,
)

CALLS_PER_REQUEST = 25
INPUTS_MAX = 250
RENAMED_MAX = 10_000
STOCK_MAX = 1_000_000_000
STATUSES = ("active", "archived", "draft", "unlisted")
# name -> (types of the arguments, fields of the response)
MUTATIONS = {
    "productSet": ({"input": "ProductSetInput!"}, "product { variants(first: 1) { nodes { VARIANT } } }"),
    "productUpdate": ({"product": "ProductUpdateInput"}, f"product {{ {queries.PRODUCT} }}"),
    "productDelete": ({"input": "ProductDeleteInput!"}, ""),
    "productVariantsBulkUpdate": (
        {"productId": "ID!", "variants": "[ProductVariantsBulkInput!]!"},
        "productVariants { id price compareAtPrice barcode }",
    ),
    "productVariantsBulkDelete": ({"productId": "ID!", "variantsIds": "[ID!]!"}, ""),
    "tagsAdd": ({"id": "ID!", "tags": "[String!]!"}, ""),
    "tagsRemove": ({"id": "ID!", "tags": "[String!]!"}, ""),
}
SET_STOCK = """mutation($input: InventorySetQuantitiesInput!, $key: String!) {
    inventorySetQuantities(input: $input) @idempotent(key: $key) { userErrors { code field message } } }"""


@dataclass(eq=False)
class Item:
    """A write in progress."""

    write: Write
    sku: str
    result: Result = field(default_factory=Result)
    id: str = ""  # of the variant; empty if there is none
    before: Node = field(default_factory=dict)
    changes: Node = field(default_factory=dict)
    stored: Node = field(default_factory=dict)  # the wanted values, in the form in which Shopify had them

    @property
    def product(self) -> str:
        return gid("Product", self.before["product_id"])

    def found(self, event: Event) -> None:
        self.id, self.before, self.result.event = event.ref, event.data, event

    def fail(self, status: Any, reason: str) -> None:
        if self.result.status in ("ok", "stale"):
            self.result.status, self.result.reason = status, reason


Call = tuple[Sequence[Item], Node]  # the items that a mutation is for, and its arguments


def mutation(name: str, count: int, variant: str) -> str:
    """A document that calls a mutation several times, as m0, m1 and so on.  `variant`: the fields to read of one."""
    types, fields = MUTATIONS[name][0], MUTATIONS[name][1].replace("VARIANT", variant)
    declared = ", ".join(f"${key}{index}: {kind}" for index in range(count) for key, kind in types.items())
    call = f"m#: {name}({', '.join(f'{key}: ${key}#' for key in types)}) {{ {fields} userErrors {{ field message }} }}"
    return f"mutation({declared}) {{ {' '.join(call.replace('#', str(index)) for index in range(count))} }}"


def _values(data: Node) -> Node:
    """Canonical values.  Raises ValueError for one that would make Shopify refuse a whole request."""
    values = {}
    for name, value in data.items():
        if name not in WRITABLE:
            raise ValueError(f"{name!r} cannot be written to Shopify. These can: {', '.join(WRITABLE)}.")
        try:
            values[name] = form = canonical(name, value)
            valid = not name.endswith("price") or form is None or form.is_finite()
        except (ValueError, ArithmeticError):
            valid = False
        if not valid or (name == "stock" and abs(form) > STOCK_MAX) or (name in ("title", "price") and form is None):
            raise ValueError(f"{value!r} is not a valid {name} in Shopify.")
        if name == "status" and form not in STATUSES:
            raise ValueError(f"{value!r} is not a status in Shopify. Use one of {', '.join(STATUSES)}.")
        if name == "tags" and len(form) > INPUTS_MAX:
            raise ValueError(f"Shopify allows {INPUTS_MAX} tags on a product, not {len(form)}.")
    return values


def _product_input(values: Node) -> Node:
    given = {name: values[key] or "" for key, name in PRODUCT_FIELDS.items() if key in values}
    return {name: value.upper() if name == "status" else value for name, value in given.items()}


def _variant_input(values: Node) -> Node:
    return {name: values[key] for key, name in VARIANT_FIELDS.items() if key in values}


def _by_product(items: Iterable[Item]) -> dict[str, list[Item]]:
    groups: dict[str, list[Item]] = {}
    for item in items:
        groups.setdefault(item.product, []).append(item)
    return groups


def _unseen(item: Item, name: str) -> bool:
    """Whether the shop's value is not the one that the hub last saw."""
    try:
        return (
            name in item.write.known
            and name in item.before
            and (canonical(name, item.write.known[name]) != item.before[name])
        )
    except (ValueError, ArithmeticError):
        return False


def _overtaken(item: Item, data: Node) -> bool:
    """Whether the variant no longer has what was written.  Shopify ignores the case of tags."""
    changes = item.changes
    return (
        any(canonical(name, value) != data.get(name) for name, value in item.stored.items())
        or ("stock" in changes and changes["stock"] != data.get("stock"))
        or ("tags" in changes and set(map(str.lower, changes["tags"])) != set(map(str.lower, data["tags"])))
    )


class Writer:
    def __init__(self, reader: Reader) -> None:
        self.reader, self.api = reader, reader.api
        self.location = str(self.api.settings.location)
        self.salt = ""  # of idempotency keys.  A new instance repeats an unanswered request under the same key
        self._renamed: dict[str, str] = {}  # by new SKU, the variants that the search may not find under it yet

    def write(self, writes: Sequence[Write], *, creates: bool, tracked: bool) -> list[Result]:
        """`tracked`: whether Shopify is to track the stock of new products."""
        items = [Item(write, write.key_data["sku"]) for write in writes]
        self._locate(items)
        live = [item for item in items if item.result.status == "ok"]
        kept = [item for item in live if not item.write.deleted]
        if creates:
            self._create([item for item in kept if not item.id], tracked)
        updated = [item for item in kept if item.before and self._plan(item)]
        self._set_stock([item for item in updated if "stock" in item.changes])
        self._update_products(updated)
        self._update_variants([item for item in updated if _variant_input(item.changes)])
        self._delete([item for item in live if item.write.deleted and item.id])
        self._read_back(updated)
        return [item.result for item in items]

    def remember(self, sku: str, variant: str) -> None:
        if len(self._renamed) >= RENAMED_MAX:
            del self._renamed[next(iter(self._renamed))]
        self._renamed[sku] = variant

    def by_sku(self, skus: Sequence[str]) -> dict[str, list[Event]]:
        """The variants that have these SKUs, even if the hub has only just renamed them."""
        found = self.reader.by_sku(skus)
        recent = [sku for sku, events in found.items() if not events and sku in self._renamed]
        for sku, event in zip(recent, self.reader.variants([self._renamed[sku] for sku in recent]), strict=True):
            found[sku] = [event] if event and event.data["sku"] == sku else []
        return found

    def _locate(self, items: list[Item]) -> None:
        known = [item for item in items if item.write.ref]
        for item, event in zip(known, self.reader.variants([item.write.ref for item in known]), strict=True):
            if event and event.data["sku"] == item.sku:
                item.found(event)
            elif event and event.data["sku"]:  # the hub has yet to read of that, and must not take it for a deletion
                item.result = Result("stale", "The variant has got another SKU in Shopify.", event)
        unknown = [item for item in items if not item.id and item.result.status == "ok"]
        matches = self.by_sku([item.sku for item in unknown])
        for item in unknown:
            if len(found := matches[item.sku]) > 1:
                item.fail("rejected", f"{len(found)} variants in Shopify have the SKU {item.sku!r}. Make it unique.")
            elif found:
                item.found(found[0])
            elif item.write.ref:
                item.result.event = self.reader.gone("products", item.write.ref)
                if not item.write.deleted:
                    item.fail("stale", "The variant was deleted in Shopify, or got another SKU.")

    def _plan(self, item: Item) -> bool:
        """Decide what to change.  False if there is nothing."""
        try:
            values = _values(item.write.changed)
        except ValueError as error:
            item.fail("rejected", str(error))
            return False
        for name, value in values.items():
            if name not in item.before:
                item.fail(
                    "rejected", f"Shopify does not track the stock of {item.sku!r} at the location. Turn that on."
                )
            elif value != item.before[name] and _unseen(item, name):
                item.fail("stale", f"The {name} was changed in Shopify.")
            elif value != item.before[name]:
                item.changes[name] = value
            else:
                item.stored[name] = value
        return bool(item.changes)

    def _create(self, items: list[Item], tracked: bool) -> None:
        calls: list[Call] = []
        for item in items:
            try:
                values = _values({name: value for name, value in item.write.data.items() if value is not None})
                if "title" not in values:
                    raise ValueError(f"Shopify has no SKU {item.sku!r}, and a new product needs a title. "
                                     "Map one, or set creates = false.")  # fmt: skip
            except ValueError as error:
                item.fail("rejected", str(error))
                continue
            # The search lags, so it may miss a product whose creation went unanswered.  The look-up by handle does not.
            handle = re.sub(r"[^a-z0-9]+", "-", f"{values['title'][:100]} {item.sku[:100]}".lower()).strip("-")
            taken = self.api.query(queries.BY_HANDLE, handle=handle)["productByIdentifier"] if handle else None
            first = taken["variants"]["nodes"][0] if taken else {}
            if first.get("sku") == item.sku and (event := self.reader.variants([first["id"]])[0]):
                item.found(event)
                continue
            free = handle and not taken and all(call["input"].get("handle") != handle for _, call in calls)
            calls.append(
                (
                    [item],
                    {
                        "input": self._new_product(item.sku, values, tracked or "stock" in values)
                        | ({"handle": handle} if free else {})
                    },
                )
            )
        for (item,), payload in self.mutate("productSet", calls):
            item.result.event = variant_from_node(payload["product"]["variants"]["nodes"][0])

    def _new_product(self, sku: str, values: Node, tracked: bool) -> Node:
        variant: Node = {"sku": sku, "optionValues": [{"optionName": "Title", "name": "Default Title"}]}
        variant |= _variant_input(values) | {"inventoryItem": {"tracked": tracked}}
        if tracked:
            level = {"locationId": self._location(), "name": "available"}
            variant["inventoryQuantities"] = [{**level, "quantity": values.get("stock", 0)}]
        options = [{"name": "Title", "values": [{"name": "Default Title"}]}]
        return _product_input(values) | {
            "tags": values.get("tags", []),
            "productOptions": options,
            "variants": [variant],
        }

    def _update_products(self, items: list[Item]) -> None:
        """Tags are added and removed one by one, because writing the list would undo a concurrent change."""
        edited = [item for item in items if _product_input(item.changes)]
        calls: list[Call] = [
            ([item], {"product": {"id": item.product, **_product_input(item.changes)}}) for item in edited
        ]
        for (item,), payload in self.mutate("productUpdate", calls):
            item.stored |= {
                key: payload["product"][name] for key, name in PRODUCT_FIELDS.items() if key in item.changes
            }
        tagged = [
            (item, set(item.before["tags"]), set(item.changes["tags"])) for item in items if "tags" in item.changes
        ]
        for name, differences in (
            ("tagsRemove", [(item, old - new) for item, old, new in tagged]),
            ("tagsAdd", [(item, new - old) for item, old, new in tagged]),
        ):
            self.mutate(
                name, [([item], {"id": item.product, "tags": sorted(tags)}) for item, tags in differences if tags]
            )

    def _update_variants(self, items: list[Item]) -> None:
        def call(group: Sequence[Item]) -> Call:
            variants = [{"id": item.id, **_variant_input(item.changes)} for item in group]
            return group, {"productId": group[0].product, "variants": variants}

        groups = [part for group in _by_product(items).values() for part in chunks(group, INPUTS_MAX)]
        done = self.mutate("productVariantsBulkUpdate", list(map(call, groups)), blame=False)
        # One bad variant fails the call for its siblings too.
        succeeded = {item for group, _ in done for item in group}
        done += self.mutate("productVariantsBulkUpdate", [call([item]) for item in items if item not in succeeded])
        for group, payload in done:
            stored = {variant["id"]: variant for variant in payload["productVariants"]}
            for item in group:
                item.stored |= {
                    key: stored[item.id][name] for key, name in VARIANT_FIELDS.items() if key in item.changes
                }

    def _delete(self, items: list[Item]) -> None:
        """A product goes only with its last variant."""
        groups = _by_product(items)
        products: list[Call] = []
        variants: list[Call] = []
        for (id, group), node in zip(
            groups.items(), self.api.nodes(queries.VARIANT_COUNTS, list(groups), 200), strict=True
        ):
            if node and node["variantsCount"]["count"] <= len(group):
                products.append((group, {"input": {"id": id}}))
            elif node:
                parts = chunks(group, INPUTS_MAX)
                variants += [(part, {"productId": id, "variantsIds": [item.id for item in part]}) for part in parts]
        self.mutate("productDelete", products)
        self.mutate("productVariantsBulkDelete", variants)
        for item in items:
            if item.result.status == "ok":
                item.result.event = self.reader.gone("products", item.id)

    def _set_stock(self, items: list[Item]) -> None:
        for part in chunks(items, INPUTS_MAX):
            while part:  # a request applies completely or not at all, so it is repeated without the items that failed
                failed = self._set_quantities(part)
                part = [item for item in part if item not in failed] if failed else []

    def _set_quantities(self, items: Sequence[Item]) -> set[Item]:
        quantities = [
            {
                "inventoryItemId": gid("InventoryItem", item.before["inventory_item_id"]),
                "locationId": self._location(),
                "quantity": item.changes["stock"],
                "changeFromQuantity": item.before["stock"],
            }
            for item in items
        ]
        key = hashlib.sha256(jsontext.dumps([self.salt, quantities, [item.write.id for item in items]])).hexdigest()
        input = {"name": "available", "reason": "correction", "quantities": quantities}
        failed = set()
        for error in self.api.query(SET_STOCK, input=input, key=key)["inventorySetQuantities"]["userErrors"]:
            code, indexes = error["code"] or "", [int(part) for part in error["field"] or () if part.isdecimal()]
            if code != "IDEMPOTENCY_CONCURRENT_REQUEST":
                self.salt = uuid.uuid4().hex  # the old key would only replay this failure
            status = "stale" if code.endswith("STALE") else "retry" if code.startswith("IDEMPOTENCY") else "rejected"
            for item in [items[indexes[0]]] if indexes else items:
                item.fail(status, f"Shopify refused the stock {item.changes['stock']}: {error['message']}")
                failed.add(item)
        return failed

    def _location(self) -> str:
        if not self.location:
            locations = list(chain(*self.api.pages(queries.LOCATIONS, "locations")))
            if len(locations) != 1:
                raise Unavailable("The shop has several locations. Set `location`; `crdtsync hub check` lists them.")
            self.location = locations[0]["id"]
        return gid("Location", self.location)

    def mutate(self, name: str, calls: list[Call], *, blame: bool = True) -> list[tuple[Sequence[Item], Node]]:
        """The calls that succeeded, with their responses.  With `blame`, the items of the others are rejected."""
        done: list[tuple[Sequence[Item], Node]] = []
        for part in chunks(calls, CALLS_PER_REQUEST):
            variables = {
                f"{key}{index}": value for index, (_, given) in enumerate(part) for key, value in given.items()
            }
            try:
                data = self.api.query(mutation(name, len(part), self.reader.queries.variant), **variables)
            except InvalidInput as error:
                if len(part) > 1:
                    done += chain(*(self.mutate(name, [call], blame=blame) for call in part))
                    continue
                data = {"m0": {"userErrors": [{"message": str(error)}]}}
            for index, (items, _) in enumerate(part):
                if not (errors := data[f"m{index}"]["userErrors"]):
                    done.append((items, data[f"m{index}"]))
                reason = "; ".join(error["message"] for error in errors)
                for item in items if errors and blame else ():
                    busy = "try again" in reason.lower()  # another request is changing the product
                    item.fail("retry" if busy else "rejected", f"{name} failed: {reason}")
        return done

    def _read_back(self, items: list[Item]) -> None:
        """An edit or a sale right after the write must not pass for the stored form of the written value."""
        for item, event in zip(items, self.reader.variants([item.id for item in items]), strict=True):
            item.result.event = event or self.reader.gone("products", item.id)
            if not event:
                item.result.status, item.result.reason = "stale", "The variant was deleted in Shopify."
            elif item.result.status == "ok" and _overtaken(item, event.data):
                self.salt = uuid.uuid4().hex  # or Shopify has only replayed an earlier, equal request for stock
                item.fail("stale", "The variant was changed in Shopify during the write.")
