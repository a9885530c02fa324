"""Fixtures that run each test on an embedded node, on a gRPC client of a node, and on a client of its directory."""

from __future__ import annotations

import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import Any
from unittest.mock import patch

import pytest

import crdtsync
from crdtsync.clocks.tokens import open_token
from crdtsync.clocks.vector import covers
from crdtsync.service.local.listener import LocalListener

Data = crdtsync.Node | crdtsync.Client
DEADLINE = 30.0  # s


def drain(watcher: Any, data: Data) -> list[crdtsync.Change]:
    """Return all changes that the watcher reports up to the current state."""
    now = data.token() if watcher.bucket is None else data.bucket(watcher.bucket).token()
    changes, end = [], time.monotonic() + DEADLINE
    while not reached(watcher.token, now) or watcher.pending:
        assert time.monotonic() < end, "the watcher did not catch up"
        change = watcher.next(0.02)  # s; the token also advances when there are no changes
        if change is not None:
            changes.append(change)
    return changes


def reached(token: str, wanted: str) -> bool:
    """Return whether `token` covers `wanted`."""
    clocks = open_token(token)[1]
    return all(covers(clocks.get(name, {}), clock) for name, clock in open_token(wanted)[1].items())


class Deployment:
    """The nodes of one test, either embedded or accessed through a client."""

    def __init__(self, kind: str, stack: ExitStack) -> None:
        self.kind, self.remote, self.stack = kind, kind != "embedded", stack
        self.nodes: list[crdtsync.Node] = []
        self.addresses: list[str] = []  # server addresses, in remote mode

    def open(self, **settings: Any) -> Data:
        """Open an in-memory node and return it, or a client of it in remote mode."""
        node = self.stack.enter_context(crdtsync.open(None, **settings))
        self.nodes.append(node)
        if not self.remote:
            return node
        self.stack.enter_context(patch("crdtsync.client.core.watch.HEARTBEAT", 0.1))
        if self.kind == "directory":  # without a session, as in a shared directory
            directory = self.stack.enter_context(tempfile.TemporaryDirectory())
            config = crdtsync.ServeConfig(serve="", stop_grace=0.1)
            listener = LocalListener(node, directory, pytest.fail)
            self.stack.enter_context(crdtsync.Server(node, config, local=listener)).start()
            self.addresses.append(directory)
            return self.stack.enter_context(crdtsync.connect(directory, session="none"))
        server = self.stack.enter_context(crdtsync.serve(node, stop_grace=0.1))
        self.addresses.append(server.address)
        return self.stack.enter_context(crdtsync.connect(server.address))


@pytest.fixture(params=["embedded", "remote", "directory"])
def deployment(request: pytest.FixtureRequest) -> Iterator[Deployment]:
    with ExitStack() as stack:
        yield Deployment(request.param, stack)


@pytest.fixture
def open_data(deployment: Deployment) -> Callable[..., Data]:
    """Return a function that opens a node with custom settings."""
    return deployment.open


@pytest.fixture
def node(deployment: Deployment) -> Data:
    """Return an embedded node or a remote client."""
    return deployment.open()


@pytest.fixture
def backing(deployment: Deployment, node: Data) -> crdtsync.Node:
    """Return the embedded node that holds the data of `node`."""
    return deployment.nodes[0]
