"""Mutual TLS between nodes: unauthorized peers are rejected, and both sides report why."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import grpc
import msgspec
import pytest
from grpc.experimental import session_cache

import crdtsync
from crdtsync.config import Config
from crdtsync.errors import InsecureAddress, JoinError
from crdtsync.node import node as node_module
from crdtsync.security import credentials
from crdtsync.security.credentials import channel_credentials, name_options
from crdtsync.security.failed_handshakes import FailedHandshakes
from crdtsync.security.files import TlsFiles
from crdtsync.security.identity import ANY_NODE
from crdtsync.security.issue import Pair
from crdtsync.security.keypair import Paths
from crdtsync.transport.encryption import Encryption
from crdtsync.transport.grpc import EXCHANGE, INTRODUCE, GrpcTransport
from crdtsync.transport.outages import WARN_AFTER_ATTEMPTS
from tests.security.support import DEADLINE, client_pair, closing, node_pair, open_node, operator_pair, write
from tests.system.integration.waiting import until
from tests.transport.support import Owner

JOIN_TIMEOUT = 0.6


def join_fails(paths: Paths | None, address: str, **more: Any) -> str:
    with pytest.raises(JoinError) as caught:
        open_node(paths, join=address, join_timeout=JOIN_TIMEOUT, **more)
    return caught.value.message


@pytest.fixture
def claim_name(monkeypatch: pytest.MonkeyPatch) -> Any:
    """Return a function that makes new nodes claim a name other than the one in their certificate."""

    def claim(name: str) -> None:
        monkeypatch.setattr(TlsFiles, "require", lambda *_: None)
        monkeypatch.setattr(node_module, "named", lambda config, files: msgspec.structs.replace(config, name=name))

    yield claim


# ---- common misconfigurations between nodes


def test_plaintext_node_cannot_join_a_tls_node(tmp_path: Path) -> None:
    with closing([open_node(write(tmp_path, node_pair("n1")), connect_timeout=0.2)]) as (node,):
        assert f"{node.address} uses TLS, but this side uses plaintext" in join_fails(None, node.address)
        until(
            lambda: node.status()["counters"].get("tls_handshakes_failed"),
            what="the server counts the failed handshake",
        )


@pytest.mark.long
def test_node_from_another_ca_cannot_join(tmp_path: Path) -> None:
    with closing([open_node(write(tmp_path / "1", node_pair("n1")))]) as (node,):
        untrusted = write(tmp_path / "2", node_pair("n2", "other"), "other")
        assert "certificate of node 'n1', which is not signed by an authority" in join_fails(untrusted, node.address)
        untrusted = write(tmp_path / "2", node_pair("n2", "other"), "other", "test")
        assert "connection after receiving our certificate (node 'n2')" in join_fails(untrusted, node.address)
        assert node.members() == {}


def test_plaintext_node_dialled_with_tls(tmp_path: Path) -> None:
    with closing([open_node(None)]) as (node,):
        reported = join_fails(write(tmp_path, node_pair("n2")), node.address)
        assert f"{node.address} uses plaintext, but this side uses TLS" in reported


def test_dial_failure_reason_is_in_status_and_log(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    with closing([open_node(None)]) as nodes:
        address = nodes[0].address
        with caplog.at_level(logging.INFO, "crdtsync.transport"):
            transport, owner = GrpcTransport(Config(listen="127.0.0.1:0", **tls(tmp_path)).validate()), Owner()
            transport.start(owner)
            try:
                for times in range(1, WARN_AFTER_ATTEMPTS + 3):
                    transport.connect(address)
                    until(lambda times=times: len(owner.failures) == times, what="the dial has failed")  # type: ignore[misc]
                reported = transport.stats()["unreachable"][address]
            finally:
                transport.stop()
    assert "uses plaintext" in reported["reason"] and reported["times"] == WARN_AFTER_ATTEMPTS + 2
    assert transport.counters["tls_mistakes_plaintext"] == WARN_AFTER_ATTEMPTS + 2
    levels = [record.levelno for record in caplog.records if "uses plaintext" in record.getMessage()]
    assert levels == [logging.INFO, logging.WARNING]  # once immediately, and again when the failure persists


def tls(directory: Path) -> dict[str, str]:
    paths = write(directory, node_pair("n9"))
    return {"tls_ca": paths.tls_ca, "tls_cert": paths.tls_cert, "tls_key": paths.tls_key}


# ---- a name that is not in the certificate


def test_acceptor_refuses_a_name_that_is_not_in_the_certificate(tmp_path: Path, claim_name: Any) -> None:
    with closing([open_node(write(tmp_path / "1", node_pair("n1")))]) as (node,):
        claim_name("n3")
        reported = join_fails(write(tmp_path / "2", node_pair("n2")), node.address)
        assert "the certificate is for node 'n2', but the node calls itself 'n3'" in reported
        assert node.status()["counters"]["refused_identity"] >= 1
        assert node.members() == {} and node.status()["peers"] == {}


def test_dialler_refuses_a_name_that_is_not_in_the_certificate(
    tmp_path: Path, claim_name: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    claim_name("n3")
    with closing([open_node(write(tmp_path / "2", node_pair("n2")))]) as (liar,):
        monkeypatch.undo()
        assert liar.name == "n3"
        reported = join_fails(write(tmp_path / "1", node_pair("n1")), liar.address)
        assert "No member at" in reported
        counters = liar.status()["counters"]
        assert counters["refused_by_peer_identity"] >= 1 and liar.members() == {}


def test_dialler_refuses_a_server_that_introduces_itself_as_another(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Encryption, "name", "n1")
    with closing([open_node(write(tmp_path / "2", node_pair("n2")))]) as (liar,):
        reported = join_fails(write(tmp_path / "3", node_pair("n3")), liar.address)
        assert "certificate of node 'n2', which lacks the name 'n1.node.crdtsync'" in reported
        assert liar.members() == {}


# ---- client certificates cannot act as nodes


@pytest.mark.parametrize("pair", [client_pair, operator_pair])
def test_only_node_certificates_may_replicate(tmp_path: Path, claim_name: Any, pair: Callable[[str], Pair]) -> None:
    with closing([open_node(write(tmp_path / "1", node_pair("n1")))]) as (node,):
        claim_name("bob")
        reported = join_fails(write(tmp_path / "2", pair("bob")), node.address)
        assert "'bob', but only nodes may replicate" in reported
        assert node.status()["counters"]["bad_identity"] >= 1


@pytest.mark.parametrize("method", [EXCHANGE, INTRODUCE, "/crdtsync.v1.Replication/Other"])
def test_no_replication_method_is_open_to_clients(tmp_path: Path, method: str) -> None:
    files = TlsFiles(write(tmp_path / "2", client_pair("bob")))
    with (
        closing([open_node(write(tmp_path / "1", node_pair("n1")))]) as (node,),
        grpc.secure_channel(node.address, channel_credentials(files), name_options(ANY_NODE)) as channel,
    ):
        with pytest.raises(grpc.RpcError) as caught:
            list(channel.stream_stream(method)(iter([b"x"]), timeout=10))
        wanted = grpc.StatusCode.UNIMPLEMENTED if method.endswith("Other") else grpc.StatusCode.PERMISSION_DENIED
        assert caught.value.code() == wanted


def test_server_with_a_client_certificate_is_rejected(tmp_path: Path, claim_name: Any) -> None:
    claim_name("bob")
    with closing([open_node(write(tmp_path / "2", client_pair("bob")))]) as (impostor,):
        claim_name("n1")
        reported = join_fails(write(tmp_path / "1", node_pair("n1")), impostor.address)
        assert "has the wrong extended key usage for this role" in reported


def test_expired_certificate_is_rejected_on_a_resumed_session(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    paths = write(tmp_path / "1", node_pair("n1"))
    saved = ("grpc.ssl_session_cache", session_cache.ssl_session_cache_lru(4))
    with closing([open_node(paths)]) as (node,):

        def introduce() -> bytes:
            options = [*name_options(ANY_NODE), saved, ("grpc.use_local_subchannel_pool", 1)]
            with grpc.secure_channel(node.address, channel_credentials(TlsFiles(paths)), options) as channel:
                return bytes(channel.unary_unary(INTRODUCE)(b"", timeout=DEADLINE))

        assert introduce() == introduce()
        monkeypatch.setattr(credentials, "time", SimpleNamespace(time=lambda: time.time() + 101 * 86_400))
        with pytest.raises(grpc.RpcError, match="has expired") as caught:
            introduce()
        assert caught.value.code() == grpc.StatusCode.PERMISSION_DENIED


# ---- plaintext beyond loopback


def test_plaintext_beyond_loopback_requires_insecure() -> None:
    with pytest.raises(InsecureAddress, match=r"0\.0\.0\.0"):
        crdtsync.open(None, listen="0.0.0.0:0")
    with pytest.raises(InsecureAddress, match=r"192\.0\.2\.1"):
        crdtsync.open(None, listen="127.0.0.1:0", join="192.0.2.1:7000")


def test_plaintext_beyond_loopback_is_counted_and_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    counted: list[str] = []
    encryption = Encryption(Config(insecure=True), None, lambda name, amount: counted.append(name))
    with caplog.at_level(logging.WARNING, "crdtsync.transport"):
        for what, address in (("listens", "0.0.0.0:1"), ("dials", "127.0.0.1:1"), ("dials", "192.0.2.1:1")):
            encryption.note_plaintext(what, address)
    assert counted == ["insecure_listens", "insecure_dials"]
    assert len(caplog.records) == 1 and "without TLS" in caplog.text


def test_tls_may_listen_anywhere(tmp_path: Path) -> None:
    anywhere = {"listen": "0.0.0.0:0", "advertise": "example.org:7001", "join": ("example.org:7000",)}
    config = Config(**anywhere, **tls(tmp_path)).validate()
    assert config.anywhere
    encryption = Encryption(config, None, lambda name, amount: pytest.fail(name))
    encryption.note_plaintext("listens", "0.0.0.0:1")
    assert encryption.kind == "tls"


# ---- connections that never make a call


def test_connections_without_a_call_are_counted_once() -> None:
    counted: list[int] = []
    handshakes = FailedHandshakes(lambda name, amount: counted.append(amount))
    handshakes.check(3)  # their handshakes may still be in progress
    assert counted == []
    handshakes.arrived()
    handshakes.check(4)
    assert counted == [2]
    handshakes.arrived()  # the fourth connection made its call in time
    for _ in range(3):
        handshakes.check(4)
    assert counted == [2]
    handshakes.check(5)
    handshakes.check(5)
    assert counted == [2, 1]
