"""Loads a CA, a certificate and its key from files, and validates them against each other before use."""

from __future__ import annotations

import ssl
import time
from bisect import bisect_left
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import msgspec

from crdtsync.config import TLS_FILES
from crdtsync.errors import BadIdentity, CertificateError
from crdtsync.security.identity import ANY_NODE, NODE, Identity, identity_of, server_name
from crdtsync.security.selftest import (
    EXPIRED,
    NO_CHECK_TIME,
    NOT_YET_VALID,
    UNKNOWN_AUTHORITY,
    WRONG_PURPOSE,
    client_context,
    handshake,
    server_context,
)
from crdtsync.security.validity import MALFORMED, validity_of

FILE_BYTES_MAX = 1 << 20  # per certificate or key file; a typical chain takes a few KiB


class Paths(msgspec.Struct, frozen=True):
    """The paths of the three files. The fields are named after the settings."""

    tls_ca: str
    tls_cert: str
    tls_key: str

    def __str__(self) -> str:
        return f"{self.tls_cert}, {self.tls_key} and {self.tls_ca}"


class Material(msgspec.Struct, frozen=True):
    """A validated set of TLS files and the certificate's details. Times are seconds since the epoch."""

    ca: bytes  # PEM, one certificate or several
    cert: bytes  # PEM, the leaf first
    key: bytes  # PEM
    identity: Identity
    hosts: tuple[str, ...]  # DNS names and IP addresses of the certificate
    issuer: str
    serial: str
    not_before: float
    not_after: float
    ca_not_before: float  # of the CA whose expiry is `ca_not_after`
    ca_not_after: float  # expiry of the CA that signed the certificate; the latest, if several did
    dialling: ssl.SSLContext  # for probes: presents the certificate and verifies nothing
    verifying: ssl.SSLContext  # for probes: also verifies the peer against `ca`, but not its name


def load(paths: Paths, now: float | None = None, *, check_dates: bool = True) -> Material:
    """Read and validate the files. Raises CertificateError with the setting, the file and the problem.

    Without `check_dates`, the certificate and its CAs may have expired or not be valid yet.
    """
    texts = _read(paths)
    dialling, verifying, trusting = _contexts(paths, texts)
    if _read(paths) != texts:
        raise CertificateError(f"{paths} changed while they were being read.", hint="Try again.")
    details = _decode_certificate(paths, dialling, trusting)
    identity = _identity(paths, details)
    if check_dates:
        _check_times(paths, details, time.time() if now is None else now)
    _check_trust(paths, texts, identity, 0 if check_dates else NO_CHECK_TIME)
    ca_not_after, ca_not_before = _chain_dates(paths, texts, dialling, verifying)
    return Material(
        ca=texts["tls_ca"], cert=texts["tls_cert"], key=texts["tls_key"], identity=identity, hosts=hosts_of(details),
        issuer=format_name(details["issuer"]), serial=details["serialNumber"],
        not_before=_seconds(details["notBefore"]), not_after=_seconds(details["notAfter"]),
        ca_not_before=ca_not_before, ca_not_after=ca_not_after, dialling=dialling, verifying=verifying,
    )  # fmt: skip


# ---- reading


def _read(paths: Paths) -> dict[str, bytes]:
    return {setting: _read_file(setting, getattr(paths, setting)) for setting in TLS_FILES}


def _read_file(setting: str, path: str) -> bytes:
    try:
        if Path(path).is_fifo():  # opening it could block forever, and the files are read repeatedly
            raise ValueError("it is a named pipe")
        with Path(path).open("rb") as file:
            text = file.read(FILE_BYTES_MAX + 1)
    except (OSError, ValueError) as error:
        reason = error.strerror if isinstance(error, OSError) else str(error)
        raise CertificateError(f"{setting}: {path!r} cannot be read: {reason}.") from error
    if len(text) > FILE_BYTES_MAX:
        raise CertificateError(f"{setting}: {path!r} is larger than {FILE_BYTES_MAX} bytes.")
    return text


def _contexts(paths: Paths, texts: dict[str, bytes]) -> tuple[ssl.SSLContext, ssl.SSLContext, ssl.SSLContext]:
    """Return three contexts that present the certificate.

    They are a client that verifies nothing, a client that verifies the server, and a server that verifies the client
    but ignores validity dates.
    """
    ca = _authorities(paths, texts)
    _certificates("tls_cert", paths.tls_cert, texts["tls_cert"])
    _check_algorithms(paths, texts)
    contexts = (client_context(None, False), client_context(ca, True), server_context(ca, True, NO_CHECK_TIME))
    for context in contexts:
        _load_key_pair(context, paths)
    return contexts


def _check_algorithms(paths: Paths, texts: dict[str, bytes]) -> None:
    from crdtsync.security import algorithms  # with `cryptography`, which a node without TLS need not load

    try:
        validity_of(texts["tls_cert"])  # as its peers will
    except BadIdentity as error:
        raise CertificateError(f"tls_cert: {paths.tls_cert!r} {MALFORMED}.", hint=error.hint) from error
    if problem := algorithms.problem_in_files(texts["tls_cert"], texts["tls_ca"]):
        raise CertificateError(f"tls_cert: {paths.tls_cert!r} {problem}.", hint=algorithms.HINT)


def _authorities(paths: Paths, texts: dict[str, bytes]) -> str:
    text = _certificates("tls_ca", paths.tls_ca, texts["tls_ca"])
    if not client_context(text, True).get_ca_certs():
        raise CertificateError(f"tls_ca: {paths.tls_ca!r} holds no CA certificate.")
    return text


def _certificates(setting: str, path: str, text: bytes) -> str:
    """Return a file's text. Raises CertificateError unless it holds PEM certificates whose CAs can be decoded."""
    try:
        plain = text.decode("ascii", "ignore")  # comments around the PEM blocks may be in any language
        context = client_context(plain, False)
    except (ssl.SSLError, ValueError) as error:
        raise CertificateError(f"{setting}: {path!r} holds no certificate in PEM form.") from error
    try:
        for authority in context.get_ca_certs():  # OpenSSL loads a certificate without decoding its names and dates
            _dates(authority)
    except (ssl.SSLError, ValueError) as error:
        message = f"{setting}: {path!r} holds a damaged CA certificate: a name or date in it cannot be read."
        raise CertificateError(message, hint="Replace the file with an intact copy.") from error
    return plain


def _load_key_pair(context: ssl.SSLContext, paths: Paths) -> None:
    try:
        context.load_cert_chain(paths.tls_cert, paths.tls_key, password=_no_password)
    except _Encrypted:
        hint = "Use an unencrypted key, in a file that only the node's user can read."
        raise CertificateError(f"tls_key: {paths.tls_key!r} is encrypted.", hint=hint) from None
    except ssl.SSLError as error:
        if error.reason == "KEY_VALUES_MISMATCH":
            text = f"tls_key: {paths.tls_key!r} does not belong to the certificate in {paths.tls_cert!r}."
        else:
            text = f"tls_key: {paths.tls_key!r} holds no private key in PEM form that matches {paths.tls_cert!r}."
        raise CertificateError(text) from error
    except OSError as error:
        raise CertificateError(f"tls_key: {paths.tls_key!r} cannot be read: {error.strerror}.") from error


class _Encrypted(Exception):
    pass


def _no_password() -> str:
    raise _Encrypted


# ---- checking


def _decode_certificate(paths: Paths, dialling: ssl.SSLContext, trusting: ssl.SSLContext) -> dict[str, Any]:
    """Decode the certificate by presenting it to a server that trusts the CA. Dates are checked later."""
    try:
        return handshake(dialling, trusting)["server"]
    except ssl.SSLCertVerificationError as error:
        raise CertificateError(f"tls_cert: {paths.tls_cert!r} {describe_distrust(error, paths.tls_ca)}.") from error
    except ssl.SSLError as error:
        raise CertificateError(f"tls_cert: {paths.tls_cert!r} cannot be used: {error.reason or error}.") from error


def _chain_dates(
    paths: Paths, texts: dict[str, bytes], dialling: ssl.SSLContext, verifying: ssl.SSLContext
) -> tuple[float, float]:
    """Return the end and the start of the CA that expires first in the certificate's chain of trust.

    During a CA rotation, tls_ca also holds CAs that did not sign the certificate, and those do not count. Intermediate
    CAs that follow the leaf in tls_cert do.
    """
    chain = client_context(_certificates("tls_cert", paths.tls_cert, texts["tls_cert"]), False).get_ca_certs()
    intermediates = [_dates(each) for each in chain if each["subject"] != each["issuer"]]
    dates = map(_dates, verifying.get_ca_certs())
    authorities = sorted(zip(dates, verifying.get_ca_certs(binary_form=True), strict=True), reverse=True)

    def are_enough(count: int) -> bool:
        """Return whether the `count` CAs that expire last suffice to verify the certificate."""
        context = server_context(b"".join(der for _, der in authorities[:count]), True, NO_CHECK_TIME)
        _load_key_pair(context, paths)
        try:
            handshake(dialling, context)
        except ssl.SSLError:
            return False
        return True

    return min([authorities[bisect_left(range(1, len(authorities)), True, key=are_enough)][0], *intermediates])


def describe_distrust(error: ssl.SSLCertVerificationError, ca: str) -> str:
    """Return why a certificate is not trusted, as a predicate to follow "the certificate"."""
    code = error.verify_code
    if code in UNKNOWN_AUTHORITY:
        return f"is not signed by an authority in {ca}"
    if code == EXPIRED:
        return "has expired, or its CA has"
    if code == NOT_YET_VALID:
        return "is not valid yet according to this machine's clock, or its CA is not"
    if code == WRONG_PURPOSE:
        return "has the wrong extended key usage for this role (a server cannot use a client certificate)"
    return f"is not trusted: {error.verify_message}"


def _identity(paths: Paths, details: dict[str, Any]) -> Identity:
    names = details.get("subjectAltName", ())
    try:
        identity = identity_of(name for kind, name in names if kind == "URI")
    except BadIdentity as error:
        raise CertificateError(f"tls_cert: {paths.tls_cert!r}: {error.message}", hint=error.hint) from error
    needed = [ANY_NODE, server_name(identity.name)] if identity.role == NODE else []
    for name in needed:
        if ("DNS", name) not in names:
            raise CertificateError(f"tls_cert: {paths.tls_cert!r} is for {identity}, but lacks the DNS name {name}.")
    return identity


def _check_times(paths: Paths, details: dict[str, Any], now: float) -> None:
    if now >= _seconds(details["notAfter"]):
        raise CertificateError(f"tls_cert: {paths.tls_cert!r} expired on {details['notAfter']}.")
    if now < _seconds(details["notBefore"]):
        raise CertificateError(f"tls_cert: {paths.tls_cert!r} is not valid before {details['notBefore']}.")


def _check_trust(paths: Paths, texts: dict[str, bytes], identity: Identity, flags: int) -> None:
    """Verify the certificate as a peer would: the dates of the full chain and, for a node, both TLS roles."""
    ca = texts["tls_ca"].decode("ascii", "ignore")
    try:
        context = server_context(ca, True, flags)
        context.load_cert_chain(paths.tls_cert, paths.tls_key, password=_no_password)
        dialling = client_context(ca, identity.role == NODE, flags)
        dialling.load_cert_chain(paths.tls_cert, paths.tls_key, password=_no_password)
        handshake(dialling, context)
    except ssl.SSLCertVerificationError as error:
        raise CertificateError(f"tls_cert: {paths.tls_cert!r} {describe_distrust(error, paths.tls_ca)}.") from error
    except (ssl.SSLError, OSError, _Encrypted) as error:
        raise CertificateError(f"{paths} cannot be used: {error}.") from error


def hosts_of(details: dict[str, Any]) -> tuple[str, ...]:
    """Return the DNS names and IP addresses of a decoded certificate."""
    return tuple(name for kind, name in details.get("subjectAltName", ()) if kind in ("DNS", "IP Address"))


def _dates(details: Mapping[str, Any]) -> tuple[float, float]:
    """Return the end and the start of a decoded certificate. In that order, they sort by expiry."""
    return _seconds(details["notAfter"]), _seconds(details["notBefore"])


def _seconds(text: Any) -> float:
    return float(ssl.cert_time_to_seconds(text))


def format_name(name: Any) -> str:
    """Format a subject or issuer from `ssl`'s nested tuples: `organizationName=crdtsync CA, commonName=shop`."""
    return ", ".join(f"{key}={value}" for part in name for key, value in part)
