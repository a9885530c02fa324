"""gRPC credentials built from TLS files. This is the only module in the package that imports gRPC."""

from __future__ import annotations

import threading
import time
from typing import Any

import grpc

from crdtsync.errors import BadIdentity
from crdtsync.security.files import TlsFiles
from crdtsync.security.identity import EDGE, INVITATION, NODE, SITE, Identity, identity_of, only_for_replication
from crdtsync.security.keypair import Material
from crdtsync.security.revocations import NodeCertificate
from crdtsync.security.validity import validity_of


class ServerCredentials:
    """Server credentials that use the latest files for each handshake and require a client certificate.

    `begun` counts the handshakes started. gRPC does not report failed handshakes, so they are inferred from the
    connections that never make a call.
    """

    def __init__(self, files: TlsFiles) -> None:
        self._files, self._lock = files, threading.Lock()
        self._served = files.material
        self.begun = 0
        self.grpc: Any = grpc.dynamic_ssl_server_credentials(_configuration(self._served), self._fetch, True)

    def _fetch(self) -> Any:
        """Return a new configuration, or None if unchanged. gRPC calls this on its own thread for each connection."""
        with self._lock:
            self.begun += 1
            current = self._files.material
            if current is self._served:
                return None
            self._served = current
            return _configuration(current)


def _configuration(material: Material) -> Any:
    return grpc.ssl_server_certificate_configuration([(material.key, material.cert)], material.ca)


def channel_credentials(files: TlsFiles) -> Any:
    """Return channel credentials from the current files. A channel keeps them, so replace it after a reload."""
    material = files.material
    return grpc.ssl_channel_credentials(material.ca, material.key, material.cert)


def name_options(name: str, host: str = "") -> list[tuple[str, str]]:
    """Return channel options that verify the server's certificate against `name` instead of the dialled host.

    gRPC puts the name that it verifies into the TLS hello. With `host`, the hello has that instead, and the certificate
    must have both: the handshake verifies `host`, and each call verifies its authority before it sends anything.
    """
    if not host:
        return [("grpc.ssl_target_name_override", name)]
    # RULE: the authority has a port. Without one, gRPC takes it for verified by the handshake, and skips the check.
    return [("grpc.ssl_target_name_override", host), ("grpc.default_authority", f"{name}:443")]


def caller(context: Any, *, edges: bool = False) -> Identity:
    """Return the identity of an RPC's caller. Raises BadIdentity if its certificate has none or has expired.

    `context` is a grpc or grpc.aio servicer context on a TLS port. The certificate of an edge node raises RefusedRole
    unless `edges` is set, because only replication limits it to the buckets of its role. So does an invited site's.

    A full handshake rejects an expired certificate, but a resumed session skips that check, so it is done here. A
    removed CA needs no such check, because session keys are discarded with the configuration that created them. gRPC
    has no option to disable resumption. A new configuration per connection would have that effect, but it crashes the
    process when two clients connect at once (grpc/grpc#36693).
    """
    auth = context.auth_context()
    identity = identity_of(uri.decode("utf-8", "replace") for uri in auth.get("peer_uri", ()))
    if b"true" in auth.get("ssl_session_reused", ()) and _has_expired(auth):
        raise BadIdentity(f"The certificate of {identity} has expired.", hint="Replace it and reconnect.")
    if not edges and (identity.role == EDGE or is_site(context)):
        raise only_for_replication(identity)
    return identity


def is_site(context: Any) -> bool:
    """Return whether an RPC's caller has the certificate of a hub's invited site."""
    return SITE.encode() in context.auth_context().get("peer_uri", ())


def _has_expired(auth: Any) -> bool:
    return time.time() >= validity_of(auth["x509_pem_cert"][0]).end


def peer_address(context: Any) -> tuple[str, int]:
    """Return the IP address and port from which a call over TCP comes."""
    host, _, port = context.peer().partition(":")[2].rpartition(":")
    return host.removeprefix("%5B").removesuffix("%5D"), int(port)


def node_certificate(context: Any) -> NodeCertificate | None:
    """Return the certificate of an RPC's caller, or None unless it has a node's. Raises BadIdentity."""
    if not (pems := context.auth_context().get("x509_pem_cert")):
        return None
    identity = caller(context, edges=True)
    return NodeCertificate.of_pem(identity.name, pems[0]) if identity.role == NODE else None


def invitation_of(context: Any) -> str:
    """Return "SITE/ID" if an RPC's caller has the certificate of an invitation that has not expired, or else ""."""
    auth = context.auth_context()
    uris: list[str] = [uri.decode("utf-8", "replace") for uri in auth.get("peer_uri", ())]
    if len(uris) != 1 or not uris[0].startswith(INVITATION) or _has_expired(auth):
        return ""
    return uris[0].removeprefix(INVITATION)
