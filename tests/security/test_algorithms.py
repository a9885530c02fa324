"""Certificates that gRPC cannot use are refused, and a node that its own certificate isolates is not ready."""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace

import grpc
import pytest
from cryptography.hazmat.primitives import hashes

from crdtsync.errors import CertificateError
from crdtsync.security import files
from crdtsync.security.diagnosis import Diagnosis
from crdtsync.security.inspection import inspect
from crdtsync.security.issue import Pair
from crdtsync.security.keypair import Paths, load
from crdtsync.security.rejections import Rejections
from crdtsync.transport import encryption
from tests.security.algorithms import KEYS, authority_with, node_with
from tests.security.support import DEADLINE, authority, node_pair, open_node, write
from tests.system.integration.waiting import until


def grpc_accepts(ca: Pair, pair: Pair) -> bool:
    """Return whether a plain gRPC client and server, both with this certificate, complete a handshake."""
    with ThreadPoolExecutor(1) as pool:
        server = grpc.server(pool)
        try:
            credentials = grpc.ssl_server_credentials([(pair.key, pair.cert)], ca.cert, True)
            port = server.add_secure_port("127.0.0.1:0", credentials)
        except RuntimeError:
            return False
        server.start()
        dialling = grpc.ssl_channel_credentials(ca.cert, pair.key, pair.cert)
        try:
            with (
                grpc.secure_channel(f"127.0.0.1:{port}", dialling, [("grpc.enable_http_proxy", 0)]) as channel,
                pytest.raises(grpc.RpcError) as raised,
            ):
                channel.unary_unary("/no/method")(b"", timeout=DEADLINE)
        finally:
            server.stop(0).wait()
        return bool(raised.value.code() == grpc.StatusCode.UNIMPLEMENTED)


def loads(directory: Path, ca: Pair, pair: Pair) -> bool:
    paths = write(directory, pair)
    Path(paths.tls_ca).write_bytes(ca.cert)
    try:
        load(paths)
    except CertificateError as error:
        assert "gRPC cannot use" in error.message and "P-256" in error.hint
        return False
    return True


@pytest.mark.parametrize("kind", KEYS)
def test_a_key_loads_exactly_if_grpc_can_use_it(tmp_path: Path, kind: str) -> None:
    ca = authority("test")
    pair = node_with("a", kind, ca)
    assert loads(tmp_path, ca, pair) == grpc_accepts(ca, pair) == (kind in ("RSA", "P-256", "P-384"))


@pytest.mark.parametrize("kind", KEYS)
def test_a_ca_loads_exactly_if_grpc_can_use_it(tmp_path: Path, kind: str) -> None:
    ca = authority_with(kind)
    pair = node_with("a", "P-256", ca)
    assert loads(tmp_path, ca, pair) == grpc_accepts(ca, pair)


@pytest.mark.parametrize("pss", [False, True])
@pytest.mark.parametrize("digest", [hashes.SHA224, hashes.SHA256, hashes.SHA512, hashes.SHA3_256])
def test_a_signature_loads_exactly_if_grpc_can_use_it(tmp_path: Path, digest: type, pss: bool) -> None:
    ca = authority_with("RSA")
    pair = node_with("a", "P-256", ca, digest(), pss)
    assert loads(tmp_path, ca, pair) == grpc_accepts(ca, pair)


def test_inspect_reports_the_key(tmp_path: Path) -> None:
    paths = write(tmp_path, node_with("a", "P-521", authority("test")))
    assert inspect([Path(paths.tls_cert)])[0].problems == ["has a key of type P-521, which gRPC cannot use"]


def test_a_reload_keeps_the_usable_certificate(tmp_path: Path) -> None:
    with open_node(write(tmp_path / "a", node_pair("a"))) as a:
        write(tmp_path / "a", node_with("a", "Ed25519", authority("test")))
        until(lambda: "Ed25519" in a.status()["tls"]["last_error"], what="the reload is refused")
        with open_node(write(tmp_path / "b", node_pair("b")), join=a.address) as b:
            assert a.health().ready and b.health().ready


def test_a_node_with_an_expired_certificate_is_not_ready(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with open_node(write(tmp_path, node_pair("a", days=100))) as node:
        assert node.health().ready
        monkeypatch.setattr(files, "time", SimpleNamespace(time=lambda: time.time() + 101 * files.DAY))
        alive, ready, (reason,) = node.health()
        assert alive and not ready and "expired" in reason


@pytest.mark.long
def test_a_node_whose_certificate_is_rejected_is_not_ready(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def install(ca: str) -> Paths:
        return write(tmp_path / "b", node_pair("b", ca), "test", "new")

    monkeypatch.setattr(encryption, "DIAGNOSIS_INTERVAL", 0.0)
    with open_node(write(tmp_path / "a", node_pair("a"))) as a, open_node(install("test"), join=a.address) as b:
        install("new")
        until(lambda: not b.health().ready, what="b is not ready")
        assert b.health().alive and a.health().ready
        install("test")
        until(lambda: b.health().ready, what="b is ready again")


def test_one_peer_with_another_ca_is_not_enough() -> None:
    rejections, wrong = Rejections(), Diagnosis("wrong_ca", "Another CA.")
    for address in ("a:1", "a:1", "b:1"):
        rejections.record(address, wrong)
        assert not rejections.reason()
    rejections.record("b:1", wrong)
    assert "Another CA." in rejections.reason()
    rejections.record("a:1", None)
    assert not rejections.reason()
