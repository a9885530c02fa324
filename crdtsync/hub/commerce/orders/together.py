"""Keeps a document's record and its elements together where transactions do not: in a first copy or a large backlog."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence

from crdtsync.hub.commerce.orders.readers import header_of, readers_of
from crdtsync.hub.commerce.orders.states import decode_document, document_row
from crdtsync.hub.commerce.shops import customer_entities
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.store.state import State


class WholeDocuments:
    """Its keys and results are entities."""

    def __init__(self, config: HubConfig, store: State) -> None:
        self._rows = store.rows
        self._headers: dict[str, list[Flow]] = defaultdict(list)
        self._parts: dict[str, set[str]] = defaultdict(set)
        for flow in config.flows:
            if header_of(config, flow) is flow and not flow.dry_run:
                self._headers[flow.entity].append(flow)
                parts = {other.entity for other in readers_of(config, flow) if other.each}
                self._parts[flow.entity] |= parts - customer_entities(config)

    def parts_of(self, entity: str) -> set[str]:
        return self._parts.get(entity, set())

    def elements(self, entity: str, keys: Sequence[str]) -> dict[str, list[str]]:
        """The keys of the elements that the documents with these keys have now."""
        found: dict[str, list[str]] = defaultdict(list)
        for flow in self._headers.get(entity, ()) if keys else ():
            for row in filter(None, self._rows.packed("", [document_row(flow, key) for key in keys])):
                for name, listed in decode_document(row).lists.items():
                    found[name] += listed.digests
        return found
