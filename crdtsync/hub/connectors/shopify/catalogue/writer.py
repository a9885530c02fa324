"""The catalogue's steps in a write of products or parents.  `products/writer.py` takes the steps between them.

1. `create`: new products are drafts, and their notes say what they still lack.
2. `update`: details, options and images are written.  The note of a product that is to be published says so.
3. Each product whose note lacks nothing any more is published, whichever of its records the write was for.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace

from crdtsync.hub.connector import Notes, Result, Write
from crdtsync.hub.connectors.other_shops import OtherShops, announce_review
from crdtsync.hub.connectors.shop_catalogue import OBJECT, PARENTS, Data, Entry, Kind, spellings
from crdtsync.hub.connectors.shopify import prices
from crdtsync.hub.connectors.shopify.api import Node
from crdtsync.hub.connectors.shopify.catalogue import terms, variations
from crdtsync.hub.connectors.shopify.catalogue.collections import CollectionFinder
from crdtsync.hub.connectors.shopify.catalogue.details import write_details
from crdtsync.hub.connectors.shopify.catalogue.edits import Edit, fields_in, without_nulls
from crdtsync.hub.connectors.shopify.catalogue.images import write_images
from crdtsync.hub.connectors.shopify.catalogue.publishing import OnlineStore
from crdtsync.hub.connectors.shopify.catalogue.state import NOTE, OWN, Note, ShopProduct, json_metafield
from crdtsync.hub.connectors.shopify.catalogue.updates import Writes, save
from crdtsync.hub.connectors.shopify.products import creation
from crdtsync.hub.connectors.shopify.products.items import Item, by_product, variant_input
from crdtsync.hub.connectors.shopify.products.stock import StockWriter
from crdtsync.hub.connectors.shopify.products.variants import ADD_VARIANTS, in_bulk, opening_levels
from crdtsync.hub.connectors.shopify.reader import Reader
from crdtsync.hub.connectors.shopify.records import VARIANT_FIELDS, canonical, creation_of
from crdtsync.hub.spec import Flow

NO_PARENT = "A product with `options` is a variation, and needs a `parent`."
EXISTENCE = "parent"  # the field that is unfinished while a variation is missing from its product
AWAITED = "refused variations"  # the name of a note with the SKU of each, and the id of its product
AWAITED_MAX = 200  # the product of any other is published by its own next write


class CatalogueWriter:
    """For one batch.  `has_record` tells whether the hub has a record of a resource with a key."""

    def __init__(
        self, reader: Reader, notes: Notes, has_record: Callable[[str, str], bool], flow: Flow, other_shops: OtherShops
    ) -> None:
        self._flow, self._other_shops = flow, other_shops
        self._reader, self._api, self._catalogue = reader, reader.api, reader.catalogue
        self._columns, self._notes, self._has_record = reader.usage.catalogue, notes, has_record
        self._store = OnlineStore(reader.api, reader.installation)
        self._touched: dict[str, list[Item]] = {}  # the writes of each product that may become complete

    def entry_of(self, item: Item, kind: Kind) -> tuple[Entry, list[str]]:
        return self._columns.wanted(self._given(item, kind), Entry(), kind)

    def _given(self, item: Item, kind: Kind) -> Data:
        """What a new record has of the catalogue."""
        data, fields = item.write.data.get(OBJECT) or {}, self._columns.fields_of[kind]
        named = {name: without_nulls(value) or None for name, value in data.items() if name in ("attribute", "option")}
        return without_nulls({name: value for name, value in (data | named).items() if name in fields})

    def _needs_review(self, item: Item) -> bool:
        """Return whether staff must review a new product.  One with a rate of its own needs an override first."""
        rate = terms.special_rate(self.entry_of(item, "simple")[0].terms.get("tax_class"))
        if needs_review := bool(rate) or self._other_shops.needs_review(self._flow, item.write.key):
            announce_review(self._flow.system, item.write.key)
        return needs_review

    # -- creating

    def create(self, stock: StockWriter, items: Sequence[Item], tracked: Sequence[str]) -> list[Item]:
        """Returns the simple products that it has created.  New variations go on like those that were found."""
        simple: dict[Item, Node] = {}
        by_parent: dict[str, list[Item]] = {}
        for item in items:
            entry, _ = self.entry_of(item, "simple")
            if entry.parent:
                by_parent.setdefault(entry.parent, []).append(item)
            elif entry.options:
                item.fail("rejected", NO_PARENT)
            elif _has_price(item):
                note = Note(is_held=entry.is_published, needs_review=self._needs_review(item))
                note.begin(OWN, fields_in(self._given(item, "simple")) - {"title"})
                simple[item] = {"status": "DRAFT", "metafields": [json_metafield(NOTE, note)]}
                simple[item] |= {"title": entry.title} if entry.title else {}
        parents = self._catalogue.by_key(by_parent)
        missing = {key: group for key, group in by_parent.items() if key not in parents}
        parents |= variations.create_parents(self._api, self._catalogue, missing, {})
        self._add_variations(stock, {parents[key]: by_parent[key] for key in parents}, tracked)
        created = creation.create(self._reader, stock, list(simple), tracked, simple)
        for item in created:
            item.write = replace(item.write, known={OBJECT: {"title": item.before["title"]}})
        return created

    def _add_variations(self, stock: StockWriter, writes: Writes, tracked: Sequence[str]) -> None:
        """The search for a SKU may miss a variation whose creation went unanswered.  Its product's list does not."""
        ids: dict[Item, str] = {}
        for product, items in writes.items():
            self._touched.setdefault(product.id, []).extend(items)
            product.note.is_empty = False
            present = {variant["sku"]: id for id, variant in product.variants.items()}
            ids |= {item: present[item.sku] for item in items if item.sku in present}
            created = {creation_of(variant)[0]: id for id, variant in product.variants.items()}
            ids |= {item: created[item.write.id] for item in items if item.write.id and item.write.id in created}
            for item in (item for item in items if item not in ids):
                if not product.is_on_sale:
                    product.note.needs_review = product.note.needs_review or self._needs_review(item)
                product.note.begin(item.sku, {EXISTENCE} | (self._given(item, "variation").keys() & {"images"}))
        failed = save(self._api, writes)
        inputs: dict[Item, tuple[str, Node]] = {}
        options: dict[ShopProduct, dict[Item, dict[str, str]]] = {}
        for product in (product for product in writes if product not in failed):
            for item in (item for item in writes[product] if item not in ids and item.ok):
                if input := self._variation(stock, item, tracked):
                    inputs[item] = product.id, input
                    options.setdefault(product, {})[item] = self.entry_of(item, "variation")[0].options
        values = variations.option_values(self._api, options)
        inputs = {item: (inputs[item][0], inputs[item][1] | {"optionValues": each}) for item, each in values.items()}
        added = in_bulk(self._api, ADD_VARIANTS, inputs)
        ids |= {item: variant["id"] for item, variant in added.items()}
        for item, event in zip(ids, self._reader.variants(list(ids.values())), strict=True):
            if event and event.data["sku"] != item.sku and item not in added:
                item.result = Result("stale", "The variant has got another SKU in Shopify.", event)
            elif event:
                item.found(event)
                item.is_new, known = item in added, _first_values(item.write, added.get(item))
                item.write = replace(item.write, changed=without_nulls(item.write.data), known=known)
        for item in (item for items in writes.values() for item in items if not item.id and item.ok):
            item.fail("retry", "Shopify does not show the variation that it has created.")

    def _variation(self, stock: StockWriter, item: Item, tracked: Sequence[str]) -> Node | None:
        data = {
            name: value for name, value in self._given(item, "variation").items() if name not in ("parent", "images")
        }
        entry, faults = self._columns.wanted(data, Entry(), "variation")
        if faults:
            item.fail("rejected", " ".join(faults))
        if faults or not _has_price(item) or (values := creation.first_values(item)) is None:
            return None
        levels = creation.first_levels(stock, values, tracked)
        own = terms.variant_input(entry.terms, entry.terms)
        own["inventoryItem"] = own.get("inventoryItem", {}) | {"sku": item.sku, "tracked": bool(levels)}
        hidden = {} if entry.is_published else {"published": False}
        note = {"metafields": [json_metafield(NOTE, spellings({}, data)), *creation.marks_for(self._reader, item)]}
        return variant_input(values) | opening_levels(levels) | own | hidden | note

    # -- deleting

    def keep_parents(self, items: Sequence[Item]) -> None:
        """Before variants are deleted.  A parent outlasts its last variation, unless only that has made it."""
        groups = by_product(items)
        emptied: dict[ShopProduct, list[Item]] = {}
        for product in self._catalogue.products(groups).values():
            if product.key is not None:
                self._touched.setdefault(product.id, []).extend(groups[product.id])
            is_emptied = {variant["id"] for variant in product.variations} <= {item.id for item in groups[product.id]}
            if product.is_parent_record and is_emptied:
                emptied[product] = groups[product.id]
        variations.add_placeholders(self._api, emptied)

    # -- updating

    def update_variants(self, items: Sequence[Item], created: Sequence[Item]) -> list[Item]:
        """`items`: all writes of the batch.  Returns those that have to be read again."""
        new = set(created)
        live = [item for item in items if item.id and not item.write.deleted]
        data = {item: self._given(item, "simple") if item in new else item.write.changed.get(OBJECT) for item in live}
        edited = [item for item in live if data[item] or item in new]
        for item in edited:
            if item not in self._touched.setdefault(item.product, []):
                self._touched[item.product].append(item)
        self._touch_waiting(items)
        products = self._catalogue.products(id for id, writes in self._touched.items() if writes)
        edits = [
            Edit(item, product, product.kind_of_variants, data[item] or {}, self._columns)
            for item in edited
            if (product := products.get(item.product)) and item.id in product.variants
        ]
        self._update(edits, {product: self._touched[id] for id, product in products.items()})
        self._note_awaited(products)
        return edited

    def _touch_waiting(self, items: Sequence[Item]) -> None:
        """Take along the drafts that wait for a refused variation whose record was changed or deleted.

        A two-way flow gets no write for the deletion of a record that the shop never had, so any batch looks for those.
        """
        changed = {item.sku: item for item in items if item.write.deleted or OBJECT in item.write.changed}
        for sku, product in self._notes.get(AWAITED) or ():
            if sku in changed or not self._has_record("products", sku):
                item = changed.get(sku) or Item(Write(sku, {"sku": sku}, {}, {}, deleted=True), sku)
                if item not in self._touched.setdefault(product, []):
                    self._touched[product].append(item)

    def update_parents(self, parents: dict[Item, ShopProduct]) -> None:
        edits = []
        for item, product in parents.items():
            if is_new := product.note.is_unclaimed:
                product.note.is_held = self.entry_of(item, "parent")[0].is_published
                product.note.needs_review = product.note.needs_review or self._needs_review(item)
            data = self._given(item, "parent") if is_new else item.write.changed.get(OBJECT) or {}
            edits.append(Edit(item, product, "parent", data, self._columns))
        self._update(edits, {product: [item] for item, product in parents.items()})

    def _update(self, edits: Sequence[Edit], writes: Writes) -> None:
        for edit in edits:
            self._check_parent(edit)
        of_variations = [edit for edit in edits if edit.kind == "variation"]
        own = [edit for edit in edits if edit.kind != "variation"]
        variations.write_terms(self._api, edits)
        write_details(self._api, CollectionFinder(self._api, self._store), own)
        variations.write_options(self._api, of_variations)
        variations.write_statuses(self._api, self._store, of_variations)
        write_images(self._api, self._catalogue, edits)
        self._catalogue.refresh({edit.product for edit in of_variations if "options" in edit.differences})
        variations.remove_leftovers(self._api, writes)
        for product, items in writes.items():
            self._track_variations(product, items)
        self._publish(writes)
        for edit in edits:
            edit.expect()

    def _check_parent(self, edit: Edit) -> None:
        item, product, parent = edit.item, edit.product, edit.wanted.parent
        if "parent" in edit.differences:
            place = f"a variation of {product.key!r}" if product.key else "a product of its own"
            reason = f"{item.sku!r} is {place} in Shopify, which cannot move it. Correct `parent`, or delete it there."
            if product.key and parent and not product.node["key"]:
                reason += f" If that product is {parent!r}, give it this key in its metafield Parent SKU."
            may_lose_key = product.key and (product.node["key"] or not self._has_record(PARENTS, product.key))
            may_be_renamed = may_lose_key and parent and not self._catalogue.by_key([parent])
            item.fail("retry" if may_be_renamed else "rejected", reason)
            edit.pending.pop("parent", None)
        if edit.kind == "simple" and "options" in edit.differences:
            item.fail("rejected", NO_PARENT)
            edit.pending.pop("options", None)

    def _track_variations(self, product: ShopProduct, items: Sequence[Item]) -> None:
        """Stop waiting for the variations that have arrived, or that will not."""
        note, present = product.note, {variant["sku"] for variant in product.variations}
        for item in items if product.key is not None else ():
            parent = self.entry_of(item, "simple")[0].parent
            if item.write.deleted or (item.sku not in present and parent != product.key):
                note.unfinished.pop(item.sku, None)
        for sku in [sku for sku in note.unfinished if sku != OWN]:
            if sku in present:
                note.finish(sku, [EXISTENCE])
            elif not self._has_record("products", sku):
                del note.unfinished[sku]

    def _note_awaited(self, products: dict[str, ShopProduct]) -> None:
        noted = self._notes.get(AWAITED) or []
        awaited = [[sku, id] for sku, id in noted if id not in self._touched]
        for id, product in products.items():
            awaited += [
                [sku, id]
                for sku in product.note.unfinished
                if sku != OWN and product.note.is_unfinished(sku, EXISTENCE)
            ]
        if awaited != noted:
            self._notes.put(AWAITED, awaited[-AWAITED_MAX:] or None)

    def _publish(self, writes: Writes) -> None:
        """A draft is added to the online store first, so that one mutation activates it and ends the hold."""
        complete = [product for product in writes if product.is_held and product.is_complete]
        added = self._store.add([(writes[product], product.id) for product in complete])
        ready = [product for product in complete if product.id in added and not product.note.needs_review]
        inputs = {product: {"status": "UNLISTED" if product.is_unlisted else "ACTIVE"} for product in ready}
        for product in writes:
            product.note.is_unlisted &= product not in inputs
            product.note.is_held = product.is_held and product not in inputs
            product.note.is_empty = product.note.is_held and not product.variations
        save(self._api, writes, inputs)


def _first_values(write: Write, added: Node | None) -> Data:
    """The values that a variation was created with.  If the shop has any other, staff have edited it since.

    `added` is the answer to its creation, with Shopify's forms of the prices.  It is None after an earlier attempt.
    """
    sent = write.data if added else write.known
    values = without_nulls({name: sent.get(name) for name in (OBJECT, "stock")})
    if added:
        values |= {name: canonical(name, added[field]) for name, field in VARIANT_FIELDS.items()}
        values |= prices.sale_fields(values["price"], values["compare_at_price"])
    return values


def _has_price(item: Item) -> bool:
    if any(item.write.data.get(name, "unmapped") is None for name in ("price", "regular_price")):
        item.fail("rejected", f"{item.sku!r} has no price, and Shopify would offer it for nothing. Give it one.")
    return item.ok
