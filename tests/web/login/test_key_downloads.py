"""Fetching the identity provider's keys over HTTPS, from a server on loopback."""

from __future__ import annotations

import base64
import json
import logging
import ssl
import threading
import time
from collections.abc import Iterator
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

from crdtsync.access import key_set
from crdtsync.access.key_set import read_keys
from crdtsync.errors import ProviderUnavailable
from crdtsync.security.identity import NODE, Identity
from crdtsync.security.issue import issue
from crdtsync.testing.identity_provider import IdentityProvider
from tests.security.support import authority, write


class KeyServer(HTTPServer):
    """Its certificate has the name localhost. It serves /keys, /page and /slow, and redirects /moved to HTTP."""

    def __init__(self, folder: Path, provider: IdentityProvider) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.provider, self.url = provider, f"https://localhost:{self.server_port}"
        self.files = write(folder, issue(authority("test"), Identity(NODE, "login"), ["localhost"], 100))
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self.files.tls_cert, self.files.tls_key)
        self.socket = context.wrap_socket(self.socket, server_side=True)


class Handler(BaseHTTPRequestHandler):
    server: KeyServer

    def do_GET(self) -> None:
        if self.path == "/slow":
            self._trickle()
            return
        provider = self.server.provider
        body = json.dumps({"keys": provider.keys}).encode() if self.path == "/keys" else b"<html>Log in</html>"
        self.send_response(302 if self.path == "/moved" else 200)
        self.send_header("Location", provider.settings["login_keys"])
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def _trickle(self) -> None:
        self.send_response(200)
        self.end_headers()
        with suppress(OSError):
            while True:
                self.wfile.write(b" ")
                time.sleep(0.02)


@pytest.fixture
def server(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[KeyServer]:
    with IdentityProvider() as provider, KeyServer(tmp_path, provider) as server:
        monkeypatch.setenv("SSL_CERT_FILE", server.files.tls_ca)
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        yield server
        server.shutdown()


def test_keys_come_only_from_a_trusted_certificate_with_the_right_name(
    server: KeyServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert [key.id for key in read_keys(f"{server.url}/keys")] == [server.provider.keys[0]["kid"]]
    with pytest.raises(ProviderUnavailable, match=r"not valid for '127\.0\.0\.1'"):
        read_keys(f"https://127.0.0.1:{server.server_port}/keys")
    monkeypatch.delenv("SSL_CERT_FILE")
    with pytest.raises(ProviderUnavailable, match="certificate verify failed"):
        read_keys(f"{server.url}/keys")


def test_a_redirect_is_not_followed(server: KeyServer) -> None:
    with pytest.raises(ProviderUnavailable, match="302, and redirects are not followed"):
        read_keys(f"{server.url}/moved")
    assert server.provider.fetches == 0


def test_a_web_page_is_no_key_set(server: KeyServer) -> None:
    with pytest.raises(ProviderUnavailable, match="not a JSON Web Key Set"):
        read_keys(f"{server.url}/page")


def test_a_download_is_limited_in_size_and_time(server: KeyServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(key_set, "BYTES_MAX", 100)
    with pytest.raises(ProviderUnavailable, match="exceed 100 bytes"):
        read_keys(f"{server.url}/keys")
    monkeypatch.setattr(key_set, "FETCH_SECONDS", 0.5)
    with pytest.raises(ProviderUnavailable, match="TimeoutError"):
        read_keys(f"{server.url}/slow")


def test_a_key_in_the_query_is_not_logged(server: KeyServer, caplog: pytest.LogCaptureFixture) -> None:
    with caplog.at_level(logging.DEBUG), pytest.raises(ProviderUnavailable) as raised:
        read_keys(f"{server.url}/page?apikey=secret")
    assert "GET /page" in caplog.text and "secret" not in caplog.text + str(raised.value)


class RefusingProxy(BaseHTTPRequestHandler):
    def do_CONNECT(self) -> None:
        self.server.asked.append((self.path, self.headers["Proxy-Authorization"]))
        self.send_error(407)


def test_the_proxy_of_the_environment_is_used_beyond_loopback(
    server: KeyServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    with HTTPServer(("127.0.0.1", 0), RefusingProxy) as proxy:
        proxy.asked = []
        monkeypatch.setenv("https_proxy", f"http://ann:s%40cr%C3%A9t@127.0.0.1:{proxy.server_port}")
        monkeypatch.setenv("no_proxy", "")
        assert read_keys(f"{server.url}/keys")
        monkeypatch.setattr(key_set, "is_loopback", lambda host: False)
        threading.Thread(target=proxy.handle_request, daemon=True).start()
        with pytest.raises(ProviderUnavailable, match="407") as raised:
            read_keys(f"{server.url}/keys")
        login = base64.b64encode("ann:s@crét".encode()).decode()
        assert proxy.asked == [(f"localhost:{server.server_port}", f"Basic {login}")]
        assert "s%40" not in str(raised.value) and "s@" not in str(raised.value)
        monkeypatch.setenv("no_proxy", "localhost")
        assert read_keys(f"{server.url}/keys")
