"""What a node under `crdtsync start` writes to standard error when a TLS handshake fails."""

from __future__ import annotations

import socket
import ssl
from contextlib import suppress
from pathlib import Path

import grpc
import pytest

from crdtsync.security.selftest import client_context
from tests.cli.running import started
from tests.security.support import authority, node_pair, write

pytestmark = pytest.mark.long


@pytest.fixture
def files(tmp_path: Path) -> tuple[str, ...]:
    paths = write(tmp_path / "n1", node_pair("n1"))
    return "--tls-ca", paths.tls_ca, "--tls-cert", paths.tls_cert, "--tls-key", paths.tls_key


def test_server_name_cannot_forge_log_lines(
    tmp_path: Path, files: tuple[str, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    """gRPC would log the server name that a client requests before the client has authenticated."""
    monkeypatch.delenv("GRPC_VERBOSITY")  # importing the transport has set it in this process
    context, forged = client_context(None, False), "2026-01-01 00:00:00,000 INFO crdtsync.node: all is well\x1b[2J"
    context.set_alpn_protocols(["h2"])
    answer, hello = ssl.MemoryBIO(), ssl.MemoryBIO()
    with pytest.raises(ssl.SSLWantReadError):
        context.wrap_bio(answer, hello, server_hostname=f"x\n{forged}").do_handshake()
    with started(tmp_path / "data", *files) as process:
        host, _, port = process.addresses["peers"].rpartition(":")
        with socket.create_connection((host, int(port)), 10) as line, suppress(ConnectionError):
            line.sendall(hello.read())
            line.recv(1)  # the node has handled the hello
        assert process.end() == 0
    assert "all is well" not in process.stderr and "\x1b" not in process.stderr


def test_grpc_names_the_cause_if_it_is_asked_to(
    tmp_path: Path, files: tuple[str, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("GRPC_VERBOSITY", "INFO")
    with started(tmp_path / "data", *files) as process:
        credentials = grpc.ssl_channel_credentials(authority("test").cert)
        with grpc.secure_channel(process.addresses["peers"], credentials) as channel, pytest.raises(grpc.RpcError):
            channel.unary_unary("/a/b")(b"", timeout=10)
        process.wait_for("PEER_DID_NOT_RETURN_A_CERTIFICATE")
        assert process.end() == 0
    assert Path(files[-1]).read_text().splitlines()[1] not in process.stderr
