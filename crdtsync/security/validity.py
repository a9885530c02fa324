"""Parses a certificate's dates from DER. `ssl` exposes them only for CAs and for the peer of its own handshake."""

from __future__ import annotations

import base64
import datetime as dt
import re
from functools import lru_cache

BACKDATED = dt.timedelta(hours=1)  # lets machines with a slow clock accept a new certificate immediately
FIRST_START = "urn:crdtsync:first-start:"  # + ten digits of seconds since 1970: a URI that keeps a start that has moved
VERSION, UTC_TIME = 0xA0, 0x17  # DER tags of the optional version field and of a time with a two-digit year
LONG = 0x80  # DER long form: the low bits give the size of the length field


@lru_cache(maxsize=256)
def not_after(pem: bytes) -> float:
    """Return the expiry in seconds since the epoch (RFC 5280, 4.1). A handshake must have validated `pem`."""
    der, start, _ = _validity(pem)
    return _time(der, element(der, start)[2])


@lru_cache(maxsize=256)
def start_and_subject(pem: bytes) -> tuple[float, bytes]:
    """Return the time from which a validated certificate was first valid, and its subject in DER."""
    der, start, subject = _validity(pem)
    return first_start(_time(der, start), der.decode("latin-1")), der[subject : element(der, subject)[2]]


def first_start(start: float, names: str) -> float:
    """Return a certificate's start before any renewal. `names` is any text that contains its URIs.

    It is the earliest of the times, so a name that only looks like that URI cannot make a certificate seem newer.
    """
    return min([start, *map(int, re.findall(FIRST_START + "([0-9]{10})", names))])


def _validity(pem: bytes) -> tuple[bytes, int, int]:
    """Return the first certificate in DER, and the offsets at which its two dates begin and end."""
    der = base64.b64decode(pem.partition(b"CERTIFICATE-----")[2].partition(b"-----")[0])
    _, certificate, _ = element(der, 0)
    _, at, _ = element(der, certificate)
    before = 4 if der[at] == VERSION else 3  # version, serial number, signature's algorithm, issuer
    for _ in range(before):
        _, _, at = element(der, at)
    _, begin, end = element(der, at)
    return der, begin, end


def _time(der: bytes, at: int) -> float:
    tag, begin, end = element(der, at)
    text = der[begin:end].decode("ascii")
    if tag == UTC_TIME:
        text = ("20" if text < "50" else "19") + text
    return dt.datetime.strptime(text, "%Y%m%d%H%M%SZ").replace(tzinfo=dt.UTC).timestamp()


def element(der: bytes, at: int) -> tuple[int, int, int]:
    """Return the tag of the DER element at offset `at`, and the start and end of its content."""
    tag, length, begin = der[at], der[at + 1], at + 2
    if length >= LONG:
        size = length - LONG
        length, begin = int.from_bytes(der[begin : begin + size], "big"), begin + size
    return tag, begin, begin + length
