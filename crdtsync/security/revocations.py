"""Decides whether a node's certificate is revoked. The list itself is in the store; see `node/revoked.py`.

A revocation names a node and a time, and covers all certificates that were issued for that node until then. So it
needs no serial number from a node that is gone, includes its earlier certificates, and leaves the name free.
"""

from __future__ import annotations

import math
import ssl
import time
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from crdtsync.errors import BadIdentity, Revoked
from crdtsync.security.identity import NODE, identity_in
from crdtsync.security.validity import BACKDATED, first_start, validity_of

ORGANIZATION = f"crdtsync {NODE}"  # in the subject of the node certificates that `issue` makes, which are backdated
REVOKED = "The certificate was revoked"  # begins the refusal, by which the refused node recognises it


class NodeCertificate(NamedTuple):
    """This is what a revocation is compared with. `issued` is in seconds since 1970, or -inf if it is not known."""

    node: str
    issued: float = -math.inf

    @classmethod
    def of_pem(cls, node: str, pem: bytes) -> NodeCertificate:
        """Read a certificate of `node` that a handshake has validated. Raises BadIdentity."""
        start, _, subject = validity_of(pem)
        return cls(node, _issued(start, ORGANIZATION in subject))

    @classmethod
    def of_details(cls, details: Mapping[str, Any]) -> NodeCertificate | None:
        """Read a verified certificate as the `ssl` module returns it. Return None unless it is a node's."""
        try:
            identity = identity_in(details)
        except BadIdentity:
            return None
        if identity.role != NODE:
            return None
        is_backdated = any(ORGANIZATION in value for part in details["subject"] for _, value in part)
        start = first_start(ssl.cert_time_to_seconds(details["notBefore"]), str(details["subjectAltName"]))
        return cls(identity.name, _issued(start, is_backdated))


def _issued(start: float, is_backdated: bool) -> float:
    return start + BACKDATED.total_seconds() if is_backdated else start


class Revocations:
    """All listeners of a node ask this object, from any thread. Each answer uses the present list."""

    def __init__(self) -> None:
        self.times: Callable[[], Mapping[str, int]] = dict  # returns the latest revocation of each node

    def refusal(self, certificate: NodeCertificate | None) -> str:
        """Return why a certificate is refused, or ""."""
        revoked_at = None if certificate is None else self.times().get(certificate.node)
        if certificate is None or revoked_at is None or certificate.issued > revoked_at:
            return ""
        date = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(revoked_at))
        return f"{REVOKED} at {date}, when the node {certificate.node!r} was removed from the cluster."

    def check(self, certificate: NodeCertificate | None) -> None:
        """Raise Revoked if the certificate is."""
        if reason := self.refusal(certificate):
            raise Revoked(reason)
