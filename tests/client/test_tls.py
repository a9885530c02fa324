"""The client over TLS: successful connections, diagnosed failures and certificate rotation."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import pytest

import crdtsync
from crdtsync.devtools.demo.proxy import Proxy
from crdtsync.errors import CertificateError, Denied
from crdtsync.security.keypair import Paths
from tests.security.support import client_pair, node_pair, reloading_every, settings, write
from tests.system.integration.waiting import until

Secured = tuple[crdtsync.Node, crdtsync.Server]


@pytest.fixture
def secured(tmp_path: Path) -> Any:
    paths = write(tmp_path / "n1", node_pair("n1"))
    with (
        reloading_every(),
        crdtsync.open(None, name="n1", **settings(paths)) as node,
        crdtsync.serve(node, stop_grace=0.1) as server,
    ):
        yield node, server


def denied(address: str, paths: Paths | None, **more: Any) -> str:
    """Return the message of the Denied error, which must be the same for the blocking and asyncio clients."""
    tls = {} if paths is None else settings(paths)
    with pytest.raises(Denied) as caught:
        crdtsync.connect(address, connect_timeout=2.0, **tls | more)

    async def connect() -> None:
        await crdtsync.aio.connect(address, connect_timeout=2.0, **tls | more)

    with pytest.raises(Denied) as again:
        asyncio.run(connect())
    assert (again.value.message, caught.value.exit_code) == (caught.value.message, 4)
    return caught.value.message


@pytest.mark.long
def test_valid_certificate_is_accepted(secured: Secured, tmp_path: Path) -> None:
    _, server = secured
    paths = write(tmp_path / "c", client_pair("app"))
    for more in ({}, {"tls_node": "n1"}):
        with crdtsync.connect(server.address, **settings(paths), **more) as client:
            client.gcounter("k").increment()

    async def main() -> int:
        async with crdtsync.aio.connect(server.address, **settings(paths)) as client:
            await client.gcounter("k").increment()
            return await client.gcounter("k").value()

    assert asyncio.run(main()) == 3


@pytest.mark.long
def test_denied_connection_reports_the_cause(secured: Secured, tmp_path: Path) -> None:
    _, server = secured
    assert "uses TLS, but this side uses plaintext" in denied(server.address, None)
    stranger = write(tmp_path / "1", client_pair("app", "other"), "other")
    assert "not signed by an authority" in denied(server.address, stranger)
    stranger = write(tmp_path / "1", client_pair("app", "other"), "other", "test")
    assert "our certificate" in denied(server.address, stranger)
    paths = write(tmp_path / "2", client_pair("app"))
    assert "which lacks the name" in denied(server.address, paths, tls_node="n2")
    with pytest.raises(CertificateError):
        crdtsync.connect(server.address, tls_ca="/none", tls_cert="/none", tls_key="/none")


def test_tls_client_reports_a_plaintext_node(tmp_path: Path) -> None:
    paths = write(tmp_path, client_pair("app"))
    with crdtsync.open(None) as node, crdtsync.serve(node) as server:
        assert "uses plaintext, but this side uses TLS" in denied(server.address, paths)


@pytest.mark.long
def test_client_reconnects_with_rotated_certificates(secured: Secured, tmp_path: Path) -> None:
    """Both sides move to a new CA. A long-lived client reconnects with the files that are on disk by then."""
    node, server = secured
    paths = write(tmp_path / "c", client_pair("app"), "test", "other")
    with Proxy(server.address) as proxy, crdtsync.connect(proxy.address, **settings(paths)) as client:
        client.gcounter("k").increment()
        write(tmp_path / "n1", node_pair("n1", "other"), "other")
        until(lambda: node.status()["counters"].get("tls_reloads"), what="the node to have the new authority")
        write(tmp_path / "c", client_pair("app", "other"), "other")
        proxy.cut()
        proxy.heal()
        client.gcounter("k").increment()
        assert client.gcounter("k").value == 2
        assert client.status()["counters"]["connects"] > 1
