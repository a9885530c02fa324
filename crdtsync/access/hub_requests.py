"""Recognizes the hub's actions in a batch of writes, for the audit log.

The hub's command line acts by writing to the hub's keys; see hub/operations and hub/queues.py.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

import msgspec

from crdtsync.access.actions import HUB_PREFIX, is_hub_state
from crdtsync.errors import CrdtsyncError
from crdtsync.rows import values

if TYPE_CHECKING:
    from crdtsync.handles.base import Operation

COPY = "-copy"  # ends the id of a dead letter's copy, which exists while the letter is moved to its queue
QUEUED = (  # the field that identifies a queue entry, the action, and the field with its target
    ("resolve", "hub.resolve", "resolve"),
    ("erase", "hub.forget", "entity"),  # not the record's key, which may be personal data itself
    ("backfill", "hub.backfill", "backfill"),
)


def hub_requests(bucket: str, operations: Iterable[Operation]) -> list[tuple[str, str]]:
    """Return the (action, target) of each operation that is a known request to the hub."""
    found = [
        _request(place.name, argument if verb.name == "lwwregister.set" else None)
        for verb, place, argument in operations
        if is_hub_state(bucket, place.name)
    ]
    replayed = {("hub.drop", each[1]) for each in found if each and each[0] == "hub.replay"}
    return [each for each in found if each and each not in replayed]


def _request(key: str, payload: bytes | None) -> tuple[str, str] | None:
    kind, _, name = key.removeprefix(HUB_PREFIX).partition("/")
    if kind == "paused":
        return "hub.pause" if payload else "hub.resume", name
    if kind == "backfills":
        return "hub.backfill", name
    if kind == "undos" and payload:
        return "hub.undo", name
    if kind == "verify":
        return "hub.verify", name
    if kind == "reload" and payload:
        return "hub.reload", ""
    if (kind, name) == ("inventory", "retired"):
        return "hub.remove", ""
    if kind == "invited" and payload and _entry(payload).get("invitation"):
        return "hub.invite", name.removeprefix("sites/")
    if kind == "dead" and payload:
        return "hub.replay", name.removesuffix(COPY)
    if kind == "dead" and not name.endswith(COPY):
        return "hub.drop", name
    entry = _entry(payload) if kind == "queues" and payload else {}
    for field, action, target in QUEUED:
        if field in entry:
            return action, str(entry.get(target))
    return None


def _entry(payload: bytes) -> dict[str, Any]:
    try:
        return msgspec.msgpack.decode(values.load(payload), type=dict[str, Any])
    except (CrdtsyncError, ValueError, TypeError, RecursionError):
        return {}
