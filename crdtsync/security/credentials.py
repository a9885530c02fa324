"""gRPC's credentials, made from TLS files; the only file here that loads gRPC."""

from __future__ import annotations

import threading
import time
from typing import Any

import grpc

from crdtsync.errors import BadIdentity
from crdtsync.security.files import TlsFiles
from crdtsync.security.identity import Identity, identity_of
from crdtsync.security.keypair import Material
from crdtsync.security.validity import not_after


class ServerCredentials:
    """Credentials of a server: every handshake takes what is loaded then, and asks for a client certificate.

    `begun` counts connections that a handshake was begun with.  gRPC tells nothing of those that failed: they are the
    ones that no call has come from.
    """

    def __init__(self, files: TlsFiles) -> None:
        self._files, self._lock = files, threading.Lock()
        self._shown = files.material
        self.begun = 0
        self.grpc: Any = grpc.dynamic_ssl_server_credentials(_configuration(self._shown), self._fetch, True)

    def _fetch(self) -> Any:
        """Called by gRPC for every new connection, on a thread of its own; None: as before."""
        with self._lock:
            self.begun += 1
            now = self._files.material
            if now is self._shown:
                return None
            self._shown = now
            return _configuration(now)


def _configuration(material: Material) -> Any:
    return grpc.ssl_server_certificate_configuration([(material.key, material.cert)], material.ca)


def channel_credentials(files: TlsFiles) -> Any:
    """Credentials for one channel, of what is loaded now.  A channel keeps them: after a change make another."""
    material = files.material
    return grpc.ssl_channel_credentials(material.ca, material.key, material.cert)


def name_options(name: str) -> list[tuple[str, str]]:
    """Channel options that have the server's certificate checked for `name` and not for the host that is dialled."""
    return [("grpc.ssl_target_name_override", name)]


def caller(context: Any) -> Identity:
    """Whom the caller of an RPC on a TLS port is.  Raises BadIdentity when its certificate does not say, or has ended.

    `context` is a grpc or grpc.aio servicer context.

    A handshake refuses a certificate that has ended, but one that resumes a session does not look at it again.  An
    authority that is not trusted any more needs no such look: keys of sessions go with the configuration they are of.
    gRPC cannot be told to resume none.  A new configuration for every connection would do that, and crash the process
    when two connect at the same time (grpc/grpc#36693).
    """
    shown = context.auth_context()
    identity = identity_of(uri.decode("utf-8", "replace") for uri in shown.get("peer_uri", ()))
    if b"true" in shown.get("ssl_session_reused", ()) and time.time() >= not_after(shown["x509_pem_cert"][0]):
        raise BadIdentity(f"The certificate of {identity} has expired.", hint="Replace it, and connect anew.")
    return identity
