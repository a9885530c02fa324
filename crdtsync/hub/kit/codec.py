"""The encoding of the hub's own rows: MessagePack, with extension types for the values that it lacks.

Digests of packed values are stored, so the bytes of a value never change.
"""

from __future__ import annotations

import json
import threading
from collections.abc import Callable, Sequence
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from json.encoder import encode_basestring_ascii
from typing import Any, TypeVar
from uuid import UUID

import msgpack
import msgspec

from crdtsync.hub._native import Codec
from crdtsync.hub.kit.json_null import JSON_NULL, JsonNull, JsonText

T = TypeVar("T")

MICROSECOND = timedelta(microseconds=1)
_json = json.JSONDecoder()


def _format_json_text(value: JsonText) -> str:
    """`json.dumps([value.text, value.is_json])`, in a third of its time."""
    return f"[{encode_basestring_ascii(value.text)}, {'true' if value.is_json else 'false'}]"


def _parse_json_text(text: str) -> JsonText:
    return JsonText(_json.raw_decode(text, 1)[0], text.endswith("true]"))


# The position is the extension's code, so only append.  Every payload is ASCII text.
EXTENSIONS: list[tuple[type, Callable[[Any], str], Callable[[str], Any]]] = [
    (Decimal, str, Decimal),
    (datetime, datetime.isoformat, datetime.fromisoformat),
    (date, date.isoformat, date.fromisoformat),
    (time, time.isoformat, time.fromisoformat),
    (timedelta, lambda value: str(value // MICROSECOND), lambda text: int(text) * MICROSECOND),
    (UUID, str, UUID),
    (int, str, int),  # beyond 64 bits
    (JsonNull, repr, lambda _: JSON_NULL),
    (JsonText, _format_json_text, _parse_json_text),
]
_CODES = {kind: code for code, (kind, _, _) in enumerate(EXTENSIONS)}
_local = threading.local()


def _extend(value: Any) -> Any:
    code = _CODES.get(type(value))
    if code is None:
        if isinstance(value, msgspec.Struct):
            fields = msgspec.structs.astuple(value)
            return fields[:-1] if fields and fields[-1] is msgspec.UNSET else fields
        code = next((code for kind, code in _CODES.items() if isinstance(value, kind)), None)
        if code is None:
            raise TypeError(f"The hub cannot store a value of type {type(value).__name__}")
    return tuple.__new__(msgpack.ExtType, (code, EXTENSIONS[code][1](value).encode()))  # its constructor is slow


def _pack_rare(value: Any) -> bytes:
    """Pack a value of a type that the compiled codec does not know, such as a subclass or a huge integer."""
    try:
        packer = _local.packer
    except AttributeError:
        packer = _local.packer = msgpack.Packer(default=_extend)
    packed: bytes = packer.pack(value)
    return packed


COMPILED = Codec(EXTENSIONS, _pack_rare)
pack = COMPILED.pack  # tuples and structs come back as lists.  Raises TypeError or ValueError for what cannot be stored
ext_hook = COMPILED.ext_hook
_decode = msgspec.msgpack.Decoder(ext_hook=ext_hook).decode


def unpack(packed: bytes) -> Any:
    """Raises ValueError for bytes that are not MessagePack."""
    try:
        return _decode(packed)
    except RecursionError:  # msgspec is quicker, but it cannot follow the deepest nesting that `pack` allows
        return msgpack.unpackb(packed, ext_hook=ext_hook, strict_map_key=False)


def pack_list(packed_items: Sequence[bytes]) -> bytes:
    """A list of items that are packed already."""
    head: bytes = msgpack.Packer().pack_array_header(len(packed_items))
    return b"".join([head, *packed_items])


def decoder(kind: type[T]) -> Callable[[bytes], T]:
    """Return a function that unpacks rows of a type, such as a struct with `array_like=True`."""
    return msgspec.msgpack.Decoder(kind, ext_hook=ext_hook).decode
