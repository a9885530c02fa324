"""Writes products and variations to WooCommerce."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import replace
from decimal import Decimal, InvalidOperation
from typing import Any

from crdtsync.hub.connector import Event, Result, Unavailable, Write
from crdtsync.hub.connectors.woocommerce import reader
from crdtsync.hub.connectors.woocommerce.api import PAGE, Api, Refused, is_gone
from crdtsync.hub.connectors.woocommerce.events import NUMBERS_AS_TEXT, Item, deletion, translate
from crdtsync.hub.spec import Flow
from crdtsync.hub.spelling import plain_form

TEXT = (*NUMBERS_AS_TEXT, "name", "description", "short_description")
SKUS_PER_LOOKUP = 40  # keeps the URL short


class Writer:
    """One batch.  `two_way` says that the hub also reads these products, so that the shop's edits count."""

    def __init__(self, api: Api, flow: Flow, *, two_way: bool) -> None:
        self.api, self.flow, self.two_way = api, flow, two_way
        self.results: dict[str, Result] = {}

    def write(self, writes: Sequence[Write]) -> list[Result]:
        refs = self._look_up([write.key_data["sku"] for write in writes if write.ref is None])
        placed = [replace(w, ref=refs.get(w.key_data["sku"].casefold())) if w.ref is None else w for w in writes]
        lacking = self._compare([write for write in placed if write.ref and not write.deleted])
        placed = [lacking.get(write.key, write) for write in placed]
        groups = defaultdict(list)
        for write in placed:
            if write.key in self.results:
                continue
            if write.ref is None and (write.deleted or not self.flow.creates):
                self.results[write.key] = Result()
            elif write.deleted:
                self.results[write.key] = self._delete(write)
            else:
                groups[write.ref[0] if write.ref else 0].append(write)
        self._send(groups)
        # A one-way flow does not hear of deletions in the shop, so its references can be out of date.
        if lost := [w for w in writes if w.ref and not self.two_way and self.results[w.key].status == "stale"]:
            again = Writer(self.api, self.flow, two_way=False).write(
                [replace(w, ref=None, changed=w.data) for w in lost]
            )
            self.results |= {write.key: result for write, result in zip(lost, again, strict=True)}
        return [self.results[write.key] for write in writes]

    def rename(self, writes: Sequence[Write]) -> list[Result]:
        """The shop itself refuses a SKU that another product has."""
        refs = self._look_up([_old_sku(write) for write in writes if write.ref is None])
        placed = [replace(w, ref=w.ref or refs.get(_old_sku(w).casefold()), changed=w.key_data) for w in writes]
        found, groups = [write for write in placed if write.ref], defaultdict(list)
        for write, event in zip(found, reader.fetch(self.api, "products", [w.ref for w in found]), strict=True):
            if event.data.get("sku") == _old_sku(write):
                groups[write.ref[0]].append(write)
            elif plain_form(event.data.get("sku") or "") == plain_form(write.key_data["sku"]):
                self.results[write.key] = Result(event=event)
        self._send(groups)
        return [self.results.get(write.key) or Result() for write in writes]

    def _send(self, groups: dict[int, list[Write]]) -> None:
        """`groups` are by the id of the parent, or under 0."""
        for parent_id, group in groups.items():
            for start in range(0, len(group), PAGE):
                self._batch(parent_id, group[start : start + PAGE])

    def _look_up(self, skus: list[str]) -> dict[str, list[int]]:
        """References by SKU, which the shop compares without regard to case."""
        plain = [sku for sku in skus if "," not in sku]
        lists = [",".join(plain[start : start + SKUS_PER_LOOKUP]) for start in range(0, len(plain), SKUS_PER_LOOKUP)]
        return {
            item["sku"].casefold(): [item["parent_id"] if item["type"] == "variation" else 0, item["id"]]
            for text in (*lists, *(sku for sku in skus if "," in sku))
            for item in self.api.all("products", {"sku": text})
        }

    def _compare(self, writes: list[Write]) -> dict[str, Write]:
        """The API has no compare-and-set.  Reading first leaves only a moment in which an edit can be overwritten.

        Stock is left out: a product that sells all the time would never be written.  Returns the writes, by key,
        without the texts that the shop has already, so that a repeat does not open that moment again.
        """
        lacking = {}
        writes = [write for write in writes if self.two_way and write.known.keys() & TEXT]
        for write, event in zip(writes, reader.fetch(self.api, "products", [w.ref for w in writes]), strict=True):
            if event.deleted or any(
                not (_same(event.data[name], write.known[name]) or _same(event.data[name], write.changed.get(name)))
                for name in write.known.keys() & TEXT & event.data.keys()
            ):
                self.results[write.key] = Result("stale", "The product has changed in the shop.", event)
            elif changed := {name: value for name, value in write.changed.items() if not _has(event.data, name, value)}:
                lacking[write.key] = replace(write, changed=changed)
            else:
                self.results[write.key] = Result(event=event)
        return lacking

    def _delete(self, write: Write) -> Result:
        """One request each, because a batch would bypass the trash.  Variations have no trash."""
        parent_id, number = write.ref
        query = {"force": "true"} if parent_id or write.erase else {}
        try:
            self.api.call("DELETE", f"{reader.path_of('products', parent_id)}/{number:d}", query)
        except Refused as error:
            if error.status in (400, 501) and not is_gone(error.code):
                return Result("rejected", str(error))
            if not is_gone(error.code):
                raise
        return Result(event=_current(deletion("products", number, parent=parent_id)))

    def _batch(self, parent_id: int, writes: list[Write]) -> None:
        parent = self.api.by_id("products", [parent_id]).get(parent_id) if parent_id else None
        if parent_id and not parent:
            self.results |= {write.key: _gone(write) for write in writes}
            return
        actions = {"create": [w for w in writes if not w.ref], "update": [w for w in writes if w.ref]}
        body = {action: [self._fields(write) for write in group] for action, group in actions.items() if group}
        response = self.api.call("POST", f"{reader.path_of('products', parent_id)}/batch", body=body)
        for action in body:
            items = response.get(action) if isinstance(response, dict) else None
            if not isinstance(items, list) or len(items) != len(actions[action]):
                raise Unavailable("WooCommerce did not report on each item of a batch. Look at the site's error log.")
            for write, item in zip(actions[action], items, strict=True):
                self.results[write.key] = _result(write, item, parent)

    def _fields(self, write: Write) -> Item:
        fields = {**write.changed, "id": write.ref[1]} if write.ref else {**write.data, **write.key_data}
        for name in fields.keys() & TEXT:
            fields[name] = _text(fields[name])
        if isinstance(fields.get("dimensions"), dict):
            fields["dimensions"] = {name: _text(value) for name, value in fields["dimensions"].items()}
        quantity = fields.pop("stock_quantity", None)
        if quantity is not None:
            fields["stock_quantity"] = (
                int(quantity) if isinstance(quantity, Decimal | float) and quantity % 1 == 0 else quantity
            )
            if not write.ref or self.flow.options.manage_stock:
                fields.setdefault("manage_stock", True)
        return fields


def _old_sku(write: Write) -> str:
    return str((write.previous or {})["sku"])


def _result(write: Write, item: Item, parent: Item | None) -> Result:
    if error := item.get("error"):
        if write.ref and is_gone(error.get("code", "")):
            return _gone(write)
        temporary = (error.get("data") or {}).get("status", 400) >= 500
        return Result("retry" if temporary else "rejected", f"{error.get('message')} ({error.get('code')})")
    event = _current(translate("products", item, parent))
    if event.deleted:
        return Result("stale", "The product is in the shop's trash.", event)
    if write.changed.get("stock_quantity") is not None and "stock_quantity" not in event.data:
        reason = (
            "WooCommerce ignored the stock level, because this product does not manage its own stock. Other fields "
            "were written. Enable stock management for it, or set manage_stock = true in the flow."
        )
        return Result("rejected", reason, event)
    return Result(event=event)


def _gone(write: Write) -> Result:
    event = _current(deletion("products", write.ref[1], parent=write.ref[0]))
    return Result("stale", "The product was deleted in the shop.", event)


def _current(event: Event) -> Event:
    event.current = True
    return event


def _text(value: Any) -> str:
    return "" if value is None else format(value, "f") if isinstance(value, Decimal) else str(value)


def _has(item: Item, name: str, value: Any) -> bool:
    if name not in TEXT or name not in item:
        return False
    return _same(item[name], value) if name in NUMBERS_AS_TEXT else item[name] == _text(value)


def _same(one: Any, other: Any) -> bool:
    one, other = _text(one), _text(other)
    try:
        return one == other or Decimal(one) == Decimal(other)
    except InvalidOperation:
        return False
