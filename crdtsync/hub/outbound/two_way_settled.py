"""Plans and confirms a two-way flow's writes of settled records, without expanding them.

It takes creations of whole records and updates of edited fields, if the system stores the values unchanged.  It leaves
anything else to `two_way.py`.  tests/hub/test_settled.py checks that both give the same results.
"""

from __future__ import annotations

import math
from collections.abc import Sequence

from crdtsync.hub import state
from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Result
from crdtsync.hub.links.edit import EXISTS, NEVER, Snapshot
from crdtsync.hub.links.intent import Intent
from crdtsync.hub.outbound.items import item_for_intent
from crdtsync.hub.pages import Item
from crdtsync.hub.records.record import SettledRecord
from crdtsync.hub.records.settled import UNDER_WAY, Copy, Pending, Settled, SettledLink
from crdtsync.hub.records.work import EntityWork


class SettledTwoWay:
    def __init__(self, route: Route) -> None:
        self._flow, self._mapper, self._link_name = route.flow, route.mapper, route.flow.link
        self._usable = not (route.flow.dry_run or route.reading.flow.dry_run or route.rules.history)

    # -- plan

    def plan(self, records: EntityWork, keys: Sequence[str], items: list[Item]) -> Sequence[str]:
        """Add the writes of settled records to `items`.  Returns the keys that it leaves."""
        if not self._usable:
            return keys
        left, batch_id = [], state.unique_id()
        for number, key in enumerate(keys):
            record = records.settled_record(key)
            if record is None or not self._plan_record(record, f"{batch_id}{number:x}", items):
                left.append(key)
        return left

    def _plan_record(self, record: SettledRecord, id: str, items: list[Item]) -> bool:
        """Returns False, and has changed nothing, if the record has to be expanded."""
        link = record.state.link(self._link_name)
        if link is None or link.copy is Copy.SENT:
            return not self._flow.creates or self._plan_creation(record, link, id, items)
        names = [name for name in link.outdated(record.state.values) if self._mapper.sends(name)]
        return not names or self._plan_update(record, link, names, id, items)

    def _plan_creation(self, record: SettledRecord, link: SettledLink | None, id: str, items: list[Item]) -> bool:
        settled = record.state
        values = self._mapper.select(settled.values)
        if len(values) != len(settled.values):
            return False
        times = {name: settled.time_of(name) for name in values}
        values[EXISTS], times[EXISTS] = True, settled.created
        item = item_for_intent(self._mapper, record.key, settled, Intent(id, values, times, {}, -math.inf), None)
        if item is not None:
            items.append(item)
            if link is None:
                settled.links.append(SettledLink(self._link_name, -math.inf, 0, copy=Copy.SENT))
                record.changed = True
        return True

    def _plan_update(
        self, record: SettledRecord, link: SettledLink, names: list[str], id: str, items: list[Item]
    ) -> bool:
        settled = record.state
        if not _are_edited(settled, link, names):
            return False
        values = {name: settled.values[name] for name in names}
        times = {name: settled.time_of(name) for name in names}
        known = {name: link.differs.get(name, settled.values[name]) for name in names}
        intent = Intent(id, values, times, known, link.version)
        item = item_for_intent(self._mapper, record.key, settled, intent, link.ref)
        if item is not None:
            items.append(item)
            for name in names:
                if name not in link.seen:  # its echo can come before the response
                    link.seen[name], record.changed = NEVER, True
        return True

    # -- confirm

    def confirm(self, records: EntityWork, item: Item, result: Result, after: Snapshot | None, when: float) -> bool:
        """Note a result.  Returns False, and has changed nothing, if the record has to be expanded."""
        intent, event = item.intent, result.event
        if not self._usable or result.status != "ok" or intent is None or (event is not None and event.aliases):
            return False
        if after is not None and not (after[EXISTS] and intent.values.items() <= after.items()):
            return False
        record = records.settled_record(item.write.key)
        link = None if record is None else record.state.link(self._link_name)
        if record is None or link is None:
            return False
        if EXISTS in intent.values:
            confirmed = intent.creates and _confirm_creation(record.state, link, item)
        else:
            confirmed = _confirm_update(record.state, link, intent)
        if confirmed:
            link.synced, record.changed = when, True
            if event is not None and event.ref is not None:
                link.ref = event.ref
        return confirmed


def _are_edited(settled: Settled, link: SettledLink, names: Sequence[str] | Snapshot) -> bool:
    """Whether the link has its own state of these fields."""
    return all(name in settled.winners and name not in link.lacks for name in names)


def _confirm_creation(settled: Settled, link: SettledLink, item: Item) -> bool:
    if settled.version != item.write.version:
        return False
    if link.copy is Copy.SENT:
        link.copy = Copy.ANSWERED
    elif link.copy is Copy.ECHOED:
        settled.finish_copy(link)
    else:
        return False
    return True


def _confirm_update(settled: Settled, link: SettledLink, intent: Intent) -> bool:
    if link.copy in UNDER_WAY or not _are_edited(settled, link, intent.values):
        return False
    echoed = link.version != intent.since
    for name, value in intent.values.items():
        has_value = link.differs.get(name, settled.values[name]) == value
        if name not in link.seen or has_value != echoed or (echoed and name in link.pending):
            return False
    for name, value in intent.values.items():
        if echoed:
            link.seen[name] = intent.times[name]
        else:
            link.pending[name] = Pending(value, intent.times[name])
    return True
