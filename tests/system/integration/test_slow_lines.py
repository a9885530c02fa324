"""Nodes with the default settings keep their link on a line of 256 kbit/s, and notice when it dies."""

from __future__ import annotations

import random
from collections.abc import Iterator
from contextlib import ExitStack
from typing import Any

import pytest

import crdtsync
from crdtsync.devtools.demo.line import Line
from tests.system.integration.waiting import until

pytestmark = [pytest.mark.long, pytest.mark.timeout(300)]

LARGE = 1_040_000  # bytes of one value, which need longer than `join_timeout` and every other limit
KINDS: dict[str, dict[str, Any]] = {"spoke": {}, "edge": {"role": "edge"}, "member": {"listen": "127.0.0.1:0"}}
SETBACKS = ("peers_suspected", "transfer_timeouts", "pushes_lost", "streams_lost", "clock_skew_warn")


class Office:
    """A node behind a slow line, and the branches that dial it."""

    def __init__(self, stack: ExitStack) -> None:
        self._stack = stack
        self.line = stack.enter_context(Line(0, round_trip=0.08, bits_per_second=256_000))
        self.node = stack.enter_context(
            crdtsync.open(None, name="office", listen="127.0.0.1:0", advertise=self.line.address)
        )
        self.line.target = self.node.address

    def branch(self, kind: str, name: str = "leeds") -> crdtsync.Node:
        return self._stack.enter_context(crdtsync.open(None, name=name, join=self.line.address, **KINDS[kind]))


@pytest.fixture
def office() -> Iterator[Office]:
    with ExitStack() as stack:
        yield Office(stack)


def write(node: crdtsync.Node, prefix: str, count: int, size: int) -> None:
    for number in range(count):
        node.lwwregister(f"{prefix}{number}").set(random.randbytes(size))


def setbacks(*nodes: crdtsync.Node) -> dict[str, int]:
    counters = ((node.name, node.status()["counters"]) for node in nodes)
    return {f"{node}: {name}": each[name] for node, each in counters for name in SETBACKS if each.get(name)}


@pytest.mark.parametrize("kind", KINDS)
def test_a_first_copy_with_a_large_value_arrives(office: Office, kind: str) -> None:
    write(office.node, "photo", 1, LARGE)
    branch = office.branch(kind)
    assert branch.digest() == office.node.digest()
    assert (office.line.total.opened, setbacks(office.node, branch)) == (1, {})


@pytest.mark.parametrize("kind", KINDS)
def test_both_ends_send_at_once(office: Office, kind: str) -> None:
    branch = office.branch(kind)
    with office.line.measure() as traffic:
        write(office.node, "price", 600, 2000)
        write(branch, "photo", 1, LARGE)
        until(lambda: len(list(branch.keys())) == len(list(office.node.keys())) == 601, 200)
    assert (traffic.opened, setbacks(office.node, branch)) == (0, {})
    assert traffic.bytes < 1.25 * (600 * 2000 + LARGE), "nothing was sent twice"


@pytest.mark.parametrize("kind", ["spoke", "edge"])
def test_sync_now_waits_for_a_long_upload(office: Office, kind: str) -> None:
    branch = office.branch(kind)
    write(branch, "photo", 1, LARGE)
    assert branch.sync_now().done and "photo0" in office.node


def test_branches_share_the_line(office: Office) -> None:
    branches = [office.branch("spoke", f"b{number}") for number in range(6)]
    with office.line.measure() as traffic:
        write(office.node, "photo", 1, 200_000)
        until(lambda: all("photo0" in branch for branch in branches), 200)
    assert (traffic.opened, setbacks(office.node, *branches)) == (0, {})


@pytest.mark.parametrize("is_busy", [False, True])
def test_both_ends_notice_a_dead_line(office: Office, is_busy: bool) -> None:
    branch = office.branch("spoke")
    if is_busy:
        write(office.node, "photo", 1, LARGE)
        until(lambda: office.line.total.bytes_down > 100_000, 60)
    office.line.blackhole()
    until(lambda: not office.node.status()["reachable"] and not branch.status()["reachable"], 60)
