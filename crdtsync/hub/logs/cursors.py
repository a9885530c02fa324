"""How far each one-way flow has delivered the change log.

A flow without a cursor follows the records' rows through the store's change feed; see `outbound/backlog.py`.
"""

from __future__ import annotations

from typing import NamedTuple

from msgspec import Struct

from crdtsync.hub.logs.change_log import ChangeLog, SegmentEnd
from crdtsync.hub.store import codec, state
from crdtsync.hub.store.state import State


class Position(Struct, array_like=True, frozen=True):
    """In one segment, by the numbers of its changes."""

    page: int = 0  # the first change of the page that has the next one
    next: int = 0


class Cursor(Struct, array_like=True):
    entity: str
    fingerprint: str  # of the flow; a flow that has changed starts again
    positions: dict[str, Position]  # by segment.  Any other segment is unread
    committed: float

    def position(self, segment: str) -> Position:
        return self.positions.get(segment) or Position()

    def unread(self, segment: str, end: SegmentEnd) -> int:
        return max(end.count - self.position(segment).next, 0)


class Lag(NamedTuple):
    changes: int
    seconds: float  # for which the flow has had a backlog and made no progress


_decode = codec.decoder(Cursor)


def load(store: State, flow: str, fingerprint: str) -> Cursor | None:
    (packed,) = store.rows.packed(state.CURSORS, [flow])
    cursor = None if packed is None else _decode(packed)
    return cursor if cursor is not None and cursor.fingerprint == fingerprint else None


def load_all(store: State) -> dict[str, Cursor]:
    """By flow."""
    return {item.key.removeprefix(state.CURSORS): _decode(item.value) for item in store.bucket.items(state.CURSORS)}


def may_lack(store: State, cursor: Cursor, version: int) -> bool:
    """Whether the flow may not have delivered the change that gave a record this version.  Versions are times."""
    log = ChangeLog(store)
    for segment, end in log.ends(cursor.entity).items():
        if cursor.unread(segment, end):
            page = log.page(cursor.entity, segment, cursor.position(segment).page)
            if page is None or min(each.version for each in page.changed_records()) <= version:
                return True
    return False


def lag(store: State, cursor: Cursor) -> Lag:
    log, changes, oldest = ChangeLog(store), 0, store.clock.time()
    for segment, end in log.ends(cursor.entity).items():
        if unread := cursor.unread(segment, end):
            page = log.page(cursor.entity, segment, cursor.position(segment).page)
            changes, oldest = changes + unread, min(oldest, page.committed if page else 0)
    return Lag(changes, max(store.clock.time() - max(oldest, cursor.committed), 0) if changes else 0)
