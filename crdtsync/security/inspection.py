"""Describes PEM files: each certificate's owner, issuer, expiry and matching key, and any problems."""

from __future__ import annotations

import datetime as dt
import warnings
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import msgspec
from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID

from crdtsync.errors import BadIdentity, CertificateError
from crdtsync.security import algorithms
from crdtsync.security.identity import ANY_NODE, NODE, Identity, identity_of, server_name
from crdtsync.security.issue import (
    extension_of,
    hosts_in,
    is_authority,
    is_signed_by,
    is_too_long_for_safari,
    misnames,
    names_in,
    read_certificates,
    read_key,
)
from crdtsync.security.keypair import Paths, load
from crdtsync.support.portable.files import is_world_readable

DAY = dt.timedelta(days=1)
EXPIRY_NOTE_DAYS = 30  # a certificate that expires within this many days gets a note
AUTHORITY, KEY, OTHER = "ca", "key", "other"
RENEW = "`crdtsync tls renew FILE --ca DIR` corrects that"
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
        file=str(path), kind=AUTHORITY if is_authority(cert) else owner.role, name=owner.name, hosts=hosts_in(cert),
        issuer=cert.issuer.rfc4514_string(), not_before=_date(cert.not_valid_before_utc),
        not_after=_date(cert.not_valid_after_utc), days_left=round((cert.not_valid_after_utc - now) / DAY, 2),
        serial=f"{cert.serial_number:X}", key_file=_key_file(cert, keys), problems=[], notes=[],
        edge_role=owner.edge_role,
    )  # fmt: skip
    if cert.serial_number <= 0:
        finding.notes.append("its serial number is not positive, so some programs refuse it")
    _check_validity(finding, cert, now)
    _check_issuer(finding, cert, certificates, now)
    if finding.kind != AUTHORITY:
        _check_leaf(finding, cert, owner)
        if problem := algorithms.problem(cert, [ca for _, ca in certificates if is_authority(ca)]):
            finding.problems.append(problem)
        if keys and not finding.key_file:
            finding.problems.append("matches none of the private keys")
        if is_too_long_for_safari(cert):
            finding.notes.append(f"Safari refuses a certificate that is valid for so long; {RENEW}")
        if not finding.problems and cert is next(each for file, each in certificates if file == path):
            _check_as_a_node(finding, [file for file, ca in certificates if is_authority(ca)], now)
    return finding


def _check_validity(finding: Finding, cert: x509.Certificate, now: dt.datetime) -> None:
    if now > cert.not_valid_after_utc:
        finding.problems.append(f"expired {finding.not_after}")
    elif now < cert.not_valid_before_utc:
        finding.problems.append(f"not valid before {finding.not_before}")
    elif (finding.days_left or 0) <= EXPIRY_NOTE_DAYS:
        finding.notes.append(f"expires in {finding.days_left:.1f} days")


def _check_issuer(
    finding: Finding, cert: x509.Certificate, certificates: list[tuple[Path, x509.Certificate]], now: dt.datetime
) -> None:
    """Find the CA that signed the certificate among the inspected files. A renewed CA may be there twice."""
    authorities = [(path, ca) for path, ca in certificates if is_authority(ca)]
    signers = [(str(path), _distrust(cert, ca, now)) for path, ca in authorities if is_signed_by(cert, ca)]
    none = ("", "not signed by any of the CAs" if authorities else "")
    finding.signed_by, problem = min(signers, key=lambda each: bool(each[1]), default=none)
    if problem:
        finding.problems.append(problem)


def _distrust(cert: x509.Certificate, ca: x509.Certificate, now: dt.datetime) -> str:
    """Return why the signature of a CA does not make a certificate trusted, or ""."""
    usage = extension_of(ca, x509.KeyUsage)
    if usage is not None and not usage.key_cert_sign:
        return "the key usage of its CA lacks keyCertSign"
    if misnames(cert, ca):
        return f"names its CA by a wrong key identifier or serial number; {RENEW}"
    if cert is not ca and not ca.not_valid_before_utc <= now <= ca.not_valid_after_utc:
        return "its CA has expired, or is not valid yet"
    return ""


def _check_as_a_node(finding: Finding, ca_files: list[Path], now: dt.datetime) -> None:
    """Load the files as a node does, if they include a key and a CA. That finds what the other checks do not know."""
    refusals = []
    for ca_file in dict.fromkeys(ca_files) if finding.key_file else ():
        try:
            load(Paths(str(ca_file), finding.file, finding.key_file), now.timestamp())
            return
        except CertificateError as error:
            refusals.append(f"a node would refuse it: {error.message}")
    finding.problems += refusals[:1]


def _check_leaf(finding: Finding, cert: x509.Certificate, owner: Identity) -> None:
    if owner.role == OTHER:
        finding.problems.append("names no crdtsync node, client or operator")
        return
    purposes = extension_of(cert, x509.ExtendedKeyUsage)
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
    try:
        return identity_of(names_in(cert).get_values_for_type(x509.UniformResourceIdentifier))
    except BadIdentity:
        common = cert.subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME)
        return Identity(OTHER, str(common[0].value) if common else "")


def _key_file(cert: x509.Certificate, keys: list[tuple[Path, Any]]) -> str:
    return next((str(path) for path, key in keys if key.public_key() == cert.public_key()), "")


def _date(when: dt.datetime) -> str:
    return when.isoformat(timespec="seconds").replace("+00:00", "Z")
