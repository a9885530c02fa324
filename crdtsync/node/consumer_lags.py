"""Lists the consumers of a node, and counts what each has yet to read."""

from __future__ import annotations

import math
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from crdtsync.clocks.hybrid import ms_of_stamp
from crdtsync.clocks.vector import Clock
from crdtsync.datatypes import cursor
from crdtsync.datatypes.cursor import Cursor
from crdtsync.errors import RowDamaged, TokenTooOld
from crdtsync.handles.feed import ConsumerInfo
from crdtsync.kernels import row_latest
from crdtsync.node.positions import position_of
from crdtsync.rows.txn import rows_below
from crdtsync.storage.feed.changes import LogScan

if TYPE_CHECKING:
    from crdtsync.node.local import LocalReplica

IDLE_EVENTS = 5000  # events of other keys after which an idle reader commits by itself
LAG_EVENTS = 20_000  # log entries that counting one consumer's lag may read
LAG_SECONDS = 1.0  # of processor time for all scans, after which the other lags are estimated


class StoredConsumer(NamedTuple):
    bucket: str
    name: str
    position: Cursor
    age: float  # seconds since its last commit


def list_consumers(
    local: LocalReplica, bucket: str | None, name: str | None = None, *, count: bool = True
) -> list[ConsumerInfo]:
    """List the consumers of a bucket (None: all), or the one called `name`. Corrupt rows hide a bucket's consumers."""
    if bucket is not None:
        local.holdings.check_read(bucket)
    counter, found = LagCounter(local, LAG_SECONDS if count else 0), []
    for each in local.store.buckets.names() if bucket is None else [bucket]:
        with suppress(RowDamaged):  # status() must work while a row waits for its repair
            stored = _stored_consumers(local, each, name)
            in_turn = sorted(stored, key=counter.priority) if count else stored
            described = {consumer.name: counter.describe(consumer) for consumer in in_turn}
            found += [described[consumer.name] for consumer in stored]
    return found


def _stored_consumers(local: LocalReplica, bucket: str, name: str | None) -> list[StoredConsumer]:
    store, found = local.store, []
    start = cursor.ROWS if name is None else cursor.place_of(name).prefix
    with store.lock:
        held = store.buckets.get(bucket)
        rows = [] if held is None else list(rows_below(held, start))
    for rowkey, image in rows:
        if (position := cursor.read(image)) is not None:
            age = max(store.core.now_ms() - ms_of_stamp(row_latest(image)[0]), 0) / 1000
            found.append(StoredConsumer(bucket, cursor.name_of(rowkey), position, age))
    return found


def _earliest(first: Clock, second: Clock) -> Clock:
    return {actor: min(seq, second.get(actor, 0)) for actor, seq in first.items()}


class LagCounter:
    """Counts lags within a budget of time.  Idle consumers of one prefix share the reading of the log."""

    def __init__(self, local: LocalReplica, seconds: float) -> None:
        self._local, self._store, self._seconds_left = local, local.store, seconds
        self._unchanged_after: dict[tuple[str, str], Clock] = {}  # by bucket and prefix

    def priority(self, consumer: StoredConsumer) -> float:
        """Return a key that sorts those first which may have been idle for long.  An estimate makes them look stuck."""
        with suppress(TokenTooOld):
            after = position_of(self._local, consumer.bucket, consumer.position)
            if self._events_after(consumer.bucket, after) <= IDLE_EVENTS:
                return -consumer.age
        return math.inf

    def describe(self, consumer: StoredConsumer) -> ConsumerInfo:
        bucket, name, position, age = consumer
        state = "streaming" if position.resume is None else "snapshot"
        after: Clock = {}
        try:
            after = position_of(self._local, bucket, position)
            lag, is_exact = self._lag(consumer, after)
        except TokenTooOld:
            state = state if position.resume == b"" else "expired"
            lag, is_exact = self._events_after(bucket, after), False
        return ConsumerInfo(bucket, name, position.prefix, state, lag, is_exact, age)

    def _events_after(self, bucket: str, after: Clock) -> int:
        return sum(max(seq - after.get(actor, 0), 0) for actor, seq in self._store.buckets.clock(bucket).items())

    def _lag(self, consumer: StoredConsumer, after: Clock) -> tuple[int, bool]:
        """Return the lag, and whether it is exact.  Raises TokenTooOld."""
        bucket, prefix = consumer.bucket, consumer.position.prefix
        has_nothing_after = self._local.notifier.followers.get((bucket, consumer.name))
        if has_nothing_after is not None and has_nothing_after(consumer.position):
            return 0, True
        known = self._unchanged_after.get((bucket, prefix))
        with self._store.lock:
            scan = LogScan(self._store, bucket, prefix.encode(), False, after, LAG_EVENTS)
            if known is not None:
                scan.end_at(known)
        lag = self._count(scan) + scan.unread()
        if lag == 0:
            self._unchanged_after[bucket, prefix] = after if known is None else _earliest(known, after)
        return lag, scan.done

    def _count(self, scan: LogScan) -> int:
        """Return the number of objects that the scan finds before it ends or reaches a limit."""
        clock, count = self._local.clock, 0
        while not scan.done and scan.scanned < LAG_EVENTS and self._seconds_left > 0:
            began = clock.processor_time()
            with self._store.lock:
                if self._local.holdings.absent(scan.name):  # dropped meanwhile
                    break
                scan.fill()
            if scan.found:
                count += len(scan.found)
                scan.advance(len(scan.found))
            self._seconds_left -= clock.processor_time() - began
            self._store.core.let_others_in()
        return count
