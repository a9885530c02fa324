"""Authenticates incoming requests by a Standard Webhooks signature or a token."""

from __future__ import annotations

import hmac

from crdtsync.hub.connector import Receipt, Request
from crdtsync.hub.connectors.standard_webhooks import Verifier


class Gate:
    """Either setting may be a list, so that its value can be rotated.  With neither, every request is refused."""

    def __init__(self, secrets: str | list[str], tokens: str | list[str]) -> None:
        self.verifier = Verifier(secrets)
        self.tokens = [token.encode() for token in ([tokens] if isinstance(tokens, str) else tokens) if token]
        self.configured = bool(self.verifier.macs or self.tokens)

    def has_token(self, request: Request) -> bool:
        if not self.tokens or not ("authorization" in request.headers or "dapr-api-token" in request.headers):
            return False
        scheme, _, bearer = request.headers.get("authorization", "").partition(" ")
        given = bearer if scheme.lower() == "bearer" else request.headers.get("dapr-api-token", "")
        return any(hmac.compare_digest(token, given.encode(errors="replace")) for token in self.tokens)

    def refusal(self, request: Request) -> Receipt | None:
        """The response to a request that is not authentic."""
        if self.has_token(request):
            return None
        reason = "Send the system's webhook_token as Authorization: Bearer TOKEN."
        if self.verifier.macs:
            reason = self.verifier.refusal(request.headers, request.body)
            if reason and request.compressed:  # senders differ on whether they sign before or after compressing
                reason = self.verifier.refusal(request.headers, request.compressed)
        return Receipt(status=401, body=reason.encode()) if reason else None
