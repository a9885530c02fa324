"""crdtsync over gRPC, with the node in a child process, and an empty gRPC call as the baseline."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from itertools import islice
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

import crdtsync
from crdtsync.devtools.bench.adapters.base import Adapter
from crdtsync.devtools.bench.processes import ChildProcess, serve_requests

EMPTY = "/bench/Nothing"


def serve_node(pipe: Connection, directory: str) -> None:
    """Serve a node. This runs in the child process."""
    with crdtsync.open(directory) as node, crdtsync.serve(node) as server:
        serve_requests(pipe, {"address": lambda: server.address, "digest": node.digest})


class RemoteNode(Adapter):
    """One client, used through the public handles."""

    title = "crdtsync, served over gRPC"
    semantics = "replicated CRDT, no coordination; every write carries a request id"
    durability = "synced before the response"
    keeps = "disk"
    package = "grpc_health"

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.server = ChildProcess(serve_node, str(directory / "node"))
        self.client = crdtsync.connect(self.server.call("address"))
        self.step = self.client.pncounter("called").increment

    @classmethod
    def version(cls) -> str:
        """Return the version of the imported crdtsync."""
        return crdtsync.__version__

    def call(self) -> None:
        """Make one write and wait for the response."""
        self.step()

    def stream(self, operations: int) -> None:
        """Send `operations` writes in one stream, and wait for all responses at the end."""
        with self.client.stream() as stream:
            step = stream.pncounter("called").increment
            for _ in range(operations):
                step()

    def put_all(self, keys: Sequence[str], value: str) -> None:
        """Set registers in one stream."""
        with self.client.stream() as stream:
            for key in keys:
                stream.lwwregister(key).set(value)

    def holds(self, keys: Sequence[str]) -> dict[str, object]:
        """Return the registers' values."""
        return {key: self.client.lwwregister(key).value for key in keys}

    def put_record(self, key: str, value: str) -> None:
        """Set a register."""
        self.client.lwwregister(key).set(value)

    def get_record(self, key: str) -> object:
        """Return a register's value."""
        return self.client.lwwregister(key).value

    def scan_records(self, key: str, count: int) -> int:
        """Read up to `count` objects with the prefix `key`, and return how many there were."""
        return sum(1 for _ in islice(self.client.items(key), count))

    def total(self) -> int:
        """Return the counter's value."""
        return self.client.pncounter("called").value

    def close(self) -> None:
        """Close the client and stop the server."""
        self.client.close()
        self.server.stop()


def serve_empty(pipe: Connection) -> None:
    """Serve the empty call, which measures gRPC's own overhead. This runs in the child process."""
    asyncio.run(run_empty_server(pipe))


async def run_empty_server(pipe: Connection) -> None:
    """Run a grpc.aio server, like crdtsync's, whose only method counts its calls and returns no bytes."""
    import grpc
    import grpc.aio

    calls = 0

    async def nothing(request: bytes, context: Any) -> bytes:
        nonlocal calls
        calls += 1
        return b""

    server = grpc.aio.server()
    handler = grpc.unary_unary_rpc_method_handler(nothing)
    server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler("bench", {"Nothing": handler}),))
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    methods = {"address": lambda: f"127.0.0.1:{port}", "calls": lambda: calls}
    await asyncio.get_running_loop().run_in_executor(None, serve_requests, pipe, methods)
    await server.stop(0)


class EmptyCall(Adapter):
    """A blocking grpcio channel and a method that does nothing."""

    title = "empty gRPC call"
    semantics = "none: a round trip to another process"
    durability = "none: nothing is kept"
    package = "grpc"

    def __init__(self, directory: Path) -> None:
        import grpc

        super().__init__(directory)
        self.server = ChildProcess(serve_empty)
        self.channel = grpc.insecure_channel(self.server.call("address"))
        self.nothing = self.channel.unary_unary(EMPTY)

    @classmethod
    def version(cls) -> str:
        """Return the version of grpcio."""
        import grpc

        return str(grpc.__version__)

    def call(self) -> None:
        """Make one round trip."""
        self.nothing(b"")

    def total(self) -> int:
        """Return the number of calls that the server received."""
        return int(self.server.call("calls"))

    def close(self) -> None:
        """Close the channel and stop the server."""
        self.channel.close()
        self.server.stop()
