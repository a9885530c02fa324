"""The token with which a site joins an office, and the certificates that are exchanged for it.

The peers' port takes no connection without a certificate.  So a token has a short-lived one, with its key.  That has no
identity, and every check of a caller refuses it, except the one for enrolment.
"""

from __future__ import annotations

import base64
import hashlib
import secrets
import ssl
from pathlib import Path

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from crdtsync.errors import CertificateError, InvitationRefused
from crdtsync.security.expiry import AUTHORITY_KEY, DAY, SITE_DAYS, authority_key
from crdtsync.security.identity import CLIENT, INVITATION, NODE, SITE, Identity
from crdtsync.security.issue import Pair, alt_names, key_text, read_certificates, read_key, sign

PREFIX = "crdtsync1."
CHECKSUM_BYTES, KEY_BYTES = 8, 32


class Token(msgspec.Struct, frozen=True, array_like=True):
    """An invitation.  It is a secret until it has been used."""

    site: str
    id: str
    expires: float
    address: str  # of the office's port for peers
    node: str  # the name that the certificate at that address must have
    authority: bytes  # DER, like the next
    certificate: bytes
    secret: bytes  # the private value of that certificate's key

    def __repr__(self) -> str:
        return f"Token({self.site!r})"

    def encode(self) -> str:
        packed = msgspec.msgpack.encode(self)
        return PREFIX + base64.urlsafe_b64encode(_checksum(packed) + packed).decode().rstrip("=")

    @classmethod
    def decode(cls, text: str) -> Token:
        """Read a token, which a mail may have wrapped.  Raises InvitationRefused."""
        text = "".join(text.split())
        try:
            data = base64.urlsafe_b64decode(text.removeprefix(PREFIX) + "==")
            token = msgspec.msgpack.decode(data[CHECKSUM_BYTES:], type=cls)
            if token.encode() == text and token.credentials():
                return token
        except (ValueError, msgspec.DecodeError):
            pass
        hint = f"Copy all that `crdtsync hub invite` has printed. It begins with {PREFIX}"
        raise InvitationRefused("The invitation is incomplete or has been altered.", hint=hint)

    def credentials(self) -> tuple[bytes, bytes, bytes]:
        """Return the authority's certificate, the key and the certificate, in PEM."""
        key = ec.derive_private_key(int.from_bytes(self.secret), ec.SECP256R1())
        authority, own = (ssl.DER_cert_to_PEM_cert(each).encode() for each in (self.authority, self.certificate))
        return authority, key_text(key), own


def _checksum(data: bytes) -> bytes:
    return hashlib.sha256(data).digest()[:CHECKSUM_BYTES]


def load_authority(tls_ca: str) -> Pair:
    """Return the authority of a node's `tls_ca` whose key is beside that file.  Raises CertificateError."""
    path = authority_key(tls_ca)
    hint = (
        f"Copy the {AUTHORITY_KEY} that `crdtsync tls ca` has made to {path}, readable for the node's user, and run "
        "`crdtsync hub invite` as that user on that machine. You can take the key away once the site has joined."
    )
    try:
        trusted, text = read_certificates(Path(tls_ca).read_bytes()), path.read_bytes()
    except OSError as error:
        problem = f"The node needs its authority's key to sign a certificate. {error.filename}: {error.strerror}."
        raise CertificateError(problem, hint=hint) from None
    key = read_key(text)
    for certificate in sorted(trusted, key=lambda each: each.not_valid_after_utc, reverse=True):
        if key is not None and certificate.public_key() == key.public_key():
            return Pair(certificate.public_bytes(serialization.Encoding.PEM), text, tls_ca)
    raise CertificateError(f"{path} is not the unencrypted key of an authority in {tls_ca}.", hint=hint)


def new_token(authority: Pair, site: str, address: str, node: str, seconds: float) -> Token:
    """Make an invitation for a site.  Raises CertificateError."""
    id, key = secrets.token_hex(8), ec.generate_private_key(ec.SECP256R1())
    names = [x509.UniformResourceIdentifier(f"{INVITATION}{site}/{id}")]
    certificate = sign(authority, Identity(CLIENT, site), names, key.public_key(), seconds / DAY)
    signer, own = (
        each.public_bytes(serialization.Encoding.DER) for each in (read_certificates(authority.cert)[0], certificate)
    )
    secret = key.private_numbers().private_value.to_bytes(KEY_BYTES)
    return Token(site, id, certificate.not_valid_after_utc.timestamp(), address, node, signer, own, secret)


def new_key() -> bytes:
    """Return a site's private key, in PEM."""
    return key_text(ec.generate_private_key(ec.SECP256R1()))


def signing_request(key: bytes) -> bytes:
    """Return a request that shows the public key, and that its sender has the private one.  Raises CertificateError."""
    if (private := read_key(key)) is None:
        raise CertificateError("The site's private key is damaged.", hint="Restore it, or join with a new directory.")
    request = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([])).sign(private, hashes.SHA256())
    return request.public_bytes(serialization.Encoding.PEM)


def has_key_of(request: bytes, certificate: str) -> bool:
    """Return whether a request comes from the holder of a certificate.  Raises InvitationRefused."""
    return any(each.public_key() == _key_in(request) for each in read_certificates(certificate.encode()))


def site_certificate(authority: Pair, site: str, request: bytes) -> str:
    """Return a site's certificate in PEM.  Only the key comes from the request.  Raises InvitationRefused."""
    identity = Identity(NODE, site)
    names = [*alt_names(identity, ()), x509.UniformResourceIdentifier(SITE)]
    certificate = sign(authority, identity, names, _key_in(request), SITE_DAYS)
    return certificate.public_bytes(serialization.Encoding.PEM).decode()


def _key_in(request: bytes) -> ec.EllipticCurvePublicKey:
    try:
        parsed = x509.load_pem_x509_csr(request)
        key = parsed.public_key()
        if parsed.is_signature_valid and isinstance(key, ec.EllipticCurvePublicKey) and key.curve.name == "secp256r1":
            return key
    except ValueError:
        pass
    raise InvitationRefused("The site has sent no valid request for a certificate.")
