"""Linux's `epoll`, and a slower replacement for the systems that lack it, such as macOS."""

from __future__ import annotations

import select
import selectors
from socket import socket

READABLE, WRITABLE = 1, 4  # EPOLLIN and EPOLLOUT, which other systems do not define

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

    def register(self, watched: socket, events: int) -> None:
        if events:  # a selector refuses a socket without any
            self._selector.register(watched, _SELECTOR_EVENTS[events])

    def modify(self, watched: socket, events: int) -> None:
        self.unregister(watched)
        self.register(watched, events)

    def unregister(self, watched: socket) -> None:
        if watched in self._selector.get_map():
            self._selector.unregister(watched)

    def poll(self, timeout: float) -> list[tuple[int, int]]:
        """Return the ready file descriptors with their events. `timeout` is in seconds, or negative for none."""
        ready = self._selector.select(None if timeout < 0 else timeout)
        return [(key.fd, _EPOLL_EVENTS[events]) for key, events in ready if events]

    def close(self) -> None:
        self._selector.close()
