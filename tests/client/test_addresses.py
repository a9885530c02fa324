"""Host names whose addresses change, and socket paths with characters that are special in a URI."""

from __future__ import annotations

import asyncio
import socket
import tempfile
from collections.abc import Iterator
from typing import Any

import pytest

import crdtsync
import crdtsync.aio
from crdtsync.client.core.channels import ChannelFactory
from crdtsync.client.core.nodes import Node
from tests.platforms.marks import needs

SETTINGS: dict[str, Any] = {"timeout": 60.0, "connect_timeout": 30.0, "backoff_max": 0.05}


@pytest.fixture
def addresses(monkeypatch: pytest.MonkeyPatch, port: int) -> list[str]:
    """Fake the lookup of a name: a channel keeps the addresses that are in this list when it is created.

    That is gRPC's worst case, in which its resolver is backing off. The resolver itself is not used.
    """
    current: list[str] = []
    create = ChannelFactory.channel

    def channel(self: ChannelFactory, grpc: Any, node: Node) -> Any:
        node.target = "ipv4:" + ",".join(f"{each}:{port}" for each in current)
        return create(self, grpc, node)

    monkeypatch.setattr(ChannelFactory, "channel", channel)
    return current


@pytest.fixture
def port() -> Iterator[int]:
    """Reserve a port on 127.0.0.1, where it refuses connections. The tests listen on it at other loopback addresses."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield reserved.getsockname()[1]


class Blocking:
    """Increments a counter through the blocking or the asyncio client."""

    def __init__(self, kind: str, address: str) -> None:
        self._runner = asyncio.Runner() if kind == "aio" else None
        self._client = self._wait((crdtsync.aio if self._runner else crdtsync).connect(address, **SETTINGS))

    def _wait(self, result: Any) -> Any:
        async def wait() -> Any:
            return await result

        return self._runner.run(wait()) if self._runner else result

    def increment(self) -> None:
        self._wait(self._client.pncounter("n").increment(1))

    def __enter__(self) -> Blocking:
        return self

    def __exit__(self, *_: object) -> None:
        self._wait(self._client.close())
        if self._runner:
            self._runner.close()


@pytest.mark.parametrize("kind", ["sync", "aio"])
def test_a_client_follows_a_name_to_its_new_address(addresses: list[str], port: int, kind: str) -> None:
    addresses[:] = ["127.0.0.2"]
    with (
        crdtsync.open(None) as node,
        crdtsync.serve(node, serve=f"127.0.0.2:{port}") as old,
        crdtsync.serve(node, serve=f"127.0.0.3:{port}"),
        Blocking(kind, f"localhost:{port}") as client,
    ):
        client.increment()
        addresses[:] = ["127.0.0.3"]
        old.stop()
        client.increment()
        assert node.pncounter("n").value == 2


@pytest.mark.parametrize("kind", ["sync", "aio"])
def test_a_client_tries_every_address_of_a_name(addresses: list[str], port: int, kind: str) -> None:
    addresses[:] = ["127.0.0.1", "127.0.0.2", "127.0.0.3"]  # refuses, never answers, serves
    with (
        socket.create_server(("127.0.0.2", port)),
        crdtsync.open(None) as node,
        crdtsync.serve(node, serve=f"127.0.0.3:{port}"),
        Blocking(kind, f"localhost:{port}") as client,
    ):
        client.increment()
        assert node.pncounter("n").value == 1


@needs("unix sockets")
@pytest.mark.parametrize("name", ["a#b", "a?b=c", "100%", "a%20b", "a b", "é"])
def test_a_socket_path_may_hold_any_character(name: str) -> None:
    with tempfile.TemporaryDirectory(prefix=name) as folder, crdtsync.open(None) as node:
        address = f"unix:{folder}/{name}.sock"
        with crdtsync.serve(node, serve=address) as server, crdtsync.connect(server.address) as client:
            client.pncounter("n").increment(1)
            assert (server.address, node.pncounter("n").value) == (address, 1)
