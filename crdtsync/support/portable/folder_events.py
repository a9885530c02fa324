"""Waits for a write in a folder without polling, through Linux's inotify."""

from __future__ import annotations

import ctypes
import os
import select
from collections.abc import Iterable
from contextlib import suppress

from crdtsync.support.portable.host import c_function

IN_MODIFY, IN_MOVED_FROM, IN_MOVED_TO, IN_DELETE = 0x2, 0x40, 0x80, 0x200
READ_BYTES = 1 << 16


class FolderEvents:
    """Serves one thread.  Close it."""

    def __init__(self, folders: Iterable[str]) -> None:
        """Raises OSError, as when the user's limit of instances is reached."""
        create, add_watch = c_function("inotify_init1"), c_function("inotify_add_watch")
        if create is None:
            raise OSError("This system has no inotify.")
        self._descriptor: int = create(os.O_NONBLOCK | os.O_CLOEXEC)
        if self._descriptor < 0:
            raise OSError(ctypes.get_errno(), "inotify cannot be used")
        mask = IN_MODIFY | IN_MOVED_FROM | IN_MOVED_TO | IN_DELETE
        for folder in folders:
            if add_watch(self._descriptor, os.fsencode(folder), mask) < 0:
                self.close()
                raise OSError(ctypes.get_errno(), "inotify cannot watch it", folder)
        self._poll = select.poll()
        self._poll.register(self._descriptor, select.POLLIN)

    def wait(self, seconds: float) -> bool:
        """Return whether a file was written, moved or deleted since the last call, or is within so many seconds."""
        if not self._poll.poll(max(seconds, 0) * 1000):
            return False
        with suppress(BlockingIOError):
            os.read(self._descriptor, READ_BYTES)
        return True

    def close(self) -> None:
        os.close(self._descriptor)
