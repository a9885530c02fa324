"""Keeps the server's time limits from ending a request that is still crossing a slow line.

Those limits count the time on the line, and neither a row nor a source's transaction can be made smaller.  So when a
request has taken long while its bytes kept moving, the system's sessions get longer limits for a while.  A wait for a
lock still ends after `timeout`, and TCP's own limits still end a session whose line is silent.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from weakref import WeakKeyDictionary

from crdtsync.hub.connectors.sql.borrower import silence_seconds
from crdtsync.hub.connectors.sql.pool import Pool, Session
from crdtsync.hub.kit.pace import TRANSFER_SECONDS
from crdtsync.support.portable.sockets import bytes_received

MOVING_RATE = 4000  # bytes a second.  A request below it has been waiting for something else than the line
MOVING_BYTES = 64 << 10  # so has a smaller one
MARGIN = 4  # a limit is so many times as long as the slow request
KEPT_SECONDS = 600.0  # after the last slow request


class TimeLimits:
    """The connectors of a system share one, since the hub retries with a new connector."""

    def __init__(self, timeout: float) -> None:
        self._timeout = timeout
        self._extension = (timeout, 0.0)  # the longer limit, and until when it holds
        self._given: WeakKeyDictionary[Session, float] = WeakKeyDictionary()

    @property
    def seconds(self) -> float:
        seconds, until = self._extension
        return seconds if time.monotonic() < until else self._timeout

    def note(self, size: int, seconds: float) -> None:
        """Take the bytes and the time of a request, which may have failed."""
        if seconds > self._timeout / 2 and size >= max(MOVING_RATE * seconds, MOVING_BYTES):
            longer = max(self.seconds, min(MARGIN * seconds, TRANSFER_SECONDS))
            self._extension = (longer, time.monotonic() + KEPT_SECONDS)

    @contextmanager
    def request(self, session: Session, size: int) -> Iterator[None]:
        """Give the session the present limits, and measure a request that sends `size` bytes."""
        if (seconds := self.seconds) != self._given.get(session, self._timeout) and not session.in_transaction:
            with session.connection.cursor() as cursor:
                cursor.execute(self._setting(seconds))
            self._given[session] = seconds
        started, received = time.monotonic(), _bytes_received(session)
        try:
            yield
        finally:
            if (spent := time.monotonic() - started) > self._timeout / 2:
                self.note(size + max(_bytes_received(session) - received, 0), spent)

    def _setting(self, seconds: float) -> str:
        for_locks = 0 if seconds == self._timeout else int(self._timeout * 1000)
        return (
            f"SET statement_timeout = {int(seconds * 1000)}; SET lock_timeout = {for_locks}; "
            f"SET idle_in_transaction_session_timeout = {int(silence_seconds(seconds) * 1000)}"
        )


_by_pool: WeakKeyDictionary[Pool[Any], TimeLimits] = WeakKeyDictionary()


def time_limits_of(pool: Pool[Any], timeout: float) -> TimeLimits:
    return _by_pool.setdefault(pool, TimeLimits(timeout))


def _bytes_received(session: Session) -> int:
    """Return the kernel's count, since the client library has none.  It is 0 unless the session has a TCP socket."""
    return 0 if (fileno := session.fileno()) is None else bytes_received(fileno)
