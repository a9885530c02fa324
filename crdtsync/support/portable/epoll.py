"""Linux's `epoll`, and a slower replacement for the systems that lack it, macOS and Windows."""

from __future__ import annotations

import errno
import select
import selectors
import sys
from socket import socket

from crdtsync.support.portable.sockets import Wakeup

READABLE, WRITABLE = 1, 4  # EPOLLIN and EPOLLOUT, which other systems do not define
# Python's `select` raises ValueError for more than 512 sockets on Windows.  Some are left for those not set up yet.
CONNECTIONS_WATCHED_MAX = 300 if sys.platform == "win32" else sys.maxsize
ACCEPTED_AT_ONCE_MAX = 50 if sys.platform == "win32" else sys.maxsize
# The default loop of Windows stops listening for good if a caller hangs up before it is accepted.
UVICORN_LOOP = "asyncio:SelectorEventLoop" if sys.platform == "win32" else "auto"

_SELECTOR_EVENTS = {
    READABLE: selectors.EVENT_READ,
    WRITABLE: selectors.EVENT_WRITE,
    READABLE | WRITABLE: selectors.EVENT_READ | selectors.EVENT_WRITE,
}
_EPOLL_EVENTS = {theirs: ours for ours, theirs in _SELECTOR_EVENTS.items()}


def open_epoll() -> select.epoll | SelectorEpoll:
    """Return an object that waits for sockets. Raises OSError."""
    return select.epoll() if hasattr(select, "epoll") else SelectorEpoll()


class SelectorEpoll:
    """The methods of `select.epoll`, on the system's best selector.

    It reports a failed socket with the events that are watched, and so not at all if there are none.
    """

    def __init__(self) -> None:
        self._selector = selectors.DefaultSelector()
        self._changed, self._is_waiting = Wakeup(), False  # `select` does not notice another thread's new socket
        self._selector.register(self._changed.readable, selectors.EVENT_READ)

    def register(self, watched: socket, events: int) -> None:
        if events:  # a selector refuses a socket without any
            self._selector.register(watched, _SELECTOR_EVENTS[events])
            if self._is_waiting:
                self._changed.wake()

    def modify(self, watched: socket, events: int) -> None:
        self.unregister(watched)
        self.register(watched, events)

    def unregister(self, watched: socket) -> None:
        if watched in self._selector.get_map():
            self._selector.unregister(watched)

    def poll(self, timeout: float) -> list[tuple[int, int]]:
        """Return the ready file descriptors with their events, which may be none even before the time is over.

        `timeout` is in seconds, or negative for no limit.
        """
        self._is_waiting = True
        try:
            ready = self._selector.select(None if timeout < 0 else timeout)
        except OSError as error:
            if error.errno not in (errno.EBADF, errno.ENOTSOCK):  # another thread has just closed its socket
                raise
            return []
        finally:
            self._is_waiting = False
        found = {key.fd: _EPOLL_EVENTS[events] for key, events in ready if events}
        if found.pop(self._changed.readable, None):
            self._changed.clear()
        return list(found.items())

    def close(self) -> None:
        self._selector.close()
        self._changed.close()
