"""Dataclasses, msgspec Structs and pydantic models as mappings of their fields, and back.

pydantic is optional: a model is recognised by its methods, without importing the library.
"""

from __future__ import annotations

import dataclasses
import inspect
from collections.abc import Mapping
from typing import Any, TypeVar

import msgspec

from crdtsync.errors import InvalidValue

T = TypeVar("T")


def fields_of(record: Any) -> Mapping[Any, Any] | None:
    """Return the fields of a mapping, dataclass, Struct or pydantic model, or None for any other value."""
    if isinstance(record, Mapping):
        return record
    kind = type(record)
    if isinstance(record, msgspec.Struct):
        config = record.__struct_config__
        tag = {} if config.tag_field is None else {config.tag_field: config.tag}
        pairs = zip(record.__struct_encode_fields__, msgspec.structs.astuple(record), strict=True)
        return tag | {name: value for name, value in pairs if value is not msgspec.UNSET}
    if dataclasses.is_dataclass(kind):
        return {field.name: getattr(record, field.name) for field in dataclasses.fields(kind)}
    if hasattr(kind, "model_validate"):
        dumped = record.model_dump(round_trip=True)
        return dumped if isinstance(dumped, Mapping) else None
    return None


def convert(fields: dict[str, Any], kind: type[T], where: str) -> T:
    """Build an instance of `kind` from stored fields. Raises InvalidValue, which names the record as `where`."""
    try:
        validate = getattr(kind, "model_validate", None)
        if validate is None:
            return msgspec.convert(fields, kind)
        by_name = {"by_name": True} if "by_name" in inspect.signature(validate).parameters else {}  # pydantic 2.11
        model: T = validate(fields, strict=False, **by_name)
    except (msgspec.ValidationError, ValueError) as error:
        raise InvalidValue(
            f"{where} is not a valid {getattr(kind, '__name__', kind)}: {error}.",
            hint="Give missing fields a default in the class, or read the plain value.",
        ) from error
    return model
