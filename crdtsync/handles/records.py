"""Converts records to the operations that `Map.update` and item assignment write."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from enum import Enum
from typing import Any

from crdtsync.datatypes import lwwregister
from crdtsync.datatypes.registry import RECORDS
from crdtsync.errors import CrdtsyncError, InvalidKey, InvalidValue
from crdtsync.handles.base import Backend, Operation
from crdtsync.handles.conversion import dump_exactly, is_object, shown
from crdtsync.kernels import FastRecords
from crdtsync.rows import values
from crdtsync.rows.keys import MAP, Place
from crdtsync.rows.structs import fields_of


def _register_payload(backend: Backend, value: Any) -> bytes | None:
    """Return the payload of a value that becomes a register, or None for a nested record or an invalid value."""
    try:
        return values.encode(value, backend.depth_max, backend.value_bytes_max) if fields_of(value) is None else None
    except CrdtsyncError:
        return None


FAST = FastRecords(RECORDS.assign, _register_payload)


def record_operations(backend: Backend, place: Place, record: Any, nested: bool = True) -> list[Operation]:
    """Return the operations that merge a record into a map. Raises InvalidKey, InvalidValue, ValueTooLarge.

    `nested` is as in `update_many`.
    """
    if type(record) is not dict and is_object(record):
        return _converting(record, place, (), lambda form: _record_operations(backend, place, form, nested))
    return _record_operations(backend, place, record, nested)


def _converting(record: Any, place: Place, path: tuple[Any, ...], write: Callable[[Any], list[Any]]) -> list[Operation]:
    """Write an object as it is, or, if the store has no type for one of its values, in its converted form.

    The converted form of a storable value is the same, but takes several times as long to make and check.
    """
    try:
        return write(record)
    except (InvalidKey, InvalidValue, TypeError):
        pass
    return write(dump_exactly(record, f"{place.name!r}{shown((*place.fields, *path))}"))


def not_a_record(place: Place, record: Any) -> InvalidValue:
    """Return the error for a value that has no fields."""
    return InvalidValue(
        f"The record for {place.name!r} is of type {type(record).__name__}.",
        hint="Give a mapping, a dataclass, a msgspec Struct or a pydantic model.",
    )


def _record_operations(backend: Backend, place: Place, record: Any, nested: bool) -> list[Operation]:
    fields = fields_of(record)
    if fields is None:
        raise not_a_record(place, record)
    if not nested:
        return [assignment(backend, place, name, value) for name, value in fields.items()]
    operations = FAST.operations(backend, place, fields)
    if operations is not None:
        return operations
    return [each for name, value in fields.items() for each in field_operations(backend, place, name, value, False)]


def field_operations(backend: Backend, place: Place, name: Any, value: Any, replace: bool) -> Iterator[Operation]:
    """Yield the operations that write one field. With `replace`, nested maps lose the fields that `value` lacks."""
    if is_object(value):
        yield from _converting(value, place, (name,), lambda form: list(_field(backend, place, name, form, replace)))
    else:
        yield from _field(backend, place, name, value, replace)


def _field(backend: Backend, place: Place, name: Any, value: Any, replace: bool) -> Iterator[Operation]:
    fields = fields_of(value)
    if fields is None or (replace and not fields):
        yield assignment(backend, place, name, value if fields is None else {})
        return
    inner = place_inside(backend, place, name, MAP)
    if not fields:
        yield RECORDS.ensure, inner, None
    for field, item in fields.items():
        yield from field_operations(backend, inner, field, item, replace)
    if replace:
        yield RECORDS.retain, inner, _names(fields)


def assignment(backend: Backend, place: Place, name: Any, value: Any) -> Operation:
    """Return the operation that stores a value in a field as one register."""
    if (operation := FAST.assignment(backend, place, name, value)) is not None:
        return operation
    register = place_inside(backend, place, name, lwwregister.CODE)
    payload = values.encode(value, backend.depth_max, backend.value_bytes_max, path=register.fields)
    return RECORDS.assign, register, payload


def place_inside(backend: Backend, place: Place, name: Any, code: bytes) -> Place:
    """Return the place of an object in a field. Raises InvalidKey, which gives the field's path."""
    try:
        return place.inside(_plain(name), code, backend.depth_max, backend.key_bytes_max)
    except InvalidKey as error:
        path = "".join(f"[{field!r:.40}]" for field in (*place.fields, name))
        raise InvalidKey(f"{place.name!r}{path}: {error.message}", hint=error.hint) from None


def _plain(name: Any) -> Any:
    """Convert a field name that is an Enum or a str subclass to a plain str."""
    if isinstance(name, Enum):
        name = name.value
    return str.__str__(name) if isinstance(name, str) else name


def _names(fields: Mapping[Any, Any]) -> list[bytes]:
    return [values.pack_text(_plain(name)) for name in fields]
