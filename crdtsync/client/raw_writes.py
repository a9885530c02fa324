"""Writes that handles do not offer: the deadline of any key or field, a large string, and an extension type's dump."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Any

from crdtsync.datatypes import large_strings, lwwregister
from crdtsync.datatypes.expiry import EXPIRE
from crdtsync.datatypes.registry import BY_NAME, everything_under
from crdtsync.rows import keys, times, values

if TYPE_CHECKING:
    from crdtsync.handles.base import Backend

ARRAY_BYTES = 5  # the longest header of a MessagePack array


def place_of(bucket: Backend, key: str, path: Sequence[str], kind: str | None = None) -> keys.Place:
    """Return the place of one type in a key or field, or of all types if `kind` is None. Raises InvalidKey."""
    if not path:
        return everything_under(key) if kind is None else keys.top(key, BY_NAME[kind].code, bucket.key_bytes_max)
    parent = place_of(bucket, key, path[:-1], "map")
    if kind is None:
        return parent.slot(keys.check_field(path[-1], bucket.key_bytes_max))
    return parent.inside(path[-1], BY_NAME[kind].code, bucket.depth_max, bucket.key_bytes_max)


def expire(bucket: Backend, key: str, path: Sequence[str], seconds: times.Duration | None) -> None:
    """Expire a key or field after `seconds`; None removes its deadline. Raises InvalidKey or InvalidValue."""
    ttl = None if seconds is None else times.duration_us(seconds) / 1e6
    bucket.write(EXPIRE, place_of(bucket, key, path), values.encode(ttl))


def large_string(bucket: Backend, value: Any) -> bytes | None:
    """Return the payload of text or bytes beyond the limit of other values, or else None. Raises ValueTooLarge."""
    if type(value) not in (str, bytes) or len(value) < bucket.value_bytes_max // 5:  # UTF-8 takes up to four bytes
        return None
    payload = values.encode(value, bucket.depth_max, large_strings.payload_bytes_max(bucket.value_bytes_max))
    return payload if len(payload) > bucket.value_bytes_max else None


def set_large(bucket: Backend, key: str, path: Sequence[str], payload: bytes) -> None:
    """Set a register to a result of `large_string`. Call it outside a batch, which has no room for it."""
    bucket.write(large_strings.SET, place_of(bucket, key, path, lwwregister.NAME), payload)


def load(bucket: Backend, key: str, path: Sequence[str], kind: str, entries: list[Any]) -> None:
    """Write entries of an extension type's dump. Raises InvalidKey, InvalidValue or ValueTooLarge."""
    verb, place = BY_NAME[kind].load, place_of(bucket, key, path, kind)
    assert verb is not None
    for chunk in chunks(entries, bucket.value_bytes_max - ARRAY_BYTES):  # an argument has the size limit of a value
        bucket.write(verb, place, values.encode(chunk, bucket.depth_max, bucket.value_bytes_max))


def chunks(items: list[Any], bytes_max: int, overhead: int = 0) -> Iterator[list[Any]]:
    """Split items into lists of at most `bytes_max` encoded bytes, counting `overhead` per item.

    An item that exceeds the limit gets a list of its own.
    """
    chunk: list[Any] = []
    size = 0
    for item in items:
        weight = overhead + len(values.encode(item, 64, 2**31))
        if chunk and size + weight > bytes_max:
            yield chunk
            chunk, size = [], 0
        chunk.append(item)
        size += weight
    yield chunk
