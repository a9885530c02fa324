"""The parent's handle on one child process, and the messages between the two.

They share a socket pair. The parent sends a Launch, then an Order whenever that changes, and a Reload for each reload
of the hub. The child sends a Report twice a second. A child stops when the socket closes, which the kernel also does
for a parent that was killed.
"""

from __future__ import annotations

import logging
import os
import subprocess
import sys
import time
from contextlib import suppress
from multiprocessing.connection import Connection, Pipe
from typing import TYPE_CHECKING, Any, NamedTuple

from crdtsync.support.portable.processes import resume

if TYPE_CHECKING:
    from pathlib import Path

    from crdtsync.config import Config

log = logging.getLogger("crdtsync.workers")

RESTART_FIRST, RESTART_MAX = 0.25, 30.0  # seconds before a restart; the pause doubles with each early exit
STEADY_AFTER = 60.0  # seconds after which an exit no longer counts as early
SILENT_AFTER = 10.0  # seconds without a report after which a child is shown as down
KILL_AFTER = 60.0  # and after which it is killed, and so started again
LOOK_MAX = 1.0  # seconds that one look can add to a silence, since the parent may have been paused too


class Launch(NamedTuple):
    """The settings that a child gets when it starts."""

    directory: Path
    config: Config
    server: dict[str, Any]  # keyword arguments for crdtsync.serve
    log_format: str
    log_level: str
    stop_timeout: float
    hub_path: Path | None
    hub_text: str  # as the parent read it: a child that restarts must not run an edited file


class Order(NamedTuple):
    """What a child is to do. It keeps trying until it has succeeded or gets another order."""

    buckets: tuple[str, ...]
    leave: bool = False


class Reload(NamedTuple):
    """The hub file that a child is to run from now on."""

    number: int  # counts the reloads since the child's process has started
    hub_text: str


class Report(NamedTuple):
    """How a child is doing."""

    is_ready: bool = False
    problem: str = ""  # why it is not ready, or cannot carry out its order
    reloaded: int = 0  # the number of the last Reload that it has carried out


class Child:
    """One worker, across the restarts of its process. Only the supervisor's thread uses it."""

    def __init__(self, launch: Launch, had_store: bool) -> None:
        self._launch, self.name = launch, launch.config.name
        self._process: subprocess.Popen[bytes] | None = None
        self._connection: Connection | None = None
        self._order: Order | None = None
        self._pause, self._start_at = RESTART_FIRST, 0.0
        self._started_at = self._looked_at = self._silence = 0.0
        self._report = Report()
        self._last_exit = ""
        self._only_to_leave = False
        self._reloads = 0
        self.exits = 0
        self.had_store = had_store  # before the first start by this parent

    @property
    def pid(self) -> int | None:
        """The id of its process, if it has one."""
        return None if self._process is None else self._process.pid

    @property
    def is_ready(self) -> bool:
        return self._report.is_ready and self._silence < SILENT_AFTER

    @property
    def is_leaving(self) -> bool:
        """Whether its process has been asked to leave the cluster."""
        return self._process is not None and self._order is not None and self._order.leave

    @property
    def problem(self) -> str:
        """Why it is not ready or cannot carry out its order, as sentences; otherwise ""."""
        if self._silence >= SILENT_AFTER:
            return f"It has not responded for {self._silence:.0f} s."
        return self._report.problem if self.is_ready else self._last_exit or self._report.problem or "It is starting."

    def keep_running(self, *, only_to_leave: bool) -> None:
        """Start the process if it is due, and otherwise look at it.

        One that runs `only_to_leave` gets no port for clients: that port being taken may be why it is being removed.
        """
        if self._process is not None:
            if self._only_to_leave and not only_to_leave and not self.is_leaving:  # it is needed after all
                self._only_to_leave = False
                self._process.terminate()
            self.look()
        elif time.monotonic() >= self._start_at:
            try:
                launch, self._only_to_leave = self._launch, only_to_leave
                self._start(launch._replace(server=launch.server | {"serve": ""}) if only_to_leave else launch)
            except OSError as error:
                self._note_exit(f"It cannot be started: {error}.")

    def _start(self, launch: Launch) -> None:
        self._started_at = self._looked_at = time.monotonic()
        ours, theirs = Pipe()
        with theirs:
            # -P, because the installed `crdtsync` does not import from the current directory either. Its own session
            # keeps ^C from the child: the parent stops its hub first.
            self._process = subprocess.Popen(
                [sys.executable, "-P", "-m", "crdtsync.daemon.workers", str(theirs.fileno()), self.name],
                stdin=subprocess.DEVNULL,
                stderr=sys.stderr,
                pass_fds=[theirs.fileno()],
                env=_environment(),
                start_new_session=True,
            )
        self._connection, self._order, self._reloads = ours, None, 0
        with suppress(OSError):  # it has ended already, as the next look will find
            ours.send(launch)

    def look(self) -> None:
        """Take the process's reports, and notice if it has ended or hangs."""
        if self._process is None or self._connection is None:
            return
        now, status = time.monotonic(), self._process.poll()
        self._silence, self._looked_at = self._silence + min(now - self._looked_at, LOOK_MAX), now
        with suppress(EOFError, OSError):
            while self._connection.poll():
                self._report, self._silence = self._connection.recv(), 0.0
        if self._report.is_ready:
            self._last_exit = ""
        if status is not None:
            self._connection.close()
            how = f"was killed by signal {-status}" if status < 0 else f"exited with status {status}"
            self._note_exit(f"It {how}. {self._report.problem}".rstrip())
        elif self._silence >= KILL_AFTER:
            self._process.kill()

    def _note_exit(self, reason: str) -> None:
        now = time.monotonic()
        if now - self._started_at >= STEADY_AFTER:
            self._pause = RESTART_FIRST
        log.error("Worker %s is down, and is started again in %g s. %s", self.name, self._pause, reason)
        self._start_at, self._pause = now + self._pause, min(2 * self._pause, RESTART_MAX)
        self._process, self._connection, self._report, self._silence = None, None, Report(), 0.0
        self._last_exit, self.exits = reason, self.exits + 1

    def order(self, order: Order) -> None:
        """Send an order, unless the process has it already. One to leave cannot be taken back."""
        if self._connection is not None and order != self._order and not self.is_leaving:
            self._order = order
            with suppress(OSError):
                self._connection.send(order)

    def reload(self, hub_text: str) -> None:
        """Give another hub file to the process, and to those that follow it."""
        self._launch = self._launch._replace(hub_text=hub_text)
        if self._connection is not None:
            self._reloads += 1
            with suppress(OSError):
                self._connection.send(Reload(self._reloads, hub_text))

    @property
    def has_old_file(self) -> bool:
        """Whether its process has yet to carry out a reload."""
        return self._process is not None and self._report.reloaded < self._reloads

    def begin_stop(self) -> None:
        """Tell the process to stop gracefully."""
        if self._process is not None and self._connection is not None:
            self._connection.close()
            resume(self._process)

    def finish_stop(self, deadline: float) -> None:
        """Wait for the process until a monotonic time, and then kill it."""
        if self._process is not None:
            with suppress(subprocess.TimeoutExpired):
                self._process.wait(max(deadline - time.monotonic(), 0.0))
            self._process.kill()
            self._process.wait()
        self._process, self._connection, self._report = None, None, Report()


def _environment() -> dict[str, str]:
    """Return this process's environment, without what is meant for it alone."""
    variables = {name: value for name, value in os.environ.items() if name != "NOTIFY_SOCKET"}
    variables["PYTHONPATH"] = os.pathsep.join(os.path.abspath(entry) for entry in sys.path)
    return variables
