"""Finds the edits of a settled record without expanding it.

It takes complete snapshots that arrive in order: a new record, an echo of the hub's write, and edits that win without a
conflict.  For anything else it returns None and has changed nothing, and `records.py` takes over.
tests/hub/test_settled.py checks that both give the same results.
"""

from __future__ import annotations

from typing import Any

from crdtsync.hub.config.routes import Route
from crdtsync.hub.links.edit import IGNORED, NEVER, Edit, first_time, next_edit
from crdtsync.hub.mapping.validation import Validator
from crdtsync.hub.merge import settled as merge
from crdtsync.hub.pages import Arrival, Invalid, Outcome, Reading
from crdtsync.hub.records.record import SettledRecord
from crdtsync.hub.records.settled import UNDER_WAY, Copy, Settled, SettledLink
from crdtsync.hub.records.work import EntityWork, Work
from crdtsync.hub.tracing import context

Values = dict[str, Any]


class SettledReader:
    """Reads the settled records of one flow."""

    def __init__(self, route: Route, validator: Validator) -> None:
        flow = route.flow
        self._entity, self._system, self._link_name = flow.entity, flow.system, flow.link
        self._fields, self._validator = route.mapper.fields, validator
        self._two_way = route.two_way
        self._usable = not (flow.dry_run or route.rules.history)
        self._ranked = {name for name, field in flow.fields.items() if field.merge == "rank"}
        # The fields whose change takes more than noting an edit and publishing its value.
        self._special = {name for name, field in flow.fields.items() if not merge.is_plain(field)}
        self._special |= {name for name, policy in route.rules.policies.items() if policy == IGNORED}

    def take(self, work: Work, reading: Reading) -> Outcome | None:
        key, arrival = reading.key, reading.arrival
        if not self._usable or key is None or not reading.values or reading.old_key or arrival.event.aliases:
            return None
        records, values = work.entity(self._entity), self._fields.seal(key, reading.values)
        if arrival.trace and context.sampled(arrival.trace) and (self._two_way or len(records.layout.links) > 1):
            return None  # its trace shows the merge as a span
        record = records.settled_record(key)
        if record is None:
            may_create = records.may_create_settled(key) and self._is_valid(work, {}, reading.values)
            return self._create(records, key, values, arrival) if may_create else None
        link = record.state.link(self._link_name)
        if link is None or arrival.version < link.version:
            return None
        if arrival.event.own and (link.copy is not Copy.NONE or link.seen):
            return self._take_echo(record, link, values, arrival)
        if self._validator.needed and not self._is_valid(work, link.differs | record.state.values, reading.values):
            return None
        return self._take_edits(records, record, link, values, arrival)

    def _is_valid(self, work: Work, present: Values, values: Values) -> bool:
        try:
            if self._validator.needed:
                self._validator.check(self._fields.unseal(present) | values, values, work.exists)
        except (Invalid, ValueError):
            return False
        return True

    def _create(self, records: EntityWork, key: str, values: Values, arrival: Arrival) -> Outcome | None:
        if not self._special.isdisjoint(values) or records.map_of(key):
            return None
        created = first_time(True, arrival.time, baseline=arrival.origin.baseline)
        link = SettledLink(self._link_name, arrival.version, arrival.origin.received, arrival.event.ref, created)
        merge.create(records, key, values, link, arrival, self._system)
        return "applied"

    def _take_edits(
        self, records: EntityWork, record: SettledRecord, link: SettledLink, values: Values, arrival: Arrival
    ) -> Outcome | None:
        state = record.state
        known = link.known(state.values)
        if link.pending or link.copy in UNDER_WAY or values.keys() != known.keys():
            return None
        changed = [name for name, value in values.items() if known[name] != value]
        if not changed:
            if arrival.version != link.version:
                _note_arrival(record, link, arrival)
            return "unchanged"
        if not self._may_edit(records, record, changed):
            return None
        edits: dict[str, Edit] = {}
        for name in changed:
            state.make_explicit(name)
            previous, seen = link.edits.get(name), link.seen.get(name, NEVER)
            edits[name] = next_edit(None, previous, known[name], values[name], arrival.time, seen)
            if not merge.wins_uncontested(state, link, name, edits[name], ranked=name in self._ranked):
                return None
        _note_arrival(record, link, arrival)
        merge.update(records, record, link, edits, arrival, self._system)
        return "applied"

    def _may_edit(self, records: EntityWork, record: SettledRecord, names: list[str]) -> bool:
        state = record.state
        for name in names:
            if name in self._special or name not in state.values:
                return False
        for link in state.links:
            if link.copy in UNDER_WAY:
                return False
        # Where the map differs from the record, a service has edited it.  One with updates was compared on this page.
        return bool(record.updates) or records.map_of(record.key) == state.values

    def _take_echo(self, record: SettledRecord, link: SettledLink, values: Values, arrival: Arrival) -> Outcome | None:
        if link.copy in UNDER_WAY:
            taken = _take_echo_of_creation(record.state, link, values)
        else:
            taken = _take_echo_of_update(record.state, link, values, arrival)
        if not taken:
            return None
        _note_arrival(record, link, arrival)
        return "unchanged"


def _take_echo_of_creation(state: Settled, link: SettledLink, values: Values) -> bool:
    if link.copy is Copy.ECHOED or values != state.values:
        return False
    if link.copy is Copy.ANSWERED:
        state.finish_copy(link)
    else:
        link.copy = Copy.ECHOED
    return True


def _take_echo_of_update(state: Settled, link: SettledLink, values: Values, arrival: Arrival) -> bool:
    known = link.known(state.values)
    if values.keys() != known.keys() or arrival.version == link.version:
        return False
    changed = {name: value for name, value in values.items() if known[name] != value}
    for name in changed:
        if not state.has_written(link, name):  # the system has computed it, which is an edit
            return False
    for name, pending in link.pending.items():
        if name not in changed or changed[name] != pending.value:
            return False
    for name, value in changed.items():
        link.note_value(name, value, state.values)
    for name, pending in link.pending.items():
        link.seen[name] = pending.time
    link.pending.clear()
    return True


def _note_arrival(record: SettledRecord, link: SettledLink, arrival: Arrival) -> None:
    link.version, link.synced, record.changed = arrival.version, arrival.origin.received, True
    if arrival.event.ref is not None:
        link.ref = arrival.event.ref
