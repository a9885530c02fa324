"""Gives a changed record a new version, which flows deliver, and its entries in the change log."""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Container
from typing import Any

from crdtsync.hub import state
from crdtsync.hub.links.edit import EXISTS, UNKNOWN
from crdtsync.hub.logs.change_log import Change, ChangeKind
from crdtsync.hub.records.merged import next_version
from crdtsync.hub.records.record import Record
from crdtsync.hub.spec import STORE

Values = dict[str, Any]


def publish(record: Record, before: Values | None, ledgers: Container[str] = ()) -> list[Change]:
    """`before` are its values before the merge, or None if it did not exist.  Returns a change for each system."""
    merged, cause = record.merged, record.cause
    merged.version = next_version(merged.version)
    merged.time = cause.time or time.time()
    merged.correlation = cause.correlation or _remote_correlation(record) or state.unique_id()[5:]
    record.merged_changed = True
    if merged.erased:
        return [_change(record, "erase", _source(record, EXISTS), None, None)]
    if not merged.exists:
        return [_change(record, "delete", _source(record, EXISTS), before, {})]
    if before is None:
        return [_change(record, "create", _source(record, EXISTS), {}, dict(merged.values))]
    by_system: dict[str, list[str]] = defaultdict(list)
    for name in before | merged.values:
        if before.get(name, UNKNOWN) != merged.values.get(name, UNKNOWN):
            by_system[(cause.system or STORE) if name in ledgers else _source(record, name)].append(name)
    return [
        _change(record, "update", system, _part(before, names), _part(merged.values, names))
        for system, names in by_system.items()
    ]


def _change(record: Record, kind: ChangeKind, system: str, old: Values | None, new: Values | None) -> Change:
    merged = record.merged
    transaction = record.cause.transaction if system == record.cause.system else ""
    return Change(record.key, merged.version, kind, merged.time, system, transaction, merged.correlation, old, new)


def _source(record: Record, name: str) -> str:
    winner = record.merged.winners.get(name)
    return STORE if winner is None else winner.system


def _part(values: Values, names: list[str]) -> Values:
    return {name: values[name] for name in names if name in values}


def _remote_correlation(record: Record) -> str:
    """Of the event behind a change that another node has read."""
    newest = max(record.links.values(), key=lambda link: link.synced, default=None)
    return newest.correlation if newest and record.edited is None and newest.synced > record.merged.time else ""
