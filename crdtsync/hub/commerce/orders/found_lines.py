"""Checks a shop's order lines that the hub first finds in a database, as it does after its own restore.

The hub deletes only the lines that it knows an order to have had.  One that the shop has removed meanwhile would stay.
"""

from __future__ import annotations

from collections.abc import Mapping

from msgspec.structs import replace

from crdtsync.hub.commerce.orders.readers import header_of
from crdtsync.hub.commerce.orders.shop_ids import shop_id
from crdtsync.hub.commerce.orders.states import Document, Listed, decode_document, document_row
from crdtsync.hub.config.routes import Route
from crdtsync.hub.records.work import Work
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.store import state
from crdtsync.hub.store.logs.change_log import Change

FOUND = "found"  # in place of a digest, so that it differs from every state of the line


class FoundLines:
    def __init__(self, config: HubConfig, routes: Mapping[str, Route]) -> None:
        self._lists = [
            (route.flow, field, routes[header.name])
            for route in routes.values()
            if route.traits.has_own_ids and not route.flow.dry_run and (header := header_of(config, route.flow))
            for field, path in route.flow.map.items()
            if path == "parent.order.id"
        ]

    def note(self, work: Work) -> None:
        for flow, field, header in self._lists:
            if (lines := work.entities.get(flow.entity)) is None:
                continue
            for change in lines.changes:
                is_found = isinstance(change, Change) and change.kind == "create" and change.system != flow.system
                order = lines.record(change.key).merged.values.get(field) if is_found else None
                if order and shop_id(flow.system, change.key):
                    _add(work, flow, header, str(order), change.key)


def _add(work: Work, flow: Flow, header: Route, order: str, key: str) -> None:
    """List a line with its order, and have the order read again if it was read before."""
    row = document_row(header.flow, order)
    document = work.cached(row, decode_document) or Document()
    listed = document.lists.get(flow.entity) or Listed()
    lists = document.lists | {flow.entity: Listed(listed.version, listed.digests | {key: FOUND})}
    work.late[row] = replace(document, lists=lists)
    stored = Work(work.state)
    if (ref := stored.link(stored.record(header.flow.entity, order), header.link_prefix).ref) is not None:
        request = f"{state.REREADS}{flow.system}/{state.digest(header.flow.name, ref)}"
        work.late[request] = [header.flow.name, ref, work.clock.unique_id()]
