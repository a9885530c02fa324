"""Node fixtures: in memory and on disk."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import crdtsync
from crdtsync import Node
from crdtsync.node.network import Network
from crdtsync.replication import peers as states
from tests.system.integration.waiting import until


@pytest.fixture
def node() -> Iterator[Node]:
    with crdtsync.open(None) as node:
        yield node


@pytest.fixture
def open_node(tmp_path: Path) -> Iterator[Callable[..., Node]]:
    """Yield a function that opens a node in a named directory. All nodes are closed after the test."""
    opened: list[Node] = []

    def open_(directory: str = "a", **settings: Any) -> Node:
        node = crdtsync.open(tmp_path / directory, **settings)
        opened.append(node)
        return node

    yield open_
    for node in opened:
        node.close()


@pytest.fixture
def patient_joins(monkeypatch: pytest.MonkeyPatch) -> None:
    """Start a join's timeout only once a member has answered, since a busy machine can need seconds for that."""
    wait = Network._wait_to_join

    def wait_after_answer(network: Network, patience: float) -> None:
        until(lambda: network.refusals or network.state != states.JOINING or network._engine.entered()[0], 60)
        wait(network, patience)

    monkeypatch.setattr(Network, "_wait_to_join", wait_after_answer)
