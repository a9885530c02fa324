"""How a server process is stopped: by a signal or a request, and at once if that takes too long."""

from __future__ import annotations

import contextlib
import logging
import os
import signal
import socket
import sys
import threading
import time
from types import FrameType
from typing import Any

from crdtsync.support.portable.processes import HANGUP
from crdtsync.support.portable.waits import WAIT_SECONDS_MAX

log = logging.getLogger("crdtsync.process")
# Signals within this many seconds count as one: `timeout` signals both the process and its group, and launchers forward
# signals that the terminal already sent to every process.
DUPLICATE_SIGNAL_WINDOW = 0.2
SIGNALS = (signal.SIGTERM, signal.SIGINT, HANGUP)


class Stopped(BaseException):
    """Raised by a signal that arrives while the node is opening, to interrupt any wait."""


class Signals:
    """A context manager that installs the signal handlers and restores the previous ones on exit.

    `wait` reads from a socket instead of waiting on a lock. A signal may be delivered to any thread, or to the main
    thread just before it blocks. A lock wait would then never run the handler, whereas the socket already holds the
    wakeup byte.
    """

    def __init__(self) -> None:
        self.received, self._at = 0, 0.0  # the first signal and its arrival time
        self._reason, self._stop_requested = "", False
        self._opening = True
        self._before: dict[int, Any] = {}

    def __enter__(self) -> Signals:
        self._reading, self._writing = socket.socketpair()
        self._writing.setblocking(False)
        self._wakeup_before = signal.set_wakeup_fd(self._writing.fileno(), warn_on_full_buffer=False)
        ignored = signal.getsignal(HANGUP) == signal.SIG_IGN  # under nohup, keep running without the terminal
        handled = [number for number in SIGNALS if number != HANGUP or not ignored]
        self._before = {number: signal.signal(number, self._handle) for number in handled}
        return self

    def __exit__(self, *_: object) -> None:
        for number, handler in self._before.items():
            signal.signal(number, handler)
        signal.set_wakeup_fd(self._wakeup_before)
        self._reading.close()
        self._writing.close()

    def _handle(self, number: int, frame: FrameType | None) -> None:
        now = time.monotonic()
        if self.received:
            if now - self._at > DUPLICATE_SIGNAL_WINDOW:
                exit_immediately(128 + number)
            return
        self.received, self._at = number, now
        self.stop()
        if self._opening:
            raise Stopped

    def stop(self, reason: str = "an operator's request") -> None:
        """Request shutdown. Safe to call from any thread and from a signal handler."""
        self._reason, self._stop_requested = reason, True
        with contextlib.suppress(BlockingIOError):  # the socket is already full of wakeups
            self._writing.send(b"\0")

    def ready(self) -> None:
        """Mark the node as open: from now on a signal ends `wait` instead of raising Stopped."""
        self._opening = False

    def wait(self) -> None:
        """Block until a signal or an operator requests shutdown."""
        while not self._stop_requested:
            self._reading.recv(1)
        log.info("stopping on %s", self.name)

    @property
    def name(self) -> str:
        """Return the cause of the shutdown, for the log."""
        return signal.Signals(self.received).name if self.received else self._reason


class Deadline:
    """Exits the process if shutdown takes too long."""

    def __init__(self, seconds: float) -> None:
        self._timer = threading.Timer(min(seconds, WAIT_SECONDS_MAX), exit_immediately, (1,))
        self._timer.daemon = True

    def start(self) -> None:
        """Start the timer. Leaving the `with` block cancels it."""
        self._timer.start()

    def __enter__(self) -> Deadline:
        return self

    def __exit__(self, *_: object) -> None:
        self._timer.cancel()


def exit_immediately(status: int) -> None:
    """Exit without any cleanup."""
    with contextlib.suppress(OSError):  # bypass Python's buffers: the signal may have interrupted a write
        os.write(sys.stderr.fileno(), b"crdtsync: exiting immediately; acknowledged writes are safe in the WAL.\n")
    os._exit(status)
