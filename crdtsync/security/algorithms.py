"""Finds keys and signatures that gRPC cannot use.

The files are validated with OpenSSL, but connections use gRPC's BoringSSL, which accepts fewer algorithms. It loads an
Ed25519 or P-521 key without an error and then fails every handshake. The tests compare these tables with gRPC itself.
"""

from __future__ import annotations

import base64
import re
from typing import NamedTuple

from crdtsync.security.validity import VERSION, element

HINT = "Use RSA, ECDSA P-256 or ECDSA P-384 keys, and SHA-256, SHA-384 or SHA-512. `crdtsync tls` uses P-256."
PEM = re.compile(r"-----BEGIN CERTIFICATE-----(.*?)-----END CERTIFICATE-----", re.DOTALL)

# Object identifiers are given as the hexadecimal of their DER content.
EC_KEY, RSA_PSS = "2a8648ce3d0201", "2a864886f70d01010a"
KEY_NAMES = {
    "2a864886f70d010101": "RSA", RSA_PSS: "RSA-PSS", "2b6570": "Ed25519", "2b6571": "Ed448",
    "2a8648ce3d030107": "P-256", "2b81040022": "P-384", "2b81040023": "P-521", "2b8104000a": "secp256k1",
}  # fmt: skip
HANDSHAKE_KEYS = frozenset(("RSA", "P-256", "P-384"))
AUTHORITY_KEYS = HANDSHAKE_KEYS | {"P-521", "Ed25519"}  # these only sign certificates
SHA3_SIGNATURES = frozenset(f"6086480165030403{last:02x}" for last in range(9, 17))  # with ECDSA or RSA
PSS_DIGESTS = tuple(bytes.fromhex(f"060960864801650304020{last}") for last in "123")  # SHA-256, SHA-384, SHA-512


class Certificate(NamedTuple):
    """The fields of a certificate that decide whether gRPC can use it."""

    subject: bytes
    issuer: bytes
    key: str
    signature_usable: bool


def problem(chain: str, authorities: str) -> str:
    """Return why gRPC cannot use a certificate, as a predicate, or "". Both arguments are PEM, with the leaf first."""
    own = _certificates(chain)
    if not own:
        return ""
    current, others = own[0], own[1:] + _certificates(authorities)
    if current.key not in HANDSHAKE_KEYS:
        return f"has a key of type {current.key}, which gRPC cannot use"
    for _ in others:  # a chain cannot be longer
        if not current.signature_usable:
            return "has a signature in its chain whose hash function gRPC cannot use"
        issuers = [each for each in others if each.subject == current.issuer]  # several during a CA rotation
        usable = [each for each in issuers if each.key in AUTHORITY_KEYS]
        if issuers and not usable:
            return f"is signed by a CA with a key of type {issuers[0].key}, which gRPC cannot use"
        if not usable or any(each.subject == each.issuer for each in usable):
            break
        current = usable[0]
    return ""


def _certificates(text: str) -> list[Certificate]:
    try:
        return [_parse(base64.b64decode(block)) for block in PEM.findall(text)]
    except (ValueError, IndexError):  # OpenSSL reports malformed certificates
        return []


def _parse(der: bytes) -> Certificate:
    """Parse a certificate (RFC 5280, 4.1)."""
    body = _children(_children(der)[0])[0]
    _, signature, issuer, _, subject, key_info, *_ = _children(body)[body[0] == VERSION :]
    kind, *parameters = _children(_children(key_info)[0])
    key = parameters[0].hex() if kind.hex() == EC_KEY else kind.hex()
    algorithm = _children(signature)[0].hex()
    usable = algorithm not in SHA3_SIGNATURES
    if algorithm == RSA_PSS:
        usable = any(digest in signature for digest in PSS_DIGESTS)
    return Certificate(subject, issuer, KEY_NAMES.get(key, "unknown"), usable)


def _children(der: bytes) -> list[bytes]:
    """Return the content of each element in a run of DER elements."""
    found, at = [], 0
    while at < len(der):
        _, begin, at = element(der, at)
        found.append(der[begin:at])
    return found
