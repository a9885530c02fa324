"""Facts about msgspec types: the values that they accept, and the fields that they have."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

import msgspec
from crdtsync.hub.units import Seconds
from msgspec import inspect as types

NUMBERS = [-1, 0, 0.5, 1, 10, 100, 1000, 10_000, 100_000, 1_000_000_000]
TEXTS = ["", "text", "30", "250ms", "1.5 s", "5m", "2h", "7d"]
FORMER_CHOICES = ["iso", "seconds", "milliseconds"]  # of keys that now take other text too
SAMPLES = [*NUMBERS, *TEXTS, *FORMER_CHOICES, True, [], ["text"], [1], {}, {"key": "text"}, {"key": 1}]


def accepted(kind: Any) -> list[str]:
    """The samples and choices that a type accepts, as JSON.  A limit may thus be widened, but not narrowed."""
    found = []
    for value in [*SAMPLES, *_choices(types.type_info(kind))]:
        try:
            result = msgspec.convert(value, kind, strict=False, dec_hook=_duration)
        except msgspec.ValidationError:
            continue
        meaning = f" as {result:g} s" if isinstance(result, Seconds) and isinstance(value, str) else ""
        found.append(json.dumps(value).replace('"', "'") + meaning)
    return list(dict.fromkeys(found))


def _duration(kind: type, value: Any) -> Seconds:
    assert kind is Seconds
    return Seconds.parse(value)


def _choices(info: types.Type) -> list[Any]:
    match info:
        case types.LiteralType():
            return list(info.values)
        case types.Metadata():
            return _choices(info.type)
        case types.UnionType():
            return [choice for each in info.types for choice in _choices(each)]
        case types.CollectionType():
            return [[choice] for choice in _choices(info.item_type)]
    return []


def fields(path: str, kind: Any) -> Iterator[tuple[str, types.Field]]:
    """The fields of a type at every depth, with paths such as `body.writes[].key`."""
    return _fields(path, types.type_info(kind), ())


def _fields(path: str, info: types.Type, outer: tuple[type, ...]) -> Iterator[tuple[str, types.Field]]:
    match info:
        case types.Metadata():
            yield from _fields(path, info.type, outer)
        case types.UnionType():
            for each in info.types:
                yield from _fields(path, each, outer)
        case types.CollectionType():
            yield from _fields(f"{path}[]", info.item_type, outer)
        case types.DictType():
            yield from _fields(f"{path}.*", info.value_type, outer)
        case types.StructType() | types.TypedDictType() | types.DataclassType() if info.cls not in outer:
            for field in info.fields:
                yield f"{path}.{field.encode_name}", field
                yield from _fields(f"{path}.{field.encode_name}", field.type, (*outer, info.cls))


def field_facts(path: str, kind: Any) -> list[str]:
    """The path of each field of a type, and `path=choice` for its choices."""
    found = []
    for name, field in fields(path, kind):
        found += [name, *(f"{name}={choice}" for choice in _choices(field.type))]
    return found
