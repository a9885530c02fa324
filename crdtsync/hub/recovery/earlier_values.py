"""Knows the values that found rows have had, and so which look like a restore's.  That only fills `merge`'s preview."""

from __future__ import annotations

from collections import defaultdict
from functools import cached_property
from typing import Any

from crdtsync.hub.recovery import held_rows
from crdtsync.hub.store.logs.change_log import ChangeLog
from crdtsync.hub.store.state import State

VALUES_MAX = 200_000  # that are remembered.  Further fields have none
RENAMED, CREATED = "(key)", "(creation)"  # in place of a field


class EarlierValues:
    """Reads one entity's change log once, and only if it has to."""

    def __init__(self, store: State, entity: str) -> None:
        self._store, self._entity = store, entity

    def of(self, key: str, name: str) -> list[Any] | None:
        """Return None if another record may have had the key."""
        return None if (key, RENAMED) in self._values else self._values.get((key, name), [])

    def are_complete(self, key: str) -> bool:
        """Return whether the log still goes back to the record's creation."""
        return (key, CREATED) in self._values

    @cached_property
    def _values(self) -> dict[tuple[str, str], list[Any]]:
        values, count = defaultdict[tuple[str, str], list[Any]](list), 0
        for change in ChangeLog(self._store).changes(self._entity):
            marks: dict[str, dict[str, Any]] = {"rename": {RENAMED: change.other_key}, "create": {CREATED: None}}
            old = marks.get(change.kind, change.old)
            if old and self._store.rows.get(held_rows.FOUND + held_rows.id_of(self._entity, change.key)):
                for name, value in old.items():
                    if count < VALUES_MAX or name == RENAMED:
                        values[change.key, name].append(value)
                        count += 1
                    else:  # a part of a field's values would make the others look new
                        values.pop((change.key, name), None)
        return values
