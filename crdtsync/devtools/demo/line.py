"""A long-distance line on loopback: a proxy that has a rate, can lose every packet, and counts its traffic.

    with Line(server_port, round_trip=0.08) as line:
        start_client(line.through(url))
        with line.measure() as traffic:
            ...
        assert traffic.trips <= 3, str(traffic)

A round trip begins when a client sends its first bytes, or its first since an answer reached it.  Round trips are
summed over all connections.  Bytes are counted without the headers of TCP and IP.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

from crdtsync.devtools.demo.proxy import CHUNK_BYTES, FROM_TARGET, TO_TARGET, Connection, Lane, Proxy

REQUESTS_KEPT, REQUEST_BYTES_KEPT = 10_000, 400
SLOW_CHUNK_BYTES = 4096  # at a limited rate, so that the connections take turns
SLOW_BUFFER_BYTES = 16 * 1024  # loopback's own buffers are so large that a sender would not notice the rate
SEGMENT_BYTES = 1400
QUEUE_SECONDS = 0.1  # the line accepts bytes for this long ahead, like a router's queue
IP_MINTTL = 21  # Linux discards the packets for a socket whose time to live is below this option
UNREACHED_TTL = 255


class Request(NamedTuple):
    """The bytes that began a round trip.  Connections are numbered from 1."""

    time: float
    connection: int
    head: bytes


@dataclass
class Traffic:
    """What has crossed a line during one measurement.  Its text lists the latest requests."""

    trips: int = 0
    bytes_up: int = 0  # towards the server
    bytes_down: int = 0
    opened: int = 0
    most_open: int = 0
    requests: deque[Request] = field(default_factory=lambda: deque(maxlen=REQUESTS_KEPT), repr=False)

    @property
    def bytes(self) -> int:
        return self.bytes_up + self.bytes_down

    def __str__(self) -> str:
        requests = list(self.requests)
        trace = [f"{each.time - requests[0].time:8.3f} #{each.connection} {each.head!r}" for each in requests]
        return "\n".join([repr(self), *trace])


class Line(Proxy):
    """Forwards `port` to a server on loopback.

    `round_trip` is in seconds.  All connections share `bits_per_second` in each direction.  Both may be changed at any
    time, and outlast `heal`, which ends a `cut` or a `silence`.  `total` counts from the start.
    """

    def __init__(self, server_port: int, *, round_trip: float = 0.0, bits_per_second: float | None = None) -> None:
        self.round_trip, self.bits_per_second = round_trip, bits_per_second
        self.total = Traffic()
        self.is_silent = False
        self._measurements: tuple[Traffic, ...] = (self.total,)
        self._numbers: dict[Connection, int] = {}  # of the connections that neither end has closed
        self._unanswered: set[Connection] = set()
        self._busy_until = {TO_TARGET: 0.0, FROM_TARGET: 0.0}
        self._last_request: bytes | None = None
        super().__init__(f"127.0.0.1:{server_port}")
        self.port = int(self.address.rpartition(":")[2])

    def through(self, url: str) -> str:
        """Return the server's URL with the address of this line."""
        if self.target not in url:
            raise ValueError(f"The line leads to {self.target}, which the URL does not name.")
        return url.replace(self.target, self.address)

    def connections(self) -> int:
        return len(self._numbers)

    @contextlib.contextmanager
    def measure(self) -> Iterator[Traffic]:
        """Count the traffic until the block ends."""
        traffic = Traffic(most_open=self.connections())
        self._measurements += (traffic,)
        try:
            yield traffic
        finally:
            self._measurements = tuple(each for each in self._measurements if each is not traffic)

    def silence(self) -> None:
        """Lose every packet.  Unlike in a `blackhole`, handshakes and keepalive probes go unanswered too."""
        self._run(self._silence())

    def silence_after(self, text: bytes) -> None:
        """Fall silent once a request with this text has reached the server, so that its answer is lost."""
        self._last_request = text

    # -- on the loop
    async def _listen(self, listen: str) -> None:
        await super()._listen(listen)
        for option in self._socket_options():
            self._server.sockets[0].setsockopt(*option)

    def _socket_options(self) -> list[tuple[int, int, int]]:
        if self.bits_per_second is None:
            return []
        return [
            (socket.SOL_SOCKET, socket.SO_RCVBUF, SLOW_BUFFER_BYTES),
            (socket.IPPROTO_TCP, socket.TCP_MAXSEG, SEGMENT_BYTES),
        ]

    async def _dial(self, host: str, port: int) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        await asyncio.sleep(self.round_trip)  # TCP's handshake
        with contextlib.ExitStack() as on_failure:
            far = on_failure.enter_context(socket.socket(proto=socket.IPPROTO_TCP))
            far.setblocking(False)
            for option in self._socket_options():
                far.setsockopt(*option)
            await asyncio.get_running_loop().sock_connect(far, (host, port))
            on_failure.pop_all()
        return await asyncio.open_connection(sock=far)

    async def _serve(self, reader: asyncio.StreamReader, connection: Connection) -> None:
        self._numbers[connection] = self.total.opened + 1
        for traffic in self._measurements:
            traffic.opened += 1
            traffic.most_open = max(traffic.most_open, self.connections())
        try:
            await super()._serve(reader, connection)
        finally:
            self._numbers.pop(connection, None)
            self._unanswered.discard(connection)

    def _chunk_bytes(self) -> int:
        return CHUNK_BYTES if self.bits_per_second is None else SLOW_CHUNK_BYTES

    async def _receive(self, reader: asyncio.StreamReader, lane: Lane) -> bytes:
        now = asyncio.get_running_loop().time
        if (excess := self._busy_until[lane.direction] - now() - QUEUE_SECONDS) > 0:
            await asyncio.sleep(excess)
        chunk = await super()._receive(reader, lane)
        if not chunk:
            self._numbers.pop(lane.connection, None)
            return chunk
        self._count(chunk, lane, now())
        duration = 0.0 if self.bits_per_second is None else 8 * len(chunk) / self.bits_per_second
        self._busy_until[lane.direction] = max(now(), self._busy_until[lane.direction]) + duration
        return chunk

    def _count(self, chunk: bytes, lane: Lane, now: float) -> None:
        if lane.direction == FROM_TARGET:
            for traffic in self._measurements:
                traffic.bytes_down += len(chunk)
            return
        for traffic in self._measurements:
            traffic.bytes_up += len(chunk)
            if lane.connection not in self._unanswered:
                traffic.trips += 1
                traffic.requests.append(Request(now, self._numbers.get(lane.connection, 0), chunk[:REQUEST_BYTES_KEPT]))
        self._unanswered.add(lane.connection)

    def _arrival_time(self, lane: Lane) -> float:
        return self._busy_until[lane.direction] + self.round_trip / 2 + self._delay

    async def _send(self, chunk: bytes, lane: Lane) -> None:
        if lane.direction == FROM_TARGET:
            self._unanswered.discard(lane.connection)
        elif self._last_request is not None and self._last_request in chunk:
            await self._silence()  # it discards only what arrives, so this chunk still leaves
        await super()._send(chunk, lane)

    async def _silence(self) -> None:
        await self._block((TO_TARGET, FROM_TARGET))
        self._require_ttl(UNREACHED_TTL)
        self.is_silent, self._last_request = True, None

    async def _heal(self) -> None:
        self._require_ttl(0)
        self.is_silent, self._last_request = False, None
        await super()._heal()

    def _require_ttl(self, ttl: int) -> None:
        writers = [writer for each in self._connections for writer in (each.near, each.far) if writer is not None]
        sockets = [writer.get_extra_info("socket") for writer in writers if not writer.is_closing()]
        for each in (*self._server.sockets, *sockets):
            each.setsockopt(socket.IPPROTO_IP, IP_MINTTL, ttl)
