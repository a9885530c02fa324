"""The ways in which a system may spell a key that it was given."""

from __future__ import annotations

import html
import re
import unicodedata
from collections.abc import Sequence
from datetime import UTC, datetime
from decimal import Decimal
from urllib.parse import unquote
from uuid import UUID

DIGITS_MAX = 18  # of a number with leading zeros

_NUMBER = re.compile(r"\+?(-?)0*([0-9]+?)(?:\.0*|(\.[0-9]*?)0*)?")
_TIME_STAMP = re.compile(r"\d{4}-\d\d-\d\d[ t]\d\d:\d\d.*")
_UUID = re.compile(r"\{?[0-9a-f]{8}(?:-?[0-9a-f]{4}){3}-?[0-9a-f]{12}\}?")


def joined_key(parts: Sequence[str]) -> str:
    """A record's key, from the texts of its columns."""
    return parts[0] if len(parts) == 1 else "/".join(part.replace("%", "%25").replace("/", "%2F") for part in parts)


def plain_form(key: str) -> str:
    """A key without case, padding, escapes, leading zeros and the punctuation of a UUID, and with times in UTC.

    Different records can have keys with the same plain form.  So it is a hint, to be used only on a key that has no
    record of its own.  It also decides a record's partition, so a change of its result needs a migration.
    """
    return "/".join(_plain_part(part) for part in unquote(html.unescape(key)).split("/"))


def originals(key: str, stored: object) -> list[str]:
    """The keys that a column may have turned into this one.  `stored` is the value that the key was read from."""
    if isinstance(stored, int | Decimal) and key.isdecimal():
        return [key.zfill(width) for width in range(len(key) + 1, DIGITS_MAX + 1)]
    if isinstance(stored, UUID):
        return [key.upper(), stored.hex, stored.hex.upper()]
    unpadded = "/".join(part.rstrip(" ") for part in key.split("/"))
    return [unpadded] if unpadded and unpadded != key else []


def _plain_part(part: str) -> str:
    part = " ".join(unicodedata.normalize("NFC", part).split()).casefold()
    if number := _NUMBER.fullmatch(part):
        return "".join(number.groups(""))
    if _TIME_STAMP.fullmatch(part):
        return _in_utc(part)
    return re.sub(r"[-{}]", "", part) if _UUID.fullmatch(part) else part


def _in_utc(text: str) -> str:
    """A column without a zone, such as MySQL's DATETIME, keeps the time in UTC."""
    try:
        moment = datetime.fromisoformat(text.upper())
        return str(moment.astimezone(UTC).replace(tzinfo=None) if moment.tzinfo else moment)
    except (ValueError, OverflowError):
        return text
