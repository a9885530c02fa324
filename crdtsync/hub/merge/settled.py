"""Merges edits that win without a conflict into a settled record.  `edits/settled.py` finds them."""

from __future__ import annotations

from typing import Any

from crdtsync.hub.links.edit import BLANK, Edit
from crdtsync.hub.logs.change_log import Change, ChangeKind
from crdtsync.hub.pages import Arrival
from crdtsync.hub.records.merged import next_version
from crdtsync.hub.records.record import SettledRecord
from crdtsync.hub.records.settled import Settled, SettledLink
from crdtsync.hub.records.work import EntityWork
from crdtsync.hub.spec import STORE, Field
from crdtsync.hub.tracing.context import extended

Values = dict[str, Any]


def is_plain(field: Field) -> bool:
    """Whether a field with only one edit simply has that edit's value."""
    return field.merge in ("lww", "rank") and field.review_above is None


def wins_uncontested(state: Settled, link: SettledLink, name: str, edit: Edit, *, ranked: bool) -> bool:
    """Whether the author of an edit of a plain field had seen every other system's edit, and none outranks it."""
    for other in state.links:
        rival = other.edits.get(name)
        if other is link or rival is None or rival.time == BLANK:
            continue
        if rival.time > edit.after or (ranked and state.links[state.winners[name]] is not link):
            return False
    return True


def create(records: EntityWork, key: str, values: Values, link: SettledLink, arrival: Arrival, system: str) -> None:
    state = Settled(0, 0, "", True, False, dict(values), [link])
    record = records.settled[key] = SettledRecord(records.entity, key, state, True, dict(values))
    _publish(records, record, "create", {}, values, arrival, system)


def update(
    records: EntityWork, record: SettledRecord, link: SettledLink, edits: dict[str, Edit], arrival: Arrival, system: str
) -> None:
    state, old, new = record.state, Values(), Values()
    index = state.links.index(link)
    for name, edit in edits.items():
        before, value = state.values[name], edit.value
        state.links[state.winners[name]].edits[name].value = before  # only the winning edit is stored without it
        edit.value = None
        link.edits[name], state.winners[name] = edit, index
        link.differs.pop(name, None)
        if value != before:
            state.values[name] = record.updates[name] = new[name] = value
            old[name] = before
            for other in state.links:
                if other is not link and other.name != STORE and name not in other.lacks:
                    other.note_value(name, other.differs.get(name, before), state.values)
    if new:
        _publish(records, record, "update", old, new, arrival, system)


def _publish(
    records: EntityWork,
    record: SettledRecord,
    kind: ChangeKind,
    old: Values,
    new: Values,
    arrival: Arrival,
    system: str,
) -> None:
    state, origin = record.state, arrival.origin
    state.version = next_version(state.version)
    state.time = origin.received if origin.baseline else arrival.time
    state.correlation = arrival.correlation
    if arrival.trace or state.traces:
        state.traces = extended(state.traces, state.version, [arrival.trace]) if arrival.trace else []
    transaction = arrival.event.transaction
    records.changes.append(
        Change(record.key, state.version, kind, state.time, system, transaction, state.correlation, old, new)
    )
