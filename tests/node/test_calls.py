"""Calls between members, over gRPC with and without TLS, and over the in-memory transport."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest

import crdtsync
from crdtsync import Node, errors
from crdtsync.node import calls
from crdtsync.testing import Cluster
from crdtsync.transport.base import Call
from tests.security.support import DEADLINE, edge_pair, node_pair, open_node, settings, write
from tests.system.integration.waiting import until

Pair = tuple[Node, Node]


@pytest.fixture(params=["memory", "plaintext", "tls"])
def pair(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Pair]:
    with ExitStack() as stack:
        if request.param == "memory":
            a, b = stack.enter_context(Cluster(2))
        else:
            files = {name: write(tmp_path / name, node_pair(name)) if request.param == "tls" else None for name in "ab"}
            a = stack.enter_context(open_node(files["a"], name="a"))
            b = stack.enter_context(open_node(files["b"], name="b", join=a.address))
        yield a, b


def echo(caller: str, request: bytes) -> bytes:
    return request


def fail(caller: str, request: bytes) -> bytes:
    raise KeyError("nothing \udc80 here")


@pytest.mark.long
def test_a_handler_answers_other_members_and_its_own_node_until_it_is_closed(pair: Pair) -> None:
    a, b = pair
    with b.answer("greet", lambda caller, request: caller.encode() + request), b.answer("fail", fail):
        for node in pair:
            assert node.call(b.name, "greet", b"!", timeout=DEADLINE) == node.name.encode() + b"!"
            with pytest.raises(errors.CallFailed, match=f"'fail': member {b.name} has failed .KeyError"):
                node.call(b.name, "fail", b"", timeout=DEADLINE)
        with pytest.raises(errors.Misuse, match="has a handler already"):
            b.answer("greet", echo)
    for node in pair:
        with pytest.raises(errors.NotOffered, match="has no such handler"):
            node.call(b.name, "greet", b"", timeout=DEADLINE)
    with pytest.raises(errors.MembershipMisuse, match="'nobody' is not a member"):
        a.call("nobody", "greet", b"", timeout=DEADLINE)

    b.answer("echo", echo)
    largest = bytes(calls.BODY_BYTES_MAX)
    assert a.call(b.name, "echo", largest, timeout=DEADLINE) == largest
    with pytest.raises(errors.ValueTooLarge):
        a.call(b.name, "echo", largest + b"x", timeout=DEADLINE)


def test_blocked_handlers_delay_no_other_call_are_bounded_and_do_not_hold_up_closing(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    a, b = pair
    entered, release = [], threading.Event()

    def block(caller: str, request: bytes) -> bytes:
        entered.append(caller)
        release.wait(DEADLINE)
        return b""

    b.answer("block", block)
    b.answer("echo", echo)
    with ThreadPoolExecutor(10) as pool:  # more than gRPC's streams of one connection
        for _ in range(10):
            pool.submit(a.call, b.name, "block", b"", timeout=DEADLINE)
        until(lambda: len(entered) == 10, what="all handlers run")
        assert a.call(b.name, "echo", b"x", timeout=DEADLINE) == b"x"
        with pytest.raises(errors.DeadlineExceeded, match="may have run"):
            a.call(b.name, "block", b"", timeout=0.05)
        monkeypatch.setattr(calls, "PENDING_MAX", 10)
        with pytest.raises(errors.ServerBusy):
            a.call(b.name, "echo", b"x", timeout=DEADLINE)
        b.close()
        release.set()
    with pytest.raises(errors.Unreachable, match=f"member {b.name} at"):
        a.call(b.name, "echo", b"x", timeout=DEADLINE)


@pytest.mark.long
def test_an_evicted_node_and_an_edge_node_are_refused(tmp_path: Path) -> None:
    files = {name: write(tmp_path / name, node_pair(name)) for name in "ab"}
    roles = {"till": {"read": ["*"], "write": ["*"]}}
    with open_node(files["a"], edge_roles=roles) as a, open_node(files["b"], join=a.address) as b:
        a.answer("echo", echo)
        cluster, transport = a.local.store.identity.cluster(), b._net()._transport
        assert transport.call(a.address, Call(cluster, "b", 1, "a", "echo", b"x"), DEADLINE).body == b"x"
        assert transport.call(a.address, Call(cluster, "a", 1, "a", "echo", b"x"), DEADLINE).error == "Denied"
        assert transport.call(a.address, Call(cluster + 1, "b", 1, "a", "echo", b"x"), DEADLINE).error == "Unreachable"
        a.evict("b", force=True)  # b may rejoin at once, but at a later epoch
        assert transport.call(a.address, Call(cluster, "b", 1, "a", "echo", b"x"), DEADLINE).error == "Denied"

        tls = settings(write(tmp_path / "till", edge_pair("t", "till")))
        with crdtsync.open(None, role="edge", join=a.address, **tls) as till:
            with pytest.raises(errors.MembershipMisuse):
                till.call("a", "echo", b"", timeout=DEADLINE)
            with pytest.raises(errors.Denied, match="edge node"):
                till._net()._transport.call(a.address, Call(cluster, "t", 1, "a", "echo", b""), DEADLINE)


def test_a_node_without_a_network_calls_itself(node: Node) -> None:
    node.answer("echo", echo)
    assert node.call(node.name, "echo", b"x", timeout=1) == b"x"
