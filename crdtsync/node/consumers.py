"""Consumers: named, durable cursors over the changes of one bucket.

A `FeedReader` reads pages from a position and never waits; it keeps nothing that it could not read again. A `Consumer`
adds waiting and `commit()`. The cursor is a row of the same bucket, so a replica that holds a cursor also holds the
changes before it, and a commit can be part of a batch.

System rows are never reported and never move a reader's position on their own. Otherwise every commit would require
another commit.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from typing import TYPE_CHECKING

from crdtsync.clocks.vector import Clock, covers
from crdtsync.datatypes import cursor
from crdtsync.datatypes.cursor import Cursor
from crdtsync.errors import ConsumerMisuse, CrdtsyncError, TokenTooOld
from crdtsync.handles import Change
from crdtsync.handles.feed import ChangeBatch, ConsumerOptions, cursor_to_commit
from crdtsync.kernels import row_log_dots
from crdtsync.node.changes import ChangeMaker, ReportedExpiries, ValueOf, plain_value
from crdtsync.node.chunked_read import read_large
from crdtsync.node.consumer_lags import IDLE_EVENTS, list_consumers
from crdtsync.node.positions import await_position, position_of
from crdtsync.rows import keys
from crdtsync.rows.keys import Place
from crdtsync.rows.packed import Row
from crdtsync.rows.txn import Verb
from crdtsync.storage.feed.changes import EXPIRED, WINDOW, KeyScan, LogScan, Scan, read_objects, size_of
from crdtsync.storage.feed.deletion_log import Deletion
from crdtsync.storage.feed.ignored_events import IgnoredEvents, Span
from crdtsync.storage.idempotency_table import WriteOutcome
from crdtsync.storage.memtable import AFTER_SYSTEM
from crdtsync.storage.table.kv import READ_BYTES_MAX
from crdtsync.support.iterators import ClosingIterator
from crdtsync.support.portable.waits import waitable

if TYPE_CHECKING:
    from crdtsync.handles.batches import BatchScope
    from crdtsync.node.local import LocalReplica
    from crdtsync.node.notifier import ChangeNotifier

OBJECTS_AT_ONCE = 256  # objects read per hold of the store lock: a millisecond or two
IDLE_INTERVAL = 1.0  # s after which a waiting reader moves past the changes of other keys
QUIET_EVENTS = 50  # events of other keys that a listening reader scans; it skips a longer run
IDLE_SECONDS = 60.0  # s after which it commits even if there were fewer
STAR_IDLE_SHARE = 0.125  # of feed_retention: the same where there are spokes, since each commit crosses all their lines
SKIP_STEPS = 200  # steps without a change after which `read` returns: half a million events


class FeedReader:
    """Reads the batches of one consumer. Only one thread at a time may call `read`."""

    def __init__(
        self,
        local: LocalReplica,
        notifier: ChangeNotifier,
        options: ConsumerOptions,
        position: Cursor | None = None,
        delivered: Cursor | None = None,
        *,
        value_of: ValueOf = plain_value,
        bytes_max: int = READ_BYTES_MAX,
    ) -> None:
        """Start at `position`, or at the committed cursor, which is created if there is none.

        `delivered` is the position after the last batch. A batch ends once it has `bytes_max` bytes of rows. Raises
        ConsumerMisuse, and the errors of a write.
        """
        self._local, self._store, self._notifier, self.options = local, local.store, notifier, options
        self._prefix, self._place = keys.check_prefix(options.prefix), cursor.place_of(options.name)
        self._maker, self._bytes_max = ChangeMaker(local.store, options.values, value_of), bytes_max
        self.position = position or self._committed() or self._create()
        self._delivered = delivered or self.position
        if self.position.prefix != options.prefix:
            raise ConsumerMisuse(
                f"Consumer {options.name!r} reads prefix {self.position.prefix!r}, not {options.prefix!r}.",
                hint="Pass the same prefix, use another name, or delete the consumer first.",
            )
        self._scan: LogScan | KeyScan | None = None  # None: the next scan starts at `position`
        self._is_start_checked = False
        self.more = False  # the last `read` stopped early in a long run of other keys' changes
        self._listening = self._delivering = self._reading = self._keys_only = False
        self._quiet = False  # no key under the prefix has changed since the last log scan began
        self._quiet_until: Clock = {}  # once one has, a version vector up to which none had
        self._skipped, self._saved_at = 0, local.clock.monotonic()  # other keys' events since the last batch or commit
        self._expiries = ReportedExpiries(local.config.watch_pending_max)
        self._ignored = IgnoredEvents()
        self._news = 1  # grows whenever a key under the prefix may have changed, other than by an ignored write
        self._news_at_scan = 0  # `_news` when the latest log scan began
        self._news_read = 0  # `_news` when the latest complete log scan began

    def _committed(self) -> Cursor | None:
        with self._store.lock:
            bucket = self._local.read(self.options.bucket)
            return None if bucket is None else cursor.read(bucket.get(self._place.prefix))

    def _create(self) -> Cursor:
        created = self._cursor(self._store.buckets.clock(self.options.bucket), b"" if self.options.snapshot else None)
        self._save(created)
        return created

    def _save(self, position: Cursor) -> None:
        """Write the cursor now, outside any batch that the caller has open."""
        self._local.apply_batch(self.options.bucket, [(cursor.COMMIT, self._place, position.encode())])

    def _cursor(self, clock: Clock, resume: bytes | None) -> Cursor:
        return Cursor(self.options.prefix, self._local.sessions.feed_token({self.options.bucket: clock}), resume)

    @contextmanager
    def listening(self, wake: Callable[[], None]) -> Iterator[None]:
        """Inside the block, call `wake` under the store lock when `read` may have new data or the node closes."""

        def note(bucket: str, changed: Sequence[bytes], local: bool) -> None:
            if bucket == self.options.bucket or not changed:
                if self._quiet:
                    self._quiet, self._quiet_until = False, self._notifier.last_clocks.get(self.options.bucket, {})
                if not (local and changed and self._ignores_last_write()):
                    self._news += 1
                    wake()

        try:
            with self._store.lock:
                self._notifier.subscribe(self._prefix, note)
                self._listening, self._quiet = True, False
                self._news += 1
                self._notifier.followers[self.options[:2]] = self.has_nothing_after
            yield
        finally:
            with self._store.lock:
                self._listening = self._quiet = False
                self._notifier.followers.pop(self.options[:2], None)
            self._notifier.unsubscribe(self._prefix, note)

    def has_nothing_after(self, stored: Cursor) -> bool:
        """Return whether it knows without a scan that no change follows a committed cursor. Any thread may ask."""
        with self._store.lock:
            if not (self._quiet and not self._reading and isinstance(self._scan, LogScan) and self._scan.done):
                return False
            delivered = self._delivered
        clocks = (position_of(self._local, self.options.bucket, each) for each in (stored, delivered))
        return stored.resume is None and stored.prefix == self.options.prefix and covers(*clocks)

    @property
    def is_mid_scan(self) -> bool:
        """Whether the last `read` left older changes unread. Its batch may be short all the same."""
        return self._scan is not None and not self._scan.done

    def ignore(self, span: Span) -> None:
        """Pass over the events of a local batch. The caller holds the store lock."""
        self._store.gc.observers.add(self)
        self._ignored.add(span)

    def _ignores_last_write(self) -> bool:
        """Return whether the bucket's latest local batch leaves nothing to report. The caller holds the store lock."""
        span = self._ignored.latest
        if span is None or span.unread_rows:
            return False
        core, bucket = self._store.core, self._store.buckets.get(self.options.bucket)
        own = core.own_actor
        if own is None or bucket is None:
            return False
        return core.actors.ids[own] == span.actor and bucket.clock.get(own) == span.last

    @property
    def may_have_unread_writes(self) -> bool:
        """False if it knows that only ignored writes are left under its prefix. The caller holds the store lock."""
        bucket = self._store.buckets.get(self.options.bucket)
        is_told_of_all = self._listening and bucket is not None and bucket.notified_clock is None
        return not (is_told_of_all and self._news_read == self._news)

    def unread_among(self, rows: Iterable[Row]) -> list[bytes]:
        """Return the keys of the rows that have a write which is neither read nor ignored. Hold the store lock."""
        watched = [(key, image) for key, image in rows if key.startswith(self._prefix) and key >= AFTER_SYSTEM]
        if not watched:
            return []
        try:
            position = position_of(self._local, self.options.bucket, self.position)
        except TokenTooOld:
            position = {}
        ids = self._store.core.actors.ids

        def is_unread(actor: int, seq: int) -> bool:
            return seq > position.get(ids[actor], 0) and self._ignored.span_of(ids[actor], seq) is None

        return [key for key, image in watched if any(is_unread(*dot) for dot in row_log_dots(image))]

    def note_collection(self, bucket: str, rows: dict[bytes, bytes], entries: dict[int, list[Deletion]]) -> None:
        """Remember the objects whose unread removal the deletion log will list only under an ignored event."""
        if bucket != self.options.bucket or self._ignored.latest is None:
            return
        ids = self._store.core.actors.ids
        ignored = [
            (span, entry.head)
            for actor, some in entries.items()
            for entry in some
            if entry.head.startswith(self._prefix) and (span := self._ignored.span_of(ids[actor], entry.seq))
        ]
        if ignored:
            unread = set(map(keys.object_prefix, self.unread_among(rows.items())))
            self._ignored.add_unread_rows((span, head) for span, head in ignored if head in unread)

    def read(self, *, keys_only: bool = False) -> ChangeBatch | None:
        """Return the next batch, or None if there is nothing new. An exception leaves the position unchanged.

        `keys_only` is that of `Consumer.next`. Raises RowDamaged, and the errors of a write.
        """
        if keys_only != self._keys_only and isinstance(self._scan, KeyScan):
            self._scan = None  # what it has found may lack the origins
        self._keys_only = keys_only
        self._local.check()
        self._store.core.check_not_reentrant()
        before, self.more, self._reading = self.position, False, True
        try:
            self._local.holdings.check_read(self.options.bucket)
            try:
                self._check_start()
                batch = self._read_log() if before.resume is None else self._read_snapshot()
            except TokenTooOld:
                self._store.counters["consumer_snapshots"] += 1
                self.position, self._scan = before._replace(resume=b""), None
                self._save(self.position)  # else a member that can still stream would resume a reset reader
                batch = self._read_snapshot()
            self._local.holdings.check_read(self.options.bucket)  # a bucket that was dropped meanwhile looks empty
            if batch is not None and not self._delivering:
                self._begin_delivering()
        except BaseException:
            self.position, self._scan, self._quiet, self._news_read = before, None, False, 0
            self._expiries.heads.clear()
            with self._store.lock:
                self._ignored.clear()  # the scan has dropped the spans that it passed, with their unread rows
            raise
        if batch is None:
            self._commit_if_idle()
        else:
            self._delivered, self._skipped = batch.cursor, 0
        self._reading, self._is_start_checked = False, True
        return batch

    def _check_start(self) -> None:
        """Raise TokenTooOld if the position that a client has brought may be in a lost history."""
        if not self._is_start_checked and self.position.resume != b"":
            bucket = self.options.bucket
            await_position(self._local, {bucket: position_of(self._local, bucket, self.position)})

    def _begin_delivering(self) -> None:
        """Make this member's cursor the latest one before the first batch is delivered.

        If this member lags, it delivers old values. A newer cursor from elsewhere would then skip their replacement.
        """
        if len(self._store.identity.members()) > 1:
            self._local.apply_batch(self.options.bucket, [(cursor.RENEW, self._place, None)])
        self._delivering = True

    def _open_log(self, after: Clock) -> LogScan:
        options, seen_max = self.options, self._local.config.watch_pending_max
        return LogScan(self._store, options.bucket, self._prefix, options.records, after, seen_max, self._ignored)

    def _read_log(self) -> ChangeBatch | None:
        changes: list[Change] = []
        skipped = self._skipped
        with self._store.lock:
            scan = self._scan if isinstance(self._scan, LogScan) else None
            fresh = scan is None or scan.done
            if scan is None or scan.done:
                scan = self._scan = self._open_log(self._start_after(scan))
                self._quiet, self._quiet_until, self._news_at_scan = self._listening, {}, self._news
        scanned = scan.scanned
        self._gather(scan, changes, self.position.token)
        if scan.done:
            self._news_read = self._news_at_scan
        self._skipped += scan.scanned - scanned
        if changes or self._skipped != skipped:
            self.position = self._cursor(scan.position(), None)
        if not changes and not (scan.done and scan.has_ignored):
            self.more = not scan.done
            return None if fresh or self.more else self._read_log()
        if changes:
            last = changes[-1]
            changes[-1] = last._replace(token=self.position.token)
            vars(changes[-1]).update(vars(last))
        return ChangeBatch(changes, False, False, False, self.position, self.options[:2])

    def _start_after(self, last: LogScan | None) -> Clock:
        """Return where the next log scan starts, skipping a long run of events that did not touch the prefix."""
        if last is None:
            return position_of(self._local, self.options.bucket, self.position)
        after, bucket = last.position(), self._store.buckets.get(self.options.bucket)
        is_quiet = self._quiet and bucket is not None and bucket.notified_clock is None
        until = self._store.buckets.clock(self.options.bucket) if is_quiet else self._quiet_until
        passed = {actor: seq for actor, seq in until.items() if seq > after.get(actor, 0)}
        if (events := sum(seq - after.get(actor, 0) for actor, seq in passed.items())) <= QUIET_EVENTS:
            return after
        self._skipped += events
        return until if is_quiet else after | passed

    def _read_snapshot(self) -> ChangeBatch:
        """Read the next snapshot batch. It need not be consistent: the log is later read from the snapshot's start."""
        options, resume = self.options, self.position.resume or b""
        with self._store.lock:
            if resume:
                clock = position_of(self._local, options.bucket, self.position)
                clock = self._open_log(clock).position()  # raises TokenTooOld if the snapshot has taken too long
            else:
                clock = self._store.buckets.clock(options.bucket)
        scan = self._scan if isinstance(self._scan, KeyScan) else None
        scan = scan or KeyScan(self._store, options.bucket, self._prefix, options.records, resume)
        scan.has_origins = not self._keys_only
        changes: list[Change] = []
        self._gather(scan, changes, "")
        self.position, self._scan = self._cursor(clock, scan.start), None if scan.done else scan
        return ChangeBatch(changes, True, not resume, scan.done, self.position, options[:2])

    def _gather(self, scan: Scan, changes: list[Change], token: str) -> None:
        """Add the changes of a scan's objects until the batch is full. Values are decoded without the lock."""
        store, maker, bucket, expiries = self._store, self._maker, self.options.bucket, self._expiries
        room, steps, deletions = self._bytes_max, SKIP_STEPS, isinstance(scan, LogScan)
        at_once = WINDOW if self._keys_only else OBJECTS_AT_ONCE
        while not scan.done and room > 0 and steps and len(changes) < self.options.batch_size:
            with store.lock:
                self._local.check()
                self._local.holdings.check_read(bucket)
                if not scan.found:
                    scan.fill()
                found = scan.found[: min(at_once, self.options.batch_size - len(changes))]
                heads = [] if self._keys_only else [changed[0] for changed in found]
                objects = read_objects(store, bucket, heads, maker.rows_max, room) if heads else []
            if not found:
                steps -= 1
                store.core.let_others_in()
                continue
            if self._keys_only:
                expiries.heads.clear()
                changes += maker.names(bucket, found, token)
                scan.advance(len(found))
                continue
            count = 0
            for changed, (rows, size, complete) in zip(found, objects, strict=False):
                if not complete and not maker.suffice(rows):
                    rows = read_large(store, self._notifier, bucket, changed[0], maker.values) or []
                    size = size_of(rows)
                change = maker.change(bucket, changed, rows, token)
                is_repeat = (rows is EXPIRED or expiries.heads) and expiries.is_repeat(bucket, changed[0], rows)
                if not change.deleted or (deletions and not is_repeat):
                    changes.append(change)
                count, room = count + 1, room - size
                if room <= 0:
                    break
            scan.advance(count)

    def _idle_seconds(self) -> float:
        engine, config = self._local.engine, self._local.config
        is_star = config.is_spoke or (config.listen and engine is not None and engine.ctx.replica.roster().spokes)
        return STAR_IDLE_SHARE * config.feed_retention if is_star else IDLE_SECONDS

    def _commit_if_idle(self) -> None:
        """Move the cursor past the changes of other keys, so that a quiet prefix neither lags nor expires."""
        now = self._local.clock.monotonic()
        if self.more and isinstance(self._scan, LogScan) and self._scan.has_ignored:
            return  # only the caller commits past ignored writes, once it has had the batch that stands for them
        if not self._skipped or (self._skipped < IDLE_EVENTS and now < self._saved_at + self._idle_seconds()):
            return
        with suppress(CrdtsyncError):  # the node takes no writes now: the next read tries again
            stored, bucket = self._committed(), self.options.bucket
            if stored is None or stored.resume is not None or stored.prefix != self.options.prefix:
                return
            committed, delivered, mine = (
                position_of(self._local, bucket, each) for each in (stored, self._delivered, self.position)
            )
            if covers(committed, delivered) and covers(mine, committed):
                self._save(self.position)
                self._skipped, self._saved_at = 0, now


class Consumer(ClosingIterator[ChangeBatch]):
    """An iterator over batches of changes, and a context manager. It ends when it or its node is closed.

    Only one thread may read from it; any thread may call `close`.
    """

    def __init__(
        self, local: LocalReplica, options: ConsumerOptions, write: Callable[[Verb, Place, bytes], None]
    ) -> None:
        self._local, self._notifier, self._options, self._write = local, local.notifier, options, write
        self.bucket, self.name, self.prefix = options[:3]
        self.reader = FeedReader(local, local.notifier, options)
        self._position = self.reader.position  # after the last batch returned to the caller
        self._changed = threading.Condition(local.store.lock)
        self._woken = self._closed = self._waiting = False
        self._on_change: Callable[[], None] | None = None
        self._listening = ExitStack()

    def listen(self, on_change: Callable[[], None]) -> None:
        """Call `on_change` whenever `next` may have a new batch, so that one thread can serve many consumers.

        It is called under the store's lock, so it must return at once. Read with `next(timeout=0)` until that returns
        None, and also once a minute, which moves the position past the changes of other keys.
        """
        self._listening.close()
        self._listening.enter_context(self.reader.listening(self._wake))
        self._on_change = on_change

    def next(self, timeout: float | None = None, *, keys_only: bool = False) -> ChangeBatch | None:
        """Return the next batch, or None if there is none within `timeout` seconds or the consumer is closed.

        A timeout of None waits indefinitely. With `keys_only` the objects are not read, which is several times as
        fast: a change has no value, node or time, `deleted` is always false, and a snapshot may name deleted objects.
        Raises RowDamaged, Forked.
        """
        if self._closed or self._notifier.closed:
            return None
        clock = self._local.clock
        deadline = None if timeout is None else clock.monotonic() + timeout
        self._local.check()
        with nullcontext() if self._on_change else self.reader.listening(self._wake):
            while not self.closed:
                with self._local.store.lock:  # it stays caught up while it passes ignored batches
                    self._waiting, self._woken = self.caught_up, False
                batch = self.read(keys_only=keys_only)
                if self.reader.more:
                    continue
                left = IDLE_INTERVAL if deadline is None else min(IDLE_INTERVAL, deadline - clock.monotonic())
                if batch is not None or left <= 0:
                    is_nothing_new = batch is None or (self._waiting and not len(batch) and not batch.snapshot)
                    self._waiting = is_nothing_new and self._on_change is not None
                    return self.deliver(batch)
                with self._local.store.lock:
                    try:
                        self._waiting = True
                        self._changed.wait_for(lambda: self._woken or self.closed, waitable(left))
                    finally:
                        self._waiting = False
        return None

    @property
    def caught_up(self) -> bool:
        """Whether nothing but ignored batches has changed since its reader waited for news. Any thread may ask."""
        with self._local.store.lock:
            return self._waiting and not self._woken

    def read(self, *, keys_only: bool = False) -> ChangeBatch | None:
        """Return the reader's next batch. It does not count for `commit` until it is passed to `deliver`."""
        try:
            return self.reader.read(keys_only=keys_only)
        except CrdtsyncError:
            if self._notifier.closed:
                return None
            raise

    def deliver(self, batch: ChangeBatch | None) -> ChangeBatch | None:
        """Record that the result of the last `read` reaches the caller, and return it."""
        self._position = self.reader.position
        return batch

    def _wake(self) -> None:
        self._woken = True
        self._changed.notify_all()
        if self._on_change is not None:
            self._on_change()

    def commit(self, batch: ChangeBatch | None = None) -> None:
        """Store the position after `batch`, or by default after everything that `next` has returned.

        This is a write to the consumer's bucket, so inside `node.batch()` it is atomic with that batch. Raises
        ConsumerMisuse for another consumer's batch, and the errors of a write.
        """
        payload = cursor_to_commit(self._options, self._position, batch)
        self._write(cursor.COMMIT, cursor.place_of(self.name), payload)

    def ignore(self, batch: BatchScope) -> None:
        """Save the work of reading back the writes of a `node.batch()` that has just ended. Any thread may call.

        Other writes to the same objects are still reported, except unread ones that the batch has overwritten; only
        `batch(ignored_by=...)` reports those. The batch's own are reported if the consumer has reached them,
        after `rewind`, an error or a restart, in a snapshot, and if the batch has a request id. `next` returns an empty
        batch if it has passed only ignored writes, so that they can be committed. Raises BatchMisuse unless the batch
        has ended successfully, and ConsumerMisuse for one of another node or bucket.
        """
        ended, store = batch._ended(), self._local.store
        if ended.writer is not self._local or ended.bucket not in (None, self.bucket):
            raise ConsumerMisuse(f"ignore() of consumer {self.name!r} takes a batch of its own node and bucket.")
        if isinstance(outcome := ended.answer, WriteOutcome) and outcome.first:
            with store.lock:
                self.reader.ignore(Span(store.core.actors.ids[outcome.actor], outcome.first, outcome.seq, []))

    def rewind(self) -> None:
        """Go back to the last commit, so that the changes since then are returned again."""
        self._waiting = False
        self.reader = FeedReader(self._local, self._notifier, self._options)
        self._position = self.reader.position
        if self._on_change is not None:
            self.listen(self._on_change)

    def lag(self) -> int:
        """Return the number of objects that changed after the last commit; see ConsumerInfo."""
        self._local.check()
        return sum(info.lag for info in list_consumers(self._local, self.bucket, self.name))

    @property
    def closed(self) -> bool:
        """Whether the consumer or its node has been closed."""
        return self._closed or self._notifier.closed

    def close(self) -> None:
        """Close the consumer without committing, and wake a waiting reader."""
        self._closed = True
        if self._local.refusal is None:
            with self._local.store.lock:
                self._wake()
            self._listening.close()
