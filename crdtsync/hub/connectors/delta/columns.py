"""The columns of a Delta table: their types, and how values are stored under them.

The types have the names of the files connector's.  Arrow cannot tell `json` from `string`, so a field's metadata does.
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterable, Sequence
from contextlib import suppress
from datetime import UTC, date, datetime
from decimal import ROUND_HALF_UP, Context, Decimal
from types import NoneType
from typing import Any

import msgspec
import pyarrow as pa

from crdtsync.hub.connectors.files import columns as parquet
from crdtsync.hub.kit import jsontext, stand_ins
from crdtsync.hub.kit.catalogue import Column, ColumnKind
from crdtsync.hub.kit.spelling import binary_key

KEY, VERSION = "_key", "_version"
VALID_FROM, VALID_TO, CURRENT, DELETED = "_valid_from", "_valid_to", "_current", "_deleted"
PERIOD = {VALID_FROM: "datetime", VALID_TO: "datetime", CURRENT: "boolean", DELETED: "boolean"}
OWN_BY_MODE = {"current": {KEY: "string", VERSION: "integer"}, "history": {KEY: "string", VERSION: "integer", **PERIOD}}
OWN = OWN_BY_MODE["history"]

TYPE_NAMES = "string, integer, float, decimal(18,2), boolean, date, datetime, local_datetime, binary or json"
DIGITS_MAX = 38
ANY_DECIMAL = "decimal(38,18)"  # what Spark makes of a decimal without a size
JSON_MARK = {b"crdtsync.type": b"json"}
FORMER_NAMES = b"crdtsync.former_names"  # in the metadata of `KEY`, which one commit changes together with the columns
BY_KIND: dict[ColumnKind, str] = {
    "integer": "integer", "float": "float", "boolean": "boolean", "text": "string", "bytes": "binary", "date": "date",
    "datetime": "datetime", "json": "json",
}  # fmt: skip
# What Arrow converts without a change of value, or refuses.
PLAIN: dict[str, set[type]] = {
    "string": {str}, "integer": {int}, "float": {float}, "decimal": {Decimal}, "boolean": {bool}, "date": {date},
    "datetime": {datetime}, "local_datetime": {datetime}, "binary": {bytes},
}  # fmt: skip
ARROW_ERRORS = (pa.ArrowException, ValueError, TypeError, OverflowError)
BOOLEANS = {"0": False, "1": True, "false": False, "true": True}

_BY_ARROW = {arrow: kind for kind, arrow in parquet.ARROW.items() if kind not in ("json", "list")}
_as_json = msgspec.json.Encoder(decimal_format="number").encode


def is_type(kind: str) -> bool:
    return kind != "list" and parquet.is_type(kind)


def fields_of(kinds: dict[str, str]) -> list[Any]:
    """Arrow's, from the type of each column."""
    schema = parquet.arrow_schema(kinds)
    return [field.with_metadata(JSON_MARK) if kinds[field.name] == "json" else field for field in schema]


def type_of_field(field: Any) -> str:
    """A column that somebody else has added may have a type for which `is_type` is false."""
    if pa.types.is_decimal(field.type):
        return f"decimal({field.type.precision},{field.type.scale})"
    is_json = JSON_MARK.items() <= (field.metadata or {}).items()
    return "json" if is_json else _BY_ARROW.get(field.type, str(field.type))


def former_names(schema: Any) -> dict[str, str]:
    """By each name that the table has had and lacks now, the present name of that column.  Empty if it was dropped."""
    stored = KEY in schema.names and (schema.field(KEY).metadata or {}).get(FORMER_NAMES)
    names: dict[str, str] = msgspec.json.decode(stored) if stored else {}
    return {former: name for former, name in names.items() if former not in schema.names}


def with_former_name(schema: Any, former: str, name: str) -> Any:
    """`schema` is that after the change."""
    if former == name:
        return schema
    names = {old: name if new == former else new for old, new in former_names(schema).items()} | {former: name}
    key = schema.field(KEY)
    marked = key.with_metadata((key.metadata or {}) | {FORMER_NAMES: msgspec.json.encode(names)})
    return schema.set(schema.get_field_index(KEY), marked)


def type_like(column: Column) -> str:
    """For a column of a database.  Integers and floats get 64 bits, so that they can grow there."""
    if column.kind == "decimal":
        digits, scale = column.size, column.scale or 0
        if digits is None:
            return ANY_DECIMAL
        digits, scale = max(digits, scale) - min(scale, 0), max(scale, 0)
        return f"decimal({digits},{scale})" if digits <= DIGITS_MAX else "string"
    if column.kind == "integer" and column.unsigned and column.size == 8 and not column.generated:
        return "decimal(20,0)"
    if column.kind == "datetime" and not column.has_zone:
        return "local_datetime"
    return BY_KIND.get(column.kind, "string")


def described(field: Any) -> Column:
    """The inverse of `type_like`."""
    name, kind = field.name, type_of_field(field)
    if pa.types.is_decimal(field.type):
        return Column(name, "decimal", kind, field.type.precision, field.type.scale)
    if kind.endswith("datetime"):
        return Column(name, "datetime", kind, has_zone=kind == "datetime")
    return Column(name, next((theirs for theirs, ours in BY_KIND.items() if ours == kind), "other"), kind)


def type_for(values: Iterable[Any]) -> str:
    """Return the type for a new column with these values, or "" if all are None."""
    kinds = {parquet.type_of(value) for value in values if value is not None}
    if kinds & {"list", "json"}:
        return "json"
    if parquet.DECIMAL in kinds and kinds <= {parquet.DECIMAL, "integer", "float"}:
        return ANY_DECIMAL
    if kinds == {"integer", "float"}:
        return "float"
    return "string" if len(kinds) > 1 else next(iter(kinds), "")


def to_array(field: Any, values: Sequence[Any], *, is_key: bool, rounds: bool = False) -> tuple[Any, dict[int, str]]:
    """(the column, the reasons by position why values do not fit).  Those values are null in it.

    If it `rounds`, a decimal or a float column takes a number with more decimal places, as a database's would.
    """
    kind, types = type_of_field(field), set(map(type, values)) - {NoneType}
    with suppress(*ARROW_ERRORS):
        if types <= PLAIN.get(kind.partition("(")[0], set()):
            return pa.array(values, field.type), {}
        if is_key and kind == "integer":
            return pa.array(values, pa.string()).cast(field.type), {}
    stored, reasons = [], {}
    for position, value in enumerate(values):
        try:
            stored.append(None if value is None else _stored(kind, value, is_key=is_key, rounds=rounds))
        except (ValueError, ArithmeticError) as error:
            stored.append(None)
            detail = "the value is not valid for it" if type(error) is not _Unfit else str(error)
            reasons[position] = (
                f"The column {field.name!r} has the type {kind}, but {detail}. Correct the record, or set the type in "
                "`columns` and give the flow a new `resource`."
            )
    return pa.array(stored, field.type), reasons


class _Unfit(ValueError):
    """Its message quotes no value."""


def _stored(kind: str, value: Any, *, is_key: bool, rounds: bool) -> Any:
    if kind == "json" or (kind == "string" and isinstance(value, list | dict)):
        return _as_json(value).decode()
    if kind.startswith("decimal") and (special := stand_ins.non_finite(value)):
        return _decimal_stand_in(kind, special)
    if isinstance(value, str):
        value.encode()  # half of a surrogate pair would fail the whole column
        value = (binary_key(value) if is_key and kind == "binary" else None) or _parsed(kind, value)
    if kind == "boolean" and value in (0, 1):
        return bool(value)
    if kind.endswith("datetime") and isinstance(value, date):
        moment = value if isinstance(value, datetime) else datetime(value.year, value.month, value.day)
        return moment.astimezone(UTC) if moment.tzinfo else moment
    if kind == "binary" and isinstance(value, int | float):  # of a SQLite column with mixed values
        return str(value).encode()
    if rounds and isinstance(value, float | Decimal):
        value = _rounded(kind, value)
    try:
        return parquet.encode(kind, int(value) if isinstance(value, bool) and kind != "string" else value)
    except ValueError as error:
        raise _Unfit(str(error)) from None


def _rounded(kind: str, number: float | Decimal) -> float | Decimal:
    """A number that is too large for the type stays as it is."""
    if kind == "float" and math.isfinite(nearest := float(number)):
        return nearest
    if kind.startswith("decimal"):
        digits, scale = _size_of(kind)
        with suppress(ArithmeticError):
            return Decimal(str(number)).quantize(Decimal(1).scaleb(-scale), context=Context(digits, ROUND_HALF_UP))
    return number


def _size_of(decimal_type: str) -> tuple[int, int]:
    digits, scale = map(int, re.findall(r"\d+", decimal_type))
    return digits, scale


def _parsed(kind: str, text: str) -> Any:
    """Keys are text, and so are SQLite's times and the values that only some databases have."""
    if kind == "integer" or kind.startswith("decimal"):
        return Decimal(text)
    if kind == "float":
        return float(text)
    if kind == "boolean":
        return BOOLEANS.get(text.lower(), text)
    if kind == "binary":
        return text.encode()
    if kind == "date" or kind.endswith("datetime"):
        moment = _moment(stand_ins.calendar_date(text))
        return moment.date() if kind == "date" else moment
    return text


def _moment(text: str) -> datetime:
    if stand_ins.is_too_early(text):
        return datetime.min
    return datetime.max if stand_ins.is_too_late(text) else datetime.fromisoformat(text)


def _decimal_stand_in(kind: str, special: str) -> Decimal | None:
    digits, scale = _size_of(kind)
    return None if special == stand_ins.NAN else Decimal((special == stand_ins.MINUS_INFINITY, (9,) * digits, -scale))


def values_of(rows: Any, schema: Any) -> list[dict[str, Any]]:
    """Arrow's rows as the hub's values, without the hub's own columns."""
    fields = [field for field in schema if field.name not in OWN]
    values: list[dict[str, Any]] = rows.select([field.name for field in fields]).to_pylist()
    for name in (field.name for field in fields if type_of_field(field) == "json"):
        for row in (row for row in values if row[name] is not None):
            with suppress(ValueError):  # verification then finds that it differs
                row[name] = jsontext.loads(row[name])
    return values
