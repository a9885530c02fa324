"""The metrics HTTP server: its responses, and its handling of slow clients and malformed requests."""

from __future__ import annotations

import asyncio
import gc
import os
import socket
import threading
import warnings
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from unittest import mock

import pytest

import crdtsync
from crdtsync import Node
from crdtsync.errors import ConfigError, DiskFull, InsecureAddress, ListenFailed, Misuse
from crdtsync.listener import asgi
from crdtsync.storage.wal.mmap_disk import PlainDisk
from crdtsync.web.metrics import MetricsServer, probes
from tests.system.integration.waiting import until
from tests.web.reading import get


@pytest.fixture(scope="module")
def server() -> Iterator[MetricsServer]:
    with crdtsync.open(None) as node, MetricsServer(node, "127.0.0.1:0") as server:
        yield server


@pytest.fixture
def own_server(node: Node) -> Iterator[MetricsServer]:
    """For a test that changes the node."""
    with MetricsServer(node, "127.0.0.1:0") as server:
        yield server


def send_raw(server: MetricsServer, data: bytes, linger: bool = False) -> bytes | socket.socket:
    """Send raw bytes and return the response, or the open connection if `linger` is set."""
    host, _, port = server.address.rpartition(":")
    connection = socket.create_connection((host, int(port)), timeout=20)
    connection.sendall(data)
    if linger:
        return connection
    with connection:
        connection.shutdown(socket.SHUT_WR)
        found = b""
        while chunk := connection.recv(65536):
            found += chunk
        return found


def server_threads() -> int:
    return sum(thread.name == "crdtsync-http" for thread in threading.enumerate())


def test_health_and_metrics_endpoints_respond(server: MetricsServer) -> None:
    assert get(server, "/livez") == (200, "text/plain; charset=utf-8", "ok\n")
    assert get(server, "/readyz?verbose=1")[0] == 200
    status, content_type, text = get(server, "/metrics")
    assert status == 200 and content_type.startswith("text/plain; version=") and "crdtsync_node_ready 1.0" in text
    accept = "application/openmetrics-text;version=1.0.0,text/plain;q=0.5"
    _, content_type, text = get(server, "/metrics", Accept=accept)
    assert content_type.startswith("application/openmetrics-text") and text.endswith("# EOF\n")


@pytest.mark.parametrize("path", ["/", "/metrics/", "/METRICS", "/livez/../metrics", "*", "/api/v1/keys", "/hooks/a"])
def test_other_paths_return_404(server: MetricsServer, path: str) -> None:
    status, _, text = get(server, path)
    assert status == 404 and "/readyz" in text


def test_head_has_no_body_and_other_methods_are_refused(server: MetricsServer) -> None:
    assert get(server, "/metrics", "HEAD")[::2] == (200, "")
    for method in ("POST", "PUT", "DELETE", "OPTIONS", "TRACE"):
        assert get(server, "/metrics", method)[0] == 501


def test_a_node_with_a_full_disk_is_not_ready_until_there_is_room(tmp_path: Path) -> None:
    full = mock.patch.object(PlainDisk, "create", side_effect=DiskFull("There is no room on the disk."))
    with crdtsync.open(tmp_path) as node, MetricsServer(node, "127.0.0.1:0") as server:
        with full:
            with pytest.raises(DiskFull):
                for number in range(1000):
                    node.lwwregister(f"k{number}").set(os.urandom(200_000))
            status, _, text = get(server, "/readyz")
            assert (status, "The disk is full" in text, get(server, "/livez")[0]) == (503, True, 200)
        until(lambda: get(server, "/readyz")[0] == 200, 30)  # without another write


def test_readyz_reports_why_a_node_is_not_ready(node: Node, own_server: MetricsServer) -> None:
    server = own_server
    node._store.wal.journal.failed = "the test says so"
    assert get(server, "/livez")[0] == 200
    assert get(server, "/readyz")[::2] == (503, "The write-ahead log cannot be written.\n")
    assert "crdtsync_node_ready 0.0" in get(server, "/metrics")[2]
    node._store.wal.journal.failed = ""
    node.close()
    for page in ("/livez", "/readyz", "/metrics"):
        status, _, text = get(server, page)
        assert status == 503 and "has been closed" in text


def test_busy_engine_does_not_block_scrapes(
    node: Node, own_server: MetricsServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    server = own_server
    monkeypatch.setattr("crdtsync.web.metrics.collector.STATUS_TIMEOUT", 0.05)
    busy, release = threading.Event(), threading.Event()
    held = threading.Thread(target=lambda: node._network._loop.call(lambda now, wall: (busy.set(), release.wait(30))))
    held.start()
    try:
        assert busy.wait(10)
        status, _, text = get(server, "/metrics")
        assert status == 503 and "busy" in text, "no status has been cached yet"
        assert get(server, "/livez")[0] == get(server, "/readyz")[0] == 200
    finally:
        release.set()
        held.join()
    assert get(server, "/metrics")[0] == 200


@pytest.mark.parametrize(
    "request_bytes",
    [
        b"",
        b"\r\n",
        b"\0\xff" * 5000,
        b"GET\r\n\r\n",
        b"GET http://[bad/x HTTP/1.1\r\n\r\n",
        b"GET /metrics HTTP/9.9\r\n\r\n",
        b"GET /metrics HTTP/1.1\r\nContent-Length: -5\r\n\r\n",
        b"GET " + b"/x" * 100_000 + b" HTTP/1.1\r\n\r\n",
        b"GET /metrics HTTP/1.1\r\n" + b"A: b\r\n" * 1000 + b"\r\n",
        b"GET /metrics HTTP/1.1\r\nA: " + b"x" * 100_000 + b"\r\n\r\n",
        b"GET /\x1b[31m\xc3\xa9<script> HTTP/1.1\r\n\r\n",
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03",
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
        b"GET /livez HTTP/1.1\r\nHost: x\r\n\r\nGET /livez HTTP/1.1\r\n\r\n" * 50,
    ],
    ids=lambda data: repr(data[:20]),
)
def test_malformed_requests_do_not_break_the_server(server: MetricsServer, request_bytes: bytes) -> None:
    try:
        response = send_raw(server, request_bytes)
        assert isinstance(response, bytes) and len(response) < 100_000
        assert b"<script>" not in response and response.count(b"ok\n") <= request_bytes.count(b"/livez")
    except OSError:  # the server closed the connection with part of the request unread
        pass
    assert get(server, "/livez")[0] == 200


def connections(server: MetricsServer) -> int:
    assert server._listener is not None
    return server._listener.connections


def test_idle_connections_cannot_lock_out_a_probe(server: MetricsServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(asgi, "CONNECTIONS_MAX", 20)
    with ExitStack() as idle:
        for number in range(60):
            idle.enter_context(send_raw(server, b"GET /met" * (number % 2), linger=True))
        assert get(server, "/livez")[0] == 200
        assert connections(server) <= 20


def test_client_that_trickles_its_request_is_disconnected(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(asgi, "SWEEP_SECONDS", 0.02)
    with MetricsServer(node, "127.0.0.1:0") as server, send_raw(server, b"GET /met", linger=True) as slow:
        until(lambda: connections(server) == 1, 20)
        monkeypatch.setattr(asgi, "STALL_SECONDS", 0.2)

        def trickle() -> bool:
            with suppress(OSError):
                slow.send(b"x")
            return connections(server) == 0

        until(trickle, 20)


def test_endless_headers_are_refused(server: MetricsServer) -> None:
    with send_raw(server, b"GET /livez HTTP/1.1\r\nA: ", linger=True) as wire, pytest.raises(ConnectionError):
        for _ in range(10_000):
            wire.sendall(b"x" * 10_000)


def test_unencoded_url_is_explained(server: MetricsServer) -> None:
    assert b"Percent-encode" in send_raw(server, "GET /metrics?prefix=café HTTP/1.1\r\n\r\n".encode())


def test_client_that_stops_sending_still_gets_its_response(server: MetricsServer) -> None:
    assert b"crdtsync_node_ready 1.0" in send_raw(server, b"GET /metrics HTTP/1.1\r\n\r\n")


def test_client_that_does_not_read_is_disconnected(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(probes, "choose_encoder", lambda accept: (lambda registry: b"x" * 50_000_000, probes.PLAIN))
    monkeypatch.setattr(asgi, "SWEEP_SECONDS", 0.02)
    with MetricsServer(node, "127.0.0.1:0") as server, send_raw(server, b"GET /metrics HTTP/1.0\r\n\r\n", True) as wire:
        assert wire.recv(12) == b"HTTP/1.1 200" and connections(server) == 1
        monkeypatch.setattr(asgi, "STALL_SECONDS", 0.1)
        until(lambda: connections(server) == 0, 20)


def test_internal_error_returns_500_without_details(server: MetricsServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(probes, "choose_encoder", lambda accept: 1 / 0)
    status, _, text = get(server, "/metrics")
    assert status == 500 and "ZeroDivision" not in text
    assert get(server, "/livez")[0] == 200


def test_listen_address_is_validated(node: Node) -> None:
    for address in ("0.0.0.0:0", "192.0.2.1:9420", "[::]:0", "example.invalid:1"):
        with pytest.raises(InsecureAddress, match="metrics"):
            MetricsServer(node, address)
    for address in ("", "nonsense", "127.0.0.1", "127.0.0.1:x"):
        with pytest.raises(ConfigError):
            MetricsServer(node, address)
    with MetricsServer(node, "0.0.0.0:0", insecure=True) as anywhere:
        assert anywhere.address.startswith("0.0.0.0:")
    with MetricsServer(node, "localhost:0") as local, pytest.raises(ListenFailed, match="Metrics"):
        MetricsServer(node, local.address).start()


def test_server_starts_closes_and_frees_its_port(node: Node) -> None:
    server = MetricsServer(node, "127.0.0.1:0")
    assert server.address == ""
    others = server_threads()
    server.close()
    server.start()
    with pytest.raises(Misuse):
        server.start()
    address = server.address
    lingering = send_raw(server, b"GET", linger=True)
    server.close()
    server.close()
    assert server.address == ""
    until(lambda: server_threads() <= others, 10)
    assert isinstance(lingering, socket.socket)
    lingering.close()
    with MetricsServer(node, address) as again:
        assert get(again, "/livez")[0] == 200


def test_server_listens_on_ipv6(node: Node) -> None:
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        pytest.skip("this machine has no IPv6 loopback")
    with MetricsServer(node, "[::1]:0") as server:
        assert server.address.startswith("[::1]:") and get(server, "/livez")[0] == 200


@pytest.mark.parametrize("turns", [2, 3, 4])
def test_connections_that_arrive_while_the_server_closes_are_closed(turns: int) -> None:
    clients, tasks = [], []

    async def connect_in_every_turn(address):
        with suppress(ConnectionError):
            while True:
                clients.append(stack.enter_context(socket.create_connection(address, timeout=20)))
                await asyncio.sleep(0)

    async def app(scope, receive, send):
        await send({"type": "http.response.start", "status": 204})
        await send({"type": "http.response.body"})
        tasks.append(asyncio.create_task(connect_in_every_turn(scope["server"])))
        for _ in range(turns):
            await asyncio.sleep(0)
        listener._server.stop()

    with ExitStack() as stack, warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        listener = asgi.Listener(app, "127.0.0.1:0", "The test")
        send_raw(listener, b"GET / HTTP/1.1\r\n\r\n")
        listener.close()
        gc.collect()
    assert clients
    assert [str(each.message) for each in caught if each.category is ResourceWarning] == []
