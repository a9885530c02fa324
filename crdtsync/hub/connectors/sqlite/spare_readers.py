"""Keeps read-only connections open from one table's scan to the next.

A connection parses the whole schema, so one for each table would make a first copy grow with the square of their
number.  But the file must not stay open, since it may be restored at any time.  So connections are kept only while
scans follow each other, which have the file open nearly all the time anyway.
"""

from __future__ import annotations

import os
import sqlite3
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

KEPT_SECONDS = 1.0  # after a scan's page


class SpareReaders:
    """The connectors of a system share it.  Each connection serves one thread at a time."""

    def __init__(self, path: Path) -> None:
        self._path, self._changed = path, threading.Condition()
        self._idle: list[tuple[object, sqlite3.Connection]] = []  # each with the state of the file that it has opened
        self._kept_until: float | None = None  # by the machine's clock

    def keep(self) -> None:
        """Keep the connections that are given back in the next moments."""
        with self._changed:
            if self._kept_until is None:
                threading.Thread(target=self._close_in_time, name="hub sqlite readers", daemon=True).start()
            self._kept_until = time.monotonic() + KEPT_SECONDS

    def close(self) -> None:
        """Close the idle connections, and keep no more until the next `keep`."""
        with self._changed:
            while self._idle:
                self._idle.pop()[1].close()
            self._kept_until = None
            self._changed.notify_all()

    def _close_in_time(self) -> None:
        with self._changed:
            while self._kept_until is not None and (seconds := self._kept_until - time.monotonic()) > 0:
                self._changed.wait(seconds)
            self.close()

    @contextmanager
    def lent(self, connect: Callable[[], sqlite3.Connection]) -> Iterator[sqlite3.Connection]:
        """Lend an idle connection or a new one.  The borrower must leave no cursor open, or its snapshot would stay."""
        state = self._file_state()
        connection = self._take(state) or connect()
        try:
            yield connection
            connection.rollback()
        except BaseException:
            connection.close()
            raise
        with self._changed:
            if self._kept_until is not None:
                self._idle.append((state, connection))
                return
        connection.close()

    def _take(self, state: object) -> sqlite3.Connection | None:
        """Return an idle connection if the file is unchanged.  It would not notice by itself that it was replaced."""
        with self._changed:
            while self._idle:
                opened, connection = self._idle.pop()
                if opened == state:
                    return connection
                connection.close()
        return None

    def _file_state(self) -> object:
        try:
            file = os.stat(self._path)
        except OSError:
            return object()  # which equals no other state
        return file.st_ino, file.st_size, file.st_ctime_ns
