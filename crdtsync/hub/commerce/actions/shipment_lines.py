"""Keeps the index of shipments' lines, and makes a shipment due when one of its lines has changed."""

from __future__ import annotations

from crdtsync.hub.commerce.actions.line_index import LineIndex
from crdtsync.hub.logs import queues
from crdtsync.hub.logs.change_log import Change
from crdtsync.hub.records.work import Work
from crdtsync.hub.spec import HubConfig


class ShipmentLines:
    def __init__(self, config: HubConfig) -> None:
        self._indexes = [(flow, LineIndex(config, flow)) for flow in config.flows if flow.lines]
        self.entities = {flow.lines for flow, _ in self._indexes}  # their records must not be settled

    def note(self, work: Work) -> None:
        """Call it between the merge and the commit."""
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
