"""Converts typed objects to storable values and back.

`dump` keeps every value that the store has a type for, and turns dict keys, paths, addresses and secrets into text.
`load` leaves the way back to msgspec or pydantic, which follow the declared types. pydantic is optional, and is
imported only for a type that msgspec cannot convert.
"""

from __future__ import annotations

import dataclasses
import inspect
import sys
from collections import deque
from collections.abc import Iterator, Mapping
from contextlib import suppress
from enum import Enum
from functools import lru_cache
from typing import Any

import msgspec

from crdtsync.errors import InvalidValue
from crdtsync.handles.declarations import declared_code, declared_codes, entry_hint, field_hints
from crdtsync.kernels import fields_not_scalar, fields_unlike
from crdtsync.rows import values
from crdtsync.rows.structs import fields_of
from crdtsync.rows.values import Path

DEPTH_MAX = 128  # ends the walk through an object that contains itself; the store's own limit is lower
UNLIMITED = 2**62  # bytes; the store's own limit applies when the value is written
SCALARS = frozenset((type(None), bool, int, str, bytes))  # must match `is_scalar` in native/records.pxi
SEQUENCES = (list, tuple, deque)
SETS = (set, frozenset)
# The classes that `str` turns into the argument of their constructor. They are named to save importing them.
TEXT_CLASSES = (
    ("pathlib", "PurePath"), ("zoneinfo", "ZoneInfo"), ("fractions", "Fraction"), ("builtins", "complex"),
    ("ipaddress", "IPv4Address"), ("ipaddress", "IPv6Address"), ("ipaddress", "IPv4Network"),
    ("ipaddress", "IPv6Network"),
)  # fmt: skip


class Fields(dict[str, Any]):
    """The storable form of an object or a dict, which remembers where it came from."""

    source: Any = None  # the object or dict
    declared: Mapping[str, bytes] = {}  # the type bytes of the fields that the class declares as CRDTs


def is_object(value: Any) -> bool:
    """Return whether a value is an instance of a dataclass, a msgspec Struct or a pydantic model."""
    kind: Any = type(value)
    return _is_object_class(kind)


@lru_cache(256)
def _is_object_class(kind: Any) -> bool:
    return issubclass(kind, msgspec.Struct) or dataclasses.is_dataclass(kind) or hasattr(kind, "model_validate")


def class_of(record: Any) -> Any:
    """Return an object's class, with its type arguments if it was created with some."""
    return getattr(record, "__orig_class__", type(record))


def shown(path: Path) -> str:
    """Format a path as "['lines'][2]"."""
    return "".join([f"[{step!r:.64}]" for step in path])


# ---- from objects


def dump(record: Any, where: str, hint: Any = None) -> Any:
    """Return the storable form of an object whose declared type is `hint`.

    Raises InvalidValue, which names the record as `where`, and the field.
    """
    try:
        return _dump(record, record, hint, ())
    except InvalidValue as error:
        raise InvalidValue(f"{where}: {error.message}", hint=error.hint) from None


def _dump(value: Any, source: Any, hint: Any, path: Path) -> Any:
    """Convert `value`, which is `source` itself or what pydantic has serialized it to."""
    if type(value) in SCALARS:
        return value
    if len(path) > DEPTH_MAX:
        raise InvalidValue(f"The value at {shown(path[:4])} nests too deep, or contains itself.", hint="Flatten it.")
    if type(value) is dict:
        return _dump_fields(value, source, hint, path)
    if isinstance(value, Enum):
        return _dump(value.value, None, None, path)
    if is_object(value):
        return _dump(_serialized(value, path), value, hint, path)
    if isinstance(value, Mapping):
        return _dump_fields(value, source, hint, path)
    if isinstance(value, SEQUENCES):
        sources = source if isinstance(source, SEQUENCES) and len(source) == len(value) else value
        items = [_dump(*pair, None, (*path, at)) for at, pair in enumerate(zip(value, sources, strict=True))]
        return tuple(items) if isinstance(value, tuple) else items
    if isinstance(value, SETS):
        return _dump_set(value, path)
    if hasattr(value, "get_secret_value"):
        return _dump(value.get_secret_value(), None, None, path)
    if _is_text(value.__class__):
        return str(value)
    return values.load(values.encode(value, DEPTH_MAX, UNLIMITED, path))


def _serialized(record: Any, path: Path) -> Any:
    """Return an object's fields as `update` stores them. A pydantic RootModel may give any value."""
    if not hasattr(record, "model_dump"):
        return fields_of(record)
    try:
        return record.model_dump(round_trip=True, warnings=False)  # `load` reports a value of the wrong type
    except (TypeError, ValueError):
        names = type(record).model_fields
        return {key: value for name in names for key, value in _serialized_field(record, name, path).items()}


def _serialized_field(model: Any, name: str, path: Path) -> Any:
    """Serialize one field of a model. pydantic can serialize a set of models only in its JSON mode."""
    with suppress(TypeError, ValueError):
        return model.model_dump(include={name}, round_trip=True, warnings=False)
    try:
        return model.model_dump(mode="json", include={name}, round_trip=True, warnings=False)
    except (TypeError, ValueError) as error:
        raise InvalidValue(f"The value at {shown((*path, name))} cannot be serialized: {error}.", hint="") from error


def _dump_fields(value: Mapping[Any, Any], source: Any, hint: Any, path: Path) -> Fields:
    keys = {} if has_text_keys(value) else _keys_by_text(value, path)
    fields = Fields(zip(keys, value.values(), strict=True) if keys else value)
    fields.source, hints, entry = source, {}, None
    if is_object(source):
        hints = field_hints(source.__class__)
        if codes := declared_codes(source.__class__):
            fields.declared = {name: code for name, code in codes.items() if name in fields}
    elif code := declared_code(entry := entry_hint(hint)):
        fields.declared = dict.fromkeys(fields, code)
    if names := fields_not_scalar(fields):
        parts = _parts(source) or {}
        for name in names:
            attribute, inner = hints.get(name) or (keys.get(name, name), entry)
            fields[name] = _dump(fields[name], parts.get(attribute, fields[name]), inner, (*path, name))
    return fields


def has_text_keys(mapping: Mapping[Any, Any]) -> bool:
    """Return whether every key is a plain str."""
    return {str}.issuperset(map(type, mapping))


def _keys_by_text(mapping: Mapping[Any, Any], path: Path) -> dict[str, Any]:
    keys = {}
    for key in mapping:
        name = key if type(key) is str else _key_text(key, path)
        if name in keys:
            raise InvalidValue(f"Two keys of the dict at {shown(path)} are both stored as {name!r:.64}.", hint="")
        keys[name] = key
    return keys


def _key_text(key: Any, path: Path) -> str:
    """Return a dict key as msgspec writes it in JSON, where both libraries expect to parse it."""
    plain = _dump(key, None, None, path)
    if isinstance(plain, dict | tuple | frozenset) or plain is None:
        raise InvalidValue(
            f"The dict at {shown(path)} has a key of type {type(key).__name__}, which has no form as text.",
            hint="Use keys such as str, int, UUID, date or an Enum, or store a list of pairs.",
        )
    builtin = msgspec.to_builtins(plain)
    return builtin if type(builtin) is str else msgspec.json.encode(builtin).decode()


def _dump_set(value: set[Any] | frozenset[Any], path: Path) -> Any:
    elements = [_dump(element, element, None, path) for element in value]
    try:
        return frozenset(elements) if isinstance(value, frozenset) else set(elements)
    except TypeError:  # frozen objects have become dicts
        return sorted(elements, key=lambda element: values.encode(element, DEPTH_MAX, UNLIMITED, path))


@lru_cache(256)
def _is_text(kind: Any) -> bool:
    loaded = (getattr(sys.modules[module], name) for module, name in TEXT_CLASSES if module in sys.modules)
    return issubclass(kind, tuple(loaded)) or (kind.__module__.startswith("pydantic") and _is_pydantic_text(kind))


def _is_pydantic_text(kind: type) -> bool:
    return hasattr(kind, "unicode_string") or kind.__name__ == "NameEmail"


# ---- to objects


def load(fields: dict[str, Any], kind: Any, where: str, hint: str | None = None) -> Any:
    """Build an instance of `kind`, which may share containers with `fields`.

    Raises InvalidValue, which names the record as `where`, and the field.
    """
    try:
        return _load(fields, kind)
    except (msgspec.ValidationError, ValueError, TypeError, NameError) as error:
        raise InvalidValue(
            f"{where} is not a valid {getattr(kind, '__name__', kind)}: {_reason(error)}.",
            hint=hint or "Give missing fields a default in the class, or read the plain value.",
        ) from error


def _load(value: Any, kind: Any) -> Any:
    if hasattr(kind, "model_validate") or hasattr(kind, "__pydantic_validator__"):
        return _load_with_pydantic(value, kind)
    try:
        return msgspec.convert(value, kind, str_keys=True, dec_hook=_load_custom)
    except TypeError as error:  # msgspec does not support the class, for example its union of two dataclasses
        try:
            return _load_with_pydantic(value, kind)
        except TypeError:
            raise error from None


def _load_custom(kind: Any, value: Any) -> Any:
    """Convert a value to a type that msgspec does not know."""
    if isinstance(kind, type) and isinstance(value, kind):
        return value
    if hasattr(kind, "__get_pydantic_core_schema__"):
        return _load_with_pydantic(value, kind)
    if isinstance(kind, type) and ((type(value) is str and _is_text(kind)) or issubclass(kind, type(value))):
        try:
            return kind(value)
        except (LookupError, ArithmeticError) as error:  # an unknown time zone, or a division by zero
            raise ValueError(str(error)) from error
    return _load_with_pydantic(value, kind)


def _load_with_pydantic(value: Any, kind: Any) -> Any:
    validate, options = _validator(kind)
    try:
        return validate(value, strict=False, **options)
    except ValueError as error:
        raise ValueError(_reason(error)) from error


@lru_cache(256)
def _validator(kind: Any) -> tuple[Any, dict[str, bool]]:
    """Return pydantic's validating function for a type, and its options. Raises TypeError if there is none."""
    validate = getattr(kind, "model_validate", None)
    if validate is None:
        try:
            from pydantic import PydanticUserError, TypeAdapter
        except ImportError:
            raise TypeError(f"converting to {kind} needs pydantic, which is not installed") from None
        try:
            validate = TypeAdapter(kind).validate_python
        except PydanticUserError:
            raise TypeError(f"neither msgspec nor pydantic can convert to {kind}") from None
    return validate, {"by_name": True} if "by_name" in inspect.signature(validate).parameters else {}  # pydantic 2.11


def _reason(error: Exception) -> str:
    """Describe an error without the values that pydantic would quote. It is logged, and they may be secrets."""
    if not hasattr(error, "errors"):
        return str(error).rstrip(".")
    return "; ".join(f"{each['msg']} at {shown(each['loc'])}".removesuffix(" at ") for each in error.errors())


# ---- there and back


def copied(value: Any) -> Any:
    """Return a copy of a storable value that shares no mutable container with it."""
    if isinstance(value, dict):
        copy = dict(value)
        for name in fields_not_scalar(copy):
            copy[name] = copied(copy[name])
        return copy
    if isinstance(value, (list, tuple)):
        return type(value)(map(copied, value))
    return set(value) if type(value) is set else value


def read_back(fields: dict[str, Any], kind: Any, where: str) -> Any:
    """Return what `to(kind)` would give once `fields` are stored. Raises InvalidValue."""
    return load(copied(fields), kind, f"The new value of {where}", "Give the field a value of its declared type.")


def dump_exactly(record: Any, where: str) -> Any:
    """Return the storable form of an object. Raises InvalidValue unless it reads back as an equal object."""
    fields = dump(record, where)
    for difference in differences(record, read_back(fields, class_of(record), where)):
        raise difference.error(where)
    return fields


@dataclasses.dataclass
class Difference:
    """A place at which an object differs from what is read back."""

    path: Path
    written: Any
    read: Any

    def error(self, where: str) -> InvalidValue:
        """Return the error that refuses the object."""
        written, read = type(self.written).__name__, type(self.read).__name__
        outcome = "with other content" if written == read else f"as {read}"
        return InvalidValue(
            f"{where}: The {written} at {shown(self.path) or 'the top'} would read back {outcome}.",
            hint="Declare the field's exact type, and give it a value that the class's validators leave as it is.",
        )


def differences(written: Any, read: Any, path: Path = ()) -> Iterator[Difference]:
    """Yield the innermost places at which two objects differ. Fields that are derived or not stored do not count."""
    one, other = _parts(written), _parts(read)
    if one is None or other is None:
        # Equal dumps cover classes without `==`, and a time in the repeated hour, which equals none of another zone.
        if written != read and (type(written) is not type(read) or dump(written, "") != dump(read, "")):
            yield Difference(path, written, read)
    elif one.keys() != other.keys() or (type(written) is not type(read) and _sort_of(written) is not _sort_of(read)):
        yield Difference(path, written, read)
    else:
        for step in fields_unlike(other, one):
            yield from differences(one[step], other[step], (*path, step))


def _sort_of(container: Any) -> type:
    if is_object(container):
        origin: type = getattr(container, "__pydantic_generic_metadata__", {}).get("origin") or type(container)
        return origin
    return next(base for base in (Mapping, *SEQUENCES) if isinstance(container, base))


def _parts(value: Any) -> Mapping[Any, Any] | None:
    """Return the attributes of an object, the entries of a mapping, or the items of a sequence by their index."""
    kind: Any = type(value)
    if kind in SCALARS:
        return None
    if (arguments := _init_fields(kind)) is not None:
        return {name: getattr(value, name) for name in arguments}
    if isinstance(value, Mapping):
        return value
    if isinstance(value, SEQUENCES):
        return dict(enumerate(value))
    if isinstance(value, msgspec.Struct):
        return msgspec.structs.asdict(value)
    if not is_object(value):
        return None
    names = (name for name, field in kind.model_fields.items() if not field.exclude)
    return {name: getattr(value, name, None) for name in names} | dict(value.model_extra or {})


@lru_cache(256)
def _init_fields(kind: Any) -> list[str] | None:
    """Return the fields that a dataclass's constructor takes, or None for a container or any other class."""
    if issubclass(kind, (Mapping, *SEQUENCES)) or not dataclasses.is_dataclass(kind):
        return None
    return [field.name for field in dataclasses.fields(kind) if field.init]
