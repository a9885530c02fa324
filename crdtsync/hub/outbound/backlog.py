"""Which records a flow has yet to deliver.  Its position is stored, and advances only past what was delivered.

A one-way flow reads the change log.  It follows the records' rows through the store's change feed instead while the log
cannot serve it: for its first copy, after it has fallen behind the log, and while the cluster is at format 1.

A two-way flow always follows the rows, those of its links too.  It writes differences, and one can arise without a
change of the record, as when the system's edit has lost.  The keys of settled records are handed to it in memory
instead; see `commit/followers.py`.
"""

from __future__ import annotations

import logging
import threading
from collections import deque
from typing import NamedTuple

from crdtsync.hub.commerce.stock.accounts import accounts_prefix
from crdtsync.hub.commit.followers import FlowFollower
from crdtsync.hub.config.routes import Route, consumer_name
from crdtsync.hub.core.pipeline import Pipeline
from crdtsync.hub.logs import cursors
from crdtsync.hub.logs.change_log import ChangedRecord, SegmentEnd, ends_prefix
from crdtsync.hub.logs.cursors import Cursor, Position
from crdtsync.hub.records.stored import read_version
from crdtsync.hub.store import compiled, state
from crdtsync.hub.store.state import State

log = logging.getLogger("crdtsync.hub")

QUIET_SECONDS = 0.15  # for which a two-way flow relies on being told of commits
HANDED_MAX = 50_000  # keys that wait in memory for a two-way flow; beyond that it reads the feed
SKIPPED_MAX = 20_000  # changes that one batch passes over because their records have changed again
AWAITED_MAX = 100_000  # records of which a flow remembers that it has passed over them


class Due(NamedTuple):
    keys: list[str]
    more: bool  # further records are waiting


def has_position(store: State, route: Route) -> bool:
    """Whether the flow, as it is now, has run before."""
    if cursors.load(store, route.flow.name, route.fingerprint) is not None:
        return True
    return consumer_name(route) in (info.name for info in store.node.consumers(bucket=store.name, count=False))


class Backlog:
    """Of one flow.  Only the flow's own thread uses it."""

    def __init__(self, pipeline: Pipeline, route: Route, on_commit: threading.Event | None = None) -> None:
        """`on_commit` is set after each unit of work on this node that may give a two-way flow something to do."""
        self._pipeline, self._route = pipeline, route
        cursor = None if route.two_way else cursors.load(pipeline.state, route.flow.name, route.fingerprint)
        self._reader: RowReader | LogReader
        self._reader = RowReader(pipeline, route, on_commit) if cursor is None else LogReader(pipeline, route, cursor)
        self._caught_up_at: dict[str, SegmentEnd] | None = None  # the log's ends when the rows' last batch was read

    def next(self, timeout: float) -> Due | None:
        """The next batch, or None if there is none within `timeout` seconds.  Call `commit` before the next call."""
        due = self.take(timeout)
        if due is not None and not due.keys and self._caught_up_at is not None:
            self.commit()
            return self.next(timeout)
        return due

    def take(self, timeout: float) -> Due | None:
        """`next`, which may be called again before `commit` while there is `more`.  A batch may be empty."""
        if isinstance(self._reader, LogReader):
            try:
                return self._reader.next(timeout)
            except FellBehind:
                self._start_again()
        if self._route.two_way or self._pipeline.layouts.standing.format < 2:
            return self._reader.next(timeout)
        return self._catch_up()

    def is_quiet(self) -> bool:
        """Whether it has just found nothing more, and knows that nothing has come since."""
        return isinstance(self._reader, RowReader) and self._reader.is_quiet()

    def _catch_up(self) -> Due:
        """Read rows until a batch is full or none are left.  In that case the log takes over after the batch."""
        keys: dict[str, None] = {}
        while len(keys) < self._route.flow.batch_size:
            ends = self._pipeline.change_log.ends(self._route.flow.entity)
            if (due := self._reader.next(0)) is None:
                self._caught_up_at = ends
                return Due(list(keys), more=False)
            keys |= dict.fromkeys(due.keys)
        return Due(list(keys), more=True)

    def commit(self) -> None:
        """The last batch is delivered."""
        self._reader.commit()
        if self._caught_up_at is not None:
            self._switch_to_log(self._caught_up_at)
            self._caught_up_at = None

    def close(self) -> None:
        self._reader.close()

    def _switch_to_log(self, ends: dict[str, SegmentEnd]) -> None:
        store, route = self._pipeline.state, self._route
        positions = {segment: Position(end.count, end.count) for segment, end in ends.items()}
        cursor = Cursor(route.flow.entity, route.fingerprint, positions, self._pipeline.clock.time())
        store.rows.put(state.CURSORS + route.flow.name, cursor)
        self._reader.close()
        store.node.delete_consumer(consumer_name(route), bucket=store.name)
        self._reader = LogReader(self._pipeline, route, cursor)

    def _start_again(self) -> None:
        store, route = self._pipeline.state, self._route
        log.warning(
            "%s has fallen behind the change log, so all its records and deletions are sent again. To avoid that, "
            "raise `changes` or `changes_bytes_max` in [hub.retention].",
            route.flow.name,
        )
        self._reader.close()
        store.node.delete_consumer(consumer_name(route), bucket=store.name)  # one may be left from a crash
        store.rows.delete(state.CURSORS + route.flow.name)
        self._reader = RowReader(self._pipeline, route)


class RowReader:
    """A consumer of the store's change feed.  A new one starts with all rows."""

    def __init__(self, pipeline: Pipeline, route: Route, on_commit: threading.Event | None = None) -> None:
        flow, store = route.flow, pipeline.state
        self._pipeline, self._flow, self._two_way, name = pipeline, flow, route.two_way, consumer_name(route)
        self._prefixes = [state.merged_prefix(flow.entity), *([route.link_prefix] if route.two_way else [])]
        self._prefixes += [accounts_prefix(flow.entity, route.link_prefix)] if route.offers else []
        prefix = state.entity_prefix(flow.entity) if route.two_way else state.merged_prefix(flow.entity)
        consumer = store.node.consumer(name, prefix, bucket=store.name, values=False, batch_size=flow.batch_size)
        self._follower = FlowFollower(consumer, flow.entity, flow.link, 0 if flow.rate else HANDED_MAX)
        self._follower.on_commit = on_commit
        self._read_at = 0.0
        self._keys: deque[str] = deque()  # that are due before the consumer's position
        self._more = False  # the consumer's last batch was full
        self._was_idle = False  # it stood only for ignored batches, with nothing to write
        if route.two_way:
            pipeline.committer.flow_followers[flow.entity][flow.name] = self._follower

    def next(self, timeout: float) -> Due | None:
        if not self._keys and not self._read(timeout):
            return None
        keys = [self._keys.popleft() for _ in range(min(len(self._keys), self._flow.batch_size))]
        return Due(keys, self._more or bool(self._keys or self._follower.handed))

    def is_quiet(self) -> bool:
        is_local = self._two_way and self._pipeline.layouts[self._follower.entity].settles
        has_news = self._more or self._keys or self._follower.handed or self._follower.committed.is_set()
        return is_local and not has_news and self._pipeline.clock.monotonic() < self._read_at + QUIET_SECONDS

    def _read(self, timeout: float) -> bool:
        """Take a batch of the consumer, then the keys that were handed over in place of the batches that it ignores."""
        follower = self._follower
        is_local = self._two_way and self._pipeline.layouts[follower.entity].settles
        if is_local and self._was_idle:  # else it would pass and commit each batch that only concerns other flows
            follower.committed.wait(timeout)
            timeout = 0
        follower.committed.clear()
        self._read_at = self._pipeline.clock.monotonic()
        batch = follower.consumer.next(timeout=0 if is_local else timeout)
        if batch is None and is_local and follower.committed.wait(timeout):  # an ignored batch wakes no consumer
            batch = follower.consumer.next(timeout=0)
        if batch is None:
            return False
        names = [change.key for change in batch]
        keys = [name[len(prefix) :] for prefix in self._prefixes for name in names if name.startswith(prefix)]
        keys += [follower.handed.popleft() for _ in range(len(follower.handed))]
        self._keys.extend(dict.fromkeys(keys))
        self._more = len(batch) >= self._flow.batch_size
        self._was_idle = not len(batch) and not keys
        return True

    def commit(self) -> None:
        if not self._keys:
            self._follower.consumer.commit()

    def close(self) -> None:
        self._pipeline.committer.flow_followers[self._flow.entity].pop(self._flow.name, None)
        self._follower.consumer.close()


class FellBehind(Exception):
    """Retention has removed a page of the change log that the flow had not delivered."""


class _OpenPage(NamedTuple):
    segment: str
    first: int  # the number of its first change
    end: int  # and of the change after its last
    unread: list[ChangedRecord]


class LogReader:
    """Reads the change log from a cursor."""

    def __init__(self, pipeline: Pipeline, route: Route, cursor: Cursor) -> None:
        self._store, self._log, self._flow, self._cursor = pipeline.state, pipeline.change_log, route.flow, cursor
        self._watcher = self._store.node.watch(ends_prefix(cursor.entity), bucket=self._store.name, values=False)
        self._page: _OpenPage | None = None
        self._awaited: dict[str, int] = {}  # by key, the version for whose sake a record's changes are passed over

    def next(self, timeout: float) -> Due | None:
        """Raises FellBehind."""
        ends, deadline = self._log.ends(self._cursor.entity), self._store.clock.monotonic() + timeout
        while not self._unread(ends):
            if self._watcher.next(timeout=max(deadline - self._store.clock.monotonic(), 0)) is None:
                return None
            ends = self._log.ends(self._cursor.entity)
        self._cursor.positions = {segment: self._cursor.position(segment) for segment in ends}
        keys: dict[str, None] = {}
        for _ in range(0, SKIPPED_MAX, self._flow.batch_size):
            changes = self._read(ends, self._flow.batch_size - len(keys))
            keys |= dict.fromkeys(self._latest(changes) if self._unread(ends) else [each.key for each in changes])
            if not self._unread(ends) or len(keys) >= self._flow.batch_size / 2:
                break
        if not self._unread(ends):
            self._awaited.clear()
        return Due(list(keys), self._unread(ends) > 0)

    def _unread(self, ends: dict[str, SegmentEnd]) -> int:
        return sum(self._cursor.unread(segment, end) for segment, end in ends.items())

    def _read(self, ends: dict[str, SegmentEnd], most: int) -> list[ChangedRecord]:
        """Take the next changes, and move the cursor past them."""
        changes: list[ChangedRecord] = []
        while len(changes) < most and (page := self._page or self._open_page(ends)):
            room = most - len(changes)
            changes += page.unread[:room]
            del page.unread[:room]
            position = Position(page.first if page.unread else page.end, page.end - len(page.unread))
            self._cursor.positions[page.segment] = position
            self._page = page if page.unread else None
        return changes

    def _open_page(self, ends: dict[str, SegmentEnd]) -> _OpenPage | None:
        for segment, end in ends.items():
            if self._cursor.unread(segment, end):
                position = self._cursor.position(segment)
                page = self._log.page(self._cursor.entity, segment, position.page)
                if page is None:
                    raise FellBehind
                unread = page.changed_records()[position.next - position.page :]
                return _OpenPage(segment, position.page, position.page + page.count, unread)
        return None

    def _latest(self, changes: list[ChangedRecord]) -> list[str]:
        """The keys of those changes that are still their record's last.  A later change delivers any other record."""
        rows = self._store.rows.packed(state.merged_prefix(self._cursor.entity), [change.key for change in changes])
        if compiled.AVAILABLE and not self._awaited:
            keys = compiled.native.unchanged_since(changes, rows, read_version)
            if len(keys) == len(changes):
                return keys
        return [change.key for change, row in zip(changes, rows, strict=True) if self._is_due(change, row)]

    def _is_due(self, change: ChangedRecord, row: bytes | None) -> bool:
        """The version to wait for is fixed, or a record that changes all the time would never be due in a backlog."""
        awaited = self._awaited.get(change.key) or read_version(row)
        if awaited <= change.version:
            self._awaited.pop(change.key, None)
            return True
        if len(self._awaited) < AWAITED_MAX:
            self._awaited[change.key] = awaited
        return False

    def commit(self) -> None:
        self._cursor.committed = self._store.clock.time()
        self._store.rows.put(state.CURSORS + self._flow.name, self._cursor)

    def close(self) -> None:
        self._watcher.close()
