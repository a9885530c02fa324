"""The coordinator's handle on a worker process: start it, send it requests, kill it and restart it."""

from __future__ import annotations

import itertools
import os
import subprocess
import sys
import threading
import time
from concurrent.futures import Future
from pathlib import Path
from typing import Any

import msgspec

import crdtsync
from crdtsync.errors import EnvironmentFault

STOP_TIMEOUT = 20.0  # seconds for a worker to close its node before it is killed
LOG_LINES = 5  # lines of a dead worker's log to show with the error


class Task(msgspec.Struct):
    """A worker's startup parameters."""

    airport: str
    directory: str
    file: str  # the zipped flights
    count: int  # flights to replay
    advertise: str  # address of the node's inbound proxy
    connect_proxy: str  # address of the node's outbound proxy
    join: list[str]


class Process:
    """One airport's worker process, across restarts."""

    def __init__(self, airport: str, log: Path) -> None:
        self.airport, self.log = airport, log
        self.position = 0
        self.clock: dict[str, int] = {}
        self.alive = False
        self.child: subprocess.Popen[bytes] | None = None
        self.reader: threading.Thread | None = None
        self.ready: Future[str] = Future()
        self.waiting: dict[int, Future[dict[str, Any]]] = {}
        self.numbers = itertools.count(1)
        self.lock = threading.Lock()

    def start(self, task: Task) -> Future[str]:
        """Start the process. Return a future of its node's listen address."""
        with self.log.open("ab") as log:
            child = subprocess.Popen(
                [sys.executable, "-P", "-m", "crdtsync.devtools.demo.worker"],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                env=environment(),
                start_new_session=True,  # only the coordinator handles Ctrl-C
            )
        self.child, self.ready, self.alive = child, Future(), True
        self.write(msgspec.json.encode(task))
        self.reader = threading.Thread(target=self.read, args=(child, self.ready), daemon=True)
        self.reader.start()
        return self.ready

    def request(self, do: str, **arguments: Any) -> Future[dict[str, Any]]:
        """Send a request. Return a future of the reply, or of EnvironmentFault if it fails or the process exits."""
        reply: Future[dict[str, Any]] = Future()
        with self.lock:
            number = next(self.numbers)
            self.waiting[number] = reply
            alive = self.alive
        if not alive or not self.write(msgspec.json.encode({"id": number, "do": do, **arguments})):
            self.fail_waiting()
        return reply

    def write(self, line: bytes) -> bool:
        assert self.child is not None and self.child.stdin is not None
        try:
            with self.lock:
                self.child.stdin.write(line + b"\n")
                self.child.stdin.flush()
        except (BrokenPipeError, ValueError):
            return False
        return True

    def read(self, child: subprocess.Popen[bytes], ready: Future[str]) -> None:
        """Handle the worker's output until it exits."""
        assert child.stdout is not None
        for line in child.stdout:
            try:
                self.handle(msgspec.json.decode(line), ready)
            except msgspec.DecodeError:  # a killed process may leave a partial last line
                break
        child.stdout.close()
        child.wait()
        self.alive = False
        if not ready.done():
            ready.set_exception(self.ended())
        self.fail_waiting()

    def handle(self, message: dict[str, Any], ready: Future[str]) -> None:
        self.position = message.get("position", self.position)
        self.clock = message.get("clock", self.clock)
        if "ready" in message:
            ready.set_result(message["ready"])
        if "reply" in message:
            with self.lock:
                reply = self.waiting.pop(message["reply"], None)
            if reply is None:
                return
            if "error" in message:
                reply.set_exception(EnvironmentFault(f"{self.airport}: {message['error']}", changed=""))
            else:
                reply.set_result(message)

    def fail_waiting(self) -> None:
        with self.lock:
            replies, self.waiting = list(self.waiting.values()), {}
        for reply in replies:
            reply.set_exception(self.ended())

    def ended(self) -> EnvironmentFault:
        """Return the error for an exited process, including the end of its log."""
        code = self.child.poll() if self.child else None
        lines = self.log.read_text(errors="replace").splitlines()[-LOG_LINES:] if self.log.exists() else []
        hint = "\n  ".join([f"The end of {self.log}:", *lines]) if lines else ""
        return EnvironmentFault(f"The {self.airport} worker exited with status {code}.", hint=hint, changed="")

    def kill(self) -> None:
        """Send SIGKILL and wait for the process to exit."""
        if self.child is not None and self.reader is not None:
            self.child.kill()
            self.reader.join()

    def stop(self) -> None:
        """Close the worker's standard input, which makes it close its node and exit."""
        if self.child is not None and self.child.stdin is not None:
            try:
                self.child.stdin.close()
            except BrokenPipeError:
                pass

    def join(self, deadline: float) -> None:
        """Wait for a stopped worker to exit, and kill it at `deadline` (monotonic time)."""
        if self.child is None:
            return
        try:
            self.child.wait(max(0.0, deadline - time.monotonic()))
        except subprocess.TimeoutExpired:
            self.kill()


def environment() -> dict[str, str]:
    """Return an environment in which a child process imports the same crdtsync as this one."""
    here = str(Path(crdtsync.__file__).parent.parent)
    paths = [here, os.environ.get("PYTHONPATH", "")]
    return {**os.environ, "PYTHONPATH": os.pathsep.join(path for path in paths if path)}
