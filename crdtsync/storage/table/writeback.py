"""Keeps the disk busy while LMDB is still writing the pages of a large commit.

LMDB writes all pages to the system's cache and then syncs them, so the disk would be idle during the first half of a
commit and the processor during the second. Durability still rests on LMDB's own sync alone.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from crdtsync.support import portable
from crdtsync.support.portable.files import open_file

INTERVAL = 0.005  # seconds between two requests to the system


@contextmanager
def early_writeback(path: str) -> Iterator[None]:
    """Have the system write the file's changed pages as they appear, if it can."""
    done = threading.Event()
    thread = threading.Thread(target=_write_back, args=(path, done), name="crdtsync-writeback", daemon=True)
    try:
        with suppress(RuntimeError):  # no thread is available, or the interpreter is exiting
            thread.start()
        yield
    finally:
        done.set()
        if thread.is_alive():
            thread.join()


def _write_back(path: str, done: threading.Event) -> None:
    with suppress(OSError):  # such as a lack of file descriptors; LMDB's sync reports the errors of the disk
        # Closing it drops no POSIX lock, because LMDB holds those on its lock file.
        fd = open_file(path, os.O_RDONLY)
        try:
            while not done.wait(INTERVAL) and portable.start_writeback(fd):
                pass
        finally:
            os.close(fd)
