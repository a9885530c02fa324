"""Certificates with other key and signature algorithms than those of `crdtsync tls`."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519, padding, rsa

from crdtsync.security.issue import Pair
from tests.security.support import authority, node_pair

KEYS: dict[str, Callable[[], Any]] = {
    "RSA": lambda: rsa.generate_private_key(65537, 2048),
    "P-256": lambda: ec.generate_private_key(ec.SECP256R1()),
    "P-384": lambda: ec.generate_private_key(ec.SECP384R1()),
    "P-521": lambda: ec.generate_private_key(ec.SECP521R1()),
    "Ed25519": ed25519.Ed25519PrivateKey.generate,
    "Ed448": ed448.Ed448PrivateKey.generate,
    "secp256k1": lambda: ec.generate_private_key(ec.SECP256K1()),
    "brainpoolP256r1": lambda: ec.generate_private_key(ec.BrainpoolP256R1()),
}


@cache
def authority_with(kind: str) -> Pair:
    key = KEYS[kind]()
    return _reissued(authority("test"), key, key)


def node_with(name: str, kind: str, ca: Pair, digest: Any = None, pss: bool = False) -> Pair:
    return _reissued(node_pair(name), KEYS[kind](), serialization.load_pem_private_key(ca.key, None), digest, pss)


def _reissued(model: Pair, key: Any, signer: Any, digest: Any = None, pss: bool = False) -> Pair:
    old = x509.load_pem_x509_certificate(model.cert)
    builder = x509.CertificateBuilder(
        old.issuer, old.subject, key.public_key(), old.serial_number, old.not_valid_before_utc.replace(tzinfo=None),
        old.not_valid_after_utc.replace(tzinfo=None),
    )  # fmt: skip
    for each in old.extensions:
        if not isinstance(each.value, x509.SubjectKeyIdentifier | x509.AuthorityKeyIdentifier):
            builder = builder.add_extension(each.value, each.critical)
    edwards = isinstance(signer, ed25519.Ed25519PrivateKey | ed448.Ed448PrivateKey)
    digest = None if edwards else digest or hashes.SHA256()
    pad = padding.PSS(padding.MGF1(digest), padding.PSS.DIGEST_LENGTH) if pss else None
    pem, plain = serialization.Encoding.PEM, serialization.NoEncryption()
    cert = builder.sign(signer, digest, rsa_padding=pad)
    return Pair(cert.public_bytes(pem), key.private_bytes(pem, serialization.PrivateFormat.PKCS8, plain))
