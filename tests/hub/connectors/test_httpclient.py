"""The TLS checks and the time limit of the HTTP client."""

import datetime
import ipaddress
import socket
import ssl
import threading
import time
from contextlib import closing, suppress
from http.server import BaseHTTPRequestHandler, HTTPServer
from types import SimpleNamespace

import pytest
import urllib3
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from crdtsync.hub import Unavailable
from crdtsync.hub.connectors.httpclient import HttpClient
from tests.hub.servers.certificate import self_signed


def bare_chain(folder, address):
    """An authority without key identifiers or usages, like that of an old cluster, and its server's certificate."""
    now, day = datetime.datetime.now(datetime.UTC), datetime.timedelta(days=1)
    authority, server = ec.generate_private_key(ec.SECP256R1()), ec.generate_private_key(ec.SECP256R1())

    def certificate(name, key, extension):
        issuer, subject = (x509.Name.from_rfc4514_string(f"CN={each}") for each in ("kubernetes", name))
        builder = x509.CertificateBuilder(issuer, subject, key.public_key(), 1 + len(name), now - day, now + day)
        return builder.add_extension(extension, False).sign(authority, hashes.SHA256()).public_bytes(Encoding.PEM)

    names = x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address(address))])
    key = server.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    (folder / "ca.crt").write_bytes(certificate("kubernetes", authority, x509.BasicConstraints(True, None)))
    (folder / "server.pem").write_bytes(certificate("api", server, names) + key)


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(204)
        self.end_headers()


def status_from_server(folder, ca_file):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(folder / "server.pem")
    with HTTPServer(("127.0.0.1", 0), Handler) as server, closing(HttpClient(ca_file=str(ca_file))) as client:
        server.socket, server.timeout = context.wrap_socket(server.socket, server_side=True), 30
        thread = threading.Thread(target=server.handle_request)
        thread.start()
        try:
            return client.request("GET", f"https://127.0.0.1:{server.server_port}/").status
        finally:
            thread.join()


def test_an_old_clusters_authority_is_accepted_from_python_3_13_on_and_still_verified(tmp_path, monkeypatch):
    monkeypatch.setattr(urllib3.util.ssl_, "sys", SimpleNamespace(version_info=(3, 13, 0)))
    bare_chain(tmp_path, "127.0.0.1")
    assert status_from_server(tmp_path, tmp_path / "ca.crt") == 204
    with pytest.raises(Unavailable, match="certificate verify failed"):
        status_from_server(tmp_path, self_signed(tmp_path)[0])
    bare_chain(tmp_path, "127.0.0.2")
    with pytest.raises(Unavailable, match=r"mismatch|doesn't match"):
        status_from_server(tmp_path, tmp_path / "ca.crt")


def get_slowly(start, piece, count):
    """The server sends `start`, and then a piece every 10 ms."""

    def serve():
        with server.accept()[0] as connection, suppress(OSError):
            connection.recv(4096)
            connection.sendall(b"HTTP/1.1 200 OK\r\n" + start)
            for _ in range(count):
                connection.sendall(piece)
                time.sleep(0.01)

    with socket.create_server(("127.0.0.1", 0)) as server, closing(HttpClient(timeout=0.25)) as client:
        threading.Thread(target=serve, daemon=True).start()
        return client.request("GET", f"http://127.0.0.1:{server.getsockname()[1]}/")


@pytest.mark.parametrize(
    "start",
    [b"x-header: ", b"content-length: 1000\r\n\r\n", b"transfer-encoding: chunked\r\n\r\n1;", b"\r\n" + b"x" * 50_000],
    ids=["a header", "a body", "the size of a chunk", "a body without a length, after a burst"],
)
def test_a_response_that_trickles_ends_at_the_timeout(start):
    with pytest.raises(Unavailable, match=r"timed out\. Raise `timeout`, or ask for smaller pages"):
        get_slowly(start, b"x", 100)


def test_a_steady_download_may_take_longer_than_the_timeout():
    assert len(get_slowly(b"content-length: 50000\r\n\r\n", b"x" * 1000, 50).body) == 50_000
