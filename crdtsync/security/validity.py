"""Reads a certificate's dates. `ssl` exposes them only for CAs and for the peer of its own handshake."""

from __future__ import annotations

import datetime as dt
import re
from functools import lru_cache
from typing import NamedTuple

from crdtsync.errors import BadIdentity

BACKDATED = dt.timedelta(hours=1)  # lets machines with a slow clock accept a new certificate immediately
FIRST_START = "urn:crdtsync:first-start:"  # + ten digits of seconds since 1970: a URI that keeps a start that has moved
MALFORMED = "is not encoded as RFC 5280 requires"
ISSUE_AGAIN = "Issue the certificate again, for example with `crdtsync tls`."


class Validity(NamedTuple):
    """The times are in seconds since 1970. `start` is that before any renewal."""

    start: float
    end: float
    subject: str


@lru_cache(maxsize=256)
def validity_of(pem: bytes) -> Validity:
    """Read the first certificate in `pem`, without verifying it. Raises BadIdentity if it is malformed."""
    from cryptography import x509  # which a node without TLS need not load

    try:
        certificate = x509.load_pem_x509_certificate(pem)
        subject = certificate.subject.rfc4514_string()
    except (ValueError, TypeError, x509.InvalidVersion) as error:
        raise BadIdentity(f"The certificate {MALFORMED}.", hint=ISSUE_AGAIN) from error
    # Asking for its URIs would fail for a flaw in any other extension, which TLS ignores.
    names = certificate.tbs_certificate_bytes.decode("latin-1")
    start = first_start(certificate.not_valid_before_utc.timestamp(), names)
    return Validity(start, certificate.not_valid_after_utc.timestamp(), subject)


def first_start(start: float, names: str) -> float:
    """Return a certificate's start before any renewal. `names` is any text that contains its URIs.

    It is the earliest of the times, so a name that only looks like that URI cannot make a certificate seem newer.
    """
    return min([start, *map(int, re.findall(FIRST_START + "([0-9]{10})", names))])
