"""A TCP proxy that injects faults: connection resets, black holes and latency.

All proxies in a process share one event loop on a background thread. Every method may be called from any thread and
returns once it has taken effect.
"""

from __future__ import annotations

import asyncio
import functools
import socket
import struct
import threading
from collections.abc import Coroutine
from typing import Any, NamedTuple, Self, TypeVar

from crdtsync.security.loopback import distrust_caller

T = TypeVar("T")

CHUNK_BYTES = 64 * 1024
CHUNKS_IN_FLIGHT = 64  # chunks buffered per direction of a connection during a delay or black hole
CALL_TIMEOUT = 10.0  # seconds; exceeded only on an overloaded machine
NO_LINGER = struct.pack("ii", 1, 0)  # closing sends a reset
TO_TARGET, FROM_TARGET = "to_target", "from_target"


def _is_own(accepted: asyncio.StreamWriter) -> bool:
    """A node sees the proxy's process as its caller, so the proxy has to keep the machine's other users out."""
    caller, listener = (accepted.get_extra_info(end) for end in ("peername", "sockname"))
    return caller is not None and not distrust_caller(caller[:2], listener[:2])


class Proxy:
    """Forwards connections from `address` to `target`, a "host:port" that may be changed at any time.

    With `connect=True` it is an HTTP CONNECT proxy, as the `connect_proxy` setting expects, and callers name the
    target.
    """

    def __init__(self, target: str = "", *, listen: str = "127.0.0.1:0", connect: bool = False) -> None:
        self.target = target
        self.connect = connect
        self._delay = 0.0
        self._is_cut = False
        self._connections: set[Connection] = set()
        self._run(self._listen(listen))

    @property
    def address(self) -> str:
        """The host:port that the proxy listens on."""
        host, port = self._server.sockets[0].getsockname()[:2]
        return f"{host}:{port}"

    def cut(self) -> None:
        """Reset all connections, and each new one as soon as it is accepted."""
        self._run(self._cut())

    def blackhole(self, *directions: str) -> None:
        """Stall the given directions, or both. Connections stay open, and new ones are accepted but not served."""
        self._run(self._block(directions or (TO_TARGET, FROM_TARGET)))

    def delay(self, seconds: float) -> None:
        """Add latency in each direction."""
        self._delay = seconds

    def heal(self) -> None:
        """Remove all faults, and deliver the bytes that a black hole held back."""
        self._run(self._heal())

    def connections(self) -> int:
        """Return the number of connections being forwarded."""
        return len(self._connections)

    def close(self) -> None:
        """Reset everything and stop listening."""
        self._run(self._close())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc: object) -> None:
        self.close()

    # -- on the loop
    def _run(self, work: Coroutine[Any, Any, T]) -> T:
        return asyncio.run_coroutine_threadsafe(work, shared_loop()).result(CALL_TIMEOUT)

    async def _listen(self, listen: str) -> None:
        self._open = {TO_TARGET: asyncio.Event(), FROM_TARGET: asyncio.Event()}
        for gate in self._open.values():
            gate.set()
        host, _, port = listen.rpartition(":")
        self._server = await asyncio.start_server(self._accept, host, int(port))

    async def _cut(self) -> None:
        self._is_cut = True
        for connection in list(self._connections):
            connection.reset()

    async def _block(self, directions: tuple[str, ...]) -> None:
        for direction in directions:
            self._open[direction].clear()

    async def _heal(self) -> None:
        self._is_cut, self._delay = False, 0.0
        for gate in self._open.values():
            gate.set()

    async def _close(self) -> None:
        await self._cut()
        for listening in self._server.sockets:  # asyncio leaks connections accepted just before its server closes
            asyncio.get_running_loop().remove_reader(listening.fileno())
        await asyncio.sleep(0)
        self._server.close()
        tasks = [connection.task for connection in self._connections]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None  # asyncio runs this callback as a task
        connection = Connection(task, writer)
        self._connections.add(connection)
        try:
            if not self._is_cut and _is_own(writer):
                await self._serve(reader, connection)
        except (OSError, ValueError, asyncio.IncompleteReadError, asyncio.LimitOverrunError):
            pass  # a disconnect or an invalid request; the connection is reset below
        except asyncio.CancelledError:
            pass  # by `close`; Python 3.11's server would log a traceback for a handler that ends as cancelled
        finally:
            connection.reset()
            self._connections.discard(connection)

    async def _serve(self, reader: asyncio.StreamReader, connection: Connection) -> None:
        target = await self._read_connect_target(reader, connection) if self.connect else self.target
        await self._open[TO_TARGET].wait()
        host, _, port = target.rpartition(":")
        far_reader, far_writer = await self._dial(host, int(port))
        connection.far = far_writer
        if self._is_cut:
            return
        if self.connect:
            connection.near.write(b"HTTP/1.1 200 Connection established\r\n\r\n")
        async with asyncio.TaskGroup() as group:
            group.create_task(self._forward(reader, Lane(connection, TO_TARGET, far_writer)))
            group.create_task(self._forward(far_reader, Lane(connection, FROM_TARGET, connection.near)))

    async def _dial(self, host: str, port: int) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        return await asyncio.open_connection(host, port)

    async def _read_connect_target(self, reader: asyncio.StreamReader, connection: Connection) -> str:
        """Read a CONNECT request and return its target."""
        request = await reader.readuntil(b"\r\n\r\n")
        method, target, *_ = request.decode("ascii").split(" ", 2)
        if method != "CONNECT":
            raise ValueError(f"{method} is not CONNECT")
        return target

    async def _forward(self, reader: asyncio.StreamReader, lane: Lane) -> None:
        """Forward one direction of a connection in order, subject to the delay and the black hole."""
        queue: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue(CHUNKS_IN_FLIGHT)
        async with asyncio.TaskGroup() as group:
            group.create_task(self._drain(queue, lane))
            while chunk := await self._receive(reader, lane):
                await queue.put((self._arrival_time(lane), chunk))
            await queue.put((0.0, b""))

    async def _receive(self, reader: asyncio.StreamReader, lane: Lane) -> bytes:
        try:
            return await reader.read(self._chunk_bytes())
        except OSError:
            return b""  # forward a reset as EOF, after the buffered data

    def _chunk_bytes(self) -> int:
        return CHUNK_BYTES

    def _arrival_time(self, lane: Lane) -> float:
        """Return when the chunk that was just received reaches the other end."""
        return asyncio.get_running_loop().time() + self._delay

    async def _drain(self, queue: asyncio.Queue[tuple[float, bytes]], lane: Lane) -> None:
        now = asyncio.get_running_loop().time
        try:
            while True:
                due, chunk = await queue.get()
                if due > now():
                    await asyncio.sleep(due - now())
                await self._open[lane.direction].wait()
                if not chunk:
                    lane.writer.write_eof()
                    return
                await self._send(chunk, lane)
        except OSError:
            lane.writer.transport.abort()

    async def _send(self, chunk: bytes, lane: Lane) -> None:
        lane.writer.write(chunk)
        await lane.writer.drain()


class Lane(NamedTuple):
    """One direction of a connection, and the socket that it writes to."""

    connection: Connection
    direction: str
    writer: asyncio.StreamWriter


class Connection:
    """The two sockets of one forwarded connection, and the task that serves it."""

    def __init__(self, task: asyncio.Task[None], near: asyncio.StreamWriter) -> None:
        self.task, self.near = task, near
        self.far: asyncio.StreamWriter | None = None

    def reset(self) -> None:
        """Reset both sockets."""
        for writer in (self.near, self.far):
            if writer is not None and not writer.transport.is_closing():
                writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, NO_LINGER)
                writer.transport.abort()


@functools.cache
def shared_loop() -> asyncio.AbstractEventLoop:
    """Return the loop that all proxies share. It runs on a daemon thread for the life of the process."""
    loop = asyncio.SelectorEventLoop()  # the default loop of Windows cannot stop accepting, as `close` does
    threading.Thread(target=loop.run_forever, name="crdtsync-proxy", daemon=True).start()
    return loop
