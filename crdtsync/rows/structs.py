"""Dataclasses, msgspec Structs and pydantic models as mappings of their fields.

pydantic is optional: a model is recognised by its methods, without importing the library.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping
from functools import lru_cache
from typing import Any

import msgspec


def fields_of(record: Any) -> Mapping[Any, Any] | None:
    """Return the fields of a mapping, dataclass, Struct or pydantic model, or None for any other value."""
    kind: Any = type(record)
    if (names := _field_names(kind)) is not None:
        return {name: getattr(record, name) for name in names}
    if kind is dict or isinstance(record, Mapping):
        return record  # type: ignore[no-any-return]
    if isinstance(record, msgspec.Struct):
        config = record.__struct_config__
        tag = {} if config.tag_field is None else {config.tag_field: config.tag}
        pairs = zip(record.__struct_encode_fields__, msgspec.structs.astuple(record), strict=True)
        return tag | {name: value for name, value in pairs if value is not msgspec.UNSET}
    if hasattr(kind, "model_validate"):
        dumped = record.model_dump(round_trip=True)
        return dumped if isinstance(dumped, Mapping) else None
    return None


@lru_cache(256)
def _field_names(kind: Any) -> list[str] | None:
    """Return the fields of a dataclass, or None for a mapping or any other class."""
    if issubclass(kind, Mapping) or not dataclasses.is_dataclass(kind):
        return None
    return [field.name for field in dataclasses.fields(kind)]
