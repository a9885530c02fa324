"""Waits for sockets and timers.

It replaces asyncio's loop, whose callbacks and handles cost more for each request than the command does.
"""

from __future__ import annotations

import logging
import math
import time
from collections.abc import Callable
from socket import socket
from typing import Protocol

from crdtsync.support.epoll import READABLE, open_epoll

log = logging.getLogger("crdtsync.redis")

TICK_SECONDS = 0.05  # the least time between two checks of the timers, so that many timers cost little


class Handler(Protocol):
    def on_events(self, events: int) -> None:
        """Use the socket, which is READABLE, WRITABLE or has failed. Rarely, it is none of these."""

    def on_bug(self) -> None:
        """Make sure that an unexpected exception, which has been logged, does not repeat without end."""


class Poller:
    """Only the server's thread uses it. A handler has one socket, and at most one timer."""

    def __init__(self) -> None:
        self._epoll = open_epoll()
        self._handlers: dict[int, Handler] = {}  # by file descriptor
        self._timers: dict[Handler, tuple[float, Callable[[], None]]] = {}
        self._next_tick = math.inf

    def add(self, watched: socket, handler: Handler) -> None:
        """Begin to report when a socket is READABLE."""
        self._epoll.register(watched, READABLE)
        self._handlers[watched.fileno()] = handler

    def watch(self, watched: socket, events: int) -> None:
        """Choose the events of a socket that are reported. With any, its failure is reported too."""
        self._epoll.modify(watched, events)

    def remove(self, watched: socket) -> None:
        """Forget a socket and its handler's timer. Call it before closing the socket, which a fork may keep open."""
        self.cancel(self._handlers.pop(watched.fileno()))
        self._epoll.unregister(watched)

    def call_later(self, handler: Handler, seconds: float, call: Callable[[], None]) -> None:
        """Set or replace a handler's timer."""
        due = time.monotonic() + seconds
        self._timers[handler], self._next_tick = (due, call), min(due, self._next_tick)

    def cancel(self, handler: Handler) -> None:
        self._timers.pop(handler, None)

    def poll(self, waits: bool) -> None:
        """Call the handlers of the sockets that are ready, and the timers that are due."""
        timeout = self._seconds_to_tick() if waits else 0
        handlers = self._handlers
        for descriptor, events in self._epoll.poll(timeout):
            if descriptor in handlers:  # else an earlier handler has closed it
                handler = handlers[descriptor]
                try:
                    handler.on_events(events)
                except Exception:
                    _report_bug(handler)
        if self._timers and (now := time.monotonic()) >= self._next_tick:
            self._tick(now)

    def _seconds_to_tick(self) -> float:
        """Return how long `poll` may wait, or -1 if there is no timer."""
        return max(self._next_tick - time.monotonic(), 0) if self._timers else -1

    def _tick(self, now: float) -> None:
        for handler, timer in list(self._timers.items()):
            if timer[0] <= now and self._timers.get(handler) is timer:
                del self._timers[handler]
                try:
                    timer[1]()
                except Exception:
                    _report_bug(handler)
        self._next_tick = max(min((due for due, _ in self._timers.values()), default=math.inf), now + TICK_SECONDS)

    def close(self) -> None:
        self._epoll.close()


def _report_bug(handler: Handler) -> None:
    log.exception("The Redis server failed to serve a socket")
    handler.on_bug()
