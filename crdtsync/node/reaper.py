"""The background job that removes expired keys, so that watchers see a delete and the space is freed."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from crdtsync.datatypes import expiry
from crdtsync.datatypes.removal import STEP_BYTES
from crdtsync.node.local import BoundedTxn, LocalReplica
from crdtsync.storage.bucket import Bucket

if TYPE_CHECKING:
    from crdtsync.node.maintenance import Alarm
    from crdtsync.storage.txn import Txn as StoreTxn

# The node that set a deadline removes the data immediately. After this grace period any node removes the deadline
# itself, along with writes that were still in flight. A renewal that was in flight has arrived by then, too.
GRACE_US = 1_000_000
SCOPES_MAX = 200  # expired scopes removed per transaction
TRANSACTIONS_MAX = 8  # per call of `run`


class Reaper:
    """Removes expired data from the buckets of one node."""

    def __init__(self, local: LocalReplica, alarm: Alarm) -> None:
        self._local, self._store, self._alarm = local, local.store, alarm
        self._cursors: dict[tuple[str, bytes], bytes] = {}  # where to resume in large, partly removed scopes

    def note(self, bucket: Bucket, rowkey: bytes, image: bytes | None) -> None:
        """Wake the thread if a changed deadline is now the earliest."""
        if rowkey.startswith(expiry.HEAD):
            scope = rowkey[len(expiry.HEAD) :]
            self._cursors.pop((bucket.name, scope), None)
            deadline = bucket.deadlines.of(scope)
            if deadline is not None and (self._alarm.start or deadline.at <= bucket.deadlines.earliest_untaken()):
                self._alarm.ring()

    def needed(self, bucket: Bucket) -> bool:
        """Return whether the bucket has a deadline."""
        return bool(bucket.expiring)

    def run(self, bucket: Bucket) -> float:
        """Remove some of the expired data, and return the seconds until more expires."""
        if not bucket.expiring or not self._local.holdings.writable(bucket.name):
            return math.inf
        deadlines, me = bucket.deadlines, self._store.node
        grace = GRACE_US if len(self._store.identity.members()) > 1 else 0
        for _ in range(TRANSACTIONS_MAX):
            with self._store.lock:
                now = self._store.core.hybrid.now_us()
                left = min(deadlines.earliest_untaken(), deadlines.earliest() + grace) - now
                if left > 0:
                    return left / 1e6
                taken = deadlines.take(now, SCOPES_MAX)
                own = [scope for scope in taken if (it := deadlines.of(scope)) and it.node == me]
                overdue = deadlines.due(now - grace, SCOPES_MAX)
            if own and grace:
                self._remove(bucket.name, own, final=False)
            if overdue:
                self._remove(bucket.name, overdue, final=True)
            self._store.core.let_others_in()
        return 0.0

    def _remove(self, name: str, scopes: list[bytes], final: bool) -> None:
        """Remove expired scopes in one transaction. Whatever does not fit is left to a final pass."""

        def run(txn: StoreTxn) -> dict[bytes, bytes | None]:
            self._local.check_membership()
            bounded, cursors = BoundedTxn(txn, self._local.batch_bytes_max), {}
            for scope in scopes:
                cursors[scope] = expiry.reap(bounded, scope, self._cursors.get((name, scope)), final)
                if cursors[scope] is not None or 4 * bounded.used > min(bounded.bytes_max, 4 * STEP_BYTES):
                    break
            return cursors

        done = self._local.change(name, run)
        for scope, cursor in done.items() if final else ():
            if cursor is None:
                self._store.counters["keys_expired"] += 1
            else:
                self._cursors[name, scope] = cursor
