"""Removes this node's expired rows of a key that has ended elsewhere, before the rows that say so are joined.

The node that deleted the key, or wrote it afresh, removed its deadline and the rows that it had seen. The other rows
are *leftovers*: after the join, nothing would hide them any more.

RULE: the removal precedes the join in the WAL, and depends only on the rows of the two sides. So nothing is remembered,
and neither a reader nor a recovery finds the join without the removal.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import chain

from crdtsync.datatypes import expiry
from crdtsync.datatypes.expiry import HEAD, RESTARTS, Get
from crdtsync.errors import BatchTooLarge, CounterOverflow, RowDamaged, UnsupportedByMember
from crdtsync.kernels import (
    CELL,
    Entries,
    keys_between,
    row_cell,
    row_context,
    row_dead,
    row_join,
    row_kind,
    row_live_dots,
)
from crdtsync.rows.packed import Row
from crdtsync.rows.txn import BoundedTxn, Txn, first_live, rows_below
from crdtsync.storage.bucket import Bucket, is_beyond
from crdtsync.storage.core import Core
from crdtsync.storage.sync.renewed import RenewedKeys, Scan
from crdtsync.storage.sync.validate import ValidatedChunk
from crdtsync.storage.traces import Traces
from crdtsync.storage.writes import LocalWrites


class Leftovers:
    """Has one method for each way in which remote rows enter a bucket. They raise what a local write raises."""

    def __init__(self, core: Core, writes: LocalWrites, traces: Traces) -> None:
        self._core, self.transact = core, writes.transact
        self.renewed = RenewedKeys(core, writes, traces)
        # The store's owner sets these. A node that may not write leaves the removal to the authors of the rows.
        self.may_write: Callable[[str], bool] = lambda bucket: False
        self.on_written: Callable[[], None] = lambda: None

    def are_possible(self, bucket: Bucket) -> bool:
        """Return whether a bucket has rows with a deadline, which this node may have to remove or to keep."""
        with self._core.lock:
            return bool(bucket.expiring) and self.may_write(bucket.name)

    def before_delta(self, bucket: Bucket, chunks: Sequence[Entries]) -> None:
        """Prepare the join of a delta. The caller holds the store's lock."""
        if restarts := [rowkey for chunk in chunks for rowkey in _restarts_among(list(chunk))]:
            incoming = {key: image for chunk in chunks for key, image in chunk.pairs()}
            for rowkey in restarts:
                self._follow_restart(bucket, rowkey, incoming.get, partial(_rows_among, incoming))

    def before_snapshot(self, snapshot: Bucket, staged: Sequence[ValidatedChunk]) -> None:
        """Prepare the join of a staged snapshot and its final delta."""
        bucket = self._core.named.get(snapshot.name)
        if bucket is None or not self.are_possible(bucket):
            return
        latest = (rowkey for chunk in staged for rowkey in _restarts_among([key for key, _ in chunk.rows]))
        for rowkey in self._in_slices(chain((key for key, _ in rows_below(snapshot, RESTARTS)), latest)):
            with self._core.lock:
                self._follow_restart(bucket, rowkey, snapshot.peek, partial(rows_below, snapshot))

    def before_replay(self, fresh: Bucket) -> None:
        """Prepare the replay of an edge node's unsent rows into a complete, fresh copy.

        The servers have not waited for this node, and may have collected their restart rows. So a key has also ended
        if the copy keeps nothing of what it holds here.
        """
        self.before_snapshot(fresh, ())
        with self._core.lock:
            bucket = self._core.named[fresh.name]
            scopes = list(chain.from_iterable(bucket.expiring.values())) if self.are_possible(bucket) else []
        for scope in self._in_slices(scopes):
            with self._core.lock, suppress(RowDamaged, UnsupportedByMember):
                is_expired = bucket.deadlines.first_of([scope]) <= self._core.hybrid.now_us()
                if is_expired and _would_return(bucket, fresh, scope):
                    self._remove(bucket, scope, None)

    def _in_slices(self, items: Iterable[bytes]) -> Iterator[bytes]:
        """Yield the items, and let other threads have the store's lock after each slice."""
        for count, item in enumerate(items, 1):
            yield item
            if count % self._core.slice_rows == 0:
                self._core.let_others_in()

    def _follow_restart(self, bucket: Bucket, rowkey: bytes, theirs: Get, their_rows: Scan) -> None:
        """Keep a scope that is alive. Remove the expired ones that a restart has ended, unless the join does that."""
        if (restart := expiry.read_restart(rowkey)) is None:
            return
        if (known := bucket.peek(rowkey)) is not None and known == theirs(rowkey):
            return
        if restart.first_removal and known is None and theirs(rowkey) is not None:
            with suppress(RowDamaged, UnsupportedByMember, CounterOverflow, BatchTooLarge):
                if self.renewed.keep(bucket, restart, theirs, their_rows):
                    self.on_written()
        last = min(restart.last, self._core.hybrid.now_us())
        for scope in bucket.deadlines.scopes_within(restart.scope):
            if restart.first <= (at := bucket.deadlines.first_of([scope])) <= last:
                with suppress(RowDamaged, UnsupportedByMember):  # the join must go on, since it may bring the remedy
                    if any(self._survives(bucket, image, theirs(key)) for key, image in _live_rows(bucket, scope)):
                        self._remove(bucket, scope, expiry.Restart(scope, at, at))

    def _survives(self, bucket: Bucket, mine: bytes, theirs: bytes | None) -> bool:
        joined = None if theirs is None else row_join(mine, theirs, bucket.clock, self._core.actors.ids)
        return _keeps_part_of(joined or mine, mine)

    def _remove(self, bucket: Bucket, scope: bytes, restart: expiry.Restart | None) -> None:
        """Remove a scope in steps, with its deadline last. `restart` is for nodes that get this removal first."""

        def step(cursor: bytes | None, txn: Txn) -> bytes | None:
            if not self.may_write(bucket.name):  # backpressure releases the lock
                return None
            cursor = expiry.reap(BoundedTxn(txn, self._core.config.cluster.batch_bytes_max), scope, cursor)
            if cursor is None and restart is not None:
                expiry.put_restart(txn, restart)
            return cursor

        self._core.keep_actors()  # a first write takes the actor index after those of the delta
        cursor = None
        while cursor := self.transact(bucket.name, partial(step, cursor), wait=False, ignore_actor_limit=True):
            pass
        self.on_written()


def _restarts_among(keys: list[bytes]) -> list[bytes]:
    return keys_between(keys, 0, RESTARTS, RESTARTS + b"\xff", len(keys))


def _rows_among(rows: dict[bytes, bytes], prefix: bytes) -> Iterator[Row]:
    return (row for row in rows.items() if row[0].startswith(prefix))


def _live_rows(bucket: Bucket, scope: bytes) -> Iterator[Row]:
    """Yield the deadline row of a scope and its live data."""
    if (deadline := bucket.get(HEAD + scope)) is not None:
        yield HEAD + scope, deadline
    yield from (row for row in rows_below(bucket, scope) if not row_dead(row[1]))


def _keeps_part_of(other: bytes | None, mine: bytes) -> bool:
    """Return whether the value of another version of a row has a write that this version has seen."""
    if other is None or row_dead(other):
        return False
    if row_kind(other) == CELL:
        _, start, _, _, _, base_seq, _, _ = row_cell(other)
        return max(start, base_seq + 1) <= row_cell(mine)[2]
    seen = dict(row_context(mine))
    return any(seq <= seen.get(actor, 0) for actor, seq in row_live_dots(other))


def _would_return(bucket: Bucket, fresh: Bucket, scope: bytes) -> bool:
    """Return whether a replay would bring unsent rows of an expired scope into a copy in which it has ended."""
    deadline = bucket.get(HEAD + scope)
    if deadline is None or (is_beyond(deadline, fresh.clock) and first_live(fresh, scope) is None):
        return False  # the deadline is replayed too, and hides nothing but these rows
    has_unsent = any(is_beyond(image, fresh.clock) for _, image in _live_rows(bucket, scope))
    return has_unsent and not any(_keeps_part_of(fresh.get(key), image) for key, image in _live_rows(bucket, scope))
