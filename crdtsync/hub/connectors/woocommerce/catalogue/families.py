"""A parent and its variations, whichever comes first.

A variation whose parent is missing makes an unclaimed draft.  A parent that is to be published is held as a draft until
it has a variation, and lacks none that was tried.  Those are noted before they are sent, so no kill hides a refusal.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Sequence
from typing import Any

from crdtsync.hub.connector import Notes
from crdtsync.hub.connectors.shop_catalogue import OBJECT, folded
from crdtsync.hub.connectors.woocommerce import product_values
from crdtsync.hub.connectors.woocommerce.api import Api, Refused, path_of
from crdtsync.hub.connectors.woocommerce.catalogue.attributes import (
    Attributes,
    merged_values,
    options_of,
    without_unused,
)
from crdtsync.hub.connectors.woocommerce.catalogue.changes import Change
from crdtsync.hub.connectors.woocommerce.catalogue.marks import Mark, mark_of
from crdtsync.hub.connectors.woocommerce.events import Item, key_of
from crdtsync.hub.connectors.woocommerce.reader import QUERIES
from crdtsync.hub.connectors.woocommerce.texts import stored_sku, to_html
from crdtsync.hub.connectors.woocommerce.writer import SKU_IS_LOCKED, look_up, release_sku
from crdtsync.hub.kit.batching import grouped

OPTIONS = ("options", "option")
# The name of a note that lists each refused variation as [SKU, parent's id].  The connector has to remember them,
# because a two-way flow sends no deletion for a row that never reached the shop.
REFUSED = "refused variations"
REFUSED_MAX = 200


class Families:
    """For one batch.  `has_record` takes the SKU of a variation."""

    def __init__(self, api: Api, attributes: Attributes, notes: Notes, has_record: Callable[[str], bool]) -> None:
        self._api, self._attributes, self._notes, self._has_record = api, attributes, notes, has_record
        # By the id of each parent that the batch has touched, its variations as they were before they lost options.
        self._touched: dict[int, list[Item]] = defaultdict(list)

    def touch(self, parent_id: int, *former: Item) -> None:
        self._touched[parent_id] += former

    # -- before the variations are written

    def place(self, changes: Sequence[Change]) -> None:
        """Give each variation its parent and its options, and each parent the options of its variations."""
        new: dict[str, list[Change]] = defaultdict(list)
        families: dict[int, list[Change]] = defaultdict(list)
        for change in (each for each in changes if each.kind == "variation" and OBJECT in each.write.data):
            if change.present is None and change.wanted.parent:
                new[stored_sku(change.wanted.parent).casefold()].append(change)
            elif change.present is not None:
                self.touch(change.present.ref[0])
                if change.values.keys() & {*OPTIONS} and _form(change.wanted.options) != _form(options_of(change.item)):
                    families[change.present.ref[0]].append(change)
        retaxed = [each for each in changes if each.kind == "variation" and each.present and _is_retaxed(each)]
        for number, group in grouped(retaxed, lambda change: change.item["parent_id"]).items():
            if parent := self._api.by_id("products", [number], QUERIES["products"]).get(number):
                self._share_tax_status(parent, group)
        parents = self._api.by_id("products", list(families), QUERIES["products"])
        found = look_up(self._api, [group[0].wanted.parent or "" for group in new.values()], by_slug=True)
        for key, group in new.items():
            try:
                parent = self._parent(group[0].wanted.parent or "", found.get(key, []))
            except ValueError as error:
                for change in group:
                    change.fail(str(error))
                    change.is_curable = key in found
            else:
                parents[parent["id"]] = parent
                families[parent["id"]] += group
                self._share_tax_status(parent, group)
        for number, parent in parents.items():
            self._place_in(parent, families[number])

    def _parent(self, key: str, found: list[Item], *, may_release: bool = True) -> Item:
        if reason := product_values.unusable_sku(key):
            raise ValueError(reason)
        if [item["type"] for item in found] == ["variable"]:
            return found[0]
        if found:
            items = " and ".join(f"the {item['type']} product {item['id']}" for item in found)
            raise ValueError(f"Its parent {key!r} must be one variable product, but WooCommerce has {items}.")
        fields = {"sku": key, "name": to_html(key), "type": "variable", "status": "draft"}
        try:
            return dict(self._api.call("POST", "products", body=fields | _meta(Mark(is_unclaimed=True))))
        except Refused as error:
            if error.code != SKU_IS_LOCKED:
                raise ValueError(f"Its parent {key!r} cannot be created. {error.rejection().reason}") from None
        trashed = look_up(self._api, [key], "trash").get(stored_sku(key).casefold(), [])
        if may_release and [each["type"] for each in trashed] == ["simple"] and release_sku(self._api, trashed[0]):
            return self._parent(key, [], may_release=False)
        reason = "is in the shop's trash. Restore it or delete it permanently, and replay this letter."
        raise ValueError(f"Its parent {key!r} {reason}")

    def _share_tax_status(self, parent: Item, changes: list[Change]) -> None:
        """A variation has its product's, which therefore changes only if all of them want that."""
        wanted = {change: change.fields.pop("tax_status") for change in changes if "tax_status" in change.fields}
        statuses = set(wanted.values())
        is_whole = {change.item.get("id") for change in wanted} >= set(parent["variations"])
        if is_whole and len(statuses) == 1 and parent["tax_status"] not in statuses:
            self._update(parent, parent["attributes"], mark_of(parent), tax_status=statuses.pop())
        for change in (each for each, status in wanted.items() if status != parent["tax_status"]):
            change.fields.pop("tax_class", None)
            reason = f"WooCommerce taxes either all variations of {key_of(parent)!r} or none."
            change.fail(f"{reason} Change them in one transaction, or use a tax class with a rate of 0.", "tax_class")

    def _place_in(self, parent: Item, changes: list[Change]) -> None:
        entries, mark = parent["attributes"], mark_of(parent)
        moving = {change.item.get("id") for change in changes}
        others = (each for each in self._variations(parent) if each["id"] not in moving)
        owners = {_form(options_of(each)): each["sku"] or each["id"] for each in others}
        for change in changes:
            sku, options = change.write.key_data["sku"], change.wanted.options
            if change.is_new and parent["status"] != "publish" and sku not in mark.awaited:
                mark.awaited.append(sku)
            if change.is_new and change.faults:
                continue
            try:
                _check_options(options, owners.get(_form(options)))
                entries, change.fields["attributes"] = self._attributes.with_options(entries, options)
            except ValueError as error:
                change.fail(str(error), *OPTIONS)
                continue
            owners[_form(options)] = sku
            if change.is_new:
                change.fields["parent_id"] = parent["id"]
            else:
                self.touch(parent["id"], change.item)
        self.touch(parent["id"])
        if reason := self._update(parent, entries, mark):
            for change in changes:
                change.fields.pop("attributes", None)
                change.fail(f"Its parent cannot be given its options. {reason}", *OPTIONS)
        for change in (each for each in changes if "attributes" in each.fields):
            if faults := merged_values({name: [value] for name, value in change.wanted.options.items()}, parent):
                del change.fields["attributes"]
                change.fail(" ".join(faults), *OPTIONS)

    # -- afterwards

    def finish(self) -> None:
        """Publish the parents that are complete now, and take away the options that no variation has any more."""
        noted = self._notes.get(REFUSED) or []
        ids = self._touched.keys() | {number for sku, number in noted if not self._has_record(sku)}
        refused = [[sku, number] for sku, number in noted if number not in ids]
        for number, parent in self._api.by_id("products", sorted(ids), QUERIES["products"]).items():
            mark, entries, fields = mark_of(parent), parent["attributes"], {}
            if former := self._touched[number]:
                entries = without_unused(entries, former, self._variations(parent))
            awaited = [sku for sku in mark.awaited if self._has_record(sku)]
            made = {sku for sku, items in look_up(self._api, awaited).items() if items[0]["attributes"]}
            mark.awaited = [sku for sku in awaited if stored_sku(sku).casefold() not in made]
            refused += [[sku, number] for sku in mark.awaited]
            if mark.is_held and parent["variations"] and not (mark.awaited or mark.needs_review):
                mark.is_held, mark.is_empty, fields = False, False, {"status": "publish"}
            self._update(parent, entries, mark, **fields)
        if refused != noted:
            self._notes.put(REFUSED, refused[-REFUSED_MAX:] or None)

    def _variations(self, parent: Item) -> list[Item]:
        return list(self._api.all(path_of("products", parent["id"]), {})) if parent["variations"] else []

    def _update(self, parent: Item, attributes: list[Item], mark: Mark, **fields: Any) -> str:
        """Write the parent, and give it what the shop has stored.  Returns why the shop has refused it, or ""."""
        if attributes != parent["attributes"]:
            fields["attributes"] = attributes
        if not mark.is_in(parent):
            fields |= _meta(mark)
        try:
            if fields:
                parent.update(self._api.call("PUT", f"products/{parent['id']:d}", body=fields))
        except Refused as error:
            return error.rejection().reason
        return ""


def held_back(api: Api) -> list[str]:
    """A sentence about each draft that waits for a record."""
    sentences = []
    for item in api.all("products", QUERIES["products"] | {"type": "variable", "status": "draft"}):
        mark, key = mark_of(item), key_of(item)
        if mark.is_unclaimed:
            sentences.append(f"{key!r} is a draft, since its variations name it but there is no such parent yet.")
        elif mark.is_held and not mark.needs_review:
            lacking = f"the variations {', '.join(mark.awaited[:5])}" if mark.awaited else "a variation"
            sentences.append(f"{key!r} stays a draft until it has {lacking}.")
    return sentences


def _is_retaxed(change: Change) -> bool:
    return change.fields.get("tax_status") not in (None, change.item.get("tax_status"))


def _meta(mark: Mark) -> Item:
    return {"meta_data": [mark.entry()]}


def _form(options: dict[str, str]) -> frozenset[tuple[str, ...]]:
    return frozenset(map(folded, options.items()))


def _check_options(options: dict[str, str], owner: str | int | None) -> None:
    """The shop would take both, and then sell one variation in place of another."""
    if not options:
        raise ValueError("A variation needs options, such as 'Size: M'.")
    if owner is not None:
        raise ValueError(f"The variation {owner!r} has the same options. Change those of one, and replay this letter.")
