"""Certificate and CA rotation under writes: nothing is lost, and nodes with outdated certificates are cut off."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import grpc
import pytest

import crdtsync
from crdtsync.security.credentials import channel_credentials, name_options
from crdtsync.security.files import TlsFiles
from crdtsync.security.identity import ANY_NODE
from crdtsync.transport.grpc import EXCHANGE
from tests.security.support import agree, closing, node_pair, open_node, write
from tests.system.integration.waiting import until

NAMES = ("n1", "n2", "n3")


def start_cluster(directory: Path, nodes: list[crdtsync.Node], **more: Any) -> None:
    for name in NAMES:
        join = {"join": nodes[0].address} if nodes else {}
        nodes.append(open_node(write(directory / name, node_pair(name)), **join, **more))
    wait_until_linked(nodes)


def wait_until_linked(nodes: list[crdtsync.Node]) -> None:
    until(
        lambda: all(len(node.status()["reachable"]) == len(nodes) - 1 for node in nodes),
        what="every node reaches every other",
    )


def renewed(nodes: list[crdtsync.Node]) -> int:
    return sum(node.status()["counters"].get("links_renewed", 0) for node in nodes)


@contextmanager
def writing(nodes: list[crdtsync.Node]) -> Iterator[list[int]]:
    """Increment a counter on each node from its own thread during the block, then wait for convergence."""
    written = [0] * len(nodes)
    done = threading.Event()

    def keep_writing(number: int) -> None:
        while not done.wait(0.01):
            nodes[number].pncounter("n").increment(1)
            written[number] += 1

    threads = [threading.Thread(target=keep_writing, args=(number,)) for number in range(len(nodes))]
    for thread in threads:
        thread.start()
    try:
        yield written
    finally:
        done.set()
        for thread in threads:
            thread.join()
    until(lambda: all(node.pncounter("n").value == sum(written) for node in nodes), what="every write is everywhere")
    agree(nodes)


def rotate(directory: Path, nodes: list[crdtsync.Node], issuer: str, *trusted: str) -> None:
    """Give each node a certificate from `issuer` and the CAs in `trusted`, and wait until it has reloaded."""
    for node in nodes:
        before = node.status()["counters"].get("tls_reloads", 0)
        write(directory / node.name, node_pair(node.name, issuer), *trusted)
        until(lambda: node.status()["counters"].get("tls_reloads", 0) > before, what=f"{node.name} reloads")  # noqa: B023


@pytest.mark.long
def test_certificates_and_cas_are_rotated_under_writes(tmp_path: Path) -> None:
    with closing([]) as nodes:
        start_cluster(tmp_path, nodes)
        with writing(nodes) as written:
            rotate(tmp_path, nodes, "test", "test")  # new leaf certificates
            until(lambda: renewed(nodes) >= 3, what="links are renewed")
            rotate(tmp_path, nodes, "test", "test", "next")  # trust the new CA as well
            rotate(tmp_path, nodes, "next", "test", "next")  # switch to its certificates
            wait_until_linked(nodes)
            rotate(tmp_path, nodes, "next", "next")  # drop the old CA
            wait_until_linked(nodes)
            assert all(written)
        assert all("next" in node.status()["tls"]["issuer"] for node in nodes)


@pytest.mark.long
def test_node_that_keeps_the_old_ca_is_cut_off(tmp_path: Path) -> None:
    with closing([]) as nodes:
        start_cluster(tmp_path, nodes)
        rotate(tmp_path, nodes[:2], "next", "next")
        until(lambda: nodes[0].status()["reachable"] == ["n2"], what="n3 is cut off")
        wait_until_linked(nodes[:2])
        until(lambda: nodes[2].status()["unreachable"], what="n3 reports the reason")
        nodes[0].pncounter("n").increment(1)
        until(lambda: nodes[1].pncounter("n").value == 1, what="the other nodes still replicate")
        assert nodes[2].pncounter("n").value == 0
        reasons = {entry["reason"] for entry in nodes[2].status()["unreachable"].values()}
        assert any("not signed by an authority in our tls_ca" in reason for reason in reasons)
        rotate(tmp_path, nodes[2:], "next", "next")
        until(lambda: nodes[2].pncounter("n").value == 1, what="n3 is back")


@pytest.mark.long
def test_links_are_renewed_at_connection_age_max(tmp_path: Path) -> None:
    with closing([]) as nodes:
        start_cluster(tmp_path, nodes, connection_age_max=0.3)
        with writing(nodes):
            until(lambda: renewed(nodes) >= 9, what="links are renewed repeatedly")
        assert sum(node.status()["counters"].get("tls_reloads", 0) for node in nodes) == 0


def test_open_connection_does_not_outlast_a_ca_rotation(tmp_path: Path) -> None:
    """A hostile node would avoid a new handshake by opening each stream on its existing connection."""
    with closing([]) as nodes:
        nodes.append(open_node(write(tmp_path / "n1", node_pair("n1")), connection_age_max=0.5))
        files, done = TlsFiles(write(tmp_path / "n2", node_pair("n2"))), threading.Event()
        options = [*name_options(ANY_NODE), ("grpc.enable_retries", 0)]
        with grpc.secure_channel(nodes[0].address, channel_credentials(files), options) as channel:

            def stream() -> Any:
                call = channel.stream_stream(EXCHANGE)(iter(done.wait, True), timeout=60)
                call.initial_metadata()
                return call

            def refused() -> bool:
                nonlocal call
                call, before = stream(), call
                before.cancel()
                return not call.is_active() and call.code() == grpc.StatusCode.UNAVAILABLE

            try:
                call = stream()
                rotate(tmp_path, nodes, "next", "next")
                until(refused, what="the untrusted connection is closed")
            finally:
                done.set()


@pytest.mark.long
def test_expired_certificate_ends_its_links(tmp_path: Path) -> None:
    with closing([]) as nodes:
        nodes.append(open_node(write(tmp_path / "n1", node_pair("n1")), connection_age_max=0.2))
        short_lived = write(tmp_path / "n2", node_pair("n2", days=2.5 / 86_400))
        nodes.append(open_node(short_lived, join=nodes[0].address))
        wait_until_linked(nodes)
        until(lambda: nodes[1].status()["tls"]["days_left"] <= 0, what="the certificate expires")
        until(lambda: not nodes[0].status()["reachable"], what="its links end")
        until(lambda: nodes[0].status()["unreachable"], what="dialling it fails")
        assert "has expired" in next(iter(nodes[0].status()["unreachable"].values()))["reason"]
        assert nodes[1].status()["counters"]["tls_expiry_warnings"] >= 1
        write(tmp_path / "n2", node_pair("n2"))
        wait_until_linked(nodes)
