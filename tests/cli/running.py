"""Helpers that start nodes as subprocesses, and run `crdtsync` commands and capture their output."""

from __future__ import annotations

import contextlib
import io
import os
import re
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from crdtsync.cli.main import main

PATIENCE = 60.0  # timeout in seconds for every wait in these tests
LOG_LINES_SHOWN = 40
READY = re.compile(r"(\S+) is ready: (.*?)\. Try: ")


class Done(NamedTuple):
    """The exit code and output of a finished command."""

    code: int
    out: str
    err: str


def environment(**variables: str) -> dict[str, str]:
    """Return the current environment without crdtsync settings, plus `variables`."""
    return {k: v for k, v in os.environ.items() if not k.startswith("CRDTSYNC_")} | variables


def command(*arguments: str, stdin: str = "", **variables: str) -> Done:
    """Run a command in a subprocess."""
    done = subprocess.run(
        [sys.executable, "-m", "crdtsync", *arguments], input=stdin, capture_output=True, text=True, timeout=PATIENCE,
        env=environment(**variables),
    )  # fmt: skip
    assert "Traceback" not in done.stderr, done.stderr
    return Done(done.returncode, done.stdout, done.stderr)


class Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


def call(*arguments: str, terminal: bool = False) -> Done:
    """Run a command in this process, which is much faster than `command`. Its standard output may be a `terminal`."""
    out, err = Terminal() if terminal else io.StringIO(), io.StringIO()
    with contextlib.redirect_stdout(out), contextlib.redirect_stderr(err):
        code = main(list(arguments))
    return Done(code, out.getvalue(), err.getvalue())


class Process:
    """A running `crdtsync start` subprocess."""

    def __init__(self, *arguments: str, **variables: str) -> None:
        self.lines: list[str] = []
        self._changed = threading.Condition()
        self.process = subprocess.Popen(
            [sys.executable, "-m", "crdtsync", "start", *arguments], stdout=subprocess.PIPE, stderr=subprocess.PIPE,
            text=True, env=environment(**variables), start_new_session=True,
        )  # fmt: skip
        self._reader = threading.Thread(target=self._read)
        self._reader.start()

    def _read(self) -> None:
        assert self.process.stderr is not None
        for line in self.process.stderr:
            with self._changed:
                self.lines.append(line)
                self._changed.notify_all()
        with self._changed:
            self.lines.append("")
            self._changed.notify_all()

    def wait_for(self, pattern: str | re.Pattern[str]) -> re.Match[str]:
        """Wait for a line of standard error that matches `pattern`, and return the first match."""
        with self._changed:
            assert self._changed.wait_for(lambda: self._found(pattern) or self._ended(), PATIENCE), self.stderr
            found = self._found(pattern)
        assert found is not None, self.stderr
        return found

    def _found(self, pattern: str | re.Pattern[str]) -> re.Match[str] | None:
        return next((match for line in self.lines if (match := re.search(pattern, line))), None)

    def _ended(self) -> bool:
        return bool(self.lines) and self.lines[-1] == ""

    @property
    def addresses(self) -> dict[str, str]:
        """The "peers", "clients" and "admin" addresses from the node's ready line."""
        listed = self.wait_for(READY)[2]
        return dict(part.split(" ", 1) for part in listed.split(", "))  # type: ignore[misc]

    @property
    def name(self) -> str:
        return str(self.wait_for(READY)[1])

    @property
    def stderr(self) -> str:
        return "".join(self.lines)

    def send(self, number: int) -> None:
        os.kill(self.process.pid, number)

    def end(self, number: int = signal.SIGTERM) -> int:
        """Send a signal to stop the process, and return its exit code."""
        if self.process.poll() is None:
            self.send(number)
        return self.wait()

    def wait(self) -> int:
        """Wait for the process to exit, and return its exit code."""
        code = self.process.wait(PATIENCE)
        self._reader.join(PATIENCE)
        for stream in (self.process.stdout, self.process.stderr):
            assert stream is not None
            stream.close()
        return code


@contextlib.contextmanager
def started(directory: Path, *arguments: str, **variables: str) -> Iterator[Process]:
    """Start a node on free ports and wait until it is ready. Kill it afterwards if it is still running."""
    ports = ("--listen", "127.0.0.1:0", "--serve", "127.0.0.1:0")
    process = Process(str(directory), *ports, *arguments, **variables)
    try:
        process.wait_for(READY)
        yield process
    except AssertionError as error:
        error.add_note(f"The end of the log of {directory}:\n{''.join(process.lines[-LOG_LINES_SHOWN:])}")
        raise
    finally:
        if process.process.poll() is None:
            process.process.kill()
        process.wait()
