"""Follows the changes of shipments, orders, lines and products, and notes what their present state would not show."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from crdtsync.hub.commerce.actions.line_index import LineIndex
from crdtsync.hub.commerce.families import families_of
from crdtsync.hub.commerce.orders.found_lines import FoundLines
from crdtsync.hub.commerce.shops import is_action, is_shop
from crdtsync.hub.config.routes import Route
from crdtsync.hub.mapping.pages import Invalid
from crdtsync.hub.records.work import EntityWork, Work
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.store import state
from crdtsync.hub.store.logs import queues
from crdtsync.hub.store.logs.change_log import Change

Values = dict[str, Any]


class Follower:
    """A `RecordFollower`."""

    def __init__(self, config: HubConfig, routes: Mapping[str, Route]) -> None:
        self._indexes = [(flow, LineIndex(config, flow)) for flow in config.flows if flow.lines]
        self._conditional = [routes[flow.name] for flow in config.flows if flow.where and is_action(config, flow)]
        self._found_lines = FoundLines(config, routes)
        self._families = families_of(config, routes)
        self._shops = {name for name in config.systems if is_shop(config, name)}
        self.entities = {flow.lines for flow, _ in self._indexes} | {each.flow.entity for each in self._conditional}

    def note(self, work: Work) -> None:
        self._note_lines(work)
        self._found_lines.note(work)
        for families in self._families:
            families.review(work)
        for route in self._conditional:
            if (records := work.entities.get(route.flow.entity)) is not None:
                self._note_passing(route, records)

    def _note_passing(self, route: Route, records: EntityWork) -> None:
        """Mark the records that an edit has taken out of a flow's `where`."""
        later: dict[str, Values] = {}
        for change in reversed(records.changes):
            if isinstance(change, Change) and change.kind == "update" and change.old is not None:
                record = records.record(change.key)
                after = later.get(change.key, record.merged.values)
                before = later[change.key] = after | dict.fromkeys(change.new or ()) | change.old
                if change.system not in self._shops and _matches(route, before) and not _matches(route, after):
                    record.rows[state.PASSED + state.digest(route.flow.name, change.key)] = True

    def _note_lines(self, work: Work) -> None:
        """Keep the index of shipments' lines, and make a shipment due when one of its lines has changed."""
        for flow, index in self._indexes:
            if (lines := work.entities.get(index.entity)) is None:
                continue
            due = set[str | None]()
            for change in lines.changes:
                record = lines.record(change.key)
                shipment = index.shipment_of(record.key, record.merged.values)
                if shipment is not None:
                    record.rows[index.row(shipment, record.key)] = True
                earlier = change.old if isinstance(change, Change) else None
                due |= {shipment, index.shipment_of(record.key, earlier or {})}
            if keys := sorted(filter(None, due)):
                queues.put(work.state, queues.outbox(flow.name), {"keys": keys}, len(keys))


def _matches(route: Route, values: Values) -> bool:
    try:
        return route.mapper.matches(route.mapper.fields.unseal(values))
    except (Invalid, ValueError):  # the planner reports that
        return False
