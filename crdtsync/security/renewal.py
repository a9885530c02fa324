"""Extends certificates in their files, for a node that has its authority's key and for `crdtsync tls renew`.

A renewed certificate keeps its key, names and rights. So only one public file changes, and what an authority has signed
stays valid. RULE: it keeps its first day too. Revocations go by that date, and a renewal must not lift one.
"""

from __future__ import annotations

import datetime as dt
import os
import re
import shlex
import tempfile
from pathlib import Path

from crdtsync.errors import CertificateError
from crdtsync.security.expiry import AUTHORITY_DAYS, LEAF_DAYS, SITE_DAYS
from crdtsync.security.identity import SITE, parse_uri
from crdtsync.security.issue import Pair, is_authority, read_certificates, read_pair
from crdtsync.security.x509 import InvalidSignature, UnsupportedAlgorithm, hashes, serialization, x509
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
                new = _signed_again(old, authority, _new_end(old, ca, authority.path, days))
                _replace(path.resolve(), text.replace(block, new.public_bytes(serialization.Encoding.PEM).strip()))
                return new.not_valid_after_utc
    raise CertificateError(
        f"{path} has no certificate that the authority in {authority.path} can renew.",
        hint="Use the authority that has signed it, which `crdtsync tls inspect FILE...` shows.",
    )


def _is_renewable(certificate: x509.Certificate, ca: x509.Certificate) -> bool:
    try:
        certificate.verify_directly_issued_by(ca)
    except (ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm):
        return False
    if is_authority(certificate):
        return certificate.public_key() == ca.public_key()
    return any(map(parse_uri, _uris(certificate)))  # an invitation has no identity, and has to expire


def _uris(certificate: x509.Certificate) -> list[str]:
    names = (each.value for each in certificate.extensions if isinstance(each.value, x509.SubjectAlternativeName))
    return [uri for each in names for uri in each.get_values_for_type(x509.UniformResourceIdentifier)]


def _new_end(old: x509.Certificate, ca: x509.Certificate, ca_path: str, days: float | None) -> dt.datetime:
    usual = AUTHORITY_DAYS if is_authority(old) else SITE_DAYS if SITE in _uris(old) else LEAF_DAYS
    now, present = dt.datetime.now(dt.UTC), old.not_valid_after_utc
    end = now + dt.timedelta(days=usual if days is None else days)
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
    # Certificates from other tools may name their authority by its serial number.
    serial = old.serial_number if is_authority(old) else x509.random_serial_number()
    builder = x509.CertificateBuilder().issuer_name(ca.subject).subject_name(old.subject).serial_number(serial)
    builder = builder.public_key(old.public_key()).not_valid_before(old.not_valid_before_utc).not_valid_after(end)
    for extension in old.extensions:
        builder = builder.add_extension(extension.value, extension.critical)
    return builder.sign(key, None if old.signature_hash_algorithm is None else hashes.SHA256())  # None: Ed25519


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
