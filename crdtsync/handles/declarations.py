"""Reads what a class declares about its fields: their stored names, their aliases, and their CRDTs.

A field names its CRDT with a handle class, as in `views: Annotated[int, PNCounter] = 0`.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import lru_cache
from types import UnionType
from typing import Annotated, Any, Union, get_args, get_origin, get_type_hints

import msgspec

from crdtsync.kernels import HandleState


@lru_cache(256)
def field_hints(kind: Any) -> dict[str, tuple[str, Any]]:
    """Return {stored name: (attribute, declared type)} for a dataclass, a msgspec Struct or a pydantic model."""
    if hasattr(kind, "model_fields"):
        return {
            stored: (name, field.rebuild_annotation())
            for name, field in kind.model_fields.items()
            for stored in (field.serialization_alias or name, name)
        }
    try:
        if issubclass(kind, msgspec.Struct):
            return {field.encode_name: (field.name, field.type) for field in msgspec.structs.fields(kind)}
        return {name: (name, hint) for name, hint in get_type_hints(kind, include_extras=True).items()}
    except NameError:  # an annotation cannot be resolved, which reading the class reports
        return {}


@lru_cache(256)
def declared_codes(kind: Any) -> dict[str, bytes]:
    """Return {stored name: type byte} for the fields that a class declares as CRDTs."""
    return {name: code for name, (_, hint) in field_hints(kind).items() if (code := declared_code(hint))}


@lru_cache(256)
def aliases(kind: Any) -> dict[str, list[str]]:
    """Return the names that a pydantic model prefers to each field's own when it reads. Other classes have none."""
    given = {name: field.validation_alias for name, field in getattr(kind, "model_fields", {}).items()}
    return {
        name: [choice for choice in getattr(alias, "choices", [alias]) if isinstance(choice, str)]
        for name, alias in given.items()
    }


def declared_code(hint: Any) -> bytes:
    """Return the type byte of the CRDT that a declared type names, or b"" if it names none."""
    if hint is None or type(hint) is type:
        return b""
    for part in _unwrapped(hint):
        for note in getattr(part, "__metadata__", ()):
            if isinstance(note, type) and issubclass(note, HandleState):
                return bytes(getattr(note, "CODE", b""))
    return b""


def entry_hint(hint: Any) -> Any:
    """Return the declared type of a mapping's values, or None if there is none."""
    if hint is None:
        return None
    mappings = (part for part in _unwrapped(hint) if get_origin(part) not in (Annotated, Union, UnionType))
    return next((get_args(part)[1] for part in mappings if len(get_args(part)) == 2), None)


def _unwrapped(hint: Any) -> Iterator[Any]:
    """Yield a declared type, and those that it annotates or unites."""
    yield hint
    origin = get_origin(hint)
    if origin in (Annotated, Union, UnionType):
        for part in get_args(hint)[: 1 if origin is Annotated else None]:
            yield from _unwrapped(part)
