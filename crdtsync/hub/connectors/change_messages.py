"""The bodies of messages that stand for one change: the hub's own form, and Debezium's envelope."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any

from crdtsync.hub.connector import Event, Transition, Write
from crdtsync.hub.kit.jsontext import with_key
from crdtsync.hub.spec import Flow
from crdtsync.version import __version__

DEBEZIUM_OPERATIONS = {"create": "c", "update": "u", "delete": "d", "snapshot": "r"}


def operation(write: Write, transition: Transition) -> str:
    return "erase" if write.erase else transition.kind


def body(write: Write, transition: Transition) -> dict[str, Any]:
    return {
        "op": operation(write, transition),
        "key": write.key_data,
        "old": None if transition.before is None else with_key(write.key_data, transition.before),
        "new": None if write.deleted else write.record,
        "system": transition.system or None,
        "transaction": transition.transaction or None,
    }


def unwrap(event: Event) -> None:
    """Make an event whose data is such a body one about the record's new state.  Raises ValueError."""
    change = event.data
    if not (isinstance(change, dict) and isinstance(record := change.get("new") or change.get("key"), dict)):
        raise ValueError("The message is marked as a change, but has neither `new` nor `key`")
    event.data, event.deleted = record, change.get("new") is None
    event.transaction = str(change.get("transaction") or "")


def debezium_envelope(flow: Flow, write: Write, transition: Transition) -> dict[str, Any]:
    """As Debezium's JSON converter writes it without schemas.

    The envelope's own time is the record's version, which is when the hub stored the change.  So a repeat is the same.
    """
    change, changed_at = body(write, transition), round(write.time * 1e6)
    source = {
        "version": __version__,
        "connector": "crdtsync",
        "name": flow.name,
        **_times(changed_at),
        "snapshot": "true" if transition.kind == "snapshot" else "false",
        "db": transition.system,
        "table": flow.entity,
        "txId": change["transaction"],
        "id": write.id,
    }
    return {
        "before": write.key_data if write.erase else _in_utc(change["old"]),
        "after": _in_utc(change["new"]),
        "source": source,
        "transaction": None,
        "op": DEBEZIUM_OPERATIONS[transition.kind],
        **_times(write.version),
    }


def _in_utc(row: dict[str, Any] | None) -> dict[str, Any] | None:
    """Debezium writes a time that has a zone in UTC, and Flink's parser fails on any other."""
    if row is None:
        return None
    zoned = {name: value for name, value in row.items() if isinstance(value, datetime) and value.utcoffset()}
    return row | {name: value.astimezone(UTC) for name, value in zoned.items() if 1 < value.year < 9999}  # or overflow


def _times(microseconds: int) -> dict[str, int]:
    return {"ts_ms": microseconds // 1000, "ts_us": microseconds, "ts_ns": microseconds * 1000}
