"""Reads a shipment's lines in the shape of `Write.data`."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from crdtsync.hub.commerce import shops
from crdtsync.hub.commerce.actions.line_index import LineIndex
from crdtsync.hub.commerce.orders.shop_ids import shop_id
from crdtsync.hub.config.ids import path_of
from crdtsync.hub.kit import expressions
from crdtsync.hub.mapping.fields import Fields
from crdtsync.hub.mapping.pages import Invalid, chunks
from crdtsync.hub.records.merged import Published
from crdtsync.hub.records.stored import read_published
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.stages.inbound.quarantine import letter_prefix
from crdtsync.hub.store import state
from crdtsync.hub.store.logs import queues
from crdtsync.hub.store.state import State


class Lines:
    def __init__(self, config: HubConfig, store: State, flow: Flow, fields: Fields) -> None:
        """`fields` are those of the lines."""
        self._store, self._flow, self._index = store, flow, LineIndex(config, flow)
        self._prefix, self._fields = state.merged_prefix(flow.lines), fields
        name, sources = shops.line_reference(config, flow), shops.sources_of(config, flow)
        paths = [(source, path_of(config, source, name)) for source in sources if source.entity == flow.lines]
        self._sources = [(source, expressions.getter(path)) for source, path in paths if path]
        ordered = config.entities[flow.lines].foreign_keys.get("line_id", "")
        self._is_local = bool(shops.numbering_flows(config, flow.system, ordered))

    def index_existing(self) -> Iterator[None]:
        """For the lines from before the flow.  Yields between batches."""
        bucket = self._store.bucket
        for items in chunks(bucket.items(self._prefix)):
            with bucket.batch():
                for item in items:
                    key = item.key.removeprefix(self._prefix)
                    if (shipment := self._index.shipment_of(key, read_published(item.value).values)) is not None:
                        self._store.rows.put(self._index.row(shipment, key), True)
            yield

    def records(self, shipment: str) -> dict[str, Published]:
        """By key, all that have ever been its lines."""
        keys = self._index.keys(self._store, shipment)
        return dict(zip(keys, map(read_published, self._store.rows.packed(self._prefix, keys)), strict=True))

    def quarantined(self) -> dict[str, str]:
        """By shipment, the id of the dead letter of a line that the hub has refused, and has not taken since."""
        found: dict[str, str] = {}
        for source, reference in self._sources:
            for _, letter in self._store.rows.items(state.DEAD_LETTERS + letter_prefix(source.system)):
                if letter["flow"] != source.name or not queues.is_kept(self._store, letter["payload"]):
                    continue
                (row,) = self._store.rows.packed(self._prefix, [letter["key"]])
                if read_published(row).version / 1e6 < letter["time"]:
                    events = queues.unseal_events(self._store, letter["payload"], self._fields.cipher)
                    found |= {str(reference(event.data)): letter["id"] for event in events}
        return found

    def shaped(self, shipment: str, records: dict[str, Published], letter: str) -> list[dict[str, Any]]:
        """Without those that the shop's order never had, such as a gift that the ERP added.  Raises Invalid.

        `letter` is from `quarantined`.
        """
        if letter:
            raise Invalid(f"A line is in quarantine as dead letter {letter}. Correct it, and the shipment is sent.")
        rows = [
            self._index.fields(key, self._fields.unseal(record.values))
            for key, record in records.items()
            if record.exists and self._index.shipment_of(key, record.values) == shipment
        ]
        if not rows:
            raise Invalid(
                f"The shipment has no {self._flow.lines}. It is sent once it has. If an application commits them "
                "one by one, give the flow a `where` that holds a shipment back until it is complete."
            )
        lines = [line for row in rows if (line := self._line(row)) is not None]
        if not lines:
            raise Invalid(
                "None of its lines is from the shop's order. If they replace lines of that order, ship it in the shop. "
                "Then drop this letter."
            )
        return lines

    def _line(self, row: dict[str, Any]) -> dict[str, Any] | None:
        if row.get("line_id") is None:
            return {"sku": row.get("sku"), "quantity": row.get("quantity")}
        id = shop_id(self._flow.system, row["line_id"]) if self._is_local else str(row["line_id"])
        return None if id is None else {"line_id": id, "quantity": row.get("quantity")}
