"""Chooses the moments for the writes that deliver nothing: pruning the change table, and renewing the hub's mark.

By default, a transaction of the application begins as a reader.  If anybody commits before its first write, that write
fails at once with "database is locked", whatever the busy timeout.  So such a chore is rare, and waits until the
application has stopped writing and has no transaction open.  If that never happens, it settles for less.
"""

from __future__ import annotations

import math
import os
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from crdtsync.hub.connectors.sqlite.file_watch import file_state, names_of
from crdtsync.support.clock import Clock
from crdtsync.support.portable.host import locked_bytes

QUIET_SECONDS = 10.0  # without a write by the application
PAUSE_SECONDS = 60.0  # between two runs of a chore that is not urgent
PATIENCE_SECONDS = 600.0  # after a chore has waited so long, any moment between two transactions will do
WAIT_SECONDS_MAX = 3600.0  # and after this any moment at all, since some backup tools always have a transaction open
URGENT_WAIT_SECONDS_MAX = 60.0  # the same for an urgent one

# The bytes that SQLite locks during a transaction: of the write-ahead log's index, and without one of the file itself.
INDEX_LOCKS, FILE_LOCKS = range(120, 128), range(1 << 30, (1 << 30) + 512)


def has_open_transaction(path: Path) -> bool:
    """Return whether any connection has one.  Linux lists only the locks of the processes that this one can see.

    It must not open the files to test their locks: closing one would release all that this process has on it.
    """
    index = f"{os.path.realpath(path)}-shm"
    name, places = (index, INDEX_LOCKS) if os.path.exists(index) else (str(path), FILE_LOCKS)
    try:
        return any(first in places for first in locked_bytes(os.stat(name).st_ino))
    except OSError:
        return False


class Activity:
    """Tells when others have last written a file.  Any thread may call."""

    def __init__(self, path: Path, clock: Clock) -> None:
        self.path, self._clock, self._lock = path, clock, threading.Lock()
        self._state, self._own_writes = file_state(names_of(path)), 0
        age = time.time() - max((modified / 1e9 for *_, modified in self._state), default=0)
        self._written_at = clock.monotonic() - max(age, 0)

    def is_quiet(self) -> bool:
        with self._lock:
            self._look()
            return self._clock.monotonic() >= self._written_at + QUIET_SECONDS

    @contextmanager
    def own_write(self) -> Iterator[None]:
        """What happens to the file within this block does not count."""
        with self._lock:
            self._look()
            self._own_writes += 1
        try:
            yield
        finally:
            with self._lock:
                self._state = file_state(names_of(self.path))
                self._own_writes -= 1

    def _look(self) -> None:
        if not self._own_writes and (state := file_state(names_of(self.path))) != self._state:
            self._state, self._written_at = state, self._clock.monotonic()


class Chore:
    """One kind of write that can wait."""

    def __init__(self, activity: Activity, clock: Clock) -> None:
        self._activity, self._clock = activity, clock
        self._due_at, self._done_at = math.inf, -math.inf
        self.is_urgent = False  # until it is done

    def must_wait(self, *, is_last_chance: bool = False) -> bool:
        """Ask every few seconds while the chore is due."""
        now = self._clock.monotonic()
        self._due_at = min(self._due_at, now)
        waited = now - self._due_at
        if waited >= WAIT_SECONDS_MAX or (self.is_urgent and (is_last_chance or waited >= URGENT_WAIT_SECONDS_MAX)):
            return False
        is_good_moment = self._activity.is_quiet() and (self.is_urgent or now >= self._done_at + PAUSE_SECONDS)
        is_overdue = is_last_chance or waited >= PATIENCE_SECONDS
        return not (is_good_moment or is_overdue) or has_open_transaction(self._activity.path)

    def note_done(self) -> None:
        self._due_at, self._done_at, self.is_urgent = math.inf, self._clock.monotonic(), False


class Housekeeping:
    """All instances of a system's connector share it."""

    def __init__(self, path: Path, clock: Clock) -> None:
        self.activity = Activity(path, clock)
        self.pruning, self.marking = Chore(self.activity, clock), Chore(self.activity, clock)
