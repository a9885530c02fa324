"""Watchers: iterators over state changes, coalesced by object and resumable from a token.

A watcher that is given a token first reads its backlog from the store's logs, a page at a time. After that the notifier
reports changed rows to it; it remembers their objects and reads each value when the change is requested. So a slow
watcher costs memory only per changed object, up to ``watch_pending_max``, and gets the newest value of each.

A change's token covers only changes that have been returned. It advances at the end of each page, so resuming from it
may repeat some changes but never skips one. For a token that is ahead of this node, see `positions`.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, TypeVar

from crdtsync.clocks.tokens import Clocks
from crdtsync.errors import Closed, CrdtsyncError, RowDamaged, SlowConsumer, TokenTooOld
from crdtsync.handles import Change
from crdtsync.node.changes import ChangeMaker, ReportedExpiries, ValueOf, plain_value
from crdtsync.node.chunked_read import read_large
from crdtsync.node.positions import await_position
from crdtsync.rows import keys
from crdtsync.rows.packed import Row
from crdtsync.storage.feed.changes import EXPIRED, Changed, LogScan, Origin, changed_objects, origin_of, read_objects
from crdtsync.support.clock import monotonic
from crdtsync.support.iterators import ClosingIterator
from crdtsync.support.portable.processes import notice_fork
from crdtsync.support.portable.waits import wait_until

if TYPE_CHECKING:
    from crdtsync.node.local import LocalReplica
    from crdtsync.node.notifier import ChangeNotifier
    from crdtsync.node.sessions import Sessions

PageEntry = tuple[str, Changed]  # bucket, changed object
PAGE = 1000  # backlog objects per page, after which the token advances
STEPS = 8  # steps of a log scan per hold of the store lock


class Watcher(ClosingIterator[Change]):
    """An iterator of changes, and a context manager. It ends when it or its node is closed.

    Only one thread may read from it; any thread may call `close`.
    """

    def __init__(
        self,
        local: LocalReplica,
        sessions: Sessions,
        notifier: ChangeNotifier,
        bucket: str | None,
        prefix: str,
        values: bool,
        records: bool = False,
        *,
        value_of: ValueOf = plain_value,
        seen_max: int | None = None,
    ) -> None:
        """`value_of` converts an object's rows to a change's value. `seen_max` is passed to LogScan."""
        self._prefix = keys.check_prefix(prefix)
        self._local, self._store, self._sessions, self._notifier = local, local.store, sessions, notifier
        self.bucket, self.prefix, self._records = bucket, prefix, records
        self._maker = ChangeMaker(local.store, values, value_of)
        self._pending_max = local.config.watch_pending_max
        self._expiries = ReportedExpiries(self._pending_max)
        self._seen_max = seen_max or self._pending_max
        self._changed = threading.Condition(local.store.lock)
        self._backlog: list[LogScan] = []  # the unfinished scans, one per bucket, the next one last
        self._pending: dict[tuple[str, bytes], Changed] = {}  # from the notifier, by bucket and object prefix
        self._current: list[PageEntry] = []  # the page being returned, the next one last
        self._rescan = False  # too much changed during the backlog to track, so another backlog follows
        self._behind = False
        self._dropped = False  # the node has dropped the watched bucket
        self._closed = False
        self._position: Clocks = {}  # everything up to here has been returned
        self._token, self._token_of = "", Clocks()  # the last token, cached
        self._page_end: Clocks = {}  # what `_position` will be after the current page
        self.wake: Callable[[], None] | None = None  # called under the store lock when there is a change

    # -- notifications

    def start(self, after: Clocks | None) -> None:
        """Start after the version vectors `after`, or from now for None. Raises TokenTooOld."""
        given = {name: clock for name, clock in (after or {}).items() if self._watches(name)}
        await_position(self._local, given)
        with self._store.lock:
            if self._notifier.closed:
                raise Closed("The node has been closed.")
            if self.bucket is not None:
                self._local.holdings.check_read(self.bucket)
            if after is None:
                self._position = self._sessions.notified(self._buckets())
            else:
                self._open_backlog(after)
                self._read_backlog()
            self._notifier.watchers[self] = None
            self._notifier.subscribe(self._prefix, self._note)
            self._local.holdings.listeners[self._placement_changed] = None

    def _watches(self, bucket: str) -> bool:
        return bucket not in keys.RESERVED_BUCKETS if self.bucket is None else bucket == self.bucket

    def _placement_changed(self) -> None:
        if self.bucket is not None and not self._local.holdings.readable(self.bucket):
            self._dropped = True
            self._wake_up()

    def _check_held(self, bucket: str) -> None:
        """Raise BucketNotHeld if the bucket has been dropped, which would otherwise look like deletions."""
        if self._dropped or (self._local.holdings.checked and self._local.holdings.absent(bucket)):
            self.close()
            raise self._local.holdings.error(bucket)

    def _buckets(self) -> list[str]:
        if self.bucket is not None:
            return [self.bucket]
        return [name for name in self._store.buckets.names() if name not in keys.RESERVED_BUCKETS]

    def _note(self, bucket: str, changed: Sequence[bytes], local: bool) -> None:
        if not self._watches(bucket) or self._rescan or self._behind or not changed:
            return
        store, pending = self._store, self._pending
        rows, now = store.core.named[bucket], store.core.now_ms()
        position = store.core.actors.to_indexes(self._position.get(bucket, {})) if not local else {}

        def known(actor: int) -> int:  # a position omits retired actors
            return position.get(actor) or rows.retired.implied.get(store.core.actors.ids[actor], 0)

        for head, at in changed_objects(rows, list(changed), b"", self._records, set()):
            if (bucket, head) in self._expiries.heads and self._is_still_gone(bucket, head):
                continue
            # Take the origin now, because a tombstone may be garbage-collected before the change is read.
            image = rows.peek(changed[at])
            origin = Origin(-1, now, False) if image is None else origin_of(image, known, now)
            if local and not origin.exact:
                origin = Origin(store.core.writer.own, now, False)
            pending[bucket, head] = head, changed[at], origin
            if len(pending) > self._pending_max:
                self._rescan, self._behind = bool(self._backlog), not self._backlog
                pending.clear()
                break
        self._wake_up()

    def _is_still_gone(self, bucket: str, head: bytes) -> bool:
        """Return whether a change to an object that was reported as expired has left it absent."""
        try:
            rows = self._read(bucket, head)
        except RowDamaged:
            return False
        return rows is not None and self._expiries.is_repeat(bucket, head, rows)

    def _wake_up(self) -> None:
        self._changed.notify_all()
        if self.wake is not None:
            self.wake()

    # -- pages

    def _open_backlog(self, after: Clocks) -> None:
        scans = [
            LogScan(self._store, name, self._prefix, self._records, after.get(name, {}), self._seen_max)
            for name in reversed(self._buckets())
        ]
        self._position = self._page_end = {scan.name: clock for scan in scans if (clock := scan.position())}
        self._backlog, self._rescan = [scan for scan in scans if not scan.done], False

    def _read_backlog(self) -> None:
        """Make the next page of the backlog, which may be empty, the current page. Raises TokenTooOld."""
        page: list[PageEntry] = []
        page_end = dict(self._page_end)
        try:
            for _ in range(STEPS):
                if not self._backlog or len(page) == PAGE:
                    break
                scan = self._backlog[-1]
                self._check_held(scan.name)
                if not scan.found:
                    scan.fill()
                if some := scan.found[: PAGE - len(page)]:
                    page += [(scan.name, changed) for changed in some]
                    scan.advance(len(some))
                page_end[scan.name] = scan.position()
                if scan.done:
                    self._backlog.pop()
            self._set_page(sorted(page), page_end)
        except BaseException:  # including ^C: the scans may be ahead of what has been returned
            self._backlog, self._rescan = [], True
            raise

    def _set_page(self, page: list[PageEntry], page_end: Clocks) -> None:
        self._current, self._page_end = page[::-1], page_end
        if not page:
            self._position = page_end

    def _next_page(self) -> None:
        try:
            if self._rescan and not self._backlog:
                self._open_backlog(self._position)
            if self._backlog:
                self._read_backlog()
            else:
                page = [(bucket, changed) for (bucket, _), changed in self._pending.items()]
                self._set_page(page, self._sessions.notified(self._buckets()))
                self._pending = {}
        except TokenTooOld as error:
            self.close()
            raise self._local.refused(error) from None

    # -- reading

    def next(self, timeout: float | None = None) -> Change | None:
        """Return the next change, or None if there is none within `timeout` seconds or the watcher is closed.

        A timeout of None waits indefinitely. An interrupt such as ^C loses no change. Raises SlowConsumer, Forked,
        SignalMisuse, RowDamaged, BucketNotHeld, and TokenTooOld if the backlog falls out of the retention period.
        """
        self._check()
        self._store.core.check_not_reentrant()
        if (self._closed or self._behind or not self._current) and not self._await_page(timeout):
            return None
        try:
            with self._store.lock:
                if self._closed or not self._current:
                    return None
                entry, position_after = self._current[-1], self._next_position()
                bucket, changed = entry
                self._check_held(bucket)
                token = self._token_for(position_after)
                rows = self._read(bucket, changed[0])
                if rows is EXPIRED or self._expiries.heads:
                    self._expiries.is_repeat(bucket, changed[0], rows if rows is not None else [])
            if rows is None:
                rows = read_large(
                    self._store, self._notifier, bucket, changed[0], self._maker.values, lambda: self._closed
                )
                self._check_held(bucket)
        except RowDamaged:  # the change is reported once the row has been repaired
            self._advance(entry, position_after)
            raise
        if rows is None:
            return None
        change = self._maker.change(bucket, changed, rows, token)
        self._advance(entry, position_after)
        return change

    def _await_page(self, timeout: float | None) -> bool:
        """Return whether a page is available within `timeout` seconds. Reading a backlog does not count as waiting."""
        deadline = None if timeout is None else monotonic() + timeout
        while True:
            with self._store.lock:  # not `with self._changed`: ^C in its Python code can leave the lock held
                left = None if deadline is None else deadline - monotonic()
                wait_until(partial(self._changed.wait_for, self._has_work), left)
                if self._closed or not self._has_work():
                    return False
                if self.bucket is not None:
                    self._check_held(self.bucket)
                if self._behind:
                    self.close()
                    raise self._local.refused(SlowConsumer(f"A watcher fell behind by {self._pending_max:,} changes."))
                if not self._current:
                    self._next_page()
                if self._current:
                    return True
            self._store.core.let_others_in()

    def _check(self) -> None:
        """Raise Forked in a forked child, where no thread would wake the watcher or release the lock."""
        if not self._closed:  # a closed watcher ends the iteration instead of raising Closed
            self._local.check()

    def _has_work(self) -> bool:
        ended = self._closed or self._behind or self._dropped
        return bool(ended or self._current or self._pending or self._backlog or self._rescan)

    def _next_position(self) -> Clocks:
        """Return what `_position` will be after the next change."""
        if len(self._current) > 1:
            return self._position
        if self._pending or self._backlog or self._rescan:
            return self._page_end
        return self._sessions.notified(self._buckets())

    def _advance(self, entry: PageEntry, position_after: Clocks) -> None:
        """Mark a change as returned. This is the last step, so that ^C cannot lose the change."""
        if self._current and self._current[-1] is entry:  # otherwise a signal handler has read it meanwhile
            self._position = position_after
            del self._current[-1]

    def _read(self, name: str, head: bytes) -> list[Row] | None:
        """Return the rows needed for the object's change, or None if there are too many for one hold of the lock."""
        ((rows, _, complete),) = read_objects(self._store, name, (head,), self._maker.rows_max)
        return rows if complete or self._maker.suffice(rows) else None

    @property
    def ready(self) -> bool:
        """Whether `next` has work to do without waiting."""
        return self._has_work()

    @property
    def token(self) -> str:
        """The token to resume from. Every change up to it has been returned."""
        self._check()
        with self._store.lock:
            if not self._has_work():  # only other keys have changed since, so resuming can skip them
                self._position = self._sessions.notified(self._buckets())
            return self._token_for(self._position)

    def _token_for(self, position_after: Clocks) -> str:
        if self._token_of is not position_after:
            self._token, self._token_of = self._sessions.feed_token(position_after), position_after
        return self._token

    @property
    def pending(self) -> int:
        """The number of changed objects waiting to be returned, excluding the current page."""
        return len(self._pending)

    def count_unread(self) -> int | None:
        """How many more changes cover every write so far, or None if that is not known yet. Needs the store lock."""
        return None if self._backlog or self._rescan or self._behind else len(self._current) + len(self._pending)

    @property
    def closed(self) -> bool:
        """Whether the watcher has been closed."""
        return self._closed

    def close(self) -> None:
        """Close the watcher and wake a waiting reader."""
        notice_fork()
        if self._local.refusal is not None:  # closed, or forked from a parent that may hold the lock
            self._closed = True
            return
        with self._store.lock:
            self._closed = True
            self._notifier.unsubscribe(self._prefix, self._note)
            if self in self._notifier.watchers:
                del self._notifier.watchers[self]
                del self._local.holdings.listeners[self._placement_changed]
            self._wake_up()


W = TypeVar("W", bound=Watcher)


def start_watcher(
    local: LocalReplica,
    kind: Callable[..., W],
    bucket: str | None,
    prefix: str,
    after: str | None,
    values: bool,
    records: bool,
) -> W:
    """Create a watcher with the factory `kind` and start it. The other arguments are those of Node.watch."""
    local.check()
    try:
        if bucket is not None:
            keys.check_bucket(bucket)
        clocks = None if after is None else local.sessions.read(after)
        watcher = kind(local, local.sessions, local.notifier, bucket, prefix, values, records)
        watcher.start(clocks)
    except CrdtsyncError as error:
        raise local.refused(error) from None
    return watcher
