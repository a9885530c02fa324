"""The background job for uploads: it repairs duplicates, and removes the rows that are no longer needed."""

from __future__ import annotations

import logging
import math
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING

from crdtsync.clocks.hybrid import ms_of_stamp
from crdtsync.datatypes import ledger, uploads
from crdtsync.datatypes.uploads import HEAD, RECEIPTS, REFUSALS, REQUESTS, TRACES, Refusal, Trace
from crdtsync.errors import CounterOverflow
from crdtsync.kernels import row_covered, row_dead
from crdtsync.membership.records import MEMBER
from crdtsync.node.light.duplicates import Duplicates
from crdtsync.rows.keys import object_prefix
from crdtsync.rows.packed import Row
from crdtsync.rows.txn import remove_below, remove_if_live

if TYPE_CHECKING:
    from crdtsync.clocks.vector import Clock
    from crdtsync.node.local import LocalReplica
    from crdtsync.node.maintenance import Alarm
    from crdtsync.storage.bucket import Bucket
    from crdtsync.storage.txn import Txn as StoreTxn

log = logging.getLogger("crdtsync.node")

DAY_MS = 86_400_000
RECEIPT_MS = 180 * DAY_MS  # how long a receipt or refusal outlasts its write
# A client keeps this much of its acknowledged writes, and sends them again to a restored server. An edge node may bring
# the originals back afterwards, so their traces stay as long.
TRACE_MS, TRACES_MAX = 30 * DAY_MS, 10_000
TURN_SECONDS = 0.5  # how long a member leaves a repair to each member before it
NOTED_MAX = 100_000  # writes per bucket that wait for a look; the sweep finds any others
LOOKS, SWEPT = 50, 200  # writes and rows per round
SWEEP_PAUSE, SWEEP_REST = 0.1, 60.0  # s between the rounds of a sweep, and between sweeps


@dataclass
class Work:
    """What is to be done in one bucket."""

    number: int  # of the bucket, which a snapshot transfer replaces
    noted: dict[bytes, None] = field(default_factory=dict)  # writes with a new trace
    watched: dict[bytes, float] = field(
        default_factory=dict
    )  # duplicated write -> since when it needs a repair, or inf
    cursor: bytes = b""  # of the sweep
    sweep_at: float = 0.0


class UploadUpkeep:
    """Looks after the upload rows of one node."""

    def __init__(self, local: LocalReplica, alarm: Alarm) -> None:
        self._local, self._store, self._alarm = local, local.store, alarm
        self._monotonic = local.clock.monotonic
        self._work: dict[str, Work] = {}

    def _work_of(self, bucket: Bucket) -> Work:
        work = self._work.get(bucket.name)
        if work is None or work.number != bucket.number:
            work = self._work[bucket.name] = Work(bucket.number)
        return work

    def note(self, bucket: Bucket, rowkey: bytes, image: bytes | None) -> None:
        """Remember a write that has a new trace."""
        if rowkey.startswith(HEAD) and image is not None and not row_dead(image):
            work = self._work_of(bucket)
            if rowkey.startswith(TRACES) and len(work.noted) < NOTED_MAX:
                work.noted[uploads.write_in(rowkey)] = None
            self._alarm.ring()

    def needed(self, bucket: Bucket) -> bool:
        """Return whether the bucket has upload rows."""
        found = bool(bucket.scan(HEAD, limit=1, skip_damaged=True))
        if found:
            self._work_of(bucket)
        return found

    def run(self, bucket: Bucket) -> float:
        """Look at some writes and sweep some rows. Return the seconds until there is more to do."""
        if bucket.name not in self._work or not self._local.holdings.writable(bucket.name):
            return math.inf
        with self._store.lock:
            work = self._work_of(bucket)
            now_ms = max(self._store.core.now_ms(), ms_of_stamp(bucket.stamp_floor))
            self._store.core.deletions.incomplete_until(bucket.name, now_ms)  # the sooner it is asked, the more exact
            writes = dict.fromkeys([*islice(work.noted, LOOKS), *islice(work.watched, LOOKS)])
        repaired = [self._look(bucket.name, work, write) for write in writes]
        if self._monotonic() >= work.sweep_at:
            self._local.change(bucket.name, partial(self._sweep, bucket.name, work))
        if work.noted or any(repaired):
            return 0.0
        waiting = any(work.watched.get(write, math.inf) < math.inf for write in writes)
        return min(SWEEP_PAUSE if waiting else math.inf, work.sweep_at - self._monotonic())

    # -- duplicates

    def _look(self, name: str, work: Work, write: bytes) -> bool:
        """Repair a write if it needs that and it is this node's turn. Return whether it did."""

        def run(txn: StoreTxn) -> bool:
            self._local.check_membership()
            work.noted.pop(write, None)
            since = work.watched.pop(write, math.inf)
            duplicates = Duplicates(self._store, self._store.core.named[name], write)
            if not duplicates.need_repair():
                # A removal that has seen only one application may arrive until every member has the traces.
                if duplicates.exist and not self._are_stable(name, duplicates.rows):
                    work.watched[write] = math.inf
                return False
            work.watched[write] = since = min(since, self._monotonic())
            if self._monotonic() < since + self._turn() * TURN_SECONDS * 2 ** min(duplicates.corrections_made, 8):
                return False
            work.watched[write] = math.inf
            duplicates.repair(txn)
            return bool(txn.keys)

        try:
            repaired = self._local.change(name, run, wait=False)
        except CounterOverflow as error:  # another node's cell may have room, or that of this one's next incarnation
            work.watched.pop(write, None)
            log.warning("%s: cannot take back an upload that was applied twice: %s", self._store.node, error)
            return False
        self._store.counters["uploads_repaired"] += repaired
        return repaired

    def _turn(self) -> int:
        """Return how many members may repair before this one. The wait grows if corrections cross each other."""
        members = self._store.identity.members().values()
        return sum(each.state == MEMBER and each.node < self._store.node for each in members)

    def _stable(self, name: str) -> Clock:
        engine = self._local.engine
        frontier = {} if engine is None else engine.ctx.replica.frontiers.get(name, {})
        return self._store.core.actors.to_indexes(self._store.buckets.expand(name, frontier))

    def _are_stable(self, name: str, rows: list[Row]) -> bool:
        """Return whether every member has these rows, so that all writes concurrent with them have arrived."""
        stable = self._stable(name)
        return all(row_covered(image, stable) for _, image in rows)

    # -- the sweep

    def _sweep(self, name: str, work: Work, txn: StoreTxn) -> None:
        """Visit the next rows. This also finds the duplicates that came before a restart or in a snapshot."""
        self._local.check_membership()
        bucket, now_ms = self._store.core.named[name], self._store.core.now_ms()
        rows, previous = bucket.scan(HEAD, work.cursor, SWEPT), work.cursor
        for rowkey, image in rows:
            if row_dead(image):
                continue
            if not rowkey.startswith(TRACES):
                if _handled_ms(rowkey, image) + self._kept_ms(rowkey, RECEIPT_MS) < now_ms:
                    remove_if_live(txn, rowkey)
            elif (write := uploads.write_in(rowkey)) == uploads.write_in(previous):
                work.noted[write] = None
            elif self._has_served(bucket, rowkey, image, now_ms):
                duplicates = Duplicates(self._store, bucket, write)
                if self._are_stable(name, duplicates.rows) and not duplicates.need_repair():
                    remove_below(txn, write)
            previous = rowkey
        done = len(rows) < SWEPT
        work.cursor = b"" if done else rows[-1][0]
        work.sweep_at = self._monotonic() + (SWEEP_REST if done else SWEEP_PAUSE)

    def _kept_ms(self, rowkey: bytes, of_upload: int) -> float:
        is_request = uploads.sender_in(rowkey).startswith(REQUESTS)
        return 1000 * self._store.config.request_age_max if is_request else of_upload

    def _has_served(self, bucket: Bucket, rowkey: bytes, image: bytes, now_ms: int) -> bool:
        """Return whether a trace is needed only until it is stable. A ledger's ids outlast a restore by themselves."""
        trace = uploads.read(image, Trace)[0]
        is_ledger = not trace.steps and all(_is_ledger_row(dot.rowkey) for dot in trace.dots)
        if (is_ledger and not trace.is_correction) or trace.handled_ms + self._kept_ms(rowkey, TRACE_MS) < now_ms:
            return True
        receipt = uploads.receipt_of(bucket.get(RECEIPTS + uploads.sender_in(rowkey)))
        return uploads.number_in(rowkey) + TRACES_MAX <= receipt.applied


def _handled_ms(rowkey: bytes, image: bytes) -> int:
    if rowkey.startswith(REFUSALS):
        return max(refusal.handled_ms for refusal in uploads.read(image, Refusal))
    return uploads.receipt_of(image).handled_ms


def _is_ledger_row(rowkey: bytes) -> bool:
    return object_prefix(rowkey).endswith(ledger.CODE)
