"""Fixtures that serve nodes to clients: in-process behind a fault-injecting proxy, or as a killable subprocess."""

from __future__ import annotations

import contextlib
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

import crdtsync
from crdtsync.devtools.demo.proxy import Proxy
from crdtsync.devtools.ports import free_address
from tests.system.integration.waiting import until
from tests.transport.conftest import closed_address  # noqa: F401

DEADLINE = 30.0  # seconds to wait for a condition
QUICK = {"heartbeat_interval": 0.1, "pull_interval": 0.1, "reconnect_max": 0.2, "close_timeout": 1.0}
SERVE = """
import sys, crdtsync
path, address, name = sys.argv[1:]
with crdtsync.open(path, name=name) as node, crdtsync.serve(node, serve=address, stop_grace=0.1):
    print("ready", flush=True)
    sys.stdin.read()
"""


class Served:
    """A node in this process, its server, and a proxy in front of it."""

    def __init__(self, stack: ExitStack, **settings: Any) -> None:
        self.node = stack.enter_context(crdtsync.open(None, **settings))
        self.server = stack.enter_context(crdtsync.serve(self.node, stop_grace=0.1))
        self.proxy = stack.enter_context(Proxy(self.server.address))
        self.address = self.proxy.address


@pytest.fixture
def stack() -> Iterator[ExitStack]:
    with ExitStack() as opened:
        yield opened


@pytest.fixture
def served(stack: ExitStack) -> Served:
    """One node behind a proxy."""
    return Served(stack, name="a")


@pytest.fixture
def cluster(stack: ExitStack) -> list[Served]:
    """Two nodes of one cluster, each behind a proxy."""
    first = Served(stack, name="a", listen="127.0.0.1:0", **QUICK)
    second = Served(stack, name="b", listen="127.0.0.1:0", join=(first.node.address,), **QUICK)
    until(lambda: first.node.status()["cluster"] == second.node.status()["cluster"], what="one cluster")
    return [first, second]


class Process:
    """A node in a subprocess. It keeps its directory and address across restarts."""

    def __init__(self, directory: Path, name: str = "a") -> None:
        self._directory, self._name = directory, name
        self.address = free_address()
        self._running: subprocess.Popen[str] | None = None

    def start(self, name: str = "", directory: Path | None = None) -> None:
        arguments = [str(directory or self._directory), self.address, name or self._name]
        self._running = subprocess.Popen(
            [sys.executable, "-c", SERVE, *arguments], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )
        assert self._running.stdout is not None
        assert self._running.stdout.readline() == "ready\n"

    def kill(self) -> None:
        """Kill the node, which gets no chance to close its store."""
        if self._running is not None:
            self._running.kill()
            self._running.wait()
            for pipe in (self._running.stdin, self._running.stdout):
                with contextlib.suppress(BrokenPipeError):
                    assert pipe is not None
                    pipe.close()
            self._running = None


@pytest.fixture
def process(tmp_path: Path) -> Iterator[Process]:
    running = Process(tmp_path / "a")
    running.start()
    yield running
    running.kill()
