"""Standard Webhooks signatures: HMAC-SHA256 over `id.timestamp.body`."""

from __future__ import annotations

import base64
import hashlib
import hmac
import time
from collections.abc import Mapping, Sequence
from urllib.parse import quote

PREFIX = "whsec_"
TOLERANCE_SECONDS = 300


def key_of(secret: str) -> bytes:
    """The HMAC key: the base64 after `whsec_`, or else the secret's own bytes.  Raises ValueError."""
    if not secret.startswith(PREFIX):
        return secret.encode()
    if not (key := _from_base64(secret.removeprefix(PREFIX))):
        raise ValueError(f"A secret that starts with {PREFIX} must continue in base64: openssl rand -base64 32")
    return key


def _from_base64(text: str) -> bytes:
    """Empty if the text is not base64."""
    text = text.rstrip("=")
    try:
        return base64.b64decode(text + "=" * (-len(text) % 4), validate=True)
    except ValueError:
        return b""


def _accepted_keys(secret: str) -> list[bytes]:
    """Senders differ on a secret without the prefix: Debezium Server decodes it as base64, and others do not."""
    decoded = b"" if secret.startswith(PREFIX) else _from_base64(secret)
    return [key_of(secret), decoded] if decoded.strip(b"\0") else [key_of(secret)]  # to HMAC, zeros are no key


def sign(secret: str, id: str, body: bytes, *, now: float | None = None) -> dict[str, str]:
    """The three headers of a signed request.  A retry keeps its id and is signed again."""
    id = quote(id, safe=":").replace(".", "%2E")  # a dot would make the signed text ambiguous
    timestamp = str(int(time.time() if now is None else now))
    digest = hmac.digest(key_of(secret), f"{id}.{timestamp}.".encode() + body, "sha256")
    signature = f"v1,{base64.b64encode(digest).decode()}"
    return {"webhook-id": id, "webhook-timestamp": timestamp, "webhook-signature": signature}


class Verifier:
    """Accepts a signature made with any of the secrets, so that they can be rotated."""

    def __init__(self, secrets: str | Sequence[str]) -> None:
        given = [secrets] if isinstance(secrets, str) else secrets
        keys = [key for secret in given for key in _accepted_keys(secret)]
        self.macs = [hmac.new(key, digestmod=hashlib.sha256) for key in keys if key]

    def refusal(self, headers: Mapping[str, str], body: bytes, *, now: float | None = None) -> str:
        """Why a request is not authentic, or "" if it is.  Header names must be in lower case."""
        id, timestamp = headers.get("webhook-id"), headers.get("webhook-timestamp")
        signatures = headers.get("webhook-signature")
        if not (id and timestamp and signatures):
            return "Send the headers webhook-id, webhook-timestamp and webhook-signature."
        try:
            age = (time.time() if now is None else now) - int(timestamp)
        except (ValueError, OverflowError):
            return "webhook-timestamp must be whole seconds since 1970."
        if abs(age) > TOLERANCE_SECONDS:
            return "webhook-timestamp is more than five minutes off. Check the clocks, and sign each attempt again."
        signed = f"{id}.{timestamp}.".encode(errors="replace") + body
        for template in self.macs:
            mac = template.copy()
            mac.update(signed)
            expected = b"v1," + base64.b64encode(mac.digest())
            for signature in signatures.encode(errors="replace").split():
                if hmac.compare_digest(expected, signature):
                    return ""
        return "The signature does not match. Check the secret, and sign the exact bytes of the body."
