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

from crdtsync.support.portable.epoll import READABLE, open_epoll

log = logging.getLogger("crdtsync.redis")

TICK_SECONDS = 0.05  # the least time between two checks of the timers, so that many timers cost little
WAIT_SECONDS_MAX = 3600.0  # of one poll, whose timeout must fit into 32 bits of milliseconds


class Owner(Protocol):
    def on_bug(self) -> None:
        """Make sure that an unexpected exception, which has been logged, does not repeat without end."""


class Handler(Owner, Protocol):
    def on_events(self, events: int) -> None:
        """Use the socket, which is READABLE, WRITABLE or has failed. Rarely, it is none of these."""


class Poller:
    """Only the server's thread uses it. A handler has one socket, and any owner at most one timer."""

    def __init__(self) -> None:
        self._epoll = open_epoll()
        self._handlers: dict[int, Handler] = {}  # by file descriptor
        self._timers: dict[Owner, tuple[float, Callable[[], None]]] = {}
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

    def call_later(self, owner: Owner, seconds: float, call: Callable[[], None]) -> None:
        """Set or replace an owner's timer."""
        due = time.monotonic() + seconds
        self._timers[owner], self._next_tick = (due, call), min(due, self._next_tick)

    def cancel(self, owner: Owner) -> None:
        self._timers.pop(owner, None)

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
        return min(max(self._next_tick - time.monotonic(), 0), WAIT_SECONDS_MAX) if self._timers else -1

    def _tick(self, now: float) -> None:
        for owner, timer in list(self._timers.items()):
            if timer[0] <= now and self._timers.get(owner) is timer:
                del self._timers[owner]
                try:
                    timer[1]()
                except Exception:
                    _report_bug(owner)
        self._next_tick = max(min((due for due, _ in self._timers.values()), default=math.inf), now + TICK_SECONDS)

    def close(self) -> None:
        self._epoll.close()


def _report_bug(owner: Owner) -> None:
    log.exception("The Redis server failed to serve a socket")
    owner.on_bug()
