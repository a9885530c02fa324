"""Decodes responses into the same Python values that an embedded node returns."""

from __future__ import annotations

from collections.abc import Callable
from datetime import datetime
from decimal import Decimal
from typing import Any, TypeVar
from uuid import UUID

from google.protobuf.message import DecodeError, Message

from crdtsync.datatypes.gset import exact_set, set_or_list
from crdtsync.errors import BadFrame, CrdtsyncError, ValueTooLarge
from crdtsync.handles import Change, Item
from crdtsync.rows import values
from crdtsync.transport.pb import data_pb2 as pb

M = TypeVar("M", bound=Message)


def read(kind: type[M], answer: bytes) -> M:
    """Parse a response. Raises BadFrame."""
    message = kind()
    try:
        message.ParseFromString(answer)
    except DecodeError:
        raise BadFrame(f"The node's response of {len(answer):,} bytes is not a valid {kind.__name__}.") from None
    return message


def value_of(message: pb.Value) -> Any:
    """Decode the value of one object. Raises BadFrame, or InvalidValue for a set that Python cannot represent."""
    return _decode(message, _READ_EXACT)


def plain(message: pb.Value) -> Any:
    """Decode a nested or listed value; a set that Python cannot represent becomes a list. Raises BadFrame."""
    return _decode(message, _READ)


def _decode(message: pb.Value, kinds: dict[str | None, Callable[[pb.Value], Any]]) -> Any:
    kind = message.WhichOneof("kind")
    try:
        return kinds[kind](message)
    except CrdtsyncError:
        raise
    except (KeyError, ValueError, TypeError, ArithmeticError, RecursionError) as error:
        raise BadFrame(f"The node returned an invalid value of kind {kind}: {error}.") from error


def item_of(message: pb.Item) -> Item:
    """Decode one item of a scan. Raises ValueTooLarge if the node omitted its value."""
    if message.omitted:
        raise ValueTooLarge(
            f"The {message.type} under {message.key!r} is too large for one response.",
            hint="Iterate over it, or raise message_bytes_max on the client and the node.",
        )
    return Item(message.key, message.type, plain(message.value))


def change_of(message: pb.Change, token: str) -> Change:
    """Decode one change. A value that is too large for a response is omitted, as with values=False."""
    where = message.place
    value = plain(message.value) if message.HasField("value") else None
    change = Change(message.bucket, where.key, where.type, tuple(where.path), value, message.deleted, token)
    change.node, change.time_ms, change.time_exact = message.node or None, message.time_ms or None, message.time_exact
    change.omitted = message.omitted
    return change


def _all(message: pb.Values) -> list[Any]:
    return list(map(plain, message.values))


def _fields(message: pb.Value) -> dict[str, Any]:
    fields = message.dict.fields  # protobuf maps are unordered; sort by UTF-8 bytes like an embedded node
    return {name: plain(fields[name]) for name in sorted(fields)}


_READ: dict[str | None, Callable[[pb.Value], Any]] = {
    "none": lambda message: None,
    "boolean": lambda message: message.boolean,
    "integer": lambda message: message.integer,
    "big_integer": lambda message: int(message.big_integer),
    "real": lambda message: message.real,
    "text": lambda message: message.text,
    "binary": lambda message: message.binary,
    "list": lambda message: _all(message.list),
    "tuple": lambda message: tuple(_all(message.tuple)),
    "set": lambda message: set_or_list(_all(message.set)),
    "dict": _fields,
    "timestamp": lambda message: datetime.fromisoformat(message.timestamp),
    "decimal": lambda message: Decimal(message.decimal),
    "uuid": lambda message: UUID(bytes=message.uuid),
    "packed": lambda message: values.load(message.packed),
}
_READ_EXACT = _READ | {"set": lambda message: exact_set(_all(message.set))}
