"""Child processes that stand in for other machines and serve requests over a pipe."""

from __future__ import annotations

import multiprocessing
import traceback
from collections.abc import Callable, Mapping
from multiprocessing.connection import Connection
from typing import Any

from crdtsync.errors import EnvironmentFault

ANSWER_TIMEOUT = 1800.0  # seconds per request; a workload's own timeout is usually shorter
STOP_TIMEOUT = 20.0  # seconds for a process to exit gracefully
STOP = "stop"


class ChildProcess:
    """A child process that runs `target(pipe, *arguments)`. It is spawned, because gRPC does not survive a fork."""

    def __init__(self, target: Callable[..., None], *arguments: Any) -> None:
        spawn = multiprocessing.get_context("spawn")
        self.pipe, theirs = spawn.Pipe()
        self.process = spawn.Process(target=target, args=(theirs, *arguments), daemon=True)
        self.process.start()
        theirs.close()

    def call(self, what: str, *arguments: Any) -> Any:
        """Send a request and return its result. Raises EnvironmentFault with the child's traceback."""
        self.send(what, *arguments)
        return self.result()

    def send(self, what: str, *arguments: Any) -> None:
        """Send a request without waiting. `result` returns its result."""
        self.pipe.send((what, arguments))

    def has_result(self) -> bool:
        """Return whether `result` would return at once."""
        return self.pipe.poll()

    def result(self) -> Any:
        """Wait for the result of the last request and return it. Raises EnvironmentFault."""
        try:
            if not self.pipe.poll(ANSWER_TIMEOUT):
                raise EnvironmentFault("A benchmark child process did not respond in time.", changed="")
            ok, result = self.pipe.recv()
        except EOFError as error:
            raise EnvironmentFault("A benchmark child process exited unexpectedly.", changed="") from error
        if not ok:
            raise EnvironmentFault(f"A benchmark child process failed:\n{result}", changed="")
        return result

    def stop(self) -> None:
        """Stop the process, and kill it if it does not exit in time."""
        try:
            self.pipe.send((STOP, ()))
        except OSError:  # it has already exited
            pass
        self.process.join(STOP_TIMEOUT)
        if self.process.is_alive():
            self.process.kill()
            self.process.join()
        self.pipe.close()


def requests_of(host: object) -> dict[str, Callable[..., Any]]:
    """Return the public methods of an object by name, for `serve_requests`."""
    return {name: getattr(host, name) for name in dir(type(host)) if not name.startswith("_")}


def serve_requests(pipe: Connection, methods: Mapping[str, Callable[..., Any]]) -> None:
    """Serve requests in the child process until it gets STOP or the pipe closes."""
    while True:
        try:
            what, arguments = pipe.recv()
        except EOFError:
            return
        if what == STOP:
            return
        try:
            result = (True, methods[what](*arguments))
        except Exception:  # the parent needs a response whatever the error is
            result = (False, traceback.format_exc())
        pipe.send(result)
