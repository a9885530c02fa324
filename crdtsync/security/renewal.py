"""Extends certificates in their files, for a node that has its authority's key and for `crdtsync tls renew`.

A renewed certificate keeps its key, names and rights. So only one public file changes, and what an authority has signed
stays valid. It gets a serial number of its own, since Firefox refuses a second certificate with a known one.

RULE: it keeps its first day too. Revocations go by that date, and a renewal must not lift one. Where Safari limits the
lifetime, the start moves, and a URI keeps the first one. It moves no further than it must, because release 0.7.0 reads
only the start.
"""

from __future__ import annotations

import datetime as dt
import os
import re
import shlex
import tempfile
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import serialization

from crdtsync.errors import CertificateError
from crdtsync.security.expiry import AUTHORITY_DAYS, LEAF_DAYS, SERVER_SPAN_MAX, SITE_DAYS
from crdtsync.security.identity import SITE, parse_uri
from crdtsync.security.issue import (
    Pair,
    extension_of,
    is_authority,
    is_signed_by,
    is_too_long_for_safari,
    misnames,
    names_in,
    read_certificates,
    read_pair,
    signed_by,
)
from crdtsync.security.validity import BACKDATED, FIRST_START
from crdtsync.support.portable import sync_directory, sync_file
from crdtsync.support.portable.files import copy_owner_and_mode

PEM_BLOCK = re.compile(rb"-----BEGIN CERTIFICATE-----.+?-----END CERTIFICATE-----", re.DOTALL)


def renew_file(path: Path, authority: Pair, days: float | None = None) -> dt.datetime:
    """Renew the first certificate in a file that this authority has signed, and return its new end.

    It may be the authority's own. It is valid for `days` from now, or for as long as a new one of its kind, but not
    beyond the authority. The rest of the file stays as it is. Raises CertificateError and OSError.
    """
    text, (ca, _) = path.read_bytes(), read_pair(authority)
    for block in PEM_BLOCK.findall(text):
        for old in read_certificates(block):
            if _is_renewable(old, ca):
                if is_authority(old):
                    _check_serial_is_free(old, {path.parent, Path(authority.path or path).parent})
                new = _signed_again(old, authority, _new_end(old, ca, authority.path, days))
                _replace(path.resolve(), text.replace(block, new.public_bytes(serialization.Encoding.PEM).strip()))
                return new.not_valid_after_utc
    raise CertificateError(
        f"{path} has no certificate that the authority in {authority.path} can renew.",
        hint="Use the authority that has signed it, which `crdtsync tls inspect FILE...` shows.",
    )


def _is_renewable(certificate: x509.Certificate, ca: x509.Certificate) -> bool:
    if not is_signed_by(certificate, ca):
        return False
    if is_authority(certificate):
        return certificate.public_key() == ca.public_key()
    return any(map(parse_uri, _uris(certificate)))  # an invitation has no identity, and has to expire


def _uris(certificate: x509.Certificate) -> list[str]:
    return names_in(certificate).get_values_for_type(x509.UniformResourceIdentifier)


def _names_a_serial(certificate: x509.Certificate) -> bool:
    named = extension_of(certificate, x509.AuthorityKeyIdentifier)
    return named is not None and named.authority_cert_serial_number is not None


def _check_serial_is_free(ca: x509.Certificate, folders: set[Path]) -> None:
    """Refuse to give an authority a new serial number if a certificate in these folders depends on the old one."""
    text = "A renewal gives the authority a new serial number, but {} names it by the present one."
    if _names_a_serial(ca):  # then the same tool has probably put it in the others, wherever they are
        hint = "Renew it with the tool that has made it, or replace it as docs/guide/security.md describes."
        raise CertificateError(text.format("the tool that has made it"), hint=hint)
    for file in sorted(file for folder in folders for ending in ("crt", "pem") for file in folder.glob(f"*.{ending}")):
        found = read_certificates(file.read_bytes()) if file.is_file() and os.access(file, os.R_OK) else []
        if any(_names_a_serial(each) and _is_renewable(each, ca) for each in found):
            hint = "Renew that file first, and any other certificate from the same tool, and install them."
            raise CertificateError(text.format(file), hint=hint)


def _new_end(old: x509.Certificate, ca: x509.Certificate, ca_path: str, days: float | None) -> dt.datetime:
    usual = AUTHORITY_DAYS if is_authority(old) else SITE_DAYS if SITE in _uris(old) else LEAF_DAYS
    now, present = dt.datetime.now(dt.UTC), old.not_valid_after_utc
    end = now + dt.timedelta(days=usual if days is None else days)
    if is_too_long_for_safari(old) or misnames(old, ca) or _names_a_serial(old):
        present = now  # the renewal repairs it, so it is of use even if it gains no time
    if end <= present:
        text = f"The certificate is already valid until {present:%Y-%m-%d}."
        raise CertificateError(text, hint="To extend it further, pass more --days.")
    if is_authority(old):
        return end
    if ca.not_valid_after_utc <= max(present, now):
        command = shlex.join(["crdtsync", "tls", "renew", ca_path, "--ca", str(Path(ca_path).parent)])
        text = f"No certificate can outlast its authority, which is valid until {ca.not_valid_after_utc:%Y-%m-%d}."
        raise CertificateError(text, hint=f"Renew the authority first: {command}")
    return min(end, ca.not_valid_after_utc)


def _signed_again(old: x509.Certificate, authority: Pair, end: dt.datetime) -> x509.Certificate:
    ca, key = read_pair(authority)
    start, earliest = old.not_valid_before_utc, end - dt.timedelta(seconds=SERVER_SPAN_MAX)
    values = {each.oid: each.value for each in old.extensions}
    # If the user asks for more days than Safari allows, no start would help.
    if is_too_long_for_safari(old, end) and earliest <= dt.datetime.now(dt.UTC) - BACKDATED:
        if not any(uri.startswith(FIRST_START) for uri in _uris(old)):
            first = x509.UniformResourceIdentifier(f"{FIRST_START}{max(int(start.timestamp()), 0):010}")
            values[x509.SubjectAlternativeName.oid] = x509.SubjectAlternativeName([*names_in(old), first])
        start = earliest
    builder = x509.CertificateBuilder(ca.subject, old.subject, old.public_key(), x509.random_serial_number())
    builder = builder.not_valid_before(start).not_valid_after(end)
    for extension in old.extensions:
        if extension.oid != x509.AuthorityKeyIdentifier.oid:
            builder = builder.add_extension(values[extension.oid], extension.critical)
    return signed_by(builder, ca, key)


def _replace(path: Path, text: bytes) -> None:
    """Replace a file atomically and durably, and keep its permissions."""
    descriptor, fresh = tempfile.mkstemp(dir=path.parent, prefix=f".{path.name}.")
    try:
        with open(descriptor, "wb") as file:
            copy_owner_and_mode(path, fresh)
            file.write(text)
            file.flush()
            sync_file(descriptor)
        os.replace(fresh, path)
    finally:
        Path(fresh).unlink(missing_ok=True)
    sync_directory(path.parent)
