"""The index from a shipment to its lines.  An entry stays when its line goes, so readers check each line."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any
from urllib.parse import unquote

from crdtsync.hub.commerce import shops
from crdtsync.hub.config.ids import column_of
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State


class LineIndex:
    def __init__(self, config: HubConfig, flow: Flow) -> None:
        """`flow` has `lines`."""
        self.entity, self._reference = flow.lines, shops.line_reference(config, flow)
        sources = [each for each in shops.sources_of(config, flow) if each.entity == flow.lines]
        self._key_columns = [column_of(path) for path in sources[0].key_paths] if sources else []

    def fields(self, key: str, values: Mapping[str, Any]) -> dict[str, Any]:
        """A line's values, and the columns of its key."""
        parts = [key] if len(self._key_columns) == 1 else [unquote(part) for part in key.split("/")]
        return dict(zip(self._key_columns, parts, strict=False)) | dict(values)

    def shipment_of(self, key: str, values: Mapping[str, Any]) -> str | None:
        shipment = self.fields(key, values).get(self._reference)
        return None if shipment is None else str(shipment)

    def row(self, shipment: str, key: str = "") -> str:
        return f"{state.LINES}{state.digest(self.entity, self._reference, shipment)}/{key}"

    def keys(self, store: State, shipment: str) -> list[str]:
        prefix = self.row(shipment)
        return [name.removeprefix(prefix) for name in store.bucket.keys(prefix)]
