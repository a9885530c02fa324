"""How a background process knows that a caller is left: each caller holds a shared lock on one file.

Unlike a connection, the lock outlasts a kill of the node. Forked children inherit it, and the kernel frees it when the
last process that has it ends. So a web server's idle master keeps the node alive while its workers come and go.
"""

from __future__ import annotations

import fcntl
import os
import weakref
from contextlib import suppress

CALLERS_FILE = "callers"


class Presence:
    """A caller's lock. Without the file, only the caller's connections keep the node alive."""

    def __init__(self, directory: str) -> None:
        opened: list[int] = []
        self.close = weakref.finalize(self, _close, opened)  # it does not unlock, since a child may share the lock
        self.close.atexit = False
        with suppress(OSError):
            opened.append(os.open(os.path.join(directory, CALLERS_FILE), os.O_RDONLY))
            fcntl.flock(opened[0], fcntl.LOCK_SH)


def _close(opened: list[int]) -> None:
    for descriptor in opened:
        os.close(descriptor)


def is_anyone_present(directory: str) -> bool:
    """Return whether a caller holds the lock."""
    try:
        with open(os.path.join(directory, CALLERS_FILE), "rb") as file:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        return isinstance(error, BlockingIOError)
    return False
