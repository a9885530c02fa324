"""Fixtures: a cluster of a node with data, an honest peer and a misbehaving member."""

from __future__ import annotations

from collections.abc import Iterator
from unittest.mock import patch

import pytest

import crdtsync
from crdtsync import Node
from tests.system.hostile.checks import DEADLINE
from tests.system.hostile.liar import Liar


@pytest.fixture(scope="module", autouse=True)
def nobody_is_suspected() -> Iterator[None]:
    """`Liar` sends no heartbeats."""
    with patch("crdtsync.replication.context.SUSPECT_PHI", 1e6):
        yield


@pytest.fixture(scope="module")
def node() -> Iterator[Node]:
    with crdtsync.open(None, name="a", listen="127.0.0.1:0") as node:
        yield node


@pytest.fixture(scope="module")
def friend(node: Node) -> Iterator[Node]:
    with crdtsync.open(None, name="b", join=[node.address], listen="127.0.0.1:0") as friend:
        friend.orset("s").add("y")
        node.orset("s").add("x")  # from here on, it writes under an actor that peers know
        node.gcounter("g").increment(5)
        node.pncounter("p").increment(5)
        node.lwwregister("r").set("mine")
        node.mvregister("v").set("mine")
        node.map("m").flag("f").enable()
        node.wait_for(friend.token(), DEADLINE)
        yield friend


@pytest.fixture(scope="module")
def liar(node: Node, friend: Node) -> Iterator[Liar]:
    liar = Liar(node).join()
    yield liar
    liar.close()
