"""Keeps remote clients from the data of a member that has started again, until it has what it missed."""

from __future__ import annotations

import threading

from crdtsync.errors import StartingOver
from crdtsync.support.clock import monotonic

BEHIND = "The node is catching up on the writes that it missed while it was stopped."
POLL_INTERVAL = 0.01  # s


class StartGate:
    """In the first seconds a call waits, so that a quick restart fails none. Later calls are refused at once."""

    def __init__(self) -> None:
        self.is_closed = False
        self._opened = threading.Event()
        self._waits_until = 0.0

    def close(self, seconds: float) -> None:
        """Hold calls back from now on, and refuse them after `seconds`."""
        self.is_closed, self._waits_until = True, monotonic() + seconds

    def open(self) -> None:
        """Let all calls through, for good."""
        self.is_closed = False
        self._opened.set()

    def wait(self) -> None:
        """Return once the gate is open. Raises StartingOver."""
        if self.is_closed and not self._opened.wait(max(self._waits_until - monotonic(), 0)):
            raise StartingOver(BEHIND, hint="Try again soon, or use another node.")

    async def wait_async(self) -> None:
        """Like `wait`, on an event loop."""
        import asyncio

        while self.is_closed and monotonic() < self._waits_until:
            await asyncio.sleep(POLL_INTERVAL)
        self.wait()
