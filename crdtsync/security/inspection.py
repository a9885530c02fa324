"""Describes PEM files: each certificate's owner, issuer, expiry and matching key, and any problems."""

from __future__ import annotations

import datetime as dt
import warnings
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import msgspec

from crdtsync.errors import BadIdentity
from crdtsync.security import algorithms
from crdtsync.security.identity import ANY_NODE, NODE, Identity, identity_of, server_name
from crdtsync.security.issue import is_authority, read_certificates, read_key
from crdtsync.security.x509 import ExtendedKeyUsageOID, InvalidSignature, serialization, x509
from crdtsync.support.portable.files import is_world_readable

DAY = dt.timedelta(days=1)
EXPIRY_NOTE_DAYS = 30  # a certificate that expires within this many days gets a note
AUTHORITY, KEY, OTHER = "ca", "key", "other"
CERTIFICATE_HEADER = b"-----BEGIN CERTIFICATE-----"


class Finding(msgspec.Struct):
    """One certificate or key in a file. `problems` prevent its use; `notes` are warnings."""

    file: str
    kind: str  # ca, node, edge, client, operator, key, other
    name: str = ""
    edge_role: str = ""
    hosts: list[str] = []
    issuer: str = ""
    not_before: str = ""
    not_after: str = ""
    days_left: float | None = None
    serial: str = ""
    key_file: str = ""  # the inspected file that holds its private key
    signed_by: str = ""  # the inspected file that holds the CA that signed it
    problems: list[str] = []
    notes: list[str] = []


def inspect(paths: Iterable[Path], now: dt.datetime | None = None) -> list[Finding]:
    """Check each file, and how the files match each other. Raises OSError if one cannot be read."""
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", "Parsed a .*serial number")  # the certificate's finding has a note instead
        return _findings(paths, now or dt.datetime.now(dt.UTC))


def _findings(paths: Iterable[Path], now: dt.datetime) -> list[Finding]:
    unrecognized: list[Finding] = []
    certificates: list[tuple[Path, x509.Certificate]] = []
    keys: list[tuple[Path, Any]] = []
    for path in paths:
        text = path.read_bytes()
        found, key = read_certificates(text), read_key(text)
        if not found and CERTIFICATE_HEADER in text:
            problem = "holds a certificate that is damaged or of an unsupported kind"
            unrecognized.append(Finding(file=str(path), kind=OTHER, problems=[problem]))
        elif not found and key is None:
            problem = "holds no PEM certificate or unencrypted private key"
            unrecognized.append(Finding(file=str(path), kind=OTHER, problems=[problem]))
        certificates += [(path, certificate) for certificate in found]
        keys += [(path, key)] if key is not None else []
    findings = [_certificate(path, each, certificates, keys, now) for path, each in certificates]
    return findings + [_key(path, key, certificates) for path, key in keys] + unrecognized


def _certificate(
    path: Path,
    cert: x509.Certificate,
    certificates: list[tuple[Path, x509.Certificate]],
    keys: list[tuple[Path, Any]],
    now: dt.datetime,
) -> Finding:
    owner = _owner(cert)
    finding = Finding(
        file=str(path), kind=AUTHORITY if is_authority(cert) else owner.role, name=owner.name, hosts=_hosts(cert),
        issuer=cert.issuer.rfc4514_string(), not_before=_date(cert.not_valid_before_utc),
        not_after=_date(cert.not_valid_after_utc), days_left=round((cert.not_valid_after_utc - now) / DAY, 2),
        serial=f"{cert.serial_number:X}", key_file=_key_file(cert, keys), problems=[], notes=[],
        edge_role=owner.edge_role,
    )  # fmt: skip
    if cert.serial_number <= 0:
        finding.notes.append("its serial number is not positive, so some programs refuse it")
    _check_validity(finding, cert, now)
    _check_issuer(finding, cert, certificates)
    if finding.kind != AUTHORITY:
        _check_leaf(finding, cert, owner)
        authorities = "".join(_pem(ca) for _, ca in certificates if is_authority(ca))
        if problem := algorithms.problem(_pem(cert), authorities):
            finding.problems.append(problem)
        if keys and not finding.key_file:
            finding.problems.append("matches none of the private keys")
    return finding


def _check_validity(finding: Finding, cert: x509.Certificate, now: dt.datetime) -> None:
    if now > cert.not_valid_after_utc:
        finding.problems.append(f"expired {finding.not_after}")
    elif now < cert.not_valid_before_utc:
        finding.problems.append(f"not valid before {finding.not_before}")
    elif (finding.days_left or 0) <= EXPIRY_NOTE_DAYS:
        finding.notes.append(f"expires in {finding.days_left:.1f} days")


def _check_issuer(finding: Finding, cert: x509.Certificate, certificates: list[tuple[Path, x509.Certificate]]) -> None:
    """Find the CA that signed the certificate among the inspected files."""
    authorities = [(path, ca) for path, ca in certificates if is_authority(ca)]
    finding.signed_by = next((str(path) for path, ca in authorities if _signed(cert, ca)), "")
    if authorities and not finding.signed_by:
        finding.problems.append("not signed by any of the CAs")


def _check_leaf(finding: Finding, cert: x509.Certificate, owner: Identity) -> None:
    if owner.role == OTHER:
        finding.problems.append("names no crdtsync node, client or operator")
        return
    purposes = _purposes(cert)
    needed = [("clientAuth", ExtendedKeyUsageOID.CLIENT_AUTH)]
    if owner.role == NODE:
        needed.append(("serverAuth", ExtendedKeyUsageOID.SERVER_AUTH))
        finding.problems += [
            f"lacks the DNS name {name}" for name in (ANY_NODE, server_name(owner.name)) if name not in finding.hosts
        ]
    if purposes is not None:
        finding.problems += [f"its extended key usage lacks {what}" for what, oid in needed if oid not in purposes]
    elif owner.role != NODE:
        finding.notes.append("its extended key usage is not restricted to clientAuth")


def _key(path: Path, key: Any, certificates: list[tuple[Path, x509.Certificate]]) -> Finding:
    owners = [(file, cert) for file, cert in certificates if cert.public_key() == key.public_key()]
    finding = Finding(file=str(path), kind=KEY, name=_owner(owners[0][1]).name if owners else "", problems=[], notes=[])
    if certificates and not owners:
        finding.problems.append("matches none of the certificates")
    if is_world_readable(path):
        finding.notes.append("every user of this machine can read it")
    return finding


def _owner(cert: x509.Certificate) -> Identity:
    """Return a certificate's identity, or its common name if it has no crdtsync identity."""
    names = _alt_names(cert)
    try:
        return identity_of(names.get_values_for_type(x509.UniformResourceIdentifier) if names else [])
    except BadIdentity:
        common = cert.subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME)
        return Identity(OTHER, str(common[0].value) if common else "")


def _hosts(cert: x509.Certificate) -> list[str]:
    names = _alt_names(cert)
    if names is None:
        return []
    return [*names.get_values_for_type(x509.DNSName), *map(str, names.get_values_for_type(x509.IPAddress))]


def _alt_names(cert: x509.Certificate) -> x509.SubjectAlternativeName | None:
    try:
        return cert.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return None


def _purposes(cert: x509.Certificate) -> set[x509.ObjectIdentifier] | None:
    try:
        return set(cert.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value)
    except x509.ExtensionNotFound:
        return None


def _signed(cert: x509.Certificate, authority: x509.Certificate) -> bool:
    try:
        cert.verify_directly_issued_by(authority)
    except (ValueError, TypeError, InvalidSignature):
        return False
    return True


def _key_file(cert: x509.Certificate, keys: list[tuple[Path, Any]]) -> str:
    return next((str(path) for path, key in keys if key.public_key() == cert.public_key()), "")


def _pem(cert: x509.Certificate) -> str:
    return cert.public_bytes(serialization.Encoding.PEM).decode()


def _date(when: dt.datetime) -> str:
    return when.isoformat(timespec="seconds").replace("+00:00", "Z")
