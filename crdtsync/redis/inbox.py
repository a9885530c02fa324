"""Lets other threads hand work to the server's thread."""

from __future__ import annotations

import socket
from collections import deque
from collections.abc import Callable
from contextlib import suppress

from crdtsync.redis.limits import READ_BYTES
from crdtsync.redis.poller import Poller


class Inbox:
    """It wakes the poller, which then makes the posted calls in order. Those who post limit how many can wait."""

    def __init__(self) -> None:
        self._calls: deque[Callable[[], None]] = deque()

    def open(self, poller: Poller) -> None:
        """Connect it to the server's poller, before anything is posted."""
        self._sender, self._receiver = socket.socketpair()
        self._sender.setblocking(False)
        self._receiver.setblocking(False)
        poller.add(self._receiver, self)

    def post(self, call: Callable[[], None]) -> None:
        """Have a call made, unless the server ends first. Any thread may post."""
        self._calls.append(call)
        self._wake()

    def _wake(self) -> None:
        with suppress(OSError):  # it is closed, or full of earlier signals
            self._sender.send(b"\0")

    def on_events(self, events: int) -> None:
        with suppress(BlockingIOError):
            self._receiver.recv(READ_BYTES)
        for _ in range(len(self._calls)):
            self._calls.popleft()()

    on_bug = _wake

    def close(self) -> None:
        self._sender.close()
        self._receiver.close()
