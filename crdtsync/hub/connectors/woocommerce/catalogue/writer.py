"""Writes a batch of the catalogue.  Each step can be repeated, since it starts from what the shop has."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import replace

from crdtsync.hub.connector import Event, Notes, Result, Write
from crdtsync.hub.connectors.kept_values import KeptValues
from crdtsync.hub.connectors.other_shops import OtherShops, announce_review
from crdtsync.hub.connectors.shop_catalogue import OBJECT, PARENTS, is_catalogue
from crdtsync.hub.connectors.woocommerce.api import PAGE, Api, path_of
from crdtsync.hub.connectors.woocommerce.catalogue.attributes import Attributes, dropped_options, merged_values
from crdtsync.hub.connectors.woocommerce.catalogue.changes import Change, Planner, without_catalogue
from crdtsync.hub.connectors.woocommerce.catalogue.families import Families
from crdtsync.hub.connectors.woocommerce.catalogue.images import FailedUploads
from crdtsync.hub.connectors.woocommerce.catalogue.marks import mark_of
from crdtsync.hub.connectors.woocommerce.catalogue.own_forms import JSON_FIELDS, OwnForms
from crdtsync.hub.connectors.woocommerce.catalogue.view import View
from crdtsync.hub.connectors.woocommerce.product_values import AMOUNTS, STOCK
from crdtsync.hub.connectors.woocommerce.writer import Writer
from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.spec import Flow

IMAGE_ERRORS = ("_image_upload_error", "_invalid_image_id")  # the ends of their codes
PARENT_SECONDS = 2.0  # between two looks whether a parent has got its new key


def writes_catalogue(flow: Flow) -> bool:
    return is_catalogue(flow) or (flow.resource == "products" and not {*JSON_FIELDS}.isdisjoint(flow.map.values()))


class CatalogueWriter:
    """For one batch.  `new_writer` makes a writer of products, and `has_record` takes the SKU of a variation."""

    def __init__(
        self,
        api: Api,
        view: View,
        kept: KeptValues,
        notes: Notes,
        new_writer: Callable[[], Writer],
        has_record: Callable[[str], bool],
        other_shops: OtherShops,
    ) -> None:
        self._other_shops = other_shops
        self._api, self._view, self._kept, self._new_writer = api, view, kept, new_writer
        self._flow, self._writes_parents = kept.flow, kept.flow.resource == PARENTS
        attributes = Attributes(api)
        self._planner = Planner(view, attributes, writes_parents=self._writes_parents, is_two_way=kept.is_two_way)
        self._families = Families(api, attributes, notes, has_record)
        self._failed_uploads, self._own_forms = FailedUploads(notes, kept.flow.entity), OwnForms(kept.flow, notes)
        self._results: dict[str, Result] = {}

    def rename(self, writes: Sequence[Write]) -> list[Result]:
        return self._shown(self._new_writer().rename(writes))

    def write(self, writes: Sequence[Write]) -> list[Result]:
        plain = [write for write in writes if self._has_only_numbers(write)]
        others = [write for write in writes if not self._has_only_numbers(write)]
        present = self._new_writer().present(others)
        self._view.load_for([event for event in present if event])
        changes = []
        for write, event in zip(others, present, strict=True):
            match self._prepared(write, event):
                case Change() as change:
                    changes.append(change)
                    self._note_review(change)
                case Write() as passed_on:
                    plain.append(passed_on)
                case result:
                    self._results[write.key] = result
        self._send([_plain(write) for write in plain])  # a deletion frees its options for another variation
        self._families.place(changes)
        self._apply(changes)
        self._families.finish()
        results = self._shown([self._results[write.key] for write in writes])
        for write, result in () if self._kept.is_two_way else zip(writes, results, strict=True):
            if result.status == "ok" and result.event and not result.event.deleted:
                self._own_forms.note(write, result.event)
        return results

    def _note_review(self, change: Change) -> None:
        key = change.write.key
        if change.is_new and change.kind != "variation" and self._other_shops.needs_review(self._flow, key):
            change.mark.needs_review = True
            announce_review(self._flow.system, key)

    def _has_only_numbers(self, write: Write) -> bool:
        """Prices and levels need no look at the catalogue."""
        is_update = self._kept.is_two_way and bool(write.ref) and not write.deleted
        return is_update and write.changed.keys() <= {*AMOUNTS, STOCK}

    def _prepared(self, write: Write, present: Event | None) -> Change | Write | Result:
        """A write is one that needs no translation."""
        if present is None:
            if write.ref and self._kept.is_two_way:
                return write  # its result says that the product is gone, or no longer the record's
            if write.deleted or not self._flow.creates:
                return Result() if write.deleted else replace(write, ref=None)
            return self._planner.plan(replace(write, ref=None), None)
        if self._writes_parents and present.data["type"] != "variable":
            reason = f"The shop's {present.data['type']} product {present.ref[1]} has this SKU. A parent needs another."
            return Result() if write.deleted else Result("rejected", reason, curable=True)
        if write.deleted:
            if present.ref[0] and is_catalogue(self._flow):
                self._families.touch(present.ref[0], present.data)
            return replace(write, ref=present.ref)
        if write.ref and self._kept.is_two_way and self._planner.is_stale(write, present.data):
            return Result("stale", "The product has changed in the shop.", present)
        return self._planner.plan(self._placed(write, present), present)

    def _placed(self, write: Write, present: Event) -> Write:
        if self._writes_parents:
            self._families.touch(present.ref[1])
        if write.ref or mark_of(present.data).is_unclaimed:
            return replace(write, ref=present.ref)
        changed = self._kept.changes(write, present.ref, self._view.of(self._flow.resource, present).data)
        if present.data["type"] == "variable":  # its variations inherit its values, so a null never erases one
            changed = {name: value for name, value in changed.items() if value is not None}
        return replace(write, ref=present.ref, changed=changed)

    # -- sending

    def _apply(self, changes: list[Change]) -> None:
        """The shop refuses all of an item for one image, so such an item is sent again without its images."""
        for change in (each for each in changes if each.is_new or not self._kept.is_two_way):  # they have all fields
            if reason := self._failed_uploads.reason(change.write, change.uploads()):
                change.fail(reason, "images")
        codes, again = self._send_changes(changes), []
        for change in (each for each in changes if each.images is not None):
            is_refused = codes.get(change.write.key, "").endswith(IMAGE_ERRORS)
            reason = self._results[change.write.key].reason if is_refused else ""
            self._failed_uploads.note(change.write, change.uploads(), reason)
            if is_refused:
                change.fail(reason, "images")
                again.append(change)
        self._send_changes(again)
        for change in changes:
            self._conclude(change, self._results[change.write.key])
        self._note_uploads(changes)

    def _send_changes(self, changes: list[Change]) -> dict[str, str]:
        writes = []
        for change in changes:
            if change.is_new and change.faults:
                self._results[change.write.key] = Result("rejected")
            elif (write := change.for_the_api()).changed or change.present is None:
                writes.append(write)
            else:
                self._results[write.key] = Result(event=change.present)
        return self._send(writes)

    def _send(self, writes: list[Write]) -> dict[str, str]:
        """Returns the codes of the shop's errors, by key."""
        writer = self._new_writer()
        self._results |= dict(zip((write.key for write in writes), writer.write(writes), strict=True))
        return writer.error_codes

    def _conclude(self, change: Change, result: Result) -> None:
        if result.event and not result.event.deleted:
            if change.kind == "parent":
                self._families.touch(result.event.ref[1])
            if change.fields.get("categories") == [] and result.status == "ok":
                self._view.categories.note_default(result.event.data)
            if change.kind == "variation" and "attributes" in change.fields and result.status == "ok":
                change.faults += dropped_options(change.wanted.options, result.event.data)
            elif "attributes" in change.fields and result.status == "ok":
                change.faults += merged_values(change.wanted.attributes, result.event.data)
        if not change.faults or result.status in ("stale", "retry"):
            return
        reasons = [*change.faults, result.reason]
        if change.is_new and result.status != "ok":
            reasons.append("It was not created.")
        elif result.status == "ok":
            reasons.append("Its other values were written." + " It stays a draft." * bool(change.is_published))
        result.status, result.reason = "rejected", " ".join(filter(None, reasons))
        result.curable |= change.is_curable
        if change.may_pass:
            result.status, result.retry_after = "retry", PARENT_SECONDS

    def _note_uploads(self, changes: list[Change]) -> None:
        """Until a mark has the ids of new images, it knows them only by their order, which staff can change."""
        updates = defaultdict(list)
        for event in (self._results[change.write.key].event for change in changes):
            if event and not (event.deleted or event.error) and not (mark := mark_of(event.data)).is_in(event.data):
                updates[event.ref[0]].append({"id": event.ref[1], "meta_data": [mark.entry()]})
        for parent_id, items in updates.items():
            for some in chunks(items, PAGE):
                self._api.call("POST", f"{path_of('products', parent_id)}/batch", body={"update": some})

    def _shown(self, results: list[Result]) -> list[Result]:
        self._view.load_for([result.event for result in results if result.event])
        for result in results:
            result.event = result.event and self._view.of(self._flow.resource, result.event)
        return results


def _plain(write: Write) -> Write:
    if OBJECT not in write.data:
        return write
    data, changed, known = map(without_catalogue, (write.data, write.changed, write.known))
    return replace(write, data=data, changed=changed, known=known)
