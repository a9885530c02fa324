"""The encoding of the hub's own rows: MessagePack, with extension types for the values that it lacks."""

from __future__ import annotations

import threading
from collections.abc import Callable
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Any, TypeVar
from uuid import UUID

import msgpack
import msgspec

T = TypeVar("T")

MICROSECOND = timedelta(microseconds=1)

# The position is the extension's code, so only append.  Every payload is ASCII text.
EXTENSIONS: list[tuple[type, Callable[[Any], str], Callable[[str], Any]]] = [
    (Decimal, str, Decimal),
    (datetime, datetime.isoformat, datetime.fromisoformat),
    (date, date.isoformat, date.fromisoformat),
    (time, time.isoformat, time.fromisoformat),
    (timedelta, lambda value: str(value // MICROSECOND), lambda text: int(text) * MICROSECOND),
    (UUID, str, UUID),
    (int, str, int),  # beyond 64 bits
]
_CODES = {kind: code for code, (kind, _, _) in enumerate(EXTENSIONS)}
_local = threading.local()


def _extend(value: Any) -> Any:
    code = _CODES.get(type(value))
    if code is None:
        if isinstance(value, msgspec.Struct):
            return msgspec.structs.astuple(value)
        code = next((code for kind, code in _CODES.items() if isinstance(value, kind)), None)
        if code is None:
            raise TypeError(f"The hub cannot store a value of type {type(value).__name__}")
    return tuple.__new__(msgpack.ExtType, (code, EXTENSIONS[code][1](value).encode()))  # its constructor is slow


def _restore(code: int, payload: bytes | memoryview) -> Any:
    return EXTENSIONS[code][2](str(payload, "ascii"))


def pack(value: Any) -> bytes:
    """Tuples and structs come back as lists.  Raises TypeError or ValueError for what cannot be stored."""
    try:
        packer = _local.packer
    except AttributeError:
        packer = _local.packer = msgpack.Packer(default=_extend)
    packed: bytes = packer.pack(value)
    return packed


def unpack(packed: bytes) -> Any:
    return msgpack.unpackb(packed, ext_hook=_restore, strict_map_key=False)


def decoder(kind: type[T]) -> Callable[[bytes], T]:
    """Return a function that unpacks rows of a type, such as a struct with `array_like=True`."""
    return msgspec.msgpack.Decoder(kind, ext_hook=_restore).decode
