"""Turns Redis keys and fields, which are any bytes, into the store's names, and back.

A valid name stays as it is. Otherwise a NUL, a byte that is not UTF-8, and each byte of the mark `␛` become the mark
and two hex digits. The start of the name is unchanged, so a role's prefix still applies.

    b"id:\\xff"      id:␛ff
    b""             ␛-                  as a key; a field may be empty
    b"~hub/config"  ␛7ehub/config       as a key, so that no command reaches the hub's own state

A name that is too long is cut, and ends with `␛#`, a digest and `␛`. Its bytes are then the one element of a gset
beside its value, the *name row*, from which listings read them.
"""

from __future__ import annotations

import re
from hashlib import blake2b

from crdtsync.access.actions import HUB_PREFIX
from crdtsync.datatypes import gset
from crdtsync.errors import InvalidKey
from crdtsync.redis.limits import NAME_BYTES_MAX
from crdtsync.rows.keys import object_prefix

MARK = "␛".encode()
MARK_START = MARK[0]  # looking for one byte is fast, and rules out most names
EMPTY_KEY = MARK + b"-"
HUB_STATE = HUB_PREFIX.encode()
DIGEST_BYTES = 16
LONG_END_BYTES = 2 * len(MARK) + 1 + 2 * DIGEST_BYTES

_UNFIT = re.compile("[\0␛\udc80-\udcff]")
_ESCAPE = re.compile(re.escape(MARK) + b"([0-9a-f]{2})")


def key_name(key: bytes, most: int) -> bytes:
    """Return the name of a key in UTF-8, of at most `most` bytes. Raises InvalidKey."""
    name = _escaped(key) or EMPTY_KEY
    return _fitted(MARK + b"7e" + name[1:] if name.startswith(HUB_STATE) else name, key, most)


def field_name(field: bytes, most: int) -> bytes:
    """Like `key_name`, for a field of a hash."""
    return _fitted(_escaped(field), field, most)


def _escaped(data: bytes) -> bytes:
    if len(data) > NAME_BYTES_MAX:
        raise InvalidKey(f"A key or field has {len(data):,} bytes; it may have {NAME_BYTES_MAX:,}.")
    return _UNFIT.sub(_escape, data.decode(errors="surrogateescape")).encode()


def _escape(match: re.Match[str]) -> str:
    return "".join(f"␛{byte:02x}" for byte in match[0].encode(errors="surrogateescape"))


def _fitted(name: bytes, data: bytes, most: int) -> bytes:
    if len(name) <= most:
        return name
    if most < LONG_END_BYTES:
        raise InvalidKey(f"A key or field takes {len(name):,} bytes; cluster.key_bytes_max is {most}.")
    start = name[: most - LONG_END_BYTES].decode(errors="ignore").encode()
    return start + MARK + b"#" + blake2b(data, digest_size=DIGEST_BYTES).hexdigest().encode() + MARK


def is_long(name: bytes) -> bool:
    """Return whether a name has been cut, so that only its name row has its bytes."""
    return name.endswith(MARK)


def is_name_row(rowkey: bytes) -> bool:
    return object_prefix(rowkey).endswith(MARK + b"\0" + gset.CODE)


def unescaped(name: bytes) -> bytes:
    """Return the bytes behind a name that is not long."""
    return b"" if name == EMPTY_KEY else _ESCAPE.sub(lambda match: bytes([int(match[1], 16)]), name)


def common_start(start: bytes, most: int) -> bytes:
    """Return a prefix that the store's names share for all Redis keys that begin with `start`."""
    plain = re.match(rb"(?!~)[\x01-\x7f]*", start)
    return plain[0][: max(most - LONG_END_BYTES, 0)] if plain else b""
