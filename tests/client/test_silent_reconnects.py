"""Silent reconnects: gRPC connects to another node or a new incarnation without any call failing."""

from __future__ import annotations

import asyncio
from contextlib import ExitStack
from typing import Any

import pytest

import crdtsync
from crdtsync.client.aio.client import AsyncClient
from crdtsync.client.aio.driver import on_grpc_loop
from crdtsync.client.core.effects import UnaryCall
from crdtsync.devtools.demo.proxy import FROM_TARGET
from crdtsync.errors import InvalidToken, OutcomeUnknown
from tests.client.conftest import Process, Served
from tests.system.integration.waiting import until


def move(client: Any, served: Served, target: Served) -> None:
    """Point the proxy of `served` at `target`, and make gRPC reconnect before the client's next call."""
    served.proxy.target = target.server.address
    served.proxy.cut()
    served.proxy.heal()
    reconnect(client)


def reconnect(client: Any) -> None:
    """Wait for the disconnect, then reconnect the channel as a call from another thread would."""
    node = client._caller.nodes.current
    until(lambda: not node.connected(), what="the disconnect to be noticed")
    describe = UnaryCall(node, "Describe", b"", 10.0)
    if isinstance(client, AsyncClient):
        asyncio.run(on_grpc_loop(client._conn._take(describe)))
    else:
        client._conn._take(describe)
    assert node.connected()


def silent_reconnects(client: crdtsync.Client) -> int:
    return int(client.status()["counters"].get("silent_reconnects", 0))


def test_reads_and_writes_wait_for_the_session(stack: ExitStack) -> None:
    """The nodes are not peers, so a write to one never becomes readable on the other."""
    a, b = Served(stack, name="a"), Served(stack, name="b")
    with crdtsync.connect(a.address, attempts=3, backoff_max=0.02) as client:
        client.flag("f").enable()
        move(client, a, b)
        read, listed = (lambda: client.flag("f").value), (lambda: list(client.keys()))
        for call in (read, client.flag("g").enable, listed, client.token):
            with pytest.raises(InvalidToken, match=r"b at .* cannot catch up with this session"):
                call()
        assert list(b.node.keys()) == []
        assert (b.node.status()["counters"]["other_instance"], silent_reconnects(client)) == (1, 1)
        client.forget()
        assert (client.flag("f").value, client.name) == (False, "b")


def test_reads_and_writes_wait_for_the_session_on_asyncio(stack: ExitStack) -> None:
    a, b = Served(stack, name="a"), Served(stack, name="b")

    async def main() -> None:
        async with crdtsync.aio.connect(a.address, attempts=3, backoff_max=0.02) as client:
            await client.flag("f").enable()
            await asyncio.to_thread(move, client, a, b)
            for call in (client.flag("f").value, client.flag("g").enable):
                with pytest.raises(InvalidToken, match="b at"):
                    await call()
            assert client.status()["counters"]["silent_reconnects"] == 1

    asyncio.run(main())
    assert list(b.node.keys()) == []


@pytest.mark.long
def test_read_your_writes_holds_across_silent_reconnects(cluster: list[Served]) -> None:
    a, b = cluster
    with crdtsync.connect(a.address, timeout=30.0) as client:
        for number in range(10):
            client.orset("seen").add(number)
            move(client, a, b if client.name == "a" else a)
            assert number in client.orset("seen")
            assert client.name == "ba"[number % 2]
        assert silent_reconnects(client) == 10


def test_write_with_an_unknown_outcome_is_not_retried_on_another_node(stack: ExitStack) -> None:
    a, b = Served(stack, name="a"), Served(stack, name="b")
    with crdtsync.connect(a.address, attempt_timeout=0.2, session="none") as client:
        client.gcounter("k").increment()
        a.proxy.blackhole(FROM_TARGET)
        with client.deadline(0.3), pytest.raises(OutcomeUnknown) as caught:
            client.gcounter("k").increment()
        move(client, a, b)
        for _ in range(2):
            with (
                pytest.raises(OutcomeUnknown, match="now leads to node b, with a different store") as again,
                client.batch(request_id=caught.value.request_id),
            ):
                client.gcounter("k").increment()
            assert (again.value.node, again.value.address) == ("a", a.address)
        assert (a.node.gcounter("k").value, b.node.gcounter("k").value) == (2, 0)
        move(client, a, a)
        with client.batch(request_id=caught.value.request_id) as batch:
            client.gcounter("k").increment()
        assert (batch.repeated, a.node.gcounter("k").value) == (True, 2)


@pytest.mark.long
def test_new_incarnation_deduplicates_earlier_requests(process: Process) -> None:
    with crdtsync.connect(process.address, timeout=30.0) as client:
        with client.batch(request_id="order-17"):
            client.gcounter("k").increment()
        process.kill()
        process.start()
        reconnect(client)
        with client.batch(request_id="order-17") as batch:
            client.gcounter("k").increment()
        assert (batch.repeated, client.gcounter("k").value, silent_reconnects(client)) == (True, 1, 1)


@pytest.mark.long
@pytest.mark.parametrize("what", ["Watch", "ApplyStream"])
def test_stream_opened_on_an_unexpected_node_is_reopened(cluster: list[Served], what: str) -> None:
    """The connection moves to the other node between Describe and the start of the stream."""
    a, b = cluster
    with crdtsync.connect(a.address, timeout=30.0) as client:
        client.gcounter("k").increment()
        begin, left = client._conn.open, [1]

        def moving(node: Any, name: str, *arguments: Any) -> Any:
            if name == what and left:
                left.pop()
                move(client, a, b)
            return begin(node, name, *arguments)

        client._conn.open = moving  # type: ignore[method-assign]
        if what == "Watch":
            with client.watch(after=client.token()) as watcher:
                b.node.gcounter("k").increment()
                change = watcher.next(30.0)
                assert change is not None and change.key == "k"
        else:
            with client.stream() as stream:
                stream.gcounter("k").increment()
            assert client.gcounter("k").value == 2
        assert (client.name, silent_reconnects(client)) == ("b", 1)
        assert b.node.status()["counters"]["other_instance"] == 1
