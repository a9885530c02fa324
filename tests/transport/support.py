"""A test network of gRPC or in-memory transports, and an owner that records their events."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from typing import Any

from crdtsync.config import Config
from crdtsync.replication import messages as m
from crdtsync.transport.grpc import GrpcTransport
from crdtsync.transport.memory import InlineScheduler, MemoryNetwork, MemoryTransport

DEADLINE = 20.0  # seconds to wait for a condition
STEP = 0.02  # seconds of virtual time per step

AnyTransport = GrpcTransport | MemoryTransport


class Owner:
    """Records TransportEvents. `notice` is called for each event, on the transport's thread."""

    def __init__(self) -> None:
        self.changed = threading.Condition()
        self.ups: list[tuple[int, str, bool]] = []
        self.got: dict[int, list[m.Message]] = {}
        self.downs: list[tuple[int, str]] = []
        self.failures: list[tuple[str, str]] = []
        self.moves = 0
        self.log: list[tuple[Any, ...]] = []
        self.notice: Callable[..., None] = lambda *event: None

    def link_up(self, link: int, address: str, outgoing: bool, node: str = "") -> None:
        self._record(self.ups, (link, address, outgoing), "up", link)

    def message(self, link: int, message: m.Message) -> None:
        self._record(self.got.setdefault(link, []), message, "message", link, message)

    def link_moved(self, link: int) -> None:
        self.moves += 1

    def link_down(self, link: int, reason: str) -> None:
        self._record(self.downs, (link, reason), "down", link)

    def connect_failed(self, address: str, reason: str) -> None:
        self._record(self.failures, (address, reason), "failed", address)

    def resolved(self, name: str, addresses: tuple[str, ...]) -> None:
        """Ignore lookups."""

    def _record(self, place: list[Any], entry: Any, *event: Any) -> None:
        with self.changed:
            place.append(entry)
            self.log.append(event)
            self.changed.notify_all()
        self.notice(*event)

    def links(self) -> list[int]:
        down = {link for link, _ in self.downs}
        return [link for link, _, _ in self.ups if link not in down]


class Net:
    """Transports of one kind. `until` waits in real time for gRPC, and advances virtual time in memory."""

    def __init__(self, kind: str) -> None:
        self.kind = kind
        self.turns = InlineScheduler()
        self.memory = MemoryNetwork(self.turns)
        self.transports: list[AnyTransport] = []

    def make(self, **settings: Any) -> AnyTransport:
        config = Config(**{"listen": "127.0.0.1:0", **settings}).validate()
        transport = GrpcTransport(config) if self.kind == "grpc" else MemoryTransport(config, self.memory)
        self.transports.append(transport)
        return transport

    def started(self, **settings: Any) -> tuple[AnyTransport, Owner]:
        transport, owner = self.make(**settings), Owner()
        transport.start(owner)
        return transport, owner

    def until(self, condition: Callable[[], Any], what: str = "", deadline: float = DEADLINE) -> None:
        end = time.monotonic() + deadline
        while not condition():
            if self.kind == "memory":
                self.turns.advance(STEP)
                end -= STEP  # count virtual time too, so that a failing test ends quickly
            else:
                time.sleep(0.001)
            assert time.monotonic() < end, f"timed out waiting for: {what or condition}"

    def pair(self, **settings: Any) -> tuple[AnyTransport, Owner, int, AnyTransport, Owner, int]:
        """Link two new transports. Return (transport, owner, link id) of the dialler, then of the acceptor."""
        (a, ours), (b, theirs) = self.started(**settings), self.started(**settings)
        return (a, ours, *self.join(a, ours, b, theirs)[:1], b, theirs, theirs.ups[-1][0])

    def join(self, a: AnyTransport, ours: Owner, b: AnyTransport, theirs: Owner) -> tuple[int, int]:
        """Link `a` to `b`, and return the link's id on each side."""
        before = len(ours.ups), len(theirs.ups)
        a.connect(b.address)
        self.until(lambda: (len(ours.ups), len(theirs.ups)) == (before[0] + 1, before[1] + 1), "link up")
        return ours.ups[-1][0], theirs.ups[-1][0]

    def post_raw(self, transport: AnyTransport, link: int, frame: bytes) -> None:
        """Send raw bytes on a link, bypassing the encoder."""
        if isinstance(transport, GrpcTransport):
            transport._links[link].post(frame)
        else:
            transport._ends[link].post(frame, 1 << 40)

    def close(self) -> None:
        for transport in self.transports:
            transport.stop()


def small(number: int) -> m.Credit:
    """Return a small message that carries `number`."""
    return m.Credit(transfer=number, push=False, number=0, window=0)


def part(number: int, size: int) -> m.Part:
    """Return a chunk of about `size` bytes."""
    return m.Part(
        transfer=number, bucket="b", push=True, node="n", start=1, number=0, base={}, last=True,
        rows=m.PackedRows(actors=(1,), count=1, keys=b"\x00\x01", images=b"x" * size),
    )  # fmt: skip
