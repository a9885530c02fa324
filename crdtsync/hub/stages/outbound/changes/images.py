"""Rebuilds the whole record before and after each change, of which the log has only the changed fields.

Just before a change, a field had the old value of the next change that names it.  If none does, it has that value
still.  So a *lookahead* reads the log from the flow's position to its end, and notes the first old value of each field.
The rest comes from the record's row, which is read before the lookahead moves on: whatever has changed the row is then
in what the lookahead reads.

Its memory is bounded.  It follows only the records of the next `KEYS_MAX` keys or `BYTES_MAX` of the log, and starts
again when the flow comes to another.  A backlog below those sizes is read twice in all.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import Any, NamedTuple

import zstandard
from msgspec import Struct

from crdtsync.hub.records.merged import is_parking_key, parking_key
from crdtsync.hub.records.stored import read_merged, read_published
from crdtsync.hub.store import state
from crdtsync.hub.store.logs.change_log import Change, ChangeLog
from crdtsync.hub.store.logs.cursors import Cursor, UnreadPage
from crdtsync.hub.store.state import State

KEYS_MAX = 100_000
BYTES_MAX = 32 << 20
ABSENT: Any = object()  # the value of a field that a record lacks

Values = dict[str, Any]


class Images(NamedTuple):
    """A record around a change.  None: there is no record under the key, or its values were erased."""

    before: Values | None
    after: Values | None
    is_whole: bool = True


class _Trace(Struct, gc=False):
    """What the lookahead knows of the record that has a key at the flow's position."""

    known: Values
    unread: int = 0  # changes under the key, up to where the lookahead is
    version: int = 0  # of the record's last change among those
    is_whole: bool = False  # `known` has all fields, so the row is not needed
    is_displaced: bool = False  # another record has taken the key, and this one has none yet


class Lookahead:
    def __init__(self, store: State, log: ChangeLog, entity: str) -> None:
        self._rows, self._log, self._entity = store.rows, log, entity
        self._cursor: Cursor | None = None  # how far it has read
        self._traces: dict[str, _Trace] = {}
        self._size = 0
        self._is_full = False  # it has passed over changes, so it can take up no further key

    def reset(self) -> None:
        self._cursor, self._traces, self._size, self._is_full = None, {}, 0, False

    def images(self, changes: Sequence[Change], cursor: Cursor, go_on: Callable[[], None]) -> list[Images]:
        """Return the images of the changes that follow the cursor, which is where the last call has ended.

        `go_on` is called between pages.  If it raises, the call can be repeated.  Raises PageMissing.
        """
        keys = {change.key for change in changes}
        rows = self._present([change.key for change in changes if change.kind in ("update", "withdraw", "restore")])
        self._advance((), go_on)
        if not keys <= self._traces.keys():
            self.reset()
            self._cursor = cursor.within(self._log.ends(self._entity))
            self._advance(keys, go_on)
        if moving := [key for key in rows if self._is_moving(key, rows[key])]:
            parked = self._present([parking_key(key, self._traces[key].version) for key in moving])
            rows |= {key: parked[parking_key(key, self._traces[key].version)] for key in moving}
            self._advance((), go_on)  # one that has left its parking key meanwhile is whole after this
        images = [self._pass(change, rows.get(change.key)) for change in changes]
        if not (self._traces or self._is_full):
            self._size = 0
        return images

    def _present(self, keys: list[str]) -> dict[str, Values | None]:
        """The values that the records have now, also if they are withdrawn or parked."""
        keys, found = list(dict.fromkeys(keys)), dict[str, Values | None]()
        for key, row in zip(keys, self._rows.packed(state.merged_prefix(self._entity), keys), strict=True):
            record = read_published(row)
            is_there = record.exists or (row is not None and (is_parking_key(key) or read_merged(row).exists))
            found[key] = record.values if is_there else None
        return found

    def _is_moving(self, key: str, row: Values | None) -> bool:
        """Whether the record has left its key without a change in the log, as in the middle of a swap."""
        trace = self._traces[key]
        return not trace.is_whole and (trace.is_displaced or row is None)

    # -- looking ahead

    def _advance(self, wanted: Collection[str], go_on: Callable[[], None]) -> None:
        """Read to the end of the log.  The `wanted` keys are taken up whatever the limits."""
        if self._cursor is None:
            return
        traces, ends = self._traces, self._log.ends(self._entity)
        for unread in self._cursor.pages(self._log, ends):
            for change in changes_to_send(unread)[unread.start :]:
                trace = traces.get(change.key)
                if trace is None and (not self._is_full or change.key in wanted):
                    trace = traces[change.key] = _Trace({})
                if trace is not None:
                    _note(trace, change)
                if change.kind == "rename" and (left := traces.get(change.other_key)) is not None:
                    _note_departure(left, change)
            self._cursor.advance(unread)
            self._size += zstandard.frame_content_size(unread.page.compressed)
            self._is_full = self._is_full or self._size > BYTES_MAX or len(traces) >= KEYS_MAX
            go_on()

    # -- moving the position

    def _pass(self, change: Change, row: Values | None) -> Images:
        trace = self._traces[change.key]
        trace.unread -= 1
        if not trace.unread:
            del self._traces[change.key]
        if change.old is None or change.new is None:
            return Images(None, None)
        if change.kind in ("create", "rename"):
            after = change.new if change.kind == "create" else change.values
            trace.known, trace.is_whole = dict(after or {}), True
            return Images(None, after)
        if change.kind in ("delete", "vacate"):
            return Images(change.old if change.kind == "delete" else change.values, None)
        record = trace.known if trace.is_whole or row is None else row | trace.known
        before = _without_absent(record | dict.fromkeys(change.new, ABSENT) | change.old)
        changed = dict.fromkeys(change.old, ABSENT) | change.new
        trace.known |= changed
        return Images(before, _without_absent(before | changed), trace.is_whole or row is not None)


def changes_to_send(unread: UnreadPage) -> list[Change]:
    """A rename is sent as a deletion and then a creation.  So its `vacate` gets the record too, and goes first."""
    changes = unread.page.changes()
    for index, change in enumerate(changes):
        if change.kind == "vacate" and index and (rename := changes[index - 1]).kind == "rename":
            change.values = rename.values
            changes[index - 1 : index + 1] = change, rename
    return changes


def _note(trace: _Trace, change: Change) -> None:
    """Take in a change under the trace's key."""
    trace.unread += 1
    if trace.is_whole or trace.is_displaced:
        return
    if change.kind in ("create", "rename"):
        trace.is_displaced = bool(trace.version)
        trace.is_whole = not trace.version  # there is no earlier change to rebuild
    elif change.kind in ("delete", "vacate", "erase"):
        _complete(trace, change.values or change.old)
    else:
        trace.version = change.version
        for name, value in (change.old or {}).items():
            trace.known.setdefault(name, value)
        for name in change.new or ():
            trace.known.setdefault(name, ABSENT)


def _note_departure(trace: _Trace, rename: Change) -> None:
    """A record that was parked comes to its new key without a `vacate`.  The trace may be of its successor."""
    if not trace.is_whole and trace.version <= rename.other_version:
        _complete(trace, rename.values)


def _complete(trace: _Trace, last_values: Values | None) -> None:
    trace.known, trace.is_whole = (last_values or {}) | trace.known, True


def _without_absent(values: Values) -> Values:
    return {name: value for name, value in values.items() if value is not ABSENT}
