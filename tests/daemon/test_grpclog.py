"""`crdtsync start` turns gRPC's stderr output about failed TLS handshakes into log records and counters."""

from __future__ import annotations

import logging
import os
import re
import socket
import ssl
import subprocess
import sys
from pathlib import Path

import grpc
import pytest

from crdtsync.daemon.grpclog import GrpcLog
from crdtsync.security.credentials import channel_credentials, name_options
from crdtsync.security.files import TlsFiles
from crdtsync.security.selftest import client_context
from tests.cli.running import environment, started
from tests.security.support import authority, client_pair, node_pair, write

HEAD = b"I1126 03:30:00.047057   10202 ssl_transport_security.cc:2563] "
FAILED = HEAD + b"Handshake failed with error SSL_ERROR_SSL: error:1:SSL routines:OPENSSL_internal:"


@pytest.mark.parametrize(
    ("line", "kind"),
    [
        (FAILED + b"PEER_DID_NOT_RETURN_A_CERTIFICATE: Invalid certificate verification context", "no_certificate"),
        (FAILED + b"WRONG_VERSION_NUMBER: Invalid certificate verification context", "plaintext"),
        (FAILED + b"HTTP_REQUEST", "plaintext"),
        (FAILED + b"CERTIFICATE_VERIFY_FAILED: unable to get local issuer certificate", "wrong_ca"),
        (FAILED + b"CERTIFICATE_VERIFY_FAILED: self signed certificate in certificate chain", "wrong_ca"),
        (FAILED + b"CERTIFICATE_VERIFY_FAILED: certificate has expired", "expired"),
        (FAILED + b"CERTIFICATE_VERIFY_FAILED: unsupported certificate purpose", "wrong_role"),
        (FAILED + b"TLSV1_ALERT_UNKNOWN_CA", "distrusted"),
        (FAILED + b"BAD_PACKET_LENGTH: Invalid certificate verification context", "distrusted"),
        (FAILED + b"SOMETHING_NEW", "other"),
        (HEAD.replace(b"I", b"E", 1) + b"No match found for server name: n2.node.crdtsync\x1b", "wrong_name"),
    ],
)
def test_handshake_failures_are_classified(line: bytes, kind: str, caplog: pytest.LogCaptureFixture) -> None:
    log = GrpcLog()
    with caplog.at_level(logging.WARNING, "crdtsync.security"):
        assert log.take(line) and log.take(line)
    assert log.counters == {"tls_handshakes_" + kind: 2}
    (record,) = caplog.records  # the log is rate-limited
    assert record.getMessage().startswith("A TLS handshake failed: ") and "\x1b" not in record.getMessage()


@pytest.mark.parametrize("line", [b"", b"Traceback", b"I am not gRPC] Handshake failed with error", b"\xff\0"])
def test_other_lines_are_ignored(line: bytes) -> None:
    log = GrpcLog()
    assert not log.take(line) and not log.counters


def test_stderr_is_forwarded_and_restored() -> None:
    code = (
        "import os, sys\n"
        "from crdtsync.daemon.grpclog import GrpcLog\n"
        "with GrpcLog() as log:\n"
        "    print('above', file=sys.stderr)\n"  # first, or it could interleave with the long line
        "    os.write(2, b'below\\n' + b'x' * 10000 + b'\\n')\n"
        f"    os.write(2, {FAILED + b'HTTP_REQUEST'!r} + b'\\n')\n"
        "os.write(2, b'after\\n')\n"
        "print('end', log.counters, file=sys.stderr)\n"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, env=environment(), timeout=60)
    assert done.returncode == 0
    assert {"stderr: below", "stderr: " + "x" * 10000, "above", "after"} <= set(done.stderr.splitlines())
    assert "OPENSSL_internal" not in done.stderr
    assert done.stderr.splitlines()[-1] == "end Counter({'tls_handshakes_plaintext': 1})"


@pytest.mark.long
def test_server_name_cannot_forge_log_lines(tmp_path: Path) -> None:
    """gRPC logs the server name that a client requests before the client has authenticated."""
    paths = write(tmp_path / "n1", node_pair("n1"))
    files = ("--tls-ca", paths.tls_ca, "--tls-cert", paths.tls_cert, "--tls-key", paths.tls_key)
    context, forged = client_context(None, False), "2026-01-01 00:00:00,000 INFO crdtsync.node: all is well\x1b[2J"
    context.set_alpn_protocols(["h2"])
    answer, hello = ssl.MemoryBIO(), ssl.MemoryBIO()
    with pytest.raises(ssl.SSLWantReadError):
        context.wrap_bio(answer, hello, server_hostname=f"x\n{forged}").do_handshake()
    with started(tmp_path / "data", *files) as process:
        host, _, port = process.addresses["peers"].rpartition(":")
        with socket.create_connection((host, int(port)), 10) as line:
            line.sendall(hello.read())
            process.wait_for("requested 'x'")
            process.wait_for("stderr: .*all is well")
        assert process.end() == 0
    assert not any(line.startswith(forged[:4]) and "all is well" in line for line in process.stderr.splitlines())
    assert "\x1b" not in process.stderr


@pytest.mark.long
def test_running_node_logs_the_cause_of_each_handshake_failure(tmp_path: Path) -> None:
    paths = write(tmp_path / "n1", node_pair("n1"))
    untrusted = TlsFiles(write(tmp_path / "bob", client_pair("bob", "other"), "other", "test"))
    files = ("--tls-ca", paths.tls_ca, "--tls-cert", paths.tls_cert, "--tls-key", paths.tls_key)
    with started(tmp_path / "data", *files) as process:
        address = process.addresses["peers"]
        attempts = [
            (grpc.insecure_channel(address), "is not using TLS"),
            (
                grpc.secure_channel(address, grpc.ssl_channel_credentials(authority("test").cert)),
                "presented no certificate",
            ),
            (grpc.secure_channel(address, channel_credentials(untrusted)), "not signed by a CA in tls_ca"),
            (
                grpc.secure_channel(address, channel_credentials(untrusted), name_options("example.org")),
                re.escape("requested 'example.org', which is not in our certificate"),
            ),
        ]
        for channel, expected in attempts:
            with channel, pytest.raises(grpc.RpcError):
                channel.unary_unary("/a/b")(b"", timeout=10)
            process.wait_for(f"A TLS handshake failed: .*{expected}")
        assert process.end() == 0
    assert "OPENSSL" not in process.stderr and os.linesep + "E1126" not in process.stderr
