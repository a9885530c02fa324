"""Locks files and directories.  The system releases a lock when its process ends, however that happens."""

from __future__ import annotations

import os
import sys

if sys.platform == "win32":
    from crdtsync.support.portable import windows


def lock(fd: int, *, is_shared: bool = False, waits: bool = False) -> None:
    """Lock an open file until it is closed.  Others can still read and write it.

    Raises BlockingIOError if another lock is in the way, and OSError if the file system has no locks.
    """
    if sys.platform == "win32":
        windows.lock(fd, is_shared=is_shared, waits=waits)
        return
    import fcntl

    fcntl.flock(fd, (fcntl.LOCK_SH if is_shared else fcntl.LOCK_EX) | (0 if waits else fcntl.LOCK_NB))


def unlock(fd: int) -> None:
    """Release a file's lock at once.  Closing is not enough while a child is between fork and exec."""
    if sys.platform == "win32":
        windows.unlock(fd)
        return
    import fcntl

    fcntl.flock(fd, fcntl.LOCK_UN)


def is_locked(path: str | os.PathLike[str], *, or_shared: bool = False) -> bool:
    """Return whether a file has an exclusive lock, or with `or_shared` any lock.  Raises OSError."""
    with open(path, "rb") as file:
        try:
            lock(file.fileno(), is_shared=not or_shared)
        except BlockingIOError:
            return True
        unlock(file.fileno())
    return False


class DirectoryLock:
    """An exclusive lock that puts no file into its directory.  On Windows it holds only for this machine."""

    def __init__(self, directory: str | os.PathLike[str]) -> None:
        """Raises OSError.  The lock is not taken yet."""
        self._held: int | None = None
        if sys.platform == "win32":
            found = os.stat(directory)
            self._name = f"crdtsync-{found.st_dev}-{found.st_ino}"
        else:
            self._held = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)

    def try_take(self) -> bool:
        """Return whether this object holds the lock now.  Raises OSError if the file system has no such locks."""
        if sys.platform == "win32":
            self._held = self._held or windows.take_name(self._name)
            return self._held is not None
        assert self._held is not None
        try:
            lock(self._held)
        except BlockingIOError:
            return False
        return True

    def close(self) -> None:
        """Release the lock, if it was taken."""
        held, self._held = self._held, None
        if held is None:
            return
        if sys.platform == "win32":
            windows.close_handle(held)
        else:
            os.close(held)
