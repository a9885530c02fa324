"""Imports from the optional `cryptography` package, with a clear error if it is not installed."""

from crdtsync.errors import ExtraMissing
from crdtsync.support.extras import install_advice

try:
    from cryptography import x509
    from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
    from cryptography.hazmat.primitives import hashes, serialization
    from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519
    from cryptography.hazmat.primitives.asymmetric.types import CertificateIssuerPrivateKeyTypes
    from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID
except ImportError as missing:
    text = "Creating or inspecting certificates requires the cryptography package."
    raise ExtraMissing(text, hint=install_advice("tls")) from missing

__all__ = [
    "CertificateIssuerPrivateKeyTypes",
    "ExtendedKeyUsageOID",
    "InvalidSignature",
    "NameOID",
    "UnsupportedAlgorithm",
    "ec",
    "ed448",
    "ed25519",
    "hashes",
    "serialization",
    "x509",
]
