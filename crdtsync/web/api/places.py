"""What the data routes share: their parameters, places from keys and fields, and values in the JSON form."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, Any

from msgspec import Meta, Raw

from crdtsync.datatypes.registry import BY_NAME
from crdtsync.errors import InvalidValue
from crdtsync.node import Bucket
from crdtsync.rows import jsonform, keys
from crdtsync.rows.keys import MAP, Place
from crdtsync.web.context import Call

VALUE_BYTES_MAX = 8 * 1024 * 1024  # of one value as JSON
WAIT_SECONDS = 10.0  # for the writes of a token

BucketName = Annotated[str, Meta(description="The bucket.")]
Fields = Annotated[tuple[str, ...], Meta(description="A field of the key's map. Repeat it for nested maps.")]
TypeName = Annotated[str, Meta(description=f"Only the object of this type: {', '.join(sorted(BY_NAME))}.")]
Prefix = Annotated[str, Meta(description="Only keys that start with this.")]
After = Annotated[str, Meta(description="A token. The node first waits until it has the writes that it covers.")]


def code_of(kind: str) -> bytes:
    """Return the type byte of a type's name, or b"" for "". Raises InvalidValue."""
    if kind and kind not in BY_NAME:
        raise InvalidValue(f"There is no type {kind[:64]!r}.", hint=f"Types are {', '.join(sorted(BY_NAME))}.")
    return BY_NAME[kind].code if kind else b""


def place_of(bucket: Bucket, key: str, fields: Sequence[str], code: bytes) -> Place:
    """Return the place of one object or, without `code`, of everything in the key or field. Raises InvalidKey."""
    codes = [*[MAP] * len(fields), code or MAP]
    place = keys.top(key, codes[0], bucket.key_bytes_max)
    for field, inner in zip(fields, codes[1:], strict=True):
        place = place.inside(field, inner, bucket.depth_max, bucket.key_bytes_max)
    return place if code else Place(key, place.fields, b"", place.prefix[:-1], ())


def name_of(key: str, fields: Sequence[str]) -> str:
    """Name a key or field in a message."""
    return repr(key) + "".join(f"[{field!r}]" for field in fields)


def to_json(value: Any, kind: str = "") -> Raw | None:
    """Return the JSON form of a value, or None if it is too large. The value of a set type is a sorted array."""
    is_set = kind in ("gset", "orset") and isinstance(value, set)
    text = jsonform.dumps(jsonform.in_order(value) if is_set else value).encode()
    return Raw(text) if len(text) <= VALUE_BYTES_MAX else None


async def catch_up(call: Call, token: str) -> None:
    """Wait for the writes of a token, if there is one. Raises InvalidToken, WaitTimeout or TokenLost."""
    if token:
        await call.node.aio.wait_until(await call.run(call.node.sessions.read, token), WAIT_SECONDS)
