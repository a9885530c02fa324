"""Finds out why a connection fails. gRPC reports UNAVAILABLE for every cause, so this module probes the address.

A probe uses a few short connections and a few kilobytes, and has a deadline. It sends no application data. A diagnosis
is only used in messages, never to decide whom to trust.
"""

from __future__ import annotations

import contextlib
import socket
import ssl
from collections.abc import Callable
from typing import Any, TypeVar

import msgspec

from crdtsync.config import split_address
from crdtsync.errors import BadIdentity
from crdtsync.security.hello import host_name
from crdtsync.security.identity import identity_of
from crdtsync.security.keypair import Material, describe_distrust, hosts_of
from crdtsync.security.selftest import (
    EXPIRED,
    NOT_YET_VALID,
    UNKNOWN_AUTHORITY,
    WRONG_PURPOSE,
    client_context,
)
from crdtsync.settings.http_proxy import HttpProxy, parse_proxy
from crdtsync.support.clock import monotonic

T = TypeVar("T")
TIMEOUT = 2.0  # seconds allowed for a diagnosis
PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + b"\0\0\0\x04\0\0\0\0\0"  # the HTTP/2 preface and empty SETTINGS
SETTINGS_FRAME = 4  # the type of a server's first HTTP/2 frame
READ_BYTES = 4096
CONNECT_HEAD_MAX = 4096  # bytes read of a proxy's response headers
_VERIFY_CODES = dict.fromkeys(UNKNOWN_AUTHORITY, "wrong_ca") | dict.fromkeys((EXPIRED, NOT_YET_VALID), "expired")
_VERIFY_CODES[WRONG_PURPOSE] = "wrong_role"
_REFUSED_HINT = "Check that the peer's tls_ca includes our CA and that our certificate has not expired."
_HINTS = {
    "wrong_ca": "Use the same CA certificate as tls_ca on both sides.",
    "expired": "Renew the peer's certificate, and check the clocks of both machines.",
    "wrong_role": "Give the peer a certificate from `crdtsync tls node`.",
}


class Diagnosis(msgspec.Struct, frozen=True):
    """The result of probing an address. `code` is stable, `text` describes the problem and `hint` the fix.

    unreachable      the connection is refused or times out
    needs_tls        the peer uses TLS and this side uses plaintext
    plaintext        the peer uses plaintext and this side uses TLS
    wrong_ca         the peer's certificate is not signed by a CA that we trust
    expired          the peer's certificate or its CA has expired or is not yet valid
    wrong_role       the peer's certificate is not valid for a server; it is probably a client's
    wrong_name       the peer's certificate lacks the expected name
    no_certificate   the peer requires a client certificate and received none
    refused_ours     the peer rejects our certificate
    odd              any other failure
    fine             the connection succeeds, so any fault is in a higher layer
    """

    code: str
    text: str
    hint: str = ""

    def __str__(self) -> str:
        return self.text


def diagnose(
    address: str, material: Material | None, name: str = "", proxy: str = "", timeout: float = TIMEOUT
) -> Diagnosis:
    """Probe `address` and return what prevents a TLS connection with `material`, or a plaintext one if it is None.

    `name` is the DNS name that the peer's certificate must have, or "" for the dialled host. `proxy` is as in the
    setting `connect_proxy`. Blocks for at most `timeout` seconds. Network and TLS errors are returned, not raised.
    """
    name, host = name or split_address("The address", address)[0], host_name(address)
    through, deadline = parse_proxy(proxy) if proxy else None, monotonic() + timeout
    probe = Probe(address, name, host or name, through, deadline)
    first = probe.run(material)
    if material is None or probe.hello == name or (first.code == "fine" and probe.has_hello):
        return first
    second = Probe(address, name, name, through, deadline).run(material)
    if second.code == "fine":
        return second
    if first.code == "fine":
        text = f"{address} answers only to its host name, which its certificate lacks."
        return Diagnosis("wrong_name", text, f"Issue it again with `crdtsync tls node NAME --host {host}`.")
    return first


def certificate_at(address: str, material: Material, hello: str, proxy: str, timeout: float) -> dict[str, Any]:
    """Return the verified certificate of a server, which gRPC does not show to its client. Blocks. Raises OSError."""
    probe = Probe(address, hello, hello, parse_proxy(proxy) if proxy else None, monotonic() + timeout)
    return probe.verified_certificate(material)


class TlsConnection:
    """A TLS client on a connected socket. Raises OSError, which includes ssl.SSLError, if the handshake fails.

    `ssl.SSLSocket` is not used because it leaks a socket if the peer disconnects at the wrong moment.
    """

    def __init__(self, context: ssl.SSLContext, connection: socket.socket, name: str) -> None:
        context.set_alpn_protocols(["h2"])
        self._socket, self._in, self._out = connection, ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._in, self._out, server_hostname=name)
        self._pump(self._tls.do_handshake)
        self.certificate = self._tls.getpeercert(binary_form=True) or b""  # DER
        self.details: dict[str, Any] = self._tls.getpeercert() or {}  # decoded; empty unless verified

    def answer(self, request: bytes) -> bytes:
        """Send a request. Return the first bytes of the response, or b"" if the peer closes the connection."""
        self._pump(lambda: self._tls.write(request))
        return self._pump(lambda: self._tls.read(READ_BYTES))

    def _pump(self, step: Callable[[], T]) -> T:
        """Run a TLS operation, moving bytes between the socket and the memory buffers until it completes."""
        while True:
            try:
                done = step()
            except ssl.SSLWantReadError:
                self._socket.sendall(self._out.read())
                self._receive()
            except ssl.SSLError:
                with contextlib.suppress(OSError):  # sending the alert is best effort; keep the TLS error
                    self._socket.sendall(self._out.read())
                raise
            else:
                self._socket.sendall(self._out.read())
                return done

    def _receive(self) -> None:
        data = self._socket.recv(READ_BYTES)
        if data:
            self._in.write(data)
        else:
            self._in.write_eof()


class Probe:
    """One probe of one address."""

    def __init__(self, address: str, name: str, hello: str, proxy: HttpProxy | None, deadline: float) -> None:
        """The peer's certificate must have `name`. `hello` is the name in the TLS hello."""
        self.address, self.name, self.hello, self._proxy, self._deadline = address, name, hello, proxy, deadline
        self.has_hello = False  # whether the peer's certificate turned out to have that name too

    def run(self, material: Material | None) -> Diagnosis:
        """Diagnose a TLS connection with these certificates, or a plaintext one without."""
        try:
            return self.check_plaintext() if material is None else self.check_tls(material)
        except OSError as error:
            via = f" through {self._proxy.address}" if self._proxy else ""
            return Diagnosis("unreachable", f"{self.address} cannot be reached{via}: {error.strerror or error}.")

    # -- this side uses plaintext
    def check_plaintext(self) -> Diagnosis:
        """Diagnose a plaintext connection."""
        answer = self._plain_answer()
        if _is_http2(answer):
            return Diagnosis("fine", f"{self.address} accepts plaintext connections.")
        if self._uses_tls():
            hint = "Set tls_ca, tls_cert and tls_key on this side."
            return Diagnosis("needs_tls", f"{self.address} uses TLS, but this side uses plaintext.", hint)
        return self._not_grpc(answer)

    def _plain_answer(self) -> bytes:
        """Send the HTTP/2 preface in plaintext. Return the start of the response, or b"" if the peer disconnects."""
        with self._connect() as connection:
            try:
                connection.sendall(PREFACE)
                return connection.recv(READ_BYTES)
            except ConnectionError:
                return b""

    def _uses_tls(self) -> bool:
        try:
            with self._connect() as connection:
                TlsConnection(client_context(None, False), connection, self.hello)
            return True
        except ssl.SSLError as error:
            hung_up = isinstance(error, ssl.SSLEOFError)
            return not hung_up and not _is_plaintext(error)  # an alert also proves that the peer uses TLS
        except OSError:
            return False

    # -- this side uses TLS
    def check_tls(self, material: Material) -> Diagnosis:
        """Diagnose a TLS connection with these certificates."""
        try:
            peer_der, answer = self._handshake(material.dialling)
        except ssl.SSLError as error:
            return self._from_ssl_error(error)
        problem = self._verify_peer(material, peer_der)
        if problem is not None:
            return problem
        if isinstance(answer, ssl.SSLError):
            return self._from_ssl_error(answer)
        if answer is None:  # gRPC disconnects without an alert when it distrusts a certificate
            text = f"{self.address} closed the connection after receiving our certificate ({material.identity})."
            return Diagnosis("refused_ours", text, _REFUSED_HINT)
        return Diagnosis("fine", f"{self.address} accepts TLS with our certificate.")

    def _handshake(self, context: ssl.SSLContext) -> tuple[bytes, bytes | ssl.SSLError | None]:
        """Connect. Return the peer's certificate (DER) and its first response: bytes, an alert, or None on EOF."""
        with self._connect() as plain:
            connection = TlsConnection(context, plain, self.hello)
            try:
                return connection.certificate, connection.answer(PREFACE) or None
            except (ssl.SSLEOFError, ConnectionError):
                return connection.certificate, None
            except ssl.SSLError as error:
                return connection.certificate, error

    def verified_certificate(self, material: Material) -> dict[str, Any]:
        """Return the peer's certificate. Raises OSError, also if our CA has not signed it."""
        with self._connect() as connection:
            return TlsConnection(material.verifying, connection, self.hello).details

    def _verify_peer(self, material: Material, peer_der: bytes) -> Diagnosis | None:
        """Verify the peer's certificate. Return the problem, or None if there is none."""
        try:
            details = self.verified_certificate(material)
        except ssl.SSLCertVerificationError as error:
            code = _VERIFY_CODES.get(error.verify_code, "odd")
            certificate, problem = _describe(peer_der), describe_distrust(error, "our tls_ca")
            return Diagnosis(code, f"{self.address} presented {certificate}, which {problem}.", _HINTS.get(code, ""))
        except ssl.SSLError:
            return None  # the peer rejects our certificate, which the first handshake reports
        names = hosts_of(details)
        wildcard = f"*.{self.hello.partition('.')[2]}"
        self.has_hello = any(name.lower() in (self.hello, wildcard) for name in names)
        if self.name.lower() in (name.lower() for name in names):
            return None
        text = f"{self.address} presented {_describe(peer_der)}, which lacks the name {self.name!r}."
        hint = f"Check the address and the peer's tls_cert, which is valid for {', '.join(names[:8]) or 'no name'}."
        return Diagnosis("wrong_name", text, hint)

    # -- messages
    def _from_ssl_error(self, error: ssl.SSLError) -> Diagnosis:
        """Translate an OpenSSL error, local or an alert from the peer, into a Diagnosis."""
        reason = error.reason or str(error)
        if _is_plaintext(error):
            hint = "Set tls_ca, tls_cert and tls_key on the peer, or connect to its TLS port."
            return Diagnosis("plaintext", f"{self.address} uses plaintext, but this side uses TLS.", hint)
        if "CERTIFICATE_REQUIRED" in reason:
            hint = "Set tls_cert and tls_key on this side."
            return Diagnosis("no_certificate", f"{self.address} requires a client certificate but got none.", hint)
        detail = reason.lower().replace("_", " ")
        if "ALERT" in reason and ("CERT" in reason or "UNKNOWN_CA" in reason):
            return Diagnosis("refused_ours", f"{self.address} rejected our certificate: {detail}.", _REFUSED_HINT)
        return Diagnosis("odd", f"The TLS handshake with {self.address} failed: {detail}.")

    def _not_grpc(self, answer: bytes) -> Diagnosis:
        if not answer:
            text = f"{self.address} closed the connection at once: it is at its connection limit or does not use gRPC."
            return Diagnosis("odd", text, "Check the port, and connections_max on the peer.")
        return Diagnosis("odd", f"{self.address} is not a gRPC server: it sent {answer[:32]!r}.", "Check the port.")

    # -- connecting
    def _connect(self) -> socket.socket:
        """Connect within the deadline, through the proxy if there is one. Raises OSError."""
        host, port = split_address("The address", self._proxy.address if self._proxy else self.address)
        connection = socket.create_connection((host, port), self._time_left())
        try:
            connection.settimeout(self._time_left())
            if self._proxy:
                self._open_tunnel(connection, self._proxy)
        except BaseException:
            connection.close()
            raise
        return connection

    def _open_tunnel(self, connection: socket.socket, proxy: HttpProxy) -> None:
        lines = filter(None, [f"CONNECT {self.address} HTTP/1.1", f"Host: {self.address}", proxy.header])
        connection.sendall("\r\n".join([*lines, "", ""]).encode())
        head = b""
        while b"\r\n\r\n" not in head and len(head) < CONNECT_HEAD_MAX:
            more = connection.recv(1)  # do not read past the headers
            if not more:
                break
            head += more
        status = head.partition(b"\r\n")[0].decode("latin-1")
        if " 200" not in status:
            advice = "; check the user and password in connect_proxy" if " 407" in status else ""
            raise OSError(f"the proxy {proxy.address} responded {status!r}{advice}")

    def _time_left(self) -> float:
        left = self._deadline - monotonic()
        if left <= 0:
            raise TimeoutError("timed out")
        return left


def _is_plaintext(error: ssl.SSLError) -> bool:
    """Return whether an OpenSSL error means that the response to its ClientHello was not TLS."""
    return error.reason in ("WRONG_VERSION_NUMBER", "HTTP_REQUEST", "PACKET_LENGTH_TOO_LONG", "RECORD_LAYER_FAILURE")


def _is_http2(answer: bytes) -> bool:
    return len(answer) >= 9 and answer[3] == SETTINGS_FRAME


def _describe(der: bytes) -> str:
    """Name a certificate by its owner, whether or not it is trusted."""
    from cryptography import x509  # which a node without TLS need not load

    from crdtsync.security.issue import names_in, read_certificates

    if not (found := read_certificates(ssl.DER_cert_to_PEM_cert(der).encode())):
        return "a certificate"
    try:
        owner = str(identity_of(names_in(found[0]).get_values_for_type(x509.UniformResourceIdentifier)))
    except BadIdentity:
        owner = found[0].subject.rfc4514_string() or "an unknown subject"
    return f"the certificate of {owner}"
