"""Decodes responses into the same Python values that an embedded node returns."""

from __future__ import annotations

from collections.abc import Callable
from datetime import datetime
from decimal import Decimal
from functools import partial
from typing import Any, NoReturn, TypeVar
from uuid import UUID

from google.protobuf.message import DecodeError, Message

from crdtsync.datatypes.gset import exact_set, set_or_list
from crdtsync.errors import BadFrame, CrdtsyncError, ValueTooLarge
from crdtsync.handles import Change, Item
from crdtsync.kernels import ValueReader
from crdtsync.rows import values
from crdtsync.rows.keys import Place
from crdtsync.transport.pb import data_pb2 as pb

M = TypeVar("M", bound=Message)
_INVALID = (ValueError, TypeError, ArithmeticError, RecursionError)


def read(kind: type[M], answer: bytes) -> M:
    """Parse a response. Raises BadFrame."""
    message = kind()
    try:
        message.ParseFromString(answer)
    except DecodeError:
        raise BadFrame(f"The node's response of {len(answer):,} bytes is not a valid {kind.__name__}.") from None
    return message


def plain(message: pb.Value) -> Any:
    """Decode a nested or listed value; a set that Python cannot represent becomes a list. Raises BadFrame."""
    try:
        return _READER.value(message.SerializeToString())
    except _INVALID as error:
        raise _refusal(error) from None


def outcome_in(answer: bytes) -> Any:
    """Decode the result of a batch's last operation, given the ApplyResponse. Raises BadFrame."""
    try:
        return _READER.outcome(answer)
    except _INVALID as error:
        raise _refusal(error) from None


def results_in(answer: bytes, places: list[Place], exact: bool) -> list[Any]:
    """Decode a ReadResponse with the values of these places. One without a type gives {type name: value}.

    Raises BadFrame, and with `exact` InvalidValue for a place whose set Python cannot represent.
    """
    try:
        return _READER.results(answer, places, exact_set if exact else set_or_list)
    except _INVALID as error:
        raise _refusal(error) from None


def only_result_in(tag: int, answer: bytes, place: Place) -> Any:
    """Decode a ReadResponse with one Result, which has the field with this tag. Raises BadFrame."""
    try:
        return _READER.answer(answer, tag)
    except _INVALID as error:
        raise _refusal(error) from None


def items_in(answer: bytes) -> list[Item]:
    """Decode the items of a ScanResponse. Raises BadFrame, and ValueTooLarge if the node omitted a value."""
    try:
        return _READER.items(answer, partial(tuple.__new__, Item), _omitted)
    except _INVALID as error:
        raise _refusal(error) from None


def _refusal(error: Exception) -> CrdtsyncError:
    return error if isinstance(error, CrdtsyncError) else BadFrame(f"The node's response is invalid: {error}.")


def _omitted(key: str, type: str) -> NoReturn:
    raise ValueTooLarge(
        f"The {type} under {key!r} is too large for one response.",
        hint="Iterate over it, or raise message_bytes_max on the client and the node.",
    )


def change_of(message: pb.Change, token: str) -> Change:
    """Decode one change. A value that is too large for a response is omitted, as with values=False."""
    where = message.place
    value = plain(message.value) if message.HasField("value") else None
    change = Change(message.bucket, where.key, where.type, tuple(where.path), value, message.deleted, token)
    change.node, change.time_ms, change.time_exact = message.node or None, message.time_ms or None, message.time_exact
    change.omitted = message.omitted
    return change


def _scalar(encoded: bytes) -> Any:
    message = read(pb.Value, encoded)
    if (kind := message.WhichOneof("kind")) not in _SCALARS:
        raise ValueError(f"it has a value of kind {kind}")
    return _SCALARS[kind](getattr(message, kind))


_SCALARS: dict[str, Callable[[Any], Any]] = {
    "big_integer": int,
    "real": float,
    "text": str,
    "binary": bytes,
    "timestamp": datetime.fromisoformat,
    "decimal": Decimal,
    "uuid": lambda data: UUID(bytes=data),
}
_READER = ValueReader(values.load, set_or_list, _scalar)
