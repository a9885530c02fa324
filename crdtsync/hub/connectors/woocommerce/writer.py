"""Writes products and variations to WooCommerce."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any, Literal

from crdtsync.hub.connector import Event, Result, Unavailable, Write
from crdtsync.hub.connectors.kept_values import KeptValues
from crdtsync.hub.connectors.shop_catalogue import OBJECT, PARENTS, is_catalogue
from crdtsync.hub.connectors.woocommerce import product_values as values
from crdtsync.hub.connectors.woocommerce.api import PAGE, Api, Gone, Refused, is_gone, path_of
from crdtsync.hub.connectors.woocommerce.catalogue.marks import mark_of
from crdtsync.hub.connectors.woocommerce.creations import UnansweredCreations
from crdtsync.hub.connectors.woocommerce.events import (
    CREATION,
    DESCRIPTIONS,
    NUMBERS_AS_TEXT,
    Item,
    as_current,
    deletion,
    departure,
    is_placeholder,
    is_record,
    key_of,
)
from crdtsync.hub.connectors.woocommerce.product_values import STOCK
from crdtsync.hub.connectors.woocommerce.reader import QUERIES, Reader
from crdtsync.hub.connectors.woocommerce.texts import as_text, is_another_name, is_same_key, stored_sku, to_html
from crdtsync.hub.kit.alias_scopes import creation_mark
from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.kit.spelling import plain_form
from crdtsync.hub.spec import Flow

TEXT = (*NUMBERS_AS_TEXT, "name", *DESCRIPTIONS)
COMPARED = (*TEXT, STOCK)
SKUS_PER_LOOKUP = 40  # keeps the URL short
UPLOADS_PER_REQUEST = 10  # the shop downloads and scales each image before it answers
SKU_IS_LOCKED = "woocommerce_rest_product_not_created"  # by a product in the trash, or one that is being created
HOLDS_STOCK = (
    "{sku!r} is the variable product {id}, and this record only has the stock of its variations. Nothing was deleted. "
    "Insert the row again to keep the stock in step. To delete the product, delete it in the shop, or as a parent."
)


def look_up(api: Api, skus: list[str], status: str = "any", *, by_slug: bool = False) -> dict[str, list[Item]]:
    """Products by their stored SKU, which the shop compares without regard to case.

    `by_slug` also finds the variable products that have no SKU.
    """
    skus = [stored for sku in skus if (stored := stored_sku(sku))]
    lists = map(",".join, chunks([sku for sku in skus if "," not in sku], SKUS_PER_LOOKUP))
    query = QUERIES["products"] | {"status": status}
    found: dict[str, dict[int, Item]] = defaultdict(dict)
    for text in (*lists, *(sku for sku in skus if "," in sku)):
        for item in api.all("products", query | {"sku": text}):
            found[item["sku"].casefold()][item["id"]] = item
    for slug in [sku for sku in skus if by_slug and sku == sku.lower() and sku not in found]:
        for item in api.all("products", query | {"slug": slug}):
            if key_of(item) == slug:
                found[slug][item["id"]] = item
    return {sku: list(items.values()) for sku, items in found.items()}


def release_sku(api: Api, trashed: Item) -> bool:
    """Append its id to the SKU of a product in the trash.  Returns whether the shop has taken that."""
    try:
        api.call("PUT", f"products/{trashed['id']:d}", body={"sku": f"{trashed['sku']}-{trashed['id']}"})
    except Refused:
        return False
    return True


class Writer:
    """One batch.  In a two-way flow the hub also reads these products, so that the shop's edits count."""

    def __init__(self, api: Api, reader: Reader, kept: KeptValues, has_record: Callable[[Flow, str], bool]) -> None:
        self._api, self._reader, self._kept, self._has_record = api, reader, kept, has_record
        self._flow, self._two_way = kept.flow, kept.is_two_way
        self._results: dict[str, Result] = {}
        self._held_back: dict[str, str] = {}  # by key, why a price or a level was left out
        self.error_codes: dict[str, str] = {}  # by key, of the items that the shop has refused

    def write(self, writes: Sequence[Write]) -> list[Result]:
        self._write(writes)
        # A one-way flow does not hear of deletions in the shop, so its references can be out of date.
        if lost := [w for w in writes if w.ref and not self._two_way and self._results[w.key].status == "stale"]:
            for write in lost:
                del self._results[write.key]
            self._write([replace(write, ref=None, changed=write.data) for write in lost])
        return [self._results[write.key] for write in writes]

    def _write(self, writes: Sequence[Write]) -> None:
        for write in writes:
            if reason := values.unusable(write.changed if write.ref else write.data):
                self._results[write.key] = Result("rejected", reason)
        found = self._look_up([write.key_data["sku"] for write in self._open(writes) if write.ref is None])
        placed = [write if write.ref else self._placed(write, found) for write in self._open(writes)]
        groups = defaultdict(list)
        for write in self._open(self._compared(self._open(placed))):
            if write.deleted:
                self._results[write.key] = self._delete(write)
            else:
                groups[write.ref[0] if write.ref else _parent_id(write)].append(write)
        self._send(groups)

    def _open(self, writes: Sequence[Write]) -> list[Write]:
        return [write for write in writes if write.key not in self._results]

    def rename(self, writes: Sequence[Write]) -> list[Result]:
        """The shop itself refuses a SKU that another product has."""
        found, placed = self._look_up([_old_sku(write) for write in writes if write.ref is None]), []
        for write in writes:
            items = found.get(stored_sku(_old_sku(write)).casefold(), [])
            if reason := values.unusable_sku(write.key_data["sku"]) or _shared_sku(items):
                self._results[write.key] = Result("rejected", reason)
            elif write.ref or items:
                placed.append(replace(write, ref=write.ref or _ref(items[0]), changed=write.key_data))
        groups = defaultdict(list)
        for write, event in zip(placed, self._reader.read("products", [w.ref for w in placed]), strict=True):
            if key_of(event.data) in (_old_sku(write), stored_sku(_old_sku(write))):
                groups[write.ref[0]].append(write)
            elif plain_form(event.data.get("sku") or "") == plain_form(write.key_data["sku"]):
                self._results[write.key] = Result(event=event)
        self._send(groups)
        return [self._results.get(write.key) or Result() for write in writes]

    # -- finding the product

    def present(self, writes: Sequence[Write]) -> list[Event | None]:
        """For each write, the product that it would change or delete.  One in the trash does not count."""
        found = self._read({write.key: write.ref for write in writes if write.ref})
        unknown = [write for write in writes if write.key not in found and not (write.ref and self._two_way)]
        by_sku, variations = self._look_up([write.key_data["sku"] for write in unknown]), {}
        for write in unknown:
            sku = write.key_data["sku"]
            items = [] if values.unusable_sku(sku) else by_sku.get(stored_sku(sku).casefold(), [])
            if len(items) != 1 or self._is_another_records(sku, items[0]):
                continue
            if items[0]["type"] == "variation":  # a scan has it in another form than this list
                variations[write.key] = _ref(items[0])
            else:
                found[write.key] = self._reader.product(items[0])
        found |= self._read(variations)
        events = (found.get(write.key) for write in writes)
        return [None if each and self._spared(w, each) else each for w, each in zip(writes, events, strict=True)]

    def _spared(self, write: Write, present: Event) -> Result | None:
        """The result of a write whose product is no longer what the record stood for, and must be left alone."""
        item, writes_parents = present.data, self._flow.resource == PARENTS
        is_variable, has_ref = item.get("type") == "variable", write.ref is not None
        has_left = not is_variable if writes_parents else not is_record("products", item)
        gone = departure(present)
        if has_ref and self._two_way and has_left:
            return Result(event=gone) if write.deleted else Result("stale", "The product has changed its type.", gone)
        if not write.deleted:
            return None
        if has_ref and not is_same_key(key_of(item), write.key_data["sku"]):
            return Result(event=gone) if self._two_way else Result("stale", "The product has another SKU.", gone)
        if not is_variable or writes_parents or mark_of(item).is_record:
            return None
        if self._two_way:
            return Result("rejected", HOLDS_STOCK.format(sku=key_of(item), id=item["id"]))
        return Result() if is_catalogue(self._flow) else None  # only a flow without parents has whole products

    def _read(self, refs: dict[str, Any]) -> dict[str, Event]:
        events = self._reader.read("products", refs.values())
        return {key: event for key, event in zip(refs, events, strict=True) if not (event.deleted or event.error)}

    def _look_up(self, skus: list[str], status: str = "any") -> dict[str, list[Item]]:
        return look_up(self._api, skus, status, by_slug=self._flow.resource == PARENTS)

    def _placed(self, write: Write, found: dict[str, list[Item]]) -> Write:
        """A write without a reference, with that of the product that has its SKU.  It may get its result instead."""
        sku = write.key_data["sku"]
        unusable = values.unusable_sku(sku)
        items = [] if unusable else found.get(stored_sku(sku).casefold(), [])
        stranger = self._is_another_records(sku, items[0]) if items else ""
        if not items:
            self._kept.not_found(write)
        if (write.deleted and stranger) or (not items and (write.deleted or not self._flow.creates)):
            self._results[write.key] = Result()
        elif reason := unusable or _shared_sku(items) or stranger:
            # The deletion of a parent with this SKU may be on its way in the other flow.
            is_parents = bool(stranger) and items[0]["type"] == "variable" and is_catalogue(self._flow)
            self._results[write.key] = Result("rejected", reason, curable=is_parents or any(map(is_placeholder, items)))
        elif items:
            changed = self._kept.changes(write, _ref(items[0]), items[0])
            if items[0]["type"] == "variable":  # its variations inherit its values, so a null never erases one
                changed = {name: value for name, value in changed.items() if value is not None}
            return replace(write, ref=_ref(items[0]), changed=changed)
        return write

    def _is_another_records(self, sku: str, item: Item) -> str:
        """Why the product that the shop has found for a SKU is not that record's, or ""."""
        if is_placeholder(item):
            return f"An import in WooCommerce has reserved this SKU, as the product {item['id']}. Nothing was written."
        theirs = key_of(item)
        if theirs != sku and (self._has_record(self._flow, theirs) or (self._two_way and theirs != stored_sku(sku))):
            return (
                f"WooCommerce takes the SKU {sku!r} for {theirs!r}, which its product {item['id']} has. Nothing was "
                "written. If they are one product, delete one of the two records or spell them alike; otherwise give "
                "this one another SKU."
            )
        if self._two_way and self._flow.resource != PARENTS and not is_record("products", item):
            return (
                f"{sku!r} is the SKU of the variable product {item['id']}, of which only the variations are records. "
                "Nothing was written. Leave this record out with `where` in the flow that brings it."
            )
        return ""

    # -- comparing

    def _compared(self, writes: list[Write]) -> list[Write]:
        """The API has no compare-and-set.  Reading first leaves only a moment in which an edit can be overwritten."""
        chosen = [write for write in writes if write.ref and (write.deleted or self._two_way)]
        reduced = {}
        for write, event in zip(chosen, self._reader.read("products", [w.ref for w in chosen]), strict=True):
            if not (event.deleted or event.error) and (result := self._spared(write, event)):
                self._results[write.key] = result
            elif not write.deleted:
                reduced[write.key] = self._reduced(write, event)
        return [reduced.get(write.key, write) for write in writes]

    def _reduced(self, write: Write, present: Event) -> Write:
        """An update with the fields that it has to send.  It may get its result instead."""
        if present.deleted or _has_other_values(present.data, write):
            edited = _edited_texts(present.data, write)
            self._results[write.key] = Result("stale", "The product has changed in the shop.", present, edited=edited)
            return write
        changed, about_price = values.with_both_prices(write.changed, write.data, present.data)
        changed, about_level = values.without_impossible_level(changed, present.data)
        reason = self._held_back[write.key] = f"{about_price} {about_level}".strip()
        # Without what the shop has already, a repeat does not open that moment again.
        changed = {name: value for name, value in changed.items() if not _has(present.data, name, value)}
        if not changed:
            self._results[write.key] = Result("rejected" if reason else "ok", reason, present)
        if f"{OBJECT}.sale_ends_at" not in self._flow.map.values():  # otherwise the record says when the sale ends
            changed = values.without_past_schedule(changed, present.data, self._api.clock.time())
        return replace(write, changed=changed)

    # -- sending

    def _delete(self, write: Write) -> Result:
        """One request each, because a batch would bypass the trash.  Staff cannot restore a variation from there."""
        parent_id, number = write.ref
        query = {"force": "true"} if parent_id or write.erase else {}
        try:
            with suppress(Gone):
                self._api.call("DELETE", f"{path_of('products', parent_id)}/{number:d}", query)
        except Refused as error:
            if error.status not in (400, 501):
                raise
            return Result("rejected", str(error))
        return Result(event=self._deletion(write))

    def _deletion(self, write: Write) -> Event:
        return as_current(deletion("products", write.ref[1], self._api.clock.time(), parent=write.ref[0]))

    def _gone(self, write: Write) -> Result:
        return Result("stale", "The product was deleted in the shop.", self._deletion(write))

    def _send(self, groups: dict[int, list[Write]]) -> None:
        """`groups` are by the id of the parent, or under 0."""
        for parent_id, group in groups.items():
            for some in _batches(group):
                self._batch(parent_id, some)

    def _batch(self, parent_id: int, writes: list[Write]) -> None:
        parent = self._api.by_id("products", [parent_id], QUERIES["products"]).get(parent_id) if parent_id else None
        if parent_id and not (parent and parent["type"] == "variable"):
            orphan = f"WooCommerce has no variable product with the id {parent_id}. Correct `parent_id`."
            self._results |= {w.key: self._gone(w) if w.ref else Result("rejected", orphan) for w in writes}
            return
        actions = {"create": [w for w in writes if not w.ref], "update": [w for w in writes if w.ref]}
        body = {action: [self._fields(write) for write in group] for action, group in actions.items() if group}
        response, locked = self._post(parent_id, body, actions["create"] if self._two_way else []), []
        for action in body:
            items = response.get(action) if isinstance(response, dict) else None
            if not isinstance(items, list) or len(items) != len(actions[action]):
                raise Unavailable("WooCommerce did not report on each item of a batch. Look at the site's error log.")
            for write, item in zip(actions[action], items, strict=True):
                self._results[write.key] = self._result(write, item, parent)
                if not write.ref and (item.get("error") or {}).get("code") == SKU_IS_LOCKED:
                    locked.append(write)
        self._restore(locked)

    def _post(self, parent_id: int, body: Item, created: list[Write]) -> Any:
        unanswered = UnansweredCreations(self._api, self._flow)
        if created:
            unanswered.begin(created, parent_id)
        response = self._api.call("POST", f"{path_of('products', parent_id)}/batch", body=body)
        if created:
            unanswered.end(created)
        return response

    def _restore(self, writes: list[Write]) -> None:
        """The SKU of a product in the trash cannot be used again, so that product is taken out and overwritten.

        In a catalogue, one of the other type stays there, and gives up its SKU.
        """
        found, restorable = self._look_up([write.key_data["sku"] for write in writes], "trash"), []
        new_type = "variable" if self._flow.resource == PARENTS else "simple"
        for write in writes:
            item = found.get(stored_sku(write.key_data["sku"]).casefold(), [None])[-1]
            if item is None:
                self._results[write.key].status = "retry"
            elif is_catalogue(self._flow) and {item["type"], new_type} == {"simple", "variable"}:
                self._results[write.key].status = "retry" if release_sku(self._api, item) else "rejected"
            elif item["type"] == "simple":
                restorable.append(replace(write, ref=_ref(item), changed=self._as_new(write)))
            else:  # only WordPress's own command brings back a product's variations
                reason = (
                    f"The {item['type']} product {item['id']} in the shop's trash has this SKU. Restore it or delete "
                    "it permanently, and replay this letter."
                )
                self._results[write.key] = Result("rejected", reason)
        self._send({0: restorable})

    def _as_new(self, write: Write) -> Item:
        """The fields that leave nothing of what the flow had written before the deletion."""
        written = {path for name, path in self._flow.map.items() if name not in self._flow.read_only}
        fields = dict.fromkeys(written & {*values.AMOUNTS, *DESCRIPTIONS}) | {"status": "publish"}
        if STOCK in written or STOCK in write.data:
            fields |= {"manage_stock": write.data.get(STOCK) is not None}
        return fields | write.data | write.key_data

    def _fields(self, write: Write) -> Item:
        fields = {**write.changed, "id": write.ref[1]} if write.ref else {**write.data, **write.key_data}
        if self._two_way and write.id and not write.ref:
            mark = {"key": CREATION, "value": creation_mark(write.id, write.key)}
            fields["meta_data"] = [*(fields.get("meta_data") or ()), mark]
        for name in fields.keys() & TEXT:
            text = values.amount_text(fields[name]) if name in values.AMOUNTS else as_text(fields[name])
            fields[name] = to_html(text) if name == "name" else text
        if isinstance(fields.get("dimensions"), dict):
            fields["dimensions"] = {name: as_text(value) for name, value in fields["dimensions"].items()}
        if write.ref and STOCK in fields and fields[STOCK] is None and values.has_null_levels(self._flow):
            fields.setdefault("manage_stock", False)
        if (level := values.number(fields.pop(STOCK, None))) is not None:
            fields[STOCK] = int(level) if level == level.to_integral_value() else level
            if not write.ref or self._flow.options.manage_stock:
                fields.setdefault("manage_stock", True)
        return fields

    def _result(self, write: Write, item: Item, parent: Item | None) -> Result:
        if error := item.get("error"):
            if write.ref and is_gone(error.get("code", "")):
                return self._gone(write)
            self.error_codes[write.key] = str(error.get("code"))
            details = error.get("data") or {}
            other = f" Product {details['resource_id']} has it." if "resource_id" in details else ""
            status: Literal["retry", "rejected"] = "retry" if details.get("status", 400) >= 500 else "rejected"
            return Result(status, f"{error.get('message')}{other} ({error.get('code')})")
        event = as_current(self._reader.product(item, parent))
        self._reader.note(event)
        if event.deleted:
            return Result("stale", "The product is in the shop's trash.", event)
        sent = write.changed if write.ref else write.data
        reason = self._held_back.get(write.key) or values.ignored(sent, event.data)
        if not reason and self._flow.options.variation_names:
            reason = values.ignored_name(sent, event.data)
        return Result("rejected" if reason else "ok", reason, event)


def _parent_id(write: Write) -> int:
    """That of the product of which a new item is a variation, or 0."""
    number = values.number(write.data.get("parent_id"))
    return int(number) if number and write.data.get("type") in (None, "variation") else 0


def _batches(writes: list[Write]) -> Iterator[list[Write]]:
    """A request that timed out would be repeated, and its images copied again."""
    batch: list[Write] = []
    uploads = 0
    for write in writes:
        fields = write.changed if write.ref else write.data
        images = fields["images"] if isinstance(fields.get("images"), list) else [fields.get("image")]
        count = sum(isinstance(image, dict) and "src" in image for image in images)
        if len(batch) == PAGE or (uploads and count and uploads + count > UPLOADS_PER_REQUEST):
            yield batch
            batch, uploads = [], 0
        batch.append(write)
        uploads += count
    if batch:
        yield batch


def _old_sku(write: Write) -> str:
    return str((write.previous or {})["sku"])


def _ref(item: Item) -> list[int]:
    return [item["parent_id"] if item["type"] == "variation" else 0, item["id"]]


def _shared_sku(items: list[Item]) -> str:
    if len(items) < 2:
        return ""
    numbers = " and ".join(str(item["id"]) for item in items)
    return f"Products {numbers} have the same SKU {items[0]['sku']!r}. Give all but one of them another in the shop."


def _has_other_values(item: Item, write: Write) -> bool:
    """Whether a field has neither the value that the write is based on, nor the one that it brings.

    A stock level must be the former, since a sale can make it the latter.
    """
    is_hidden = values.has_idle_sale(item) and write.known.get(values.SALE) is None  # see `View`
    names = (write.known.keys() & COMPARED & item.keys()) - ({values.SALE} if is_hidden else set())
    differing = (name for name in names if not _same(item[name], write.known[name]))
    return any(name == STOCK or not _same(item[name], write.changed.get(name)) for name in differing)


def _edited_texts(item: Item, write: Write) -> list[str]:
    """Return the columns for `Result.edited`.  The shop filters descriptions, and derives a variation's name."""
    has_own_name = "name" in item and item.get("type") != "variation"
    return ["name"] if has_own_name and is_another_name(item["name"], write.changed.get("name")) else []


def _has(item: Item, name: str, value: Any) -> bool:
    if name not in COMPARED or name not in item:
        return False
    return _same(item[name], value) if name in (*NUMBERS_AS_TEXT, STOCK) else item[name] == as_text(value)


def _same(one: Any, other: Any) -> bool:
    return as_text(one) == as_text(other) or (
        values.number(one) is not None and values.number(one) == values.number(other)
    )
