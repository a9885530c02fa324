"""Turns one write of the catalogue into the API's fields.

A value that cannot be written is a *fault*.  A new product with a fault is not created.  An existing one gets its other
values, and is not published if it is a draft.
"""

from __future__ import annotations

from copy import deepcopy
from dataclasses import dataclass, field, replace
from typing import Any

from crdtsync.hub.connector import Event, Write
from crdtsync.hub.connectors import shop_terms
from crdtsync.hub.connectors.shop_catalogue import OBJECT, STATUS_FIELDS, Entry, Kind, image_fault, spellings
from crdtsync.hub.connectors.woocommerce.catalogue import images
from crdtsync.hub.connectors.woocommerce.catalogue.attributes import Attributes
from crdtsync.hub.connectors.woocommerce.catalogue.marks import Mark
from crdtsync.hub.connectors.woocommerce.catalogue.view import View, kind_of
from crdtsync.hub.connectors.woocommerce.events import Item
from crdtsync.hub.connectors.woocommerce.texts import is_same_key

LISTS = ("categories", "attributes", "attribute", "images")
ONLY_STOCK = "This record only has the stock of a variable product. Give its other values to the parent."


@dataclass(slots=True, eq=False)
class Change:
    write: Write  # with the product's reference, if it exists
    present: Event | None
    kind: Kind
    mark: Mark  # as it is in the shop
    values: Item = field(default_factory=dict)  # those of `catalogue` that are written
    fields: Item = field(default_factory=dict)  # for the API, besides the images and the status
    wanted: Entry = field(default_factory=Entry)
    images: list[Item] | None = None  # all that it is to have, if they change
    is_published: bool | None = None  # None: it stays as it is
    faults: list[str] = field(default_factory=list)
    may_pass: bool = False  # its fault goes away with a write that is probably on its way
    is_curable: bool = False  # its fault goes away if another product is deleted

    @property
    def item(self) -> Item:
        return self.present.data if self.present else {}

    @property
    def is_new(self) -> bool:
        return self.present is None or self.mark.is_unclaimed

    def fail(self, reason: str, *names: str) -> None:
        """`names` are those of the values that are left out."""
        self.faults.append(reason)
        self.values = {name: value for name, value in self.values.items() if name not in names}
        if "images" in names:
            self.images = None

    def uploads(self) -> list[str]:
        mark = deepcopy(self.mark)
        images.entries_to_send(self.images or [], self.item, mark)
        return mark.uploads

    def for_the_api(self) -> Write:
        mark, fields = deepcopy(self.mark), self.fields.copy()
        mark.written, mark.is_unclaimed = spellings(mark.written, self.values), False
        mark.is_record |= self.write.data.get("type") == "variable"
        if self.images is not None:
            entries = images.entries_to_send(self.images, self.item, mark)
            is_single = self.kind == "variation"
            fields["image" if is_single else "images"] = (entries or [{"id": 0}])[0] if is_single else entries
        fields |= self._status(mark)
        if not mark.is_in(self.item):
            fields["meta_data"] = [*(fields.get("meta_data") or ()), mark.entry()]
        data, known = without_catalogue(self.write.data), without_catalogue(self.write.known)
        return replace(self.write, data=fields if self.present is None else data | fields, changed=fields, known=known)

    def _status(self, mark: Mark) -> Item:
        """A parent is published by `Families`, once it is complete."""
        if self.is_published is None:
            return {}
        if self.kind == "variation":  # as the box "Enabled" sets it
            return {"status": "publish" if self.is_published else "private"}
        mark.is_withheld = self.is_published and bool(self.faults)
        mark.is_held = self.is_published and (self.kind == "parent" or mark.needs_review) and not self.faults
        mark.is_empty = mark.is_held and not (mark.needs_review or self.item.get("variations"))
        if mark.is_withheld:
            return {}
        return {"status": "publish" if self.is_published and not mark.is_held else "draft"}


def without_catalogue(data: Item) -> Item:
    return {name: value for name, value in data.items() if name != OBJECT}


class Planner:
    """For one batch.  It creates the categories that the shop lacks."""

    def __init__(self, view: View, attributes: Attributes, *, writes_parents: bool, is_two_way: bool) -> None:
        self._view, self._columns, self._attributes = view, view.columns, attributes
        self._writes_parents, self._is_two_way = writes_parents, is_two_way

    def is_stale(self, write: Write, item: Item) -> bool:
        """Whether a value is neither the one that the write is based on, nor the one that it brings."""
        if item["type"] == "variable" and not self._writes_parents:  # its values belong to the record of the parent
            return False
        entry, kind = self._view.entry(item, self._view.mark_of(item)), kind_of(item)
        versions = (self._columns.wanted(data.get(OBJECT, {}), entry, kind)[0] for data in (write.known, write.changed))
        return bool(set.intersection(*(self._columns.differences(each, entry) for each in versions)))

    def plan(self, write: Write, present: Event | None) -> Change:
        item = present.data if present else {}
        change = Change(write, present, self._kind(write, item), self._view.mark_of(item))
        data = write.data if change.is_new else write.changed
        change.fields = without_catalogue(data)
        self._take_json_columns(change)
        if self._writes_parents or (OBJECT in write.data and item.get("type") != "variable"):
            self._take_catalogue(change, data.get(OBJECT, {}))
        elif self._is_two_way and not change.mark.is_record and _has_values(data.get(OBJECT, {})):
            change.fail(ONLY_STOCK)
        return change

    def _kind(self, write: Write, item: Item) -> Kind:
        """A variable product that a flow of `products` writes is written like a simple one."""
        if self._writes_parents:
            return "parent"
        if item:
            return "variation" if item["type"] == "variation" else "simple"
        parent = write.data.get(OBJECT, {}).get("parent")
        return "variation" if parent not in (None, "") or write.data.get("parent_id") else "simple"

    def _take_json_columns(self, change: Change) -> None:
        fields, is_variation = change.fields, change.kind == "variation"
        entries: Any = fields.get(name := "image" if is_variation else "images")
        entries = [entries] if is_variation else entries
        if isinstance(entries, list) and all(map(_is_image, entries)):
            change.images = entries
            del fields[name]
        if isinstance(fields.get("categories"), list) and not is_variation:
            try:
                fields["categories"] = self._view.categories.completed(fields["categories"], change.item)
            except ValueError as error:
                del fields["categories"]
                change.fail(str(error))

    def _take_catalogue(self, change: Change, values: Item) -> None:
        entry = Entry() if change.is_new else self._view.entry(change.item, change.mark)
        change.values = self._with_what_publishing_needs(change, values, entry)
        if change.kind != "parent" and not change.is_new:
            self._refuse_another_parent(change, entry)
        change.wanted = entry
        for name, value in change.values.items():
            change.wanted, faults = self._columns.wanted({name: value}, change.wanted, change.kind)
            for fault in faults:
                change.fail(fault, name)
        names = self._columns.differences(change.wanted, entry)
        if change.is_new:  # a product from the trash may be used for it
            names |= change.values.keys() & {*LISTS, "description", *shop_terms.NAMES}
        self._take_terms(change, names)
        if "images" in names:
            change.images = [{"src": address} for address in change.wanted.images]
            for fault in filter(None, map(image_fault, change.wanted.images)):
                change.fail(fault, "images")
        if "description" in names:
            change.fields["description"] = change.wanted.description
        if change.kind != "variation":
            self._take_product(change, names)
        elif "is_published" in names:
            change.is_published = change.wanted.is_published

    def _take_terms(self, change: Change, names: set[str]) -> None:
        for name in (name for name in change.wanted.terms if name in names):
            try:
                change.fields |= self._view.terms.fields(name, change.wanted.terms[name])
            except ValueError as error:
                change.fail(str(error), name)

    def _with_what_publishing_needs(self, change: Change, values: Item, entry: Entry) -> Item:
        """A two-way flow does not repeat a refused value: neither a bad image, nor the status that it has held back."""
        whole = change.write.data.get(OBJECT, {})
        if not self._is_two_way or entry.is_published:
            return values
        if change.mark.is_withheld:
            values = {name: whole[name] for name in STATUS_FIELDS if name in whole} | values
        if self._columns.wanted(values, entry, change.kind)[0].is_published:
            values = {name: whole[name] for name in (*LISTS, *shop_terms.NAMES) if whole.get(name) is not None} | values
        return values

    def _refuse_another_parent(self, change: Change, entry: Entry) -> None:
        parent = change.values.get("parent", entry.parent)
        if is_same_key(parent, entry.parent):
            return
        found = f"a variation of {entry.parent!r}" if change.kind == "variation" else "a simple product"
        reason = f"WooCommerce has this SKU as {found}, and cannot change that. Delete the row, or use another SKU."
        change.fail(reason, "parent", "options", "option")
        change.may_pass = bool(parent and entry.parent)  # the parent's key may be changing

    def _take_product(self, change: Change, names: set[str]) -> None:
        fields, wanted = change.fields, change.wanted
        if "title" in names:
            fields["name"] = wanted.title
        if (
            change.is_new
            or "is_published" in names
            or (change.mark.is_withheld and change.values.keys() & {*STATUS_FIELDS})
        ):
            change.is_published = wanted.is_published
        if change.is_new:
            self._check_new(change)
        try:
            if names & {"attributes", "attribute"}:
                fields["attributes"] = self._attributes.entries_for(wanted.attributes, change.item)
        except ValueError as error:
            change.fail(str(error), "attributes", "attribute")
        try:
            if "categories" in names and not (change.is_new and change.faults):
                fields["categories"] = self._view.categories.entries_for(wanted.categories, change.item)
        except ValueError as error:
            change.fail(str(error), "categories")

    def _check_new(self, change: Change) -> None:
        if change.kind == "parent":
            change.fields["type"] = "variable"
        if change.wanted.options:
            change.fail("It has options but no `parent`. Give it the key of the product that it is a variation of.")
        elif not change.fields.get("name"):
            change.fail("A new product needs a title.")


def _has_values(data: Item) -> bool:
    return any(_has_values(value) if isinstance(value, dict) else value not in (None, "") for value in data.values())


def _is_image(entry: Any) -> bool:
    """In the API's own form.  The shop judges anything else."""
    return isinstance(entry, dict) and str(entry.get("id") or 0).isdecimal() and isinstance(entry.get("src", ""), str)
