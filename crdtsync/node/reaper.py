"""The background job that removes expired keys, so that watchers see a delete and the space is freed."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from crdtsync.datatypes import expiry
from crdtsync.datatypes.removal import STEP_BYTES
from crdtsync.node.local import Local, Measured
from crdtsync.storage.bucket import Bucket

if TYPE_CHECKING:
    from crdtsync.node.maintenance import Alarm
    from crdtsync.storage.txn import Txn as StoreTxn

# The node that set a deadline removes the data at once.  So much later any node removes the deadline itself, with the
# writes that were still on their way; a renewal that was on its way has arrived by then, too.
GRACE_US = 1_000_000
SCOPES_MAX = 200  # that one transaction removes
TRANSACTIONS_MAX = 8  # of one turn


class Reaper:
    """Removes what has expired in the buckets of one node."""

    def __init__(self, local: Local, alarm: Alarm) -> None:
        self._local, self._store, self._alarm = local, local.store, alarm
        self._cursors: dict[tuple[str, bytes], bytes] = {}  # of the large scopes that are partly removed

    def note(self, bucket: Bucket, rowkey: bytes, image: bytes | None) -> None:
        """Wake the thread for a deadline that is now the next."""
        if rowkey.startswith(expiry.HEAD):
            scope = rowkey[len(expiry.HEAD) :]
            self._cursors.pop((bucket.name, scope), None)
            deadline = bucket.deadlines.of(scope)
            if deadline is not None and (self._alarm.start or deadline.at <= bucket.deadlines.earliest_untaken()):
                self._alarm.ring()

    def needed(self, bucket: Bucket) -> bool:
        """Whether the bucket has a deadline."""
        return bool(bucket.expiring)

    def run(self, bucket: Bucket) -> float:
        """Remove some of what is due; returns the seconds until more is."""
        if not bucket.expiring:
            return math.inf
        deadlines, me = bucket.deadlines, self._store.node
        grace = GRACE_US if len(self._store.members()) > 1 else 0
        for _ in range(TRANSACTIONS_MAX):
            with self._store.lock:
                now = self._store.hybrid.now_us()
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
            self._store.let_others_in()
        return 0.0

    def _remove(self, name: str, scopes: list[bytes], final: bool) -> None:
        """One transaction.  What does not fit into it is left to a final pass."""

        def run(txn: StoreTxn) -> dict[bytes, bytes | None]:
            self._local.check_role()
            measured, cursors = Measured(txn, self._local.batch_bytes_max), {}
            for scope in scopes:
                cursors[scope] = expiry.reap(measured, scope, self._cursors.get((name, scope)), final)
                if cursors[scope] is not None or 4 * measured.used > min(measured.bytes_max, 4 * STEP_BYTES):
                    break
            return cursors

        done = self._local.change(name, run)
        for scope, cursor in done.items() if final else ():
            if cursor is None:
                self._store.counters["keys_expired"] += 1
            else:
                self._cursors[name, scope] = cursor
