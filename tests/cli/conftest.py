"""Fixtures for CLI tests: one running node per test module, and a separate bucket per test."""

from __future__ import annotations

import itertools
import socket
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.cli.running import Done, Process, call, started

_NUMBERS = itertools.count(1)
Run = Callable[..., Done]


@pytest.fixture(scope="module")
def served(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Process]:
    """Run `crdtsync start` in a subprocess."""
    with started(tmp_path_factory.mktemp("node") / "data", "--name", "served") as node:
        yield node
        assert node.end() == 0, node.stderr


@pytest.fixture
def directory(served: Process) -> Path:
    """Return the node's data directory, which `--node` accepts."""
    return Path(served.addresses["admin"].removeprefix("unix:")).parent


@pytest.fixture
def run(served: Process, monkeypatch: pytest.MonkeyPatch) -> Run:
    """Return a function that runs a command in this process, against a new bucket of the served node."""
    monkeypatch.setenv("CRDTSYNC_NODE", served.addresses["clients"])
    monkeypatch.setenv("CRDTSYNC_BUCKET", f"b{next(_NUMBERS)}")
    return call


@pytest.fixture
def closed_address() -> Iterator[str]:
    """Reserve a loopback address that refuses connections: it is bound, but nothing listens on it."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{reserved.getsockname()[1]}"
