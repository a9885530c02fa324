"""Links through a port that picks the service by the name in the TLS hello, and through a proxy with a password."""

from __future__ import annotations

import asyncio
import base64
import contextlib
import logging
import ssl
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import crdtsync
from crdtsync.config import make_config
from crdtsync.devtools.demo.proxy import Connection, Proxy
from crdtsync.doctor.ports import check_seeds
from crdtsync.errors import CrdtsyncError, Denied
from crdtsync.security.diagnosis import diagnose
from crdtsync.security.identity import ANY_NODE, NODE, Identity
from crdtsync.security.issue import issue
from crdtsync.security.keypair import load
from crdtsync.transport import resolver
from tests.security.support import QUICK, authority, client_pair, edge_pair, open_node, settings, write
from tests.system.integration.waiting import until

ROLES = {"till": {"write": ["*"]}}
HOST = "hq.example.test"
PASSWORD = "s3cr@t:/x"


class SharedPort(Proxy):
    """Forwards the connections whose TLS hello has a name that ends in `suffix`, and closes the others."""

    def __init__(self, target: str, suffix: str) -> None:
        self.suffix, self.names = suffix, list[str]()
        super().__init__(target)
        self.port = self.address.rpartition(":")[2]

    async def _serve(self, reader: asyncio.StreamReader, connection: Connection) -> None:
        head = await reader.readexactly(5)
        hello = head + await reader.readexactly(int.from_bytes(head[3:], "big"))
        self.names.append(name := name_in(hello))
        if name.endswith(self.suffix):
            reader._buffer[:0] = hello  # type: ignore[attr-defined]
            await super()._serve(reader, connection)


def name_in(hello: bytes) -> str:
    names: list[str] = []
    context, incoming = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.MemoryBIO()
    context.sni_callback = lambda _, name, __: names.append(name or "")
    incoming.write(hello)
    with contextlib.suppress(ssl.SSLError):
        context.wrap_bio(incoming, ssl.MemoryBIO(), server_side=True).do_handshake()
    return names[0] if names else ""


@pytest.fixture(autouse=True)
def dns(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(resolver, "lookup", lambda address: (f"127.0.0.1:{address.rpartition(':')[2]}",))


def open_member(folder: Path, name: str, *hosts: str, **more: Any) -> crdtsync.Node:
    files = write(folder / name, issue(authority("test"), Identity(NODE, name), hosts, 100))
    return open_node(files, edge_roles=ROLES, **more)


def open_till(folder: Path, join: str, **more: Any) -> crdtsync.Node:
    given: Any = QUICK | settings(write(folder / "17", edge_pair("17", "till"))) | more
    return crdtsync.open(None, role="edge", join=join, **given)


@pytest.mark.parametrize("host", [HOST, "localhost"])
def test_an_edge_node_names_the_host(tmp_path: Path, host: str) -> None:
    with open_member(tmp_path, "a", host) as server, SharedPort(server.address, host) as shared:
        with open_till(tmp_path, f"{host}:{shared.port}") as till:
            assert till.sync_now().done
        assert set(shared.names) == {host}


def test_a_member_names_the_host_of_its_seed(tmp_path: Path) -> None:
    with open_member(tmp_path, "a", HOST) as a, SharedPort(a.address, HOST) as shared:
        with open_member(tmp_path, "b", join=f"{HOST}:{shared.port}") as b:
            assert sorted(b.members()) == ["a", "b"]
        assert set(shared.names) == {HOST}


@pytest.mark.parametrize(("hosts", "suffix"), [((), ""), ((HOST,), ANY_NODE)], ids=["no host", "fixed names"])
def test_what_worked_without_the_host_name_still_does(tmp_path: Path, hosts: tuple[str, ...], suffix: str) -> None:
    with open_member(tmp_path, "a", *hosts) as server, SharedPort(server.address, suffix) as shared:
        with open_till(tmp_path, f"{HOST}:{shared.port}") as till:
            assert till.sync_now().done
        assert shared.names.count(HOST) == 1


def test_a_certificate_without_the_host_name_is_explained(tmp_path: Path) -> None:
    with open_member(tmp_path, "a") as server, SharedPort(server.address, "localhost") as shared:
        found = diagnose(f"localhost:{shared.port}", load(write(tmp_path / "c", client_pair("c"))), ANY_NODE)
    assert (found.code, "--host localhost" in found.hint) == ("wrong_name", True)


@pytest.mark.long
def test_a_client_names_the_host_and_still_verifies_the_node(tmp_path: Path) -> None:
    given: Any = settings(write(tmp_path / "c", client_pair("c")))
    with (
        open_member(tmp_path, "a", "localhost") as node,
        crdtsync.serve(node) as server,
        SharedPort(server.address, "localhost") as shared,
    ):
        address = f"localhost:{shared.port}"
        with crdtsync.connect(address, tls_node="a", **given) as client:
            client.gcounter("n").increment()

        async def read() -> Any:
            async with crdtsync.aio.connect(address, **given) as client:
                return await client.get("n")

        assert asyncio.run(read()) == 1
        with pytest.raises(Denied, match=r"lacks the name 'b\.node"):
            crdtsync.connect(address, tls_node="b", **given)


class GuardedProxy(Proxy):
    """An HTTP CONNECT proxy that wants the user "till" with PASSWORD."""

    async def _read_connect_target(self, reader: asyncio.StreamReader, connection: Connection) -> str:
        request = (await reader.readuntil(b"\r\n\r\n")).decode()
        headers = {name.lower(): value.strip() for name, _, value in (x.partition(":") for x in request.splitlines())}
        if headers.get("proxy-authorization") != "Basic " + base64.b64encode(f"till:{PASSWORD}".encode()).decode():
            connection.near.write(b"HTTP/1.1 407 Proxy Authentication Required\r\n\r\n")
            await reader.read()
            raise ValueError("wrong password")
        return request.split()[1]


@pytest.fixture
def proxy() -> Iterator[Proxy]:
    with GuardedProxy(connect=True) as proxy:
        yield proxy


@pytest.mark.parametrize("form", ["till:s3cr@t:/x@{}", "http://till:s3cr%40t%3A%2Fx@{}/"])
def test_a_proxy_gets_its_password(tmp_path: Path, proxy: Proxy, form: str) -> None:
    through = form.format(proxy.address)
    with open_member(tmp_path, "a") as server, open_till(tmp_path, server.address, connect_proxy=through) as till:
        assert till.sync_now().done and proxy.connections() >= 1
        assert "s3cr" not in f"{till.config!r} {till.status()}"
        assert till.tls is not None
        assert [found.level for found in check_seeds(till.config, till.tls.material, True)] == ["ok"]


def test_a_wrong_password_is_explained_and_not_shown(
    tmp_path: Path, proxy: Proxy, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG)
    with open_node(None) as server:
        edge: Any = {"role": "edge", "join": server.address, "close_timeout": 0.05}
        crdtsync.open(tmp_path, **edge).close()
        with crdtsync.open(tmp_path, connect_proxy=f"till:hunter2@{proxy.address}", **edge) as node:
            until(
                lambda: "password in connect_proxy" in str(node.status()["unreachable"]), what="the proxy has refused"
            )
            shown = str(node.status()) + caplog.text
    assert "407" in shown and "hunter2" not in shown


@pytest.mark.parametrize(
    "given",
    [
        {"connect_proxy": "till:hunter2@proxy.example.test:3128"},  # without TLS
        {"connect_proxy": "http://till:hunter2@127.0.0.1"},
        {"connect_proxy": "socks5://till:hunter2@127.0.0.1:1080"},
        {"connect_proxy": "till:hunter2"},
        {"connect_proxy": "till:hunter2:127.0.0.1:3128"},
        {"join": "till:hunter2@127.0.0.1:7400", "insecure": True},
        {"advertise": "till:hunter2@127.0.0.1"},
    ],
)
def test_a_refused_address_does_not_show_its_password(given: dict[str, Any]) -> None:
    with pytest.raises(CrdtsyncError) as caught:
        make_config({"listen": "127.0.0.1:0", **given})
    assert "hunter2" not in str(caught.value)
