"""Finds keys and signatures that gRPC cannot use.

The files are validated with OpenSSL, but connections use gRPC's BoringSSL, which accepts fewer algorithms. It loads an
Ed25519 or P-521 key without an error and then fails every handshake. The tests compare these tables with gRPC itself.
"""

from __future__ import annotations

from collections.abc import Sequence

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import PublicKeyAlgorithmOID, SignatureAlgorithmOID

HINT = "Use RSA, ECDSA P-256 or ECDSA P-384 keys, and SHA-256, SHA-384 or SHA-512. `crdtsync tls` uses P-256."
KEY_NAMES = {
    PublicKeyAlgorithmOID.RSAES_PKCS1_v1_5: "RSA",
    PublicKeyAlgorithmOID.RSASSA_PSS: "RSA-PSS",
    PublicKeyAlgorithmOID.ED25519: "Ed25519",
    PublicKeyAlgorithmOID.ED448: "Ed448",
}
CURVE_NAMES = {"secp256r1": "P-256", "secp384r1": "P-384", "secp521r1": "P-521"}
HANDSHAKE_KEYS = frozenset(("RSA", "P-256", "P-384"))
AUTHORITY_KEYS = HANDSHAKE_KEYS | {"P-521", "Ed25519"}  # these only sign certificates
PSS_DIGESTS = ("sha256", "sha384", "sha512")


def problem(leaf: x509.Certificate, authorities: Sequence[x509.Certificate]) -> str:
    """Return why gRPC cannot use a certificate, as a predicate, or "". `authorities` may have its chain of trust."""
    if (key := _key_name(leaf)) not in HANDSHAKE_KEYS:
        return f"has a key of type {key}, which gRPC cannot use"
    current = leaf
    for _ in authorities:  # a chain cannot be longer
        if not _has_usable_signature(current):
            return "has a signature in its chain whose hash function gRPC cannot use"
        issuers = [each for each in authorities if each.subject == current.issuer]  # several during a CA rotation
        usable = [each for each in issuers if _key_name(each) in AUTHORITY_KEYS]
        if issuers and not usable:
            return f"is signed by a CA with a key of type {_key_name(issuers[0])}, which gRPC cannot use"
        if not usable or any(each.subject == each.issuer for each in usable):
            break
        current = usable[0]
    return ""


def problem_in_files(chain: bytes, authorities: bytes) -> str:
    """Like `problem`, for PEM. `chain` begins with a well-formed leaf."""
    try:
        leaf, *others = x509.load_pem_x509_certificates(chain + b"\n" + authorities)
        return problem(leaf, others)
    except (ValueError, TypeError, x509.InvalidVersion):  # TLS accepts CAs that `cryptography` finds malformed
        return problem(x509.load_pem_x509_certificate(chain), [])


def _key_name(certificate: x509.Certificate) -> str:
    try:
        key = certificate.public_key()
    except (ValueError, UnsupportedAlgorithm):
        return "unknown"
    if isinstance(key, ec.EllipticCurvePublicKey):
        return CURVE_NAMES.get(key.curve.name, key.curve.name)
    return KEY_NAMES.get(certificate.public_key_algorithm_oid, "unknown")


def _has_usable_signature(certificate: x509.Certificate) -> bool:
    try:
        digest = certificate.signature_hash_algorithm
    except UnsupportedAlgorithm:
        return False
    if digest is None:  # Ed25519 and Ed448 have their own
        return True
    if certificate.signature_algorithm_oid == SignatureAlgorithmOID.RSASSA_PSS:
        return digest.name in PSS_DIGESTS
    return not digest.name.startswith("sha3-")
