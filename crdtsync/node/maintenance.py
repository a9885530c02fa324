"""The maintenance thread, which removes expired keys, expires reservations, moves rights and looks after uploads.

It starts when the store first holds a row that needs it, so a node without such rows has none.
An edge node runs no jobs. It hides expired keys and leaves their removal to the servers, because a deadline that it
last saw before it went offline may have been renewed since.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Protocol

from crdtsync.errors import CrdtsyncError
from crdtsync.membership.placement import HELD
from crdtsync.replication.peers import MEMBER
from crdtsync.storage.bucket import LIVE, Bucket

if TYPE_CHECKING:
    from crdtsync.node.replica import Replica

log = logging.getLogger("crdtsync.node")
THREAD = "crdtsync-upkeep"
ROUND_MAX = 0.5  # s between rounds, at most: the wall clock may jump, and members come and go
ROUND_MIN = 0.002  # s between rounds, at least: lets writers run, and groups work that is due soon
AFTER_FAILURE = 1.0  # s


class Job(Protocol):
    """One kind of background work."""

    def note(self, bucket: Bucket, rowkey: bytes, image: bytes | None) -> None:
        """Observe a change to a system row. Called under the store lock."""

    def needed(self, bucket: Bucket) -> bool:
        """Return whether a newly opened bucket holds anything for this job."""

    def run(self, bucket: Bucket) -> float:
        """Do a few milliseconds of the work due in a bucket, and return the seconds until more is due."""


class Alarm:
    """Lets jobs wake the maintenance thread."""

    def __init__(self) -> None:
        self.rung = threading.Event()
        self.start: list[Callable[[], None]] = []  # starts the thread; the first ring takes it

    def ring(self) -> None:
        """Request a round soon. Needs the store lock."""
        if self.start:
            self.start.pop()()
        if not self.rung.is_set():
            self.rung.set()


class Maintenance:
    """Runs the background jobs of one node."""

    def __init__(self, local: Replica, alarm: Alarm, jobs: Sequence[Job]) -> None:
        self._local, self._store, self._alarm, self._jobs = local, local.store, alarm, jobs
        self._thread = threading.Thread(target=self._run, name=THREAD, daemon=True)
        self._stopped = threading.Event()
        self._failure = ""

    def start(self) -> None:
        """Start observing system rows, and start the thread if there is work already."""
        with self._store.lock:
            self._alarm.start.append(self._start_rounds)
            self._store.buckets.on_system = self._note
            needed = [job.needed(bucket) for job in self._jobs for bucket in self._store.core.numbered.values()]
            if any(needed):
                self._alarm.ring()

    def _note(self, bucket: Bucket, rowkey: bytes, image: bytes | None) -> None:
        for job in self._jobs:
            job.note(bucket, rowkey, image)

    def stop(self) -> None:
        """Stop the thread and wait for it."""
        with self._store.lock:
            self._alarm.start.clear()
        self._stopped.set()
        self._alarm.rung.set()
        if self._thread.ident is not None:
            self._thread.join()

    def _start_rounds(self) -> None:
        self._thread.start()

    def _run(self) -> None:
        while not self._stopped.wait(ROUND_MIN):
            wait = self._round()
            if not self._stopped.is_set():
                self._alarm.rung.wait(wait)

    def _round(self) -> float:
        """Run every job once, and return the seconds until the next round."""
        self._alarm.rung.clear()
        return min([ROUND_MAX, *(self._run_job(job) for job in self._jobs)])

    def _run_job(self, job: Job) -> float:
        engine, wait = self._local.engine, ROUND_MAX
        if engine is None or engine.ctx.state != MEMBER or self._local.write_refusal is not None:
            return wait
        for bucket in list(self._store.core.named.values()):
            try:
                if bucket.state == LIVE and engine.access(bucket.name) == HELD:
                    wait = min(wait, job.run(bucket))
            except Exception as error:  # such as a full disk; readers hide expired data until a retry succeeds
                self._failed(error)
        return wait

    def _failed(self, error: Exception) -> None:
        self._store.counters["upkeep_failed"] += 1
        if str(error) != self._failure and self._local.write_refusal is None:
            self._failure = str(error)
            text = "%s: cannot remove expired keys, move rights or repair uploads: %s"
            log.warning(text, self._store.node, error, exc_info=not isinstance(error, CrdtsyncError))
        self._stopped.wait(AFTER_FAILURE)
