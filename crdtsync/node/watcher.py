"""Watchers: iterators over changes of state, coalesced by object and resumable from a token.

A watcher that is given a token first reads its backlog from the store's logs, a page at a time.  After that the hub
notifies it of changed rows; it remembers their objects and reads each value when the change is asked for.  So a slow
watcher costs memory only per changed object, up to ``watch_pending_max``, and gets the newest value of each.

A change's token covers only changes that have been returned.  It moves at the end of each page, so resuming from it may
repeat some changes and never skips one.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from typing import TYPE_CHECKING, TypeVar

from crdtsync.clocks.tokens import Clocks
from crdtsync.errors import Closed, CrdtsyncError, RowDamaged, SlowConsumer, TokenTooOld
from crdtsync.handles import Change
from crdtsync.kernels import PrefixFilter
from crdtsync.node.changes import ChangeMaker, ValueOf, plain_value
from crdtsync.node.chunked_read import read_large
from crdtsync.rows import keys
from crdtsync.rows.packed import Row
from crdtsync.storage.feed.changes import Changed, LogScan, Origin, origin_of, read_objects

if TYPE_CHECKING:
    from crdtsync.node.local import Local
    from crdtsync.node.notifier import Hub
    from crdtsync.node.sessions import Sessions

Spot = tuple[str, Changed]  # bucket, changed object
PAGE = 1000  # objects of a backlog between two positions of the token
STEPS = 8  # steps of a log scan under one hold of the store's lock


class Watcher:
    """An iterator of changes; also a context manager.  It ends when it or its node is closed.

    Made for one reader; `close` may be called from anywhere.
    """

    def __init__(
        self,
        local: Local,
        sessions: Sessions,
        hub: Hub,
        bucket: str | None,
        prefix: str,
        values: bool,
        records: bool = False,
        *,
        value_of: ValueOf = plain_value,
        seen_max: int | None = None,
    ) -> None:
        """`value_of` makes a change's value of an object's rows; `seen_max` is that of LogScan."""
        self._prefix = keys.check_prefix(prefix)
        self._local, self._store, self._sessions, self._hub = local, local.store, sessions, hub
        self.bucket, self.prefix, self._records = bucket, prefix, records
        self._maker = ChangeMaker(local.store, values, value_of)
        self._pending_max = local.config.watch_pending_max
        self._seen_max = seen_max or self._pending_max
        self._changed = threading.Condition(local.store.lock)
        self._backlog: list[LogScan] = []  # one for each bucket that has more, the next one last
        self._pending: dict[tuple[str, bytes], Changed] = {}  # noted by the hub, by bucket and head
        self._current: list[Spot] = []  # the page being returned, the next one last
        self._rescan = False  # too much changed during the backlog to note it: another backlog follows
        self._behind = False
        self._closed = False
        self._told: Clocks = {}  # everything up to here has been returned
        self._token, self._token_of = "", Clocks()  # the last token, made once
        self._aim: Clocks = {}  # what `_told` will be after the current page
        self.wake: Callable[[], None] | None = None  # called, under the store's lock, when there is a change

    # -- the hub's side

    def start(self, after: Clocks | None) -> None:
        """Begin from what `after` lacks, or from now.  Raises TokenTooOld."""
        with self._store.lock:
            if self._hub.closed:
                raise Closed("The node has been closed.")
            if after is None:
                self._told = self._sessions.told(self._buckets())
            else:
                self._open_backlog(after)
                self._read_backlog()
            self._hub.watchers.append(self)
            self._hub.subscribe(self._prefix, self._note)

    def _buckets(self) -> list[str]:
        return self._store.buckets() if self.bucket is None else [self.bucket]

    def _note(self, bucket: str, changed: list[bytes], local: bool) -> None:
        if (self.bucket is not None and bucket != self.bucket) or self._rescan or self._behind or not changed:
            return
        store, pending = self._store, self._pending
        rows, now = store.named[bucket], store.now_ms()
        known = store.actors.inward(self._told.get(bucket, {})) if not local else {}
        for head, at in PrefixFilter.new_objects(changed, b"", self._records, set()):
            # The origin is taken now, because a tombstone may be collected before the change is asked for.
            image = rows.peek(changed[at])
            origin = Origin(-1, now, False) if image is None else origin_of(image, known, now)
            if local and not origin.exact:
                origin = Origin(store.writer.own, now, False)
            pending[bucket, head] = head, changed[at], origin
            if len(pending) > self._pending_max:
                self._rescan, self._behind = bool(self._backlog), not self._backlog
                pending.clear()
                break
        self._wake_up()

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
        self._told = self._aim = {scan.name: clock for scan in scans if (clock := scan.position())}
        self._backlog, self._rescan = [scan for scan in scans if not scan.done], False

    def _read_backlog(self) -> None:
        """Make the next page of the backlog the current one; it may be empty.  Raises TokenTooOld."""
        page: list[Spot] = []
        aim = dict(self._aim)
        try:
            for _ in range(STEPS):
                if not self._backlog or len(page) == PAGE:
                    break
                scan = self._backlog[-1]
                if not scan.found:
                    scan.fill()
                if some := scan.found[: PAGE - len(page)]:
                    page += [(scan.name, changed) for changed in some]
                    scan.advance(len(some))
                aim[scan.name] = scan.position()
                if scan.done:
                    self._backlog.pop()
            self._take_up(sorted(page), aim)
        except BaseException:  # also ^C: the scans may be ahead of what has been returned
            self._backlog, self._rescan = [], True
            raise

    def _take_up(self, page: list[Spot], aim: Clocks) -> None:
        self._current, self._aim = page[::-1], aim
        if not page:
            self._told = aim

    def _turn_page(self) -> None:
        try:
            if self._rescan and not self._backlog:
                self._open_backlog(self._told)
            if self._backlog:
                self._read_backlog()
            else:
                page = [(bucket, changed) for (bucket, _), changed in self._pending.items()]
                self._take_up(page, self._sessions.told(self._buckets()))
                self._pending = {}
        except TokenTooOld as error:
            self.close()
            raise self._local.refused(error) from None

    # -- the reader's side

    def next(self, timeout: float | None = None) -> Change | None:
        """The next change; None when `timeout` seconds bring none, and at the end.

        A call that is interrupted, by ^C say, loses no change.  Raises SlowConsumer, Forked, SignalMisuse, RowDamaged,
        and TokenTooOld if retention overtakes a backlog.
        """
        self._check()
        self._store.check_apart()
        if (self._closed or self._behind or not self._current) and not self._await_page(timeout):
            return None
        try:
            with self._store.lock:
                if self._closed or not self._current:
                    return None
                spot, told = self._current[-1], self._told_next()
                bucket, changed = spot
                token = self._token_for(told)
                rows = self._read(bucket, changed[0])
            if rows is None:
                rows = read_large(self._store, self._hub, bucket, changed[0], self._maker.values, lambda: self._closed)
        except RowDamaged:  # it is reported when the row has been repaired
            self._pass(spot, told)
            raise
        if rows is None:
            return None
        change = self._maker.change(bucket, changed, rows, token)
        self._pass(spot, told)
        return change

    def _await_page(self, timeout: float | None) -> bool:
        """Whether there is a current page within `timeout` seconds.  Reading a backlog does not count as waiting."""
        deadline = None if timeout is None else time.monotonic() + timeout
        while True:
            with self._store.lock:  # not `with self._changed`, in whose Python code ^C may leave the lock held for good
                self._changed.wait_for(self._something, None if deadline is None else deadline - time.monotonic())
                if self._closed or not self._something():
                    return False
                if self._behind:
                    self.close()
                    raise self._local.refused(SlowConsumer(f"A watcher fell behind by {self._pending_max:,} changes."))
                if not self._current:
                    self._turn_page()
                if self._current:
                    return True
            self._store.let_others_in()

    def _check(self) -> None:
        """Raise Forked in a child of the process that watches: nobody is there to wake it, or to release the lock."""
        if not self._closed:  # else there is an end to be told, of the node perhaps
            self._local.check()

    def _something(self) -> bool:
        return bool(self._closed or self._behind or self._current or self._pending or self._backlog or self._rescan)

    def _told_next(self) -> Clocks:
        """What `_told` will be after the next change."""
        if len(self._current) > 1:
            return self._told
        return self._aim if self._pending or self._backlog or self._rescan else self._sessions.told(self._buckets())

    def _pass(self, spot: Spot, told: Clocks) -> None:
        """One has been told; no sooner, or ^C would lose it."""
        if self._current and self._current[-1] is spot:  # else the handler of a signal has read it meanwhile
            self._told = told
            del self._current[-1]

    def _read(self, name: str, head: bytes) -> list[Row] | None:
        """The rows that a change of the object needs; None if they are too many for one hold of the lock."""
        ((rows, _, complete),) = read_objects(self._store, name, (head,), self._maker.rows_max)
        return rows if complete or self._maker.suffice(rows) else None

    @property
    def ready(self) -> bool:
        """Whether `next` has something to say at once."""
        return self._something()

    @property
    def token(self) -> str:
        """Everything up to here has been told: where to resume when this watcher is lost."""
        self._check()
        with self._store.lock:
            if not self._something():  # what has changed since was none of its business: resuming need not look at it
                self._told = self._sessions.told(self._buckets())
            return self._token_for(self._told)

    def _token_for(self, told: Clocks) -> str:
        if self._token_of is not told:
            self._token, self._token_of = self._sessions.feed_token(told), told
        return self._token

    @property
    def pending(self) -> int:
        """Objects that wait to be told, apart from those being told."""
        return len(self._pending)

    @property
    def closed(self) -> bool:
        """Whether it has ended."""
        return self._closed

    def close(self) -> None:
        """End it; a reader that waits is woken."""
        if self._local.refusal is not None:  # the node has been closed, or is that of a parent, which may hold the lock
            self._closed = True
            return
        with self._store.lock:
            self._closed = True
            self._hub.unsubscribe(self._prefix, self._note)
            if self in self._hub.watchers:
                self._hub.watchers.remove(self)
            self._wake_up()

    def __iter__(self) -> Watcher:
        return self

    def __next__(self) -> Change:
        change = self.next()
        if change is None:
            raise StopIteration
        return change

    def __enter__(self) -> Watcher:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


W = TypeVar("W", bound=Watcher)


def start_watcher(
    local: Local,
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
        watcher = kind(local, local.sessions, local.hub, bucket, prefix, values, records)
        watcher.start(clocks)
    except CrdtsyncError as error:
        raise local.refused(error) from None
    return watcher
