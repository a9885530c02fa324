"""Keeps the contents of a key that another node has wrongly taken for expired, and has begun again with a write.

That node had not heard of a renewal, or its clock was ahead. A node that knows better writes the rows again before it
joins their removal. Only its owner can write a counter's cell, so `renewed_counters.py` adds the amounts instead.

RULE: only a removal by expiry is undone, and only if the other side has deleted nothing in the key since.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable
from functools import partial
from itertools import chain

from crdtsync.datatypes import expiry, lwwregister
from crdtsync.datatypes.expiry import HEAD, NEVER, Get, Restart
from crdtsync.kernels import (
    CELL,
    LATEST,
    PRESENCE,
    latest_set,
    presence_add,
    row_context,
    row_dead,
    row_kind,
    row_latest,
    row_live_dots,
    row_payloads,
)
from crdtsync.rows import keys, values
from crdtsync.rows.packed import Row
from crdtsync.rows.txn import ROW_BYTES, Txn, put_value, rows_below
from crdtsync.storage.bucket import Bucket
from crdtsync.storage.core import Core
from crdtsync.storage.sync import renewed_counters
from crdtsync.storage.traces import Traces
from crdtsync.storage.writes import LocalWrites

AHEAD_US = 5_000_000  # a restart that is dated further ahead than this comes from a wrong clock
Scan = Callable[[bytes], Iterable[Row]]  # returns the rows under a prefix


class RenewedKeys:
    """Call it under the store's lock, on a node that may write. It raises what a local write raises."""

    def __init__(self, core: Core, writes: LocalWrites, traces: Traces) -> None:
        self._core, self.transact, self._traces = core, writes.transact, traces

    def keep(self, bucket: Bucket, restart: Restart, theirs: Get, their_rows: Scan) -> bool:
        """Write the rows again that a new restart would wrongly take away. Return whether there were any."""
        scope = restart.scope
        if not restart.first_removal or not self._is_premature(bucket, restart, theirs):
            return False
        actor, seq = row_context(theirs(restart.rowkey) or b"")[0]
        if any(row_dead(image) and dict(row_context(image)).get(actor, 0) > seq for _, image in their_rows(scope)):
            return False
        if (register := theirs(scope + lwwregister.CODE)) is not None and not row_dead(register):
            return False  # the key has been set to a single value
        removals = range(restart.first_removal, seq)
        rows, amounts = [], Counter[bytes]()
        for rowkey, image in rows_below(bucket, scope):
            removal = theirs(rowkey) if expiry.can_be_kept(scope, rowkey, image) else None
            if removal is None or _has_own_ending(bucket, scope, rowkey, theirs):
                continue
            if row_kind(image) == CELL:
                taken = renewed_counters.taken_from(bucket, image, removal, actor, removals)
                amounts[keys.object_prefix(rowkey)] += taken
            elif _is_only_removed_by(bucket, image, removal, actor, removals):
                rows.append((rowkey, image, removal))
        undoing = renewed_counters.write_of(restart, self._core.actors.ids[actor])
        has_amounts = any(amounts.values()) and not any(chain(their_rows(undoing), rows_below(bucket, undoing)))
        if not (rows or has_amounts):
            return False
        self._core.keep_actors()  # a first write takes the actor index after those of the delta
        write = partial(self.transact, bucket.name, wait=False, ignore_actor_limit=True)
        write(partial(_keep_deadline, scope, expiry.deadline_of(theirs(HEAD + scope))))
        while rows:
            del rows[: write(partial(_put_again, rows, self._core.config.cluster.batch_bytes_max // 2))]
        if has_amounts:
            write(partial(renewed_counters.add_again, self._traces, undoing, amounts))
        return True

    def _is_premature(self, bucket: Bucket, restart: Restart, theirs: Get) -> bool:
        """Return whether the scope is alive here, and the other node had a wrong clock or an outdated deadline."""
        now, at = self._core.hybrid.now_us(), bucket.deadlines.first_of([restart.scope])
        mine, their_deadline = bucket.get(HEAD + restart.scope), theirs(HEAD + restart.scope)
        if mine is None or row_dead(mine) or their_deadline is None or at <= now:
            return False
        if at <= restart.last:
            return restart.last > now + AHEAD_US
        # A node that has seen this deadline and has replaced it may have ended the key on purpose.
        return not _has_seen(their_deadline, mine) or bool({*row_live_dots(mine)} & {*row_live_dots(their_deadline)})


def _has_seen(theirs: bytes, mine: bytes) -> bool:
    seen = dict(row_context(theirs))
    return all(seq <= seen.get(actor, 0) for actor, seq in row_live_dots(mine))


def _is_only_removed_by(bucket: Bucket, mine: bytes, theirs: bytes, actor: int, removals: range) -> bool:
    """Return whether one of these events ends a live row, and no unknown event of another node has touched it."""
    others = dict(row_context(theirs))
    is_removal = row_dead(theirs) and others.pop(actor, 0) in removals and _has_seen(theirs, mine)
    return is_removal and all(seq <= bucket.clock.get(other, 0) for other, seq in others.items())


def _has_own_ending(bucket: Bucket, scope: bytes, rowkey: bytes, theirs: Get) -> bool:
    """Return whether a row lies in a field with a deadline of its own, or in a part that has been cleared since."""
    around = expiry.scopes_around(rowkey)
    is_timed = any(len(each) > len(scope) and bucket.deadlines.of(each) for each in around)
    return is_timed or any(theirs(expiry.clearing(each).rowkey) for each in around)


def _keep_deadline(scope: bytes, their_deadline: expiry.Deadline | None, txn: Txn) -> None:
    """Let the deadline win over the NEVER that the other node has put in its place, or the rows would stay for good."""
    mine = expiry.deadline_of(txn.get(HEAD + scope))
    if mine is not None and mine.checksum == -1 and (their_deadline is None or their_deadline.at == NEVER):
        put_value(txn, HEAD + scope, values.encode([mine.stamp + 1, mine.at, expiry.BOUND + txn.node, -1]))


def _put_again(rows: list[tuple[bytes, bytes, bytes]], room: int, txn: Txn) -> int:
    """Give new dots to the first rows, each with its key, image and incoming tombstone. Return how many."""
    for count, (rowkey, image, tombstone) in enumerate(rows):
        if (room := room - len(rowkey) - len(image) - ROW_BYTES) < 0 and count:
            return count
        if row_kind(image) == LATEST:  # just after the removal, so that any later write still wins
            txn.put(rowkey, latest_set(image, *txn.next_event(), row_latest(tombstone)[0] + 1, row_latest(image)[3]))
        elif row_kind(image) == PRESENCE:
            txn.put(rowkey, presence_add(image, *txn.next_event()))
        else:
            put_value(txn, rowkey, row_payloads(image)[-1])
    return len(rows)
