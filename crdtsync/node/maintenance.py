"""The thread that does what is due without a caller: it removes expired keys, ends reservations and moves rights.

It starts when the store first holds a row that needs it, so a node without deadlines or bounded counters has none.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Sequence
from typing import TYPE_CHECKING, Protocol

from crdtsync.errors import CrdtsyncError
from crdtsync.replication.peers import MEMBER
from crdtsync.storage.bucket import LIVE, Bucket

if TYPE_CHECKING:
    from crdtsync.node.replica import Replica

log = logging.getLogger("crdtsync.node")
THREAD = "crdtsync-upkeep"
ROUND_MAX = 0.5  # s between two rounds, at most: the wall clock may jump, and members come and go
ROUND_MIN = 0.002  # s, at least: writers get their turn, and what is due soon is done together
AFTER_FAILURE = 1.0  # s


class Job(Protocol):
    """One kind of background work."""

    def note(self, bucket: Bucket, rowkey: bytes, image: bytes | None) -> None:
        """A system row is changing; under the store's lock."""

    def needed(self, bucket: Bucket) -> bool:
        """Look at a bucket that has just been opened; whether it holds anything for this job."""

    def run(self, bucket: Bucket) -> float:
        """Do a few milliseconds of what is due in a bucket; returns the seconds until more is."""


class Alarm:
    """Wakes the thread; the jobs ring it."""

    def __init__(self) -> None:
        self.rung = threading.Event()
        self.start: list[threading.Thread] = []  # the thread, until the first ring starts it

    def ring(self) -> None:
        """Have a round run soon.  Under the store's lock."""
        if self.start:
            self.start.pop().start()
        if not self.rung.is_set():
            self.rung.set()


class Upkeep:
    """Runs the jobs of one node."""

    def __init__(self, local: Replica, alarm: Alarm, jobs: Sequence[Job]) -> None:
        self._local, self._store, self._alarm, self._jobs = local, local.store, alarm, jobs
        self._thread = threading.Thread(target=self._run, name=THREAD, daemon=True)
        self._stopped = threading.Event()
        self._failure = ""

    def start(self) -> None:
        """Watch the system rows from now on."""
        with self._store.lock:
            self._alarm.start.append(self._thread)
            self._store.on_system = self._note
            needed = [job.needed(bucket) for job in self._jobs for bucket in self._store.numbered.values()]
            if any(needed):
                self._alarm.ring()

    def _note(self, bucket: Bucket, rowkey: bytes, image: bytes | None) -> None:
        for job in self._jobs:
            job.note(bucket, rowkey, image)

    def stop(self) -> None:
        """End the thread."""
        with self._store.lock:
            self._alarm.start.clear()
        self._stopped.set()
        self._alarm.rung.set()
        if self._thread.ident is not None:
            self._thread.join()

    def _run(self) -> None:
        while not self._stopped.wait(ROUND_MIN):
            self._alarm.rung.clear()
            wait = min([ROUND_MAX, *(self._turn(job) for job in self._jobs)])
            if not self._stopped.is_set():
                self._alarm.rung.wait(wait)

    def _turn(self, job: Job) -> float:
        engine, wait = self._local.engine, ROUND_MAX
        if engine is None or engine.core.state != MEMBER or self._local.write_refusal is not None:
            return wait
        for bucket in list(self._store.named.values()):
            try:
                if bucket.state == LIVE:
                    wait = min(wait, job.run(bucket))
            except Exception as error:  # a full disk, say: readers hide what has expired, and it is tried again
                self._failed(error)
        return wait

    def _failed(self, error: Exception) -> None:
        self._store.counters["upkeep_failed"] += 1
        if str(error) != self._failure and self._local.write_refusal is None:
            self._failure = str(error)
            text = "%s: cannot remove expired keys or move rights: %s"
            log.warning(text, self._store.node, error, exc_info=not isinstance(error, CrdtsyncError))
        self._stopped.wait(AFTER_FAILURE)
