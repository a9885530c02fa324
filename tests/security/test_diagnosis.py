"""`diagnose` identifies each common TLS misconfiguration against a real gRPC server."""

from __future__ import annotations

import socket
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import grpc
import msgspec
import pytest

from crdtsync.devtools.demo.proxy import Proxy
from crdtsync.security.credentials import ServerCredentials, caller, channel_credentials, name_options
from crdtsync.security.diagnosis import diagnose
from crdtsync.security.files import TlsFiles
from crdtsync.security.identity import ANY_NODE, server_name
from crdtsync.security.issue import Pair
from crdtsync.security.keypair import Material, Paths, load
from crdtsync.security.selftest import client_context
from tests.security.support import authority, client_pair, node_pair, write


class IdentityHandler(grpc.GenericRpcHandler):
    """A handler that returns the caller's identity URI."""

    def service(self, details: Any) -> Any:
        return grpc.unary_unary_rpc_method_handler(lambda request, context: caller(context).uri.encode())


class Server:
    """A gRPC server on two loopback ports: one with TLS as node n1, and one in plaintext."""

    def __init__(self, paths: Paths) -> None:
        self._pool = ThreadPoolExecutor(2)
        self._server = grpc.server(self._pool, [IdentityHandler()], options=[("grpc.so_reuseport", 0)])
        self.credentials = ServerCredentials(TlsFiles(paths))
        self.tls = f"127.0.0.1:{self._server.add_secure_port('127.0.0.1:0', self.credentials.grpc)}"
        self.plain = f"127.0.0.1:{self._server.add_insecure_port('127.0.0.1:0')}"
        self._server.start()

    def stop(self) -> None:
        self._server.stop(None).wait()
        self._pool.shutdown()


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    server = Server(write(tmp_path_factory.mktemp("server"), node_pair("n1")))
    yield server
    server.stop()


def material(directory: Path, pair: Pair, *cas: str) -> Material:
    return load(write(directory, pair, *cas))


def test_valid_caller_is_identified(server: Server, tmp_path: Path) -> None:
    for pair, uri in (
        (client_pair("bob ü"), b"crdtsync://client/bob%20%C3%BC"),
        (node_pair("n2"), b"crdtsync://node/n2"),
    ):
        files = TlsFiles(write(tmp_path, pair))
        for name in (ANY_NODE, server_name("n1"), "localhost"):
            with grpc.secure_channel(server.tls, channel_credentials(files), name_options(name)) as channel:
                assert channel.unary_unary("/a/b")(b"", timeout=10) == uri
        assert diagnose(server.tls, files.material).code == "fine"
        assert diagnose(server.tls, files.material, ANY_NODE).code == "fine"


def test_handshakes_are_counted(server: Server, tmp_path: Path) -> None:
    before = server.credentials.begun
    diagnose(server.tls, None)
    assert server.credentials.begun > before


def test_plaintext_to_a_tls_port(server: Server) -> None:
    found = diagnose(server.tls, None)
    assert found.code == "needs_tls"
    assert found.text == f"{server.tls} uses TLS, but this side uses plaintext."
    assert "tls_ca" in found.hint


def test_tls_to_a_plaintext_port(server: Server, tmp_path: Path) -> None:
    found = diagnose(server.plain, material(tmp_path, client_pair("bob")))
    assert (found.code, str(found)) == ("plaintext", f"{server.plain} uses plaintext, but this side uses TLS.")


def test_plaintext_to_a_plaintext_port(server: Server) -> None:
    assert diagnose(server.plain, None).code == "fine"


def test_server_signed_by_another_ca(server: Server, tmp_path: Path) -> None:
    found = diagnose(server.tls, material(tmp_path, client_pair("bob", "other"), "other"))
    assert found.code == "wrong_ca"
    assert "presented the certificate of node 'n1', which is not signed by an authority in our tls_ca" in found.text


def test_server_that_does_not_trust_our_ca(server: Server, tmp_path: Path) -> None:
    found = diagnose(server.tls, material(tmp_path, client_pair("bob", "other"), "other", "test"))
    assert found.code == "refused_ours"
    assert "client 'bob'" in found.text and "tls_ca" in found.hint


@pytest.mark.parametrize("name", [server_name("n2"), "example.org"])
def test_server_with_another_name(server: Server, tmp_path: Path, name: str) -> None:
    found = diagnose(server.tls, material(tmp_path, client_pair("bob")), name)
    assert found.code == "wrong_name"
    assert "certificate of node 'n1'" in found.text and repr(name) in found.text
    assert "n1.node.crdtsync" in found.hint


def test_dialled_host_is_the_default_server_name(server: Server, tmp_path: Path) -> None:
    ours = material(tmp_path, client_pair("bob"))
    assert diagnose(server.tls.replace("127.0.0.1", "localhost"), ours).code == "fine"
    with Proxy(server.tls, listen="127.0.0.2:0") as elsewhere:
        assert diagnose(elsewhere.address, ours).code == "wrong_name"


def test_no_certificate(server: Server, tmp_path: Path) -> None:
    """gRPC just disconnects a caller that has no certificate. Other servers send a TLS alert."""
    ours = material(tmp_path, client_pair("bob"))
    bare = msgspec.structs.replace(
        ours, dialling=client_context(None, False), verifying=client_context(ours.ca.decode(), True)
    )
    assert diagnose(server.tls, bare).code in ("refused_ours", "no_certificate")


def test_certificate_that_expired_after_loading(tmp_path: Path) -> None:
    """A certificate that was valid when it was loaded can expire while in use."""
    ended = write(tmp_path / "ended", node_pair("n1"))
    server = Server(ended)
    try:
        pair = node_pair("n1", days=-1)
        expired = Paths(*(str(tmp_path / "ended" / name) for name in ("ca.crt", "cert.crt", "cert.key")))
        server.credentials._files._material = msgspec.structs.replace(
            load(ended), ca=authority("test").cert, cert=pair.cert, key=pair.key
        )
        found = diagnose(server.tls, load(expired))
        assert found.code == "expired"
        assert "has expired" in found.text
    finally:
        server.stop()


# ---- peers that are not gRPC servers


def test_refused_connection_is_unreachable(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        address = f"127.0.0.1:{listener.getsockname()[1]}"
    for ours in (None, material(tmp_path, client_pair("bob"))):
        found = diagnose(address, ours)
        assert (found.code, found.text) == ("unreachable", f"{address} cannot be reached: Connection refused.")


@pytest.mark.parametrize(
    "words", [b"", b"HTTP/1.1 400 Bad Request\r\n\r\n", b"\0" * 64, b"\x16\x03\x01", b"SSH-2.0-x\r\n"]
)
@pytest.mark.parametrize("encrypted", [True, False])
def test_other_protocols_are_diagnosed_without_raising(tmp_path: Path, words: bytes, encrypted: bool) -> None:
    """Whatever bytes the peer sends, `diagnose` returns a result in time."""
    ours = material(tmp_path, client_pair("bob")) if encrypted else None
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(10)

        def answer() -> None:
            try:
                while True:
                    with listener.accept()[0] as caller:
                        caller.sendall(words)
            except OSError:
                return

        thread = threading.Thread(target=answer)
        thread.start()
        try:
            found = diagnose(f"127.0.0.1:{listener.getsockname()[1]}", ours, timeout=0.5)
        finally:
            listener.shutdown(socket.SHUT_RDWR)
            thread.join()
    assert found.code in ("odd", "plaintext", "unreachable", "needs_tls")
    assert found.text


def test_silent_peer_times_out(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        found = diagnose(f"127.0.0.1:{listener.getsockname()[1]}", material(tmp_path, client_pair("bob")), timeout=0.2)
    assert found.code == "unreachable" and "timed out" in found.text
