"""Issues certificates: a CA, and the certificates of nodes and clients that it signs. Keys are ECDSA P-256."""

from __future__ import annotations

import datetime as dt
import ipaddress
from collections.abc import Iterable, Sequence
from typing import TypeVar

import msgspec
from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519
from cryptography.hazmat.primitives.asymmetric.types import CertificateIssuerPrivateKeyTypes
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from crdtsync.config import check_edge_role
from crdtsync.errors import CertificateError
from crdtsync.membership.workers import is_worker
from crdtsync.security.expiry import is_too_long
from crdtsync.security.identity import ANY_NODE, EDGE, NAME_BYTES, NODE, Identity, parse_uri, server_name
from crdtsync.security.validity import BACKDATED

COMMON_NAME_MAX = 64  # characters, per X.520
Extension = TypeVar("Extension", bound=x509.ExtensionType)
MALFORMED_ERRORS = (x509.InvalidVersion, x509.DuplicateExtension, x509.UnsupportedGeneralNameType)


class Pair(msgspec.Struct, frozen=True):
    """A certificate and its private key, in PEM."""

    cert: bytes
    key: bytes
    path: str = ""  # the certificate's file, if any, for error messages


def make_authority(name: str, days: float) -> Pair:
    """Create a self-signed CA that is valid for `days` and can sign only leaf certificates."""
    key = ec.generate_private_key(ec.SECP256R1())
    subject = _subject(name, "crdtsync CA")
    builder = _builder_valid_for(days).subject_name(subject).issuer_name(subject).public_key(key.public_key())
    builder = builder.add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
    builder = builder.add_extension(_usage(signs=True), critical=True)
    builder = builder.add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    return _pair(builder.sign(key, hashes.SHA256()), key)


def issue(authority: Pair, identity: Identity, hosts: Iterable[str], days: float) -> Pair:
    """Issue a certificate for `identity`. `hosts` are the host names and IP addresses of a node.

    It expires after `days`, or with the CA if that is sooner. Raises CertificateError if the CA is invalid or expired,
    the name is empty or too long, or a host is invalid. Raises ConfigError for an invalid edge role.
    """
    if identity.role == EDGE:
        check_edge_role(identity.edge_role)
    if parse_uri(identity.uri) != identity:
        rule = f"use 1 to {NAME_BYTES} bytes of UTF-8, without NUL" + (' or "*"' if identity.role == EDGE else "")
        raise CertificateError(f"{identity.name!r} is not a valid name: {rule}.", hint="")
    if identity.role in (NODE, EDGE) and is_worker(identity.name):
        text = f"{identity.name!r} is the name of a worker, which uses the certificate of its node."
        raise CertificateError(text, hint="")
    key = ec.generate_private_key(ec.SECP256R1())
    return _pair(sign(authority, identity, alt_names(identity, hosts), key.public_key(), days), key)


def sign(
    authority: Pair, identity: Identity, names: Sequence[x509.GeneralName], key: ec.EllipticCurvePublicKey, days: float
) -> x509.Certificate:
    """Return a certificate with these names, and the subject and purposes of `identity`. Raises CertificateError."""
    ca, ca_key = read_pair(authority)
    _check_not_expired(ca, authority.path)
    subject = _subject(identity.name, f"crdtsync {identity.role}")
    builder = _builder_valid_for(days, ca.not_valid_after_utc).subject_name(subject)
    builder = builder.issuer_name(ca.subject).public_key(key)
    builder = builder.add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
    builder = builder.add_extension(_usage(signs=False), critical=True)
    builder = builder.add_extension(x509.ExtendedKeyUsage(_purposes(identity.role)), critical=False)
    builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
    builder = builder.add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)
    return signed_by(builder, ca, ca_key)


def signed_by(
    builder: x509.CertificateBuilder, ca: x509.Certificate, key: CertificateIssuerPrivateKeyTypes
) -> x509.Certificate:
    """Add the authority's key identifier, and sign."""
    own = extension_of(ca, x509.SubjectKeyIdentifier)  # tools derive it from the key in different ways
    identifier = own or x509.SubjectKeyIdentifier.from_public_key(key.public_key())
    issuer = x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(identifier)
    has_own_hash = isinstance(key, ed25519.Ed25519PrivateKey | ed448.Ed448PrivateKey)
    return builder.add_extension(issuer, critical=False).sign(key, None if has_own_hash else hashes.SHA256())


def is_too_long_for_safari(certificate: x509.Certificate, end: dt.datetime | None = None) -> bool:
    """Return whether Safari refuses the lifetime of a server's certificate, or would if it lasted until `end`."""
    start, end = certificate.not_valid_before_utc, end or certificate.not_valid_after_utc
    return not is_authority(certificate) and is_too_long(hosts_in(certificate), start.timestamp(), end.timestamp())


def misnames(certificate: x509.Certificate, ca: x509.Certificate) -> bool:
    """Return whether a certificate names its authority by a key identifier or a serial number that `ca` lacks."""
    named, own = extension_of(certificate, x509.AuthorityKeyIdentifier), extension_of(ca, x509.SubjectKeyIdentifier)
    if named is None:
        return False
    is_other_key = own is not None and named.key_identifier not in (None, own.digest)
    return is_other_key or named.authority_cert_serial_number not in (None, ca.serial_number)


def is_signed_by(certificate: x509.Certificate, ca: x509.Certificate) -> bool:
    """Return whether the authority's name and signature are on a certificate."""
    try:
        certificate.verify_directly_issued_by(ca)
    except (ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm):
        return False
    return True


def extension_of(certificate: x509.Certificate, kind: type[Extension]) -> Extension | None:
    """Return the value of an extension, or None if the certificate lacks it."""
    try:
        return certificate.extensions.get_extension_for_class(kind).value
    except x509.ExtensionNotFound:
        return None


def names_in(certificate: x509.Certificate) -> x509.GeneralNames:
    """Return a certificate's alternative names, which may be none."""
    return x509.GeneralNames(extension_of(certificate, x509.SubjectAlternativeName) or ())


def hosts_in(certificate: x509.Certificate) -> list[str]:
    """Return a certificate's DNS names and IP addresses."""
    names = names_in(certificate)
    return [*names.get_values_for_type(x509.DNSName), *map(str, names.get_values_for_type(x509.IPAddress))]


def read_certificates(text: bytes) -> list[x509.Certificate]:
    """Return the certificates in PEM text, or an empty list if any of them cannot be fully parsed."""
    try:
        certificates = x509.load_pem_x509_certificates(text)
        for each in certificates:  # cryptography parses these attributes lazily
            _ = each.extensions, each.issuer, each.subject, each.public_key(), each.not_valid_after_utc
    except (ValueError, TypeError, UnsupportedAlgorithm, *MALFORMED_ERRORS):
        return []
    return certificates


def read_key(text: bytes) -> CertificateIssuerPrivateKeyTypes | None:
    """Return the private key in PEM text, or None if there is none or it is encrypted."""
    try:
        return serialization.load_pem_private_key(text, None)  # type: ignore[return-value]
    except (ValueError, TypeError, UnsupportedAlgorithm):
        return None


def read_pair(authority: Pair) -> tuple[x509.Certificate, CertificateIssuerPrivateKeyTypes]:
    """Parse a CA's certificate and key. Raises CertificateError if they are invalid, mismatched or not a CA's."""
    certificates, key = read_certificates(authority.cert), read_key(authority.key)
    if not certificates or key is None:
        raise CertificateError("The CA files must hold a PEM certificate and an unencrypted PEM private key.")
    ca = certificates[0]
    if key.public_key() != ca.public_key():
        raise CertificateError("The CA's private key does not match its certificate.")
    if not is_authority(ca):
        raise CertificateError("The certificate given as the CA is not a CA certificate.")
    return ca, key


def is_authority(certificate: x509.Certificate) -> bool:
    """Return whether the certificate is a CA's."""
    constraints = extension_of(certificate, x509.BasicConstraints)
    return constraints is not None and constraints.ca


def _check_not_expired(ca: x509.Certificate, path: str) -> None:
    """Reject an expired CA, since no peer would accept the certificates that it signs."""
    end = ca.not_valid_after_utc
    if end <= dt.datetime.now(dt.UTC):
        raise CertificateError(
            f"The CA certificate{path and f' {path}'} expired on {end:%Y-%m-%d %H:%M:%S} UTC.",
            hint="Create a new CA with `crdtsync tls ca`. docs/guide/security.md explains how to rotate it.",
        )


def alt_names(identity: Identity, hosts: Iterable[str]) -> list[x509.GeneralName]:
    names: list[x509.GeneralName] = [x509.UniformResourceIdentifier(identity.uri)]
    if identity.role == NODE:
        names += [x509.DNSName(name) for name in (ANY_NODE, server_name(identity.name))]
    return names + [_host(host) for host in dict.fromkeys(hosts)]


def _host(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        pass
    try:
        name = host.encode("idna").decode().lower()  # encode before validating: IDNA normalizes characters
    except UnicodeError as error:
        raise CertificateError(f"{host!r} is neither a host name nor an IP address: {error}.", hint="") from error
    if not name or any(mark in name for mark in ":/@ ") or name.removesuffix(".").endswith(ANY_NODE):
        raise CertificateError(f"{host!r} is neither a host name nor an IP address.", hint="")
    return x509.DNSName(name)


def _purposes(role: str) -> list[x509.ObjectIdentifier]:
    """Return a role's extended key usages. Only a node's certificate may be used by a server."""
    return [ExtendedKeyUsageOID.CLIENT_AUTH, *([ExtendedKeyUsageOID.SERVER_AUTH] if role == NODE else [])]


def _subject(common_name: str, organization: str) -> x509.Name:
    return x509.Name([
        x509.NameAttribute(NameOID.ORGANIZATION_NAME, organization),
        x509.NameAttribute(NameOID.COMMON_NAME, common_name[:COMMON_NAME_MAX]),
    ])  # fmt: skip


def _builder_valid_for(days: float, at_most: dt.datetime | None = None) -> x509.CertificateBuilder:
    now = dt.datetime.now(dt.UTC)
    end = now + dt.timedelta(days=days)
    start = min(now, end) - BACKDATED
    builder = x509.CertificateBuilder().serial_number(x509.random_serial_number())
    return builder.not_valid_before(start).not_valid_after(min(end, at_most or end))


def _usage(signs: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=True, content_commitment=False, key_encipherment=False, data_encipherment=False,
        key_agreement=False, key_cert_sign=signs, crl_sign=signs, encipher_only=False, decipher_only=False,
    )  # fmt: skip


def _pair(cert: x509.Certificate, key: ec.EllipticCurvePrivateKey) -> Pair:
    return Pair(cert.public_bytes(serialization.Encoding.PEM), key_text(key))


def key_text(key: ec.EllipticCurvePrivateKey) -> bytes:
    """Return a private key in PEM, unencrypted."""
    encoding, plain = serialization.Encoding.PEM, serialization.NoEncryption()
    return key.private_bytes(encoding, serialization.PrivateFormat.PKCS8, plain)
