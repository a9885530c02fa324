"""Gives a changed record a new version, which flows deliver, and its entries in the change log.

A record is merged once for a page, and gets one version.  But each of the page's events and movements has an entry of
its own, so that an undo can tell a bad change from the good one just before it.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Container, Sequence
from typing import Any, NamedTuple

from crdtsync.hub.kit.equality import equal
from crdtsync.hub.records.merged import next_version
from crdtsync.hub.records.record import Record, Source
from crdtsync.hub.spec import STORE
from crdtsync.hub.stages.merge.ledgers import LevelChange
from crdtsync.hub.store.links.edit import EXISTS, UNKNOWN
from crdtsync.hub.store.logs.change_log import Change, ChangeKind

Values = dict[str, Any]


class Earlier(NamedTuple):
    """A record before a merge."""

    values: Values
    overwritable: Container[str]  # if the merge deleted it: the fields that the page's events would have changed


def publish(record: Record, earlier: Earlier | None, levels: Sequence[LevelChange] = ()) -> list[Change]:
    """`earlier` is None if the record did not exist.  Returns its changes, in order."""
    merged, cause = record.merged, record.cause
    merged.version = next_version(merged.version, record.clock.time())
    merged.time = cause.time or record.clock.time()
    merged.correlation = cause.correlation or record.clock.unique_id()[5:]
    record.merged_changed = True
    changes = _changes(record, earlier, levels)
    if changes and cause.transactions:
        named = {(change.system, change.transaction) for change in changes}
        changes[-1].other_transactions = [each for each in cause.transactions if each not in named]
    return changes


def _changes(record: Record, earlier: Earlier | None, levels: Sequence[LevelChange]) -> list[Change]:
    merged = record.merged
    if merged.erased:
        return [_change(record, "erase", _source(record, EXISTS), None, None)]
    if earlier is None:
        return _creation(record)
    if not merged.exists:
        return _deletion(record, earlier)
    changes = _updates(record, earlier.values, {level.movement.field for level in levels})
    for level in levels:
        name = level.movement.field
        changes.append(_change(record, "update", level.source, {name: level.old}, {name: level.new}))
        changes[-1].movement = level.movement
    return changes


def withdrawal(record: Record) -> Change:
    """The change by which a record that was just published has been withdrawn or restored."""
    source = record.cause.source if record.cause.system else _source(record, EXISTS)
    return _change(record, "withdraw" if record.merged.withdrawn else "restore", source, {}, {})


def _creation(record: Record) -> list[Change]:
    final, events, source = record.merged.values, record.cause.events, _source(record, EXISTS)
    stepwise = _stepwise_fields(record) if source.system == record.cause.system else set()
    if not stepwise:
        return [_change(record, "create", source, {}, dict(final))]
    values = {name: value for name, value in final.items() if name not in stepwise}
    values |= {name: value for name, value in events[0].values.items() if name in stepwise}
    return [_change(record, "create", events[0].source, {}, dict(values)), *_replay(record, values, stepwise)]


def _deletion(record: Record, earlier: Earlier) -> list[Change]:
    values = dict(earlier.values)
    updates = _replay(record, values, earlier.overwritable)
    return [*updates, _change(record, "delete", _source(record, EXISTS), values, {})]


def _updates(record: Record, before: Values, moved: set[str]) -> list[Change]:
    """Return the updates of all fields except the ledgers that have `moved`."""
    after, stepwise = record.merged.values, _stepwise_fields(record) - moved
    by_system: dict[str, list[str]] = defaultdict(list)
    for name in before | after:
        if not (equal(before.get(name, UNKNOWN), after.get(name, UNKNOWN)) or name in stepwise or name in moved):
            by_system[_source(record, name).system].append(name)
    return _replay(record, dict(before), stepwise) + [
        _change(record, "update", _source(record, names[0]), _part(before, names), _part(after, names))
        for names in by_system.values()
    ]


def _stepwise_fields(record: Record) -> set[str]:
    """If the page has several events for the record: the fields that have ended with the value of their last edit."""
    merged, cause = record.merged, record.cause
    if len(cause.events) < 2:
        return set()
    return {
        name
        for name, value in cause.events[-1].values.items()
        if equal(merged.values.get(name, UNKNOWN), value) and _source(record, name).system == cause.system
    }


def _replay(record: Record, values: Values, names: Container[str]) -> list[Change]:
    """A change for each event that has edited one of these fields.  `values` follow the events."""
    changes = []
    for event in record.cause.events if names else ():
        new = {name: value for name, value in event.values.items() if name != EXISTS and name in names}
        new = {name: value for name, value in new.items() if not equal(values.get(name, UNKNOWN), value)}
        if new:
            changes.append(_change(record, "update", event.source, _part(values, list(new)), new))
            values |= new
    return changes


def _change(record: Record, kind: ChangeKind, source: Source, old: Values | None, new: Values | None) -> Change:
    merged = record.merged
    when, correlation = source.time or merged.time, source.correlation or merged.correlation
    return Change(record.key, merged.version, kind, when, source.system, source.transaction, correlation, old, new)


def _source(record: Record, name: str) -> Source:
    """Return the source of the value that a field has now."""
    cause, winner = record.cause, record.merged.winners.get(name)
    system = STORE if winner is None else winner.system
    return cause.source if name in cause.resolved or system == cause.system else Source(system, 0)


def _part(values: Values, names: list[str]) -> Values:
    return {name: values[name] for name in names if name in values}
