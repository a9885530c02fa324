"""Connects a two-way flow to the compiled routines that plan and confirm the writes of a settled record.

The routines, in native/hub_settled_writes.pxi, take the ordinary cases without expanding the record.  They give the
same results as `two_way.py`, which takes whatever they leave.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from xxhash import xxh3_64_hexdigest

from crdtsync.hub._native import SettledWriter, has_key_data
from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Event, Result
from crdtsync.hub.kit.spelling import EMPTY_KEY
from crdtsync.hub.mapping.large import LargeRecord
from crdtsync.hub.mapping.pages import Invalid, Item
from crdtsync.hub.records.settled import Settled
from crdtsync.hub.records.stored import read_published
from crdtsync.hub.records.work import EntityWork
from crdtsync.hub.stages.outbound.items import compiled_builder, item_for_intent
from crdtsync.hub.store.links.edit import EXISTS
from crdtsync.hub.store.links.intent import Creations, Intent


class SettledWrites:
    """What the routines need to know of a flow."""

    intent_type = Intent

    def __init__(self, route: Route) -> None:
        flow, reader = route.flow, route.reading.flow
        self.link, self.creates = flow.link, flow.creates
        self.counters = frozenset(name for name, policy in route.rules.policies.items() if policy == "sum")
        self.sends = route.mapper.sends
        self._route, self._is_dry_run = route, flow.dry_run or reader.dry_run
        # What is written and what is read have the same shape.
        self._is_symmetric = reader is flow and not (flow.transform or flow.transform_out)

    def writer(self, records: EntityWork) -> SettledWriter | None:
        if records.settled is None or self._is_dry_run:
            return None
        return SettledWriter(records.settled, self, compiled_builder(self._route.mapper))

    def item_for(self, key: str, row: bytes, intent: Intent, ref: Any) -> Item | None:
        """For a flow that has no compiled builder."""
        return item_for_intent(self._route.mapper, key, read_published(row), intent, ref)

    def plan(self, records: EntityWork, keys: Sequence[str], creations: Creations, items: list[Item]) -> Sequence[str]:
        """Add the writes of settled records to `items`.  Returns the keys that it leaves."""
        if (writer := self.writer(records)) is None or EMPTY_KEY in keys:  # which only the mapper can spell
            return keys
        return writer.plan(keys, creations, xxh3_64_hexdigest, items)

    def confirm(
        self, records: EntityWork, items: list[Item], results: list[Result], creations: Creations | None, now: float
    ) -> Sequence[int]:
        """Note the results of settled records.  Returns the indexes of the items that it leaves, and loads those.

        `creations` are those of the flow's last plan.
        """
        writer = None if self._route.mapper.stamped_fields else self.writer(records)
        left: Sequence[int] = range(len(items))
        if writer is not None and creations is not None and creations.shared:
            left = writer.confirm_shared(items, results, creations, now)
            items, results = [items[index] for index in left], [results[index] for index in left]
        records.load([item.write.key for item in items])
        if writer is None:
            return left
        for item in [item for item in items if item.renamed_to]:
            records.record(item.write.key)  # which keeps the compiled routine from that key's record
        return [left[index] for index in writer.confirm(items, results, self._is_symmetric, now)]

    def kept_its_key(self, item: Item, event: Event) -> bool:
        """Whether the returned record certainly has the key as it was written.  It decodes nothing else."""
        return self._is_symmetric and has_key_data(event, item.write.key_data)

    def is_stored_unchanged(self, item: Item, event: Event) -> bool:
        """Whether the record that the system has returned has an item's values, and not its own form of them."""
        try:
            values = self._route.reading.read(event.data)
        except Invalid:
            return False
        if values is None or isinstance(values, LargeRecord):
            return False
        return item.values.items() <= self._route.mapper.fields.comparable(item.write.key, values).items()


def own_intent(item: Item) -> Intent:
    """The intent of an item's write alone, even if it shares one with its batch."""
    assert item.intent is not None
    if not isinstance(item.intent, Creations):
        return item.intent
    planned = Settled.unpack(item.intent.rows[item.write.key])
    times = {name: planned.time_of(name) for name in planned.values} | {EXISTS: planned.created}
    return Intent(item.write.id, planned.values | {EXISTS: True}, times, {}, item.intent.since)
