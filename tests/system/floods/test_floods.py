"""Under floods and idle connections, a node keeps serving, uses bounded memory and does not change its state.

This module covers the bad input that needs raw HTTP/2: idle connections, slow handshakes and bodies, floods of pings,
settings, resets and headers, unread or half-closed streams, watch floods, garbage frames and odd `:authority` values.

Related input is tested elsewhere:

- tests/security: plaintext to a TLS port and the reverse, and certificates that are expired, not yet valid, or have
  the wrong name, CA or role.
- tests/service/test_hostile.py: compression bombs, oversized or garbage metadata, unknown methods, extreme deadlines.
- tests/service/test_hostile.py and test_streams.py: cancelled, silent or unread streams, forged page tokens, and too
  many concurrent calls.
"""

from __future__ import annotations

import contextlib
import json
import random
import socket
import ssl
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import crdtsync
from crdtsync.security.selftest import client_context
from crdtsync.transport.pb import data_pb2 as pb
from tests.lengths import LONG_PERCENT, long_cases
from tests.security.support import client_pair, node_pair, settings, write
from tests.system.floods import wire
from tests.system.floods.victim import SERVER_SETTINGS
from tests.system.floods.wire import Connect, call, frame, hung_up, message, push
from tests.system.integration.waiting import until

MIB = 1 << 20
PORTS: list[object] = ["data", "node"]
if LONG_PERCENT == 100:  # the admin port has the same server class as the data port
    PORTS.append(pytest.param("admin", marks=pytest.mark.long))
BASE_MEMORY = 96 * MIB  # allowed growth for a flood of any size, because allocators retain freed memory
UNCHANGED = ("keys", "buckets", "members")
METHODS = {"data": "/crdtsync.v1.Data/Apply", "admin": "/crdtsync.v1.Admin/Status",
           "node": "/crdtsync.v1.Replication/Exchange"}  # fmt: skip


class Victim:
    """A node in a subprocess, with a well-behaved client and a well-behaved peer."""

    def __init__(self, place: Path, tls: bool) -> None:
        files: list[str] = []
        self.tls: dict[str, Any] = {}
        self.context: ssl.SSLContext | None = None
        if tls:
            paths = write(place / "victim", node_pair("victim"))
            files = [paths.tls_ca, paths.tls_cert, paths.tls_key]
            self.tls = settings(write(place / "client", client_pair("client")))
            peer = settings(write(place / "peer", node_pair("peer")))
            self.context = ssl.create_default_context(cafile=paths.tls_ca)
            self.context.load_cert_chain(self.tls["tls_cert"], self.tls["tls_key"])
            self.context.set_alpn_protocols(["h2"])
        else:
            peer = {}
        self.process = subprocess.Popen(
            [sys.executable, "-m", "tests.system.floods.victim", str(place / "store"), *files],
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True,
        )  # fmt: skip
        self.addresses: dict[str, str] = json.loads(self._line())
        self.client = crdtsync.connect(self.addresses["data"], timeout=60.0, **self.tls)
        self.peer = crdtsync.open(None, name="peer", listen="127.0.0.1:0", join=[self.addresses["node"]], **peer)
        self.count = 0

    def _line(self) -> str:
        assert self.process.stdout is not None
        line = self.process.stdout.readline()
        assert line, "the node process has exited"
        return line

    def stats(self) -> dict[str, Any]:
        """Return a summary of the node's contents and resource use."""
        assert self.process.stdin is not None
        self.process.stdin.write("\n")
        self.process.stdin.flush()
        stats: dict[str, Any] = json.loads(self._line())
        return stats

    def connect(self, port: str) -> Connect:
        """Return a function that opens a connection to the named port."""
        address = self.addresses[port]
        return wire.plain(address) if self.context is None else wire.encrypted(address, self.context, "127.0.0.1")

    def assert_serving(self) -> None:
        """Assert that an existing client, a new client and a peer can all write and read the correct total."""
        self._increment(self.client)
        with crdtsync.connect(self.addresses["admin"], timeout=60.0, connect_timeout=50.0, **self.tls) as fresh:
            self._increment(fresh)
            self._increment(self.peer)
            until(lambda: fresh.pncounter("honest").value == self.count, 60)
        until(lambda: self.peer.pncounter("honest").value == self.count, 60)

    def _increment(self, writer: Any) -> None:
        """Count each write at once, so that a test that fails between two leaves the right total to the next test."""
        writer.pncounter("honest").increment()
        self.count += 1

    def close(self) -> None:
        self.client.close()
        self.peer.close()
        assert self.process.stdin is not None and self.process.stdout is not None
        self.process.stdin.close()
        assert self.process.wait(60) == 0
        self.process.stdout.close()


@pytest.fixture(scope="module", params=["plaintext", pytest.param("tls", marks=pytest.mark.long)])
def victim(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Victim]:
    wire.many_files()
    victim = Victim(tmp_path_factory.mktemp("victim"), request.param == "tls")
    victim.assert_serving()
    yield victim
    victim.close()


@contextlib.contextmanager
def unharmed(victim: Victim, memory: int = 0) -> Iterator[None]:
    """Assert that the block changes no state, that memory stays bounded, and that clients are served afterwards.

    `memory` is the number of bytes that the flood may use on top of PLAIN_MEMORY.
    """
    before = victim.stats()
    yield
    during = victim.stats()
    assert [during[what] for what in UNCHANGED] == [before[what] for what in UNCHANGED]
    assert during["rss"] < before["rss"] + BASE_MEMORY + memory
    victim.assert_serving()


@contextlib.contextmanager
def connections(victim: Victim, port: str, many: int, hello: bytes = b"") -> Iterator[list[socket.socket]]:
    """Open `many` connections and send `hello` on each."""
    with contextlib.ExitStack() as stack:
        connect, made = victim.connect(port), []
        for _ in range(many):
            made.append(stack.enter_context(connect()))
            push(made[-1], hello)
        yield made
    until(lambda: victim.stats()["files"] < 200, 60)  # the node releases closed sockets


def large(many: int) -> Any:
    return pytest.param(long_cases(many, at_least=many // 4), marks=[pytest.mark.long, pytest.mark.timeout(900)])


def sizes(few: int, many: int) -> Any:
    """Parametrize `size` with a small value for regular runs and a large one for long runs."""
    return pytest.mark.parametrize("size", [few, large(many)])


def long_size(many: int) -> Any:
    """Like `sizes`, for a test that only long runs have."""
    return pytest.mark.parametrize("size", [large(many)])


@pytest.mark.parametrize("port", PORTS)
@long_size(10_000)
def test_idle_connections(victim: Victim, port: str, size: int) -> None:
    with unharmed(victim, 64 * 1024 * size), connections(victim, port, size, wire.HELLO):
        if victim.context is None and port != "node":  # otherwise, keepalive has already closed some of them
            until(lambda: victim.stats()["files"] > size // 2, 60)  # a busy process is slow to accept them
        victim.assert_serving()


@pytest.mark.parametrize("port", PORTS)
def test_slow_handshake_is_disconnected(victim: Victim, port: str) -> None:
    """A connection whose HTTP/2 or TLS handshake exceeds the handshake timeout is closed."""
    hello = wire.PREFACE if victim.context is None else client_hello()
    raw = wire.plain(victim.addresses[port])
    with unharmed(victim), contextlib.ExitStack() as stack:
        slow = [stack.enter_context(raw()) for _ in range(50)]
        for byte in hello[:-1]:
            for line in slow:
                push(line, bytes((byte,)))
            time.sleep(2.5 / len(hello))  # the total exceeds the handshake's timeout
        assert all(map(hung_up, slow))


def client_hello() -> bytes:
    """Return the bytes of a TLS ClientHello."""
    out = ssl.MemoryBIO()
    side = client_context(None, False).wrap_bio(ssl.MemoryBIO(), out, server_hostname="x")
    with contextlib.suppress(ssl.SSLWantReadError):
        side.do_handshake()
    return out.read()


@pytest.mark.parametrize("port", PORTS)
@sizes(20, 400)
def test_slow_body_is_disconnected(victim: Victim, port: str, size: int) -> None:
    """A caller that sends its message byte by byte and acknowledges nothing is disconnected."""
    begun = wire.HELLO + frame(wire.HEADERS, wire.END_HEADERS, 1, call(METHODS[port]))
    with unharmed(victim, 256 * 1024 * size), connections(victim, port, size, begun) as slow:
        for byte in message(bytes(64 * 1024))[:6]:
            for line in slow:
                push(line, frame(wire.DATA, 0, 1, bytes((byte,))))
        victim.assert_serving()
        assert all(map(hung_up, slow))


@pytest.mark.parametrize("port", PORTS)
@sizes(2000, 100_000)
def test_ping_flood(victim: Victim, port: str, size: int) -> None:
    """A caller that pings too often is disconnected."""
    with unharmed(victim), connections(victim, port, 1, wire.HELLO) as (line,):
        ping = frame(wire.PING, 0, 0, b"attacked") * 100
        sent = [push(line, ping) for _ in range(size // 100)]
        received = list(wire.frames(line))
        assert any(kind == wire.GOAWAY and b"too_many_pings" in payload for kind, _, payload in received) or not all(
            sent
        )


@pytest.mark.parametrize("port", PORTS)
@sizes(2000, 100_000)
def test_settings_flood(victim: Victim, port: str, size: int) -> None:
    """The server must acknowledge each SETTINGS frame, and the caller never reads the acknowledgements."""
    one = frame(wire.SETTINGS, 0, 0, b"\0\4\0\0\xff\xff") * 100
    with unharmed(victim, 128 * size), connections(victim, port, 4, wire.HELLO) as attackers:
        for line in attackers:
            line.settimeout(5)  # the server may defend itself by not reading
            for _ in range(size // 100):
                if not push(line, one):
                    break
        victim.assert_serving()


@pytest.mark.parametrize("port", PORTS)
@long_size(100_000)
def test_rapid_resets(victim: Victim, port: str, size: int) -> None:
    """Calls are opened and immediately reset (CVE-2023-44487)."""
    with unharmed(victim), connections(victim, port, 4, wire.HELLO) as attackers:
        for line in attackers:
            line.settimeout(20)
            for first in range(1, size // 2, 200):
                burst = b"".join(
                    frame(wire.HEADERS, wire.END_HEADERS, stream, call(METHODS[port]))
                    + frame(wire.RST_STREAM, 0, stream, b"\0\0\0\x08")
                    for stream in range(first, first + 200, 2)
                )
                if not push(line, burst):
                    break
        victim.assert_serving()
    until(lambda: victim.stats()["running"] == 0, 60)


@pytest.mark.parametrize("port", PORTS)
@long_size(40)
def test_continuation_flood(victim: Victim, port: str, size: int) -> None:
    """Each connection sends 16 MiB of unterminated CONTINUATION frames (CVE-2024-27983 and similar).

    gRPC uses up to twice that much memory while the connection is open, and no more for 2 GiB than for 16 MiB.
    """
    begun = wire.HELLO + frame(wire.HEADERS, 0, 1, call(METHODS[port]))
    more = frame(wire.CONTINUATION, 0, 1, b"".join(header_of(n) for n in range(100)))
    with unharmed(victim, 40 * MIB * size), connections(victim, port, size, begun) as attackers:
        for line in attackers:
            line.settimeout(20)
            for _ in range(16 * MIB // len(more)):
                if not push(line, more):
                    break
        victim.assert_serving()


def header_of(number: int) -> bytes:
    return wire.header(f"x-{number}", "y" * 100)


@pytest.mark.parametrize("port", PORTS)
@long_size(20)
def test_hpack_bomb(victim: Victim, port: str, size: int) -> None:
    """An HPACK bomb: thousands of indexed headers, where every 8 KB expands to a megabyte.

    gRPC rejects them, and holds up to 2.5 MB of error text until the caller has read it.
    """
    block = call(METHODS[port]) + b"".join(b"\x40\1a" + bytes((120,)) + b"v" * 120 + b"\xbe" * 8000 for _ in range(2))
    with unharmed(victim, 150 * MIB * size), connections(victim, port, size, wire.HELLO) as attackers:
        for line in attackers:
            line.settimeout(20)
            pieces = [block[at : at + 16_000] for at in range(0, len(block), 16_000)]
            for stream in range(1, 101, 2):
                sent = push(line, frame(wire.HEADERS, 0 if pieces[1:] else wire.END_HEADERS, stream, pieces[0]))
                for piece in pieces[1:]:
                    end = wire.END_HEADERS if piece is pieces[-1] else 0
                    sent = sent and push(line, frame(wire.CONTINUATION, end, stream, piece))
                if not sent:
                    break
        victim.assert_serving()


@long_size(200)
def test_unread_responses_are_ended(victim: Victim, size: int) -> None:
    """Large scans on half-closed streams with a one-byte flow control window are ended after `STALL_MAX`."""
    for number in range(200):
        victim.client.lwwregister(f"large-{number}").set("x" * 4096)
    request = message(pb.ScanRequest(bucket="default").SerializeToString())
    tiny = wire.PREFACE + frame(wire.SETTINGS, 0, 0, b"\0\4\0\0\0\1")
    scan = frame(wire.HEADERS, wire.END_HEADERS, 1, call("/crdtsync.v1.Data/Scan"))
    scan += frame(wire.DATA, wire.END_STREAM, 1, request)
    with unharmed(victim, 2 * MIB * size), connections(victim, "data", size, tiny + scan):
        victim.assert_serving()
    until(lambda: victim.stats()["running"] == 0, 60)


@long_size(100_000)
def test_watch_flood_is_bounded(victim: Victim, size: int) -> None:
    """Up to `watchers_max` watches are accepted, the rest count as `server_busy`, and all are released at the end."""
    request = message(pb.WatchRequest(bucket="default").SerializeToString())
    refused = victim.stats()["counters"].get("server_busy", 0)
    many = max(size // 400, 2)
    watches = b"".join(
        frame(wire.HEADERS, wire.END_HEADERS, stream, call("/crdtsync.v1.Data/Watch"))
        + frame(wire.DATA, wire.END_STREAM, stream, request)
        for stream in range(1, 2 * (size // many), 2)
    )
    # The flood answers no ping, so the node closes each of its connections after two seconds. A busy node starts only a
    # few of the watches in that time, so a well-behaved client takes most of the places first.
    watchers_max = SERVER_SETTINGS["watchers_max"]
    well_behaved = watchers_max - 2
    with contextlib.ExitStack() as stack:
        for _ in range(well_behaved):
            stack.enter_context(victim.client.watch())
        until(lambda: victim.stats()["watches"] == well_behaved, 60)
        with unharmed(victim, 512 * size), connections(victim, "data", many, wire.HELLO + watches):
            until(lambda: victim.stats()["counters"].get("server_busy", 0) > refused, 60)
            victim.assert_serving()
            assert victim.stats()["watches"] <= watchers_max
        until(lambda: victim.stats()["watches"] <= well_behaved, 60)
    until(lambda: victim.stats()["watches"] == 0, 60)


@pytest.mark.parametrize("port", PORTS)
@sizes(200, 20_000)
def test_connection_churn(victim: Victim, port: str, size: int) -> None:
    with unharmed(victim):
        connect = wire.plain(victim.addresses[port])
        for number in range(size):
            with connect() as line:
                push(line, wire.HELLO[: number % len(wire.HELLO)])
        victim.assert_serving()
    until(lambda: victim.stats()["files"] < 200, 60)


@pytest.mark.parametrize("port", PORTS)
@sizes(40, 2000)
def test_garbage_after_a_valid_preface(victim: Victim, port: str, size: int) -> None:
    """After a valid preface, send frames of random type, stream and payload, or unframed random bytes."""
    rng = random.Random(size)
    with unharmed(victim), connections(victim, port, size, wire.HELLO) as attackers:
        for number, line in enumerate(attackers):
            line.settimeout(20)
            for _ in range(10):
                data = rng.randbytes(rng.randrange(200))
                if number % 2:
                    data = frame(rng.randrange(12), rng.randrange(256), rng.choice((0, 1, 2, 2**31 - 1)), data)
                if not push(line, data):
                    break
        victim.assert_serving()


@pytest.mark.parametrize("port", PORTS)
@pytest.mark.parametrize("authority", ["", "other.example", "127.0.0.1:1@evil", "x" * 120, "../../etc/passwd"])
@pytest.mark.long
def test_unusual_authority_header_is_harmless(victim: Victim, port: str, authority: str) -> None:
    """The `:authority` header has no effect on the server."""
    block = call(METHODS[port]).replace(wire.header(":authority", "x"), wire.header(":authority", authority))
    empty = frame(wire.DATA, wire.END_STREAM, 1, message(b""))
    with unharmed(victim), connections(victim, port, 1, wire.HELLO) as (line,):
        push(line, frame(wire.HEADERS, wire.END_HEADERS, 1, block) + empty)
        assert any(kind in (wire.HEADERS, wire.RST_STREAM, wire.GOAWAY) for kind, _, _ in until_answered(line))


def until_answered(line: socket.socket) -> Iterator[tuple[int, int, bytes]]:
    """Yield frames up to and including the first response to a call."""
    for kind, flags, payload in wire.frames(line):
        yield kind, flags, payload
        if kind in (wire.HEADERS, wire.RST_STREAM, wire.GOAWAY):
            return
