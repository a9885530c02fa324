"""Tells without a connection whether a database file is worth reading again.  A connection parses the whole schema."""

from __future__ import annotations

import os
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from crdtsync.support.clock import SYSTEM_CLOCK, Clock
from crdtsync.support.portable.folder_events import FolderEvents

READ_SECONDS_MAX = 5.0  # between two reads of a file that looks unchanged
SETTLED_SECONDS = 2.0  # after a write, by which its commit is visible, and another write gets another time stamp


def settled_state(path: Path) -> str:
    """Return a text that changes with the file or its write-ahead log.  It is empty if either was written lately."""
    try:
        file = os.stat(path)
    except OSError:
        return ""
    # No program can set the ctime back on Unix.  On Windows it is the time of creation, and only the mtime moves.
    found = [(file.st_ino, file.st_size, max(file.st_ctime_ns, file.st_mtime_ns))]
    with suppress(FileNotFoundError):
        # Every reader makes an empty log, and one that runs as root sets the log's owner, and so its ctime.
        if (log := os.stat(f"{os.path.realpath(path)}-wal")).st_size:
            found.append((log.st_ino, log.st_size, log.st_mtime_ns))
    is_settled = all(changed / 1e9 < time.time() - SETTLED_SECONDS for *_, changed in found)
    return str(found) if is_settled else ""


def names_of(path: Path) -> list[str]:
    """Return the names of the file and of its write-ahead log, which is beside the file that a link points to."""
    return [str(path), f"{os.path.realpath(path)}-wal"]


def file_state(names: Sequence[str]) -> list[tuple[int, int, int]]:
    """Return a value that changes when one of the files is written or replaced.  It takes no lock."""
    found = []
    for name in names:
        with suppress(OSError):
            if (status := os.stat(name)).st_size:
                found.append((status.st_ino, status.st_size, status.st_mtime_ns))
    return found


class FileWatch:
    """Serves one reader.  The times are those of a monotonic clock.  Close it."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._files = [str(path)]
        self._state: list[tuple[int, int, int]] = []
        self._changed_at = self._read_at = 0.0
        self._events: FolderEvents | None = None
        self._must_poll = False  # the file's changes come without events

    def may_have_changed(self, now: float) -> bool:
        """A commit becomes visible some time after its last write, so reads go on at growing intervals."""
        if (state := file_state(self._files)) != self._state:
            self._state, self._changed_at = state, now
        return now - self._read_at >= min(self._read_at - self._changed_at, READ_SECONDS_MAX)

    def note_read(self, now: float) -> None:
        """Finding the log costs too much for every look."""
        self._read_at, self._files = now, names_of(self._path)

    def stays_unchanged(self, seconds: float, interval: float, clock: Clock) -> bool:
        """Wait for so long while the file is quiet.  After False, the caller has to poll it every `interval`."""
        if self._must_poll or clock is not SYSTEM_CLOCK or clock.monotonic() < self._changed_at + SETTLED_SECONDS:
            return False
        if (events := self._events) is None:
            self._watch_folders()
            return False
        deadline = clock.monotonic() + seconds
        while events.wait(deadline - clock.monotonic()):
            if file_state(self._files) != self._state:
                return False
            if clock.monotonic() >= deadline:
                return True
            clock.sleep(interval)  # another file of the folder may be written all the time
        if file_state(self._files) == self._state:
            return True
        self._must_poll = not events.wait(interval)  # as in a folder that a virtual machine shares
        return False

    def close(self) -> None:
        if self._events is not None:
            self._events.close()
            self._events = None

    def _watch_folders(self) -> None:
        try:
            self._events = FolderEvents({os.path.dirname(name) for name in self._files})
        except OSError:
            self._must_poll = True
