"""The encoding of the hub's own rows: MessagePack, with extension types for the values that it lacks.

Digests of packed values are stored, so the bytes of a value never change.  `pack` and `ext_hook` are compiled if the
hub's extension is built, and are otherwise the `reference_` functions.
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

from crdtsync.hub.kit import compiled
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


def reference_ext_hook(code: int, payload: bytes | memoryview) -> Any:
    """The value of an extension type."""
    if not 0 <= code < len(EXTENSIONS):
        raise ValueError(f"The row has a value of the unknown extension type {code}")
    return EXTENSIONS[code][2](str(payload, "ascii"))


def reference_pack(value: Any) -> bytes:
    """Tuples and structs come back as lists.  Raises TypeError or ValueError for what cannot be stored."""
    try:
        packer = _local.packer
    except AttributeError:
        packer = _local.packer = msgpack.Packer(default=_extend)
    packed: bytes = packer.pack(value)
    return packed


pack: Callable[[Any], bytes] = reference_pack
ext_hook: Callable[[int, bytes | memoryview], Any] = reference_ext_hook
if compiled.AVAILABLE:
    COMPILED = compiled.native.Codec(EXTENSIONS, reference_pack)
    pack, ext_hook = COMPILED.pack, COMPILED.ext_hook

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
