"""Reads the change log from a cursor.  Every follower of the log does it through `Cursor.pages`.

A one-way flow stores its cursor.  One without follows the records' rows instead; see `stages/outbound/backlog.py`.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from itertools import islice
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from crdtsync import ConsumerInfo
from crdtsync.hub.kit import codec
from crdtsync.hub.store import state
from crdtsync.hub.store.logs.change_log import ChangeLog, LogPage, SegmentEnd
from crdtsync.hub.store.state import State

COMMIT_SECONDS = 5  # at most, between the version of a change and its commit

IDLE_SECONDS = 2  # since its last commit, from which a flow may have been without work


class Position(Struct, array_like=True, frozen=True):
    """In one segment, by the numbers of its changes."""

    page: int = 0  # the first change of the page that has the next one
    next: int = 0


Ends = Mapping[str, SegmentEnd]  # by segment, oldest first


class PageMissing(Exception):
    """Retention has removed the next page."""


class UnreadPage(NamedTuple):
    segment: str
    position: Position  # of its first unread change
    page: LogPage

    @property
    def start(self) -> int:
        """Within the page."""
        return self.position.next - self.position.page

    def position_after(self, count: int | None = None) -> Position:
        """After its first `count` changes, or after all."""
        if count is not None and count < self.page.count:
            return Position(self.position.page, self.position.page + count)
        return Position(end := self.position.page + self.page.count, end)


class Cursor(Struct, array_like=True):
    entity: str
    fingerprint: str  # of the flow; a flow that has changed starts again
    positions: dict[str, Position]  # by segment.  Any other segment is unread
    committed: float

    @classmethod
    def at_end(cls, log: ChangeLog, entity: str, now: float) -> Cursor:
        """Return a cursor that has read all that the log has now."""
        return cls(entity, "", {name: Position(end.count, end.count) for name, end in log.ends(entity).items()}, now)

    def position(self, segment: str) -> Position:
        return self.positions.get(segment) or Position()

    def unread(self, segment: str, end: SegmentEnd) -> int:
        return max(end.count - self.position(segment).next, 0)

    def backlog(self, ends: Ends) -> int:
        return sum(self.unread(segment, end) for segment, end in ends.items())

    def within(self, ends: Ends) -> Cursor:
        """A copy, without the segments that are gone."""
        return replace(self, positions={segment: self.position(segment) for segment in ends})

    def pages(self, log: ChangeLog, ends: Ends) -> Iterator[UnreadPage]:
        """The unread pages in order, one segment after the other.  It does not move.  Raises PageMissing."""
        for segment, end in ends.items():
            position = self.position(segment)
            while position.next < end.count:
                if (page := log.page(self.entity, segment, position.page)) is None:
                    raise PageMissing
                yield (unread := UnreadPage(segment, position, page))
                position = unread.position_after()

    def advance(self, unread: UnreadPage, count: int | None = None) -> None:
        """Move past the first `count` changes of a page, or past all."""
        self.positions[unread.segment] = unread.position_after(count)


class Lag(NamedTuple):
    changes: int
    seconds: float  # for which the flow has had a backlog and made no progress


_decode = codec.decoder(Cursor)


def load(store: State, flow: str, fingerprint: str) -> Cursor | None:
    cursor = store.rows.load(state.CURSORS + flow, _decode)
    return cursor if cursor is not None and cursor.fingerprint == fingerprint else None


def load_all(store: State) -> dict[str, Cursor]:
    """By flow."""
    return {item.key.removeprefix(state.CURSORS): _decode(item.value) for item in store.bucket.items(state.CURSORS)}


def may_lack(store: State, cursor: Cursor, version: int) -> bool:
    """Whether the flow may not have delivered the change that gave a record this version.

    Versions are times, but those of a busy record run ahead of the clock.  So a later page can have a lower one.
    """
    log, last = ChangeLog(store), version / 1e6 + COMMIT_SECONDS
    try:
        for segment, end in log.ends(cursor.entity).items():
            for unread in cursor.pages(log, {segment: end}):
                if any(each.version <= version for each in unread.page.changed_records()):
                    return True
                if unread.page.committed > last:
                    break
        return False
    except PageMissing:
        return True


def delivered_until(store: State, cursor: Cursor) -> int:
    """A version below which the flow has delivered every change.  It is 0 if the log has lost its next page."""
    log, times, versions = ChangeLog(store), [store.clock.time()], []
    try:
        for segment, end in log.ends(cursor.entity).items():
            for unread in islice(cursor.pages(log, {segment: end}), 1):
                times.append(unread.page.committed)  # the versions in later pages are no earlier
                versions += [each.version for each in unread.page.changed_records()[unread.start :]]
    except PageMissing:
        return 0
    return min([int(min(times) * 1e3) * 1000, *versions])  # versions are whole milliseconds


def lag(store: State, cursor: Cursor) -> Lag:
    log, now = ChangeLog(store), store.clock.time()
    ends = log.ends(cursor.entity)
    next_pages = (unread for segment, end in ends.items() for unread in islice(cursor.pages(log, {segment: end}), 1))
    try:
        oldest = min((unread.page.committed for unread in next_pages), default=now)
    except PageMissing:
        oldest = 0
    return Lag(cursor.backlog(ends), max(now - max(oldest, cursor.committed), 0))


def lag_of_consumer(store: State, entity: str, consumer: ConsumerInfo) -> Lag:
    """Return the lag of a flow without a cursor.

    Such a flow commits nothing while it has no work, so the time counts from the entity's first change after its last
    commit.  To a restored office, a site's earlier position is `expired`, so only the log says whether it has work.
    """
    now, since_commit = store.clock.time(), consumer.committed_seconds_ago
    if not consumer.lag or since_commit <= IDLE_SECONDS:
        return Lag(consumer.lag, since_commit if consumer.lag else 0)
    log = ChangeLog(store)
    if consumer.state == "expired" and log.is_quiet_since(entity, now - since_commit):
        return Lag(0, 0)
    first = log.first_commit_after(entity, now - since_commit)
    return Lag(consumer.lag, since_commit if first is None else max(now - first, 0))
