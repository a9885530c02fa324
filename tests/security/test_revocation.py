"""Every node refuses the certificates of a revoked node, on every port."""

from __future__ import annotations

import http.client
import socket
import ssl
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import pytest

import crdtsync
from crdtsync.client.admin import AdminClient
from crdtsync.errors import MembershipMisuse, Revoked
from crdtsync.redis.server import serve_redis
from crdtsync.security.keypair import Paths
from crdtsync.security.revocations import NodeCertificate
from crdtsync.web.server import serve_http
from tests.security.support import QUICK, agree, client_pair, node_pair, open_node, reloading_every, settings, write
from tests.system.integration.waiting import until


def context_of(paths: Paths) -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=paths.tls_ca)
    context.load_cert_chain(paths.tls_cert, paths.tls_key)
    return context


def redis_socket(address: str, paths: Paths) -> ssl.SSLSocket:
    host, port = address.split(":")
    return context_of(paths).wrap_socket(socket.create_connection((host, int(port)), 20), server_hostname=host)


def answer(connection: ssl.SSLSocket, command: bytes) -> bytes:
    connection.sendall(command + b"\r\n")
    return connection.recv(4096)


def http_status(connection: http.client.HTTPSConnection, path: str = "/api/v1/members") -> int:
    connection.request("GET", path)
    with connection.getresponse() as response:
        response.read()
        return response.status


def test_the_ports_for_clients_refuse_it_also_on_open_connections(tmp_path: Path) -> None:
    old, user = write(tmp_path / "b", node_pair("b")), write(tmp_path / "user", client_pair("b"))
    with ExitStack() as stack:
        keep = stack.enter_context
        node = keep(open_node(write(tmp_path / "a", node_pair("a"))))
        grpc = keep(crdtsync.serve(node, admin="127.0.0.1:0"))
        web, redis = keep(serve_http(node, "127.0.0.1:0")), keep(serve_redis(node, "127.0.0.1:0"))

        def connections(paths: Paths) -> tuple[Any, Any, Any]:
            return (
                keep(crdtsync.connect(grpc.admin_address, **settings(paths))),
                keep(closing(http.client.HTTPSConnection(web.address, context=context_of(paths)))),
                keep(redis_socket(redis.address, paths)),
            )

        def check_served(client: Any, browser: Any, cache: Any) -> None:
            client.lwwregister("k").set("allowed")
            assert (http_status(browser), answer(cache, b"PING")) == (200, b"+PONG\r\n")

        check_served(*(opened := connections(old)))
        client, browser, cache = opened
        watcher, subscriber = keep(client.watch()), keep(redis_socket(redis.address, old))
        assert b"subscribe" in answer(subscriber, b"SUBSCRIBE news")
        node.revoke("b")

        node.lwwregister("later").set(1)
        for call in (lambda: client.lwwregister("k").set("x"), AdminClient(client).status, lambda: next(watcher)):
            with pytest.raises(Revoked, match="the node 'b' was removed"):
                call()
        assert http_status(browser) == http_status(browser, "/metrics") == http_status(browser, "/livez") == 403
        assert b"was revoked" in answer(cache, b"SET k x") and b"was revoked" in subscriber.recv(4096)
        assert b"was revoked" in answer(keep(redis_socket(redis.address, old)), b"SET k x")
        with pytest.raises(Revoked):
            crdtsync.connect(grpc.address, **settings(old))
        assert node.lwwregister("k").value == "allowed"
        check_served(*connections(user))
        check_served(*connections(write(tmp_path / "new", node_pair("b"))))


@pytest.mark.long
def test_members_refuse_it_after_a_restart_and_take_a_new_certificate(tmp_path: Path) -> None:
    files = {name: write(tmp_path / "tls" / name, node_pair(name)) for name in "abc"}
    with ExitStack() as stack:

        def start(name: str, listen: str = "127.0.0.1:0", **more: Any) -> crdtsync.Node:
            options = QUICK | settings(files[name]) | more
            with reloading_every():
                return stack.enter_context(crdtsync.open(tmp_path / name, listen=listen, **options))

        a = start("a")
        b, c = start("b", join=[a.address]), start("c", join=[a.address])
        agree([a, b, c])
        a.revoke("b")
        until(lambda: "was revoked" in " ".join(b.health().reasons), what="b knows why it is cut off")
        until(lambda: c.members()["b"]["state"] == "evicted" and not b.status()["links"], what="b has no link")

        address = c.address
        a.close()
        c.close()
        c = start("c", address, join=[b.address])
        c.lwwregister("later").set(1)
        until(lambda: c.status()["counters"].get("revoked"), what="c refuses b's dial")
        until(lambda: "was revoked" in str(c.status()["unreachable"].get(b.address)), what="c does not dial b")
        assert b.lwwregister("later").value is None and not c.status()["links"]

        write(tmp_path / "tls" / "b", node_pair("b"))
        until(lambda: b.lwwregister("later").value == 1 and b.health().ready, what="b has joined again")


def test_the_certificate_of_another_authority_counts_as_issued_when_it_begins() -> None:
    details = {"subjectAltName": [("URI", "crdtsync://node/b")], "notBefore": "Jan  1 00:01:00 1970 GMT"}
    assert NodeCertificate.of_details(details | {"subject": [[("organizationName", "Acme")]]}) == ("b", 60)


@pytest.mark.parametrize("name", ["a", "b~worker-2"])
def test_a_node_revokes_neither_itself_nor_a_worker(name: str) -> None:
    with crdtsync.open(None, name="a") as node, pytest.raises(MembershipMisuse, match="a cannot revoke"):
        node.revoke(name)
