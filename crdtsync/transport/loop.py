"""The event loop that all gRPC transports in a process share, on one background thread.

grpc.aio delivers completions to every loop that has ever used it, so with one loop per transport every message would
wake them all. The thread is a daemon that lives as long as the process and costs nothing while idle.
"""

from __future__ import annotations

import asyncio
import logging
import os
import selectors
import threading
from collections import deque
from collections.abc import Callable
from typing import Any

from crdtsync.errors import ConfigError, Forked
from crdtsync.support.clock import monotonic
from crdtsync.support.portable import patched_by_gevent
from crdtsync.support.portable.sockets import Wakeup

log = logging.getLogger("crdtsync.transport")

LOOP_THREAD = "crdtsync-transport"
POLLS_SKIPPED = 2


class Selector(selectors.DefaultSelector):
    """Skips up to POLLS_SKIPPED polls in a row while the loop has calls that are ready.

    A frame takes two or three rounds of the loop. A poll between them rarely finds anything, and gives the GIL away.
    """

    _skipped = 0

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        if timeout == 0 and self._skipped < POLLS_SKIPPED:
            self._skipped += 1
            return []
        self._skipped = 0
        return super().select(timeout)


class Loop(asyncio.SelectorEventLoop):
    """An event loop whose timers keep running while an application's test freezes the time."""

    def time(self) -> float:
        return monotonic()


class Mailbox:
    """Hands calls to the loop like `call_soon_threadsafe`, but the caller keeps the GIL.

    A writer that gave it up would be overtaken by the loop, which would then push only the first write of a burst.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop, self._thread = loop, 0
        self._calls: deque[Callable[[], None]] = deque()
        self._wakeup = Wakeup()
        loop.add_reader(self._wakeup.readable, self._deliver)

    def call_soon(self, call: Callable[[], None]) -> None:
        """Run a call on the loop. Any thread may call this."""
        if threading.get_ident() == self._thread:
            self.loop.call_soon(call)
        else:
            self._calls.append(call)
            self._wakeup.wake()

    def run(self) -> None:
        """Run the loop on this thread, forever."""
        self._thread = threading.get_ident()
        asyncio.set_event_loop(self.loop)
        self.loop.run_forever()

    def _deliver(self) -> None:
        self._wakeup.clear()
        for _ in range(len(self._calls)):  # later ones wake the loop again
            try:
                self._calls.popleft()()
            except Exception as error:
                _log_error(self.loop, {"message": "a call from another thread failed", "exception": error})


_lock = threading.Lock()
_shared: tuple[int, Mailbox] | None = None  # (pid, the loop's mailbox)


def check_process() -> None:
    """Raise where gRPC would hang: ConfigError under gevent, Forked in the child of a process that has started it."""
    if patched_by_gevent("threading") or patched_by_gevent("selectors"):
        raise ConfigError(
            "listen=, serve() and the asyncio client do not work in a process that gevent has monkey-patched.",
            hint="Run the node with `crdtsync start` and use crdtsync.connect(), which works under gevent.",
        )
    if _shared is not None and _shared[0] != os.getpid():
        raise Forked("This process was forked from one that opened a node with listen=: gRPC does not survive a fork.")


def shared_loop() -> asyncio.AbstractEventLoop:
    """Return the shared loop, starting it on first use."""
    return shared_mailbox().loop


def shared_mailbox() -> Mailbox:
    """Return the mailbox of the shared loop, starting the loop on first use."""
    global _shared
    check_process()
    with _lock:
        if _shared is None:
            loop = Loop(Selector())
            loop.set_exception_handler(_log_error)
            mailbox = Mailbox(loop)
            threading.Thread(target=mailbox.run, name=LOOP_THREAD, daemon=True).start()
            _shared = (os.getpid(), mailbox)
        return _shared[1]


def _log_error(loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
    """Log an unhandled loop error. Ignore the harmless one raised when another loop took a gRPC completion first."""
    error = context.get("exception")
    if isinstance(error, BlockingIOError) and "PollerCompletionQueue" in str(context.get("handle", "")):
        return
    log.error("Unhandled error in the transport's event loop: %s", context.get("message"), exc_info=error)
