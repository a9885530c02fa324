"""The keys that a record's row has had, where the hub has read a change of key but could not rename the record.

The new record looks like any other, so a saga needs these to run only once for the row.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from crdtsync.hub.store import state

FORMER_KEYS = state.ROOT + "former-keys/"  # + entity/digest of the present key: [keys, time]
KEYS_MAX = 100  # of one record

Get = Callable[[str], Any]


def former_keys(get: Get, entity: str, key: str) -> list[str]:
    """Return the latest first.  `get` reads a row."""
    row = get(_row(entity, key))
    return list(row[0]) if row else []


def row_after_change(get: Get, entity: str, old_key: str, key: str, time: float) -> dict[str, Any]:
    return {_row(entity, key): [[old_key, *former_keys(get, entity, old_key)][:KEYS_MAX], time]}


def _row(entity: str, key: str) -> str:
    return f"{FORMER_KEYS}{entity}/{state.digest(key)}"
