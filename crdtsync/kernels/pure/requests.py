"""A parser for write requests that avoids a protobuf message object per operation.

An ApplyRequest is split into its operations and its other fields (see `proto/data.proto`). The head of an operation,
its place and verb, repeats often, so its parsed form is cached by its bytes. Anything not in the usual encoding that
every protobuf encoder produces is left to protobuf's own parser: the entire request, or one of its operations.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from msgspec.msgpack import encode

from crdtsync.kernels.pure.chunks import is_plain

# An operation's argument: none, a positive step, a non-zero step, or a value.
TAKES_NOTHING, TAKES_GROWTH, TAKES_STEP, TAKES_VALUE = range(4)
OPERATIONS, PLACE, VERB, ARGUMENT = 0x12, 0x0A, 0x12, 0x1A  # tags of fields: number << 3 | wire type
INTEGER, TEXT, PACKED = 0x18, 0x32, 0x7A
TEXT_HEAD_MAX = 5  # longest header of a MessagePack string
VARINT, FIXED64, LENGTH, FIXED32 = 0, 1, 2, 5  # wire types

ParsedHead = tuple[Any, Any, int]  # verb, place, kind of argument
Fallback = Callable[[bytes, bytes | None], Any]


class _UnusualEncoding(Exception):
    """The input is not in the usual encoding."""


def operations_read(
    data: bytes, heads: dict[Any, ParsedHead], other: Fallback, most: int, bytes_max: int, places: Any = None
) -> tuple[bytes, list[Any]] | None:
    """Split an ApplyRequest into (its other fields, its operations as (verb, place, argument)).

    `heads` maps encoded heads to parsed ones. An operation with an unknown head, or an argument that is not simple, is
    passed to `other(message, head)`, which returns the same triple, or None for a no-op. `head` is None unless the
    message is exactly one place, one verb and at most one argument, in this order: only then may it be cached by
    `head`. Simple values are strings and packed scalars of up to `bytes_max` bytes.

    `heads` may also map (the encoded type of a top-level place, the encoded verb) to a parsed head. The compiled
    version then uses that for any key, with a place from `places`, which is a `Places`.

    Returns None if the request is not in the usual encoding, or has more than `most` operations.
    """
    rest = bytearray()
    found: list[Any] = []
    at = number = 0
    try:
        while at < len(data):
            begin, tag = at, data[at]
            at += 1
            if tag >= 0x80 or tag < 8:
                raise _UnusualEncoding
            wire = tag & 7
            if wire == VARINT:
                _, at = _varint(data, at, len(data))
            elif wire in (FIXED64, FIXED32):
                at += 8 if wire == FIXED64 else 4
            elif wire == LENGTH:
                size, at = _varint(data, at, len(data))
                if tag == OPERATIONS:
                    if number == most or at + size > len(data):
                        raise _UnusualEncoding
                    operation = _operation(data[at : at + size], heads, other, bytes_max)
                    number += 1
                    if operation is not None:
                        found.append(operation)
                    at += size
                    continue
                at += size
            else:
                raise _UnusualEncoding
            if at > len(data):
                raise _UnusualEncoding
            rest += data[begin:at]
    except _UnusualEncoding:
        return None
    return bytes(rest), found


def _operation(message: bytes, heads: dict[bytes, ParsedHead], other: Fallback, bytes_max: int) -> Any:
    head = None
    try:
        end = _field_end(message, _field_end(message, 0, PLACE), VERB)
        if end != len(message) and _field_end(message, end, ARGUMENT) != len(message):
            raise _UnusualEncoding  # a second place or verb would override the head
        head = message[:end]
        if head in heads:
            verb, place, takes = heads[head]
            return verb, place, _argument(message, end, takes, bytes_max)
    except _UnusualEncoding:
        pass
    return other(message, head)


def _argument(message: bytes, at: int, takes: int, bytes_max: int) -> Any:
    if takes == TAKES_NOTHING:
        if at != len(message):
            raise _UnusualEncoding
        return None
    if _field_end(message, at, ARGUMENT) != len(message):
        raise _UnusualEncoding
    _, at = _varint(message, at + 1, len(message))
    if at == len(message):
        raise _UnusualEncoding
    if takes != TAKES_VALUE:
        return _step(message, at, takes)
    tag = message[at]
    if tag not in (TEXT, PACKED) or _field_end(message, at, tag) != len(message):
        raise _UnusualEncoding
    _, at = _varint(message, at + 1, len(message))
    content = message[at:]
    if tag == TEXT:
        if not content or len(content) + TEXT_HEAD_MAX > bytes_max:
            raise _UnusualEncoding
        try:
            return encode(content.decode())
        except UnicodeDecodeError:
            raise _UnusualEncoding from None
    if not is_plain(content, bytes_max):
        raise _UnusualEncoding
    return content


def _step(message: bytes, at: int, takes: int) -> int:
    if message[at] != INTEGER:
        raise _UnusualEncoding
    zigzag, at = _varint(message, at + 1, len(message))
    step = zigzag >> 1 ^ -(zigzag & 1)
    if at != len(message) or step == 0 or (step < 0 and takes == TAKES_GROWTH):
        raise _UnusualEncoding
    return step


def _field_end(data: bytes, at: int, tag: int) -> int:
    """Return the end of the length-delimited field at `at`, which must have this tag."""
    if at >= len(data) or data[at] != tag:
        raise _UnusualEncoding
    size, at = _varint(data, at + 1, len(data))
    if at + size > len(data):
        raise _UnusualEncoding
    return at + size


def _varint(data: bytes, at: int, end: int) -> tuple[int, int]:
    """Return a varint of up to nine bytes (63 bits), which covers usual lengths and steps, and its end."""
    value = shift = 0
    while at < end and shift < 63:
        byte = data[at]
        at += 1
        value |= (byte & 0x7F) << shift
        if byte < 0x80:
            return value, at
        shift += 7
    raise _UnusualEncoding
