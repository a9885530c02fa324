"""Turns writes into versions with periods of validity.  Nothing here calls a system.

A record's latest row has the version of the last write that has taken effect, from the same commit as the data.  That
is its position: an earlier write is a repeat, and so is one that changes nothing.
"""

from __future__ import annotations

from collections.abc import Iterable
from datetime import UTC, datetime, timedelta
from typing import Any

from crdtsync.hub.connector import Write
from crdtsync.hub.connectors.delta.columns import CURRENT, DELETED, OWN, VALID_FROM, VALID_TO, VERSION

Row = dict[str, Any]

TICK = timedelta(microseconds=1)  # the shortest period.  The clocks of two sources can disagree
TOO_LATE = "The table has a later version of this record. Drop the dead letter."


class Versions:
    """Holds the latest row of one record, if it has one, and the rows that writes add."""

    def __init__(self, latest: Row | None, now: float) -> None:
        self.rows = [latest] if latest else []
        self.has_changed = False
        self._now = now

    def apply(self, write: Write, row: Row | None) -> str:
        """`row` has the values of a write that is no deletion.  Returns why it is refused, or ""."""
        last = self.rows[-1] if self.rows else None
        is_repair = write.forced and (write.transition is None or write.transition.kind == "snapshot")
        if last is not None and write.version < last[VERSION] and not is_repair:
            return TOO_LATE if write.forced else ""
        began = datetime.fromtimestamp(write.time if write.time > 0 else self._now, UTC)
        version = max(write.version, last[VERSION]) if last else write.version
        if last is not None and last[CURRENT]:
            differing = list(_differing(last, row or {}))
            if row is not None and not differing:
                return ""
            if row is not None and is_repair and began <= last[VALID_FROM] and all(last[n] is None for n in differing):
                self._change(last, {name: row[name] for name in differing})  # new columns, which make no new version
                return ""
            began = max(began, last[VALID_FROM] + TICK)
            self._change(last, {VALID_TO: began, CURRENT: False})
            last |= {DELETED: True, VERSION: version} if row is None else {}
        elif last is not None:
            began = max(began, last[VALID_TO])
        if row is not None:
            self.rows.append(row)
            self._change(row, {VALID_FROM: began, VALID_TO: None, CURRENT: True, DELETED: False, VERSION: version})
        return ""

    def _change(self, row: Row, values: Row) -> None:
        row |= values
        self.has_changed = True


def _differing(old: Row, new: Row) -> Iterable[str]:
    """NaN is the one value that differs from itself."""
    pairs = ((name, old[name], value) for name, value in new.items() if name not in OWN)
    return (name for name, one, other in pairs if one != other and (one == one or other == other))
