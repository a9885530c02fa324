"""Encryption and masking of personal data.

A value is encrypted as soon as it is mapped, and decrypted only for a flow that is allowed to have it.  The nonce is a
keyed hash of the value and its place, so equal values of one field of one record have equal ciphertexts.  That lets the
hub compare and merge them without decrypting, and reveals nothing else.
"""

from __future__ import annotations

import base64
import hmac
from typing import Any

from crdtsync.hub.kit import codec
from crdtsync.hub.spec import HubConfig
from crdtsync.support import utf8

PREFIX = "pii:1:"
MASK = "***"
NONCE_BYTES = 12


class Cipher:
    """AES-256-GCM under one key."""

    def __init__(self, key: bytes) -> None:
        from cryptography.hazmat.primitives.ciphers.aead import AESGCM

        self._aead = AESGCM(hmac.digest(key, b"encrypt", "sha256"))
        self._nonce_key = hmac.digest(key, b"nonce", "sha256")

    @classmethod
    def of(cls, config: HubConfig) -> Cipher | None:
        """The cipher of a hub file, or None if it has no key.  Raises ValueError."""
        text, path = config.hub.pii_key, config.hub.pii_key_file
        if not (text or path):
            return None
        try:
            text = text or utf8.decode((config.folder / path).read_bytes())
            key = base64.b64decode(text.strip(), validate=True)
        except OSError as error:
            raise ValueError(f"Cannot read {path}: {error.strerror}.") from None
        except ValueError:
            key = b""
        if len(key) != 32:
            raise ValueError("The key for personal data must be 32 bytes in base64. Make one: openssl rand -base64 32")
        return cls(key)

    def seal(self, value: Any, place: str) -> str:
        """Encrypt a value.  `place` says where it belongs, such as `customer:7/email`."""
        plain = codec.pack(value)
        nonce = hmac.digest(self._nonce_key, place.encode() + b"\0" + plain, "sha256")[:NONCE_BYTES]
        return PREFIX + base64.b64encode(nonce + self._aead.encrypt(nonce, plain, None)).decode()

    def unseal(self, value: Any) -> Any:
        """Decrypt a sealed value, and return any other as it is.  Raises ValueError if the key does not fit."""
        from cryptography.exceptions import InvalidTag

        if not is_sealed(value):
            return value
        try:
            sealed = base64.b64decode(value.removeprefix(PREFIX))
            return codec.unpack(self._aead.decrypt(sealed[:NONCE_BYTES], sealed[NONCE_BYTES:], None))
        except (InvalidTag, ValueError):
            raise ValueError("Personal data was encrypted with another key. Restore the original pii_key.") from None


def is_sealed(value: Any) -> bool:
    return isinstance(value, str) and value.startswith(PREFIX)


def masked(value: Any) -> Any:
    """A value for display, with every sealed part replaced by a mask."""
    if isinstance(value, dict):
        return {key: masked(item) for key, item in value.items()}
    if isinstance(value, list):
        return [masked(item) for item in value]
    return MASK if is_sealed(value) else value
