"""The column types of Parquet output: which type a value needs, and how it is stored under a type."""

from __future__ import annotations

import re
from collections.abc import Mapping
from datetime import date, datetime
from decimal import Context, Decimal, Inexact, InvalidOperation
from functools import cache
from typing import Any

import msgspec
import pyarrow as pa

from crdtsync.hub.kit import jsontext

DECIMAL = "decimal(38,9)"  # Spark's largest precision, and BigQuery's NUMERIC
ARROW = {
    "string": pa.string(),
    "integer": pa.int64(),
    "float": pa.float64(),
    "boolean": pa.bool_(),
    "date": pa.date32(),
    "datetime": pa.timestamp("us", "UTC"),
    "local_datetime": pa.timestamp("us"),
    "binary": pa.binary(),
    "list": pa.list_(pa.string()),
    "json": pa.string(),
}
SCALARS = {
    str: "string", int: "integer", float: "float", bool: "boolean", Decimal: DECIMAL, date: "date", bytes: "binary",
    dict: "json",
}  # fmt: skip
# (column, value) -> column.  JSON has 10 and 10.5 in one field, and an empty list says nothing about its items.
WIDER = {("integer", "float"): "float", ("integer", DECIMAL): DECIMAL, ("list", "json"): "json"}


@cache
def _digits(kind: str) -> tuple[int, int] | None:
    """(precision, scale) of a decimal type."""
    match = re.fullmatch(r"decimal\((\d+), ?(\d+)\)", kind)
    return (int(match[1]), int(match[2])) if match else None


def is_type(kind: str) -> bool:
    digits = _digits(kind)
    return kind in ARROW or (digits is not None and 1 <= digits[0] <= 38 and digits[1] <= digits[0])


def arrow_schema(types: Mapping[str, str]) -> Any:
    return pa.schema({name: ARROW[k] if k in ARROW else pa.decimal128(*_digits(k) or ()) for name, k in types.items()})


def type_of(value: Any) -> str:
    """The type for a value that is not None.  UUIDs, times of day and durations are stored as text."""
    if kind := SCALARS.get(type(value)):
        return kind
    if isinstance(value, datetime):
        return "datetime" if value.tzinfo else "local_datetime"
    if isinstance(value, list):
        return "list" if all(isinstance(item, str) for item in value) else "json"
    return "string"


def encode(kind: str, value: Any) -> Any:
    """A value that is not None, as pyarrow takes it for a type.  Raises ValueError if it would not stay the same."""
    own = type_of(value)
    if kind == "json":
        return jsontext.dumps(value).decode()
    if kind == "string" and own not in ("list", "json", "binary"):
        plain = msgspec.to_builtins(value)
        return plain if isinstance(plain, str) else jsontext.dumps(plain).decode()
    if own in ("integer", "float", DECIMAL):
        return _number(kind, value)
    if own != kind:
        raise ValueError(f"the value is of type {own}")
    return value


def _number(kind: str, value: int | float | Decimal) -> int | float | Decimal:
    if kind == "float" and (isinstance(value, float) or Decimal(repr(float(Decimal(value)))) == value):
        return float(value)
    if kind == "integer" and Decimal(value).is_finite() and -(2**63) <= value < 2**63 and value == int(value):
        return int(value)
    if (digits := _digits(kind)) and (number := Decimal(str(value))).is_finite():
        try:
            return number.quantize(Decimal(1).scaleb(-digits[1]), context=_exact(digits[0]))
        except ArithmeticError:
            pass
    raise ValueError("the number does not fit it exactly")


@cache
def _exact(precision: int) -> Context:
    return Context(prec=precision, traps=[Inexact, InvalidOperation])


def decode(kind: str, value: Any) -> Any:
    """The inverse of `encode`, for a value that pyarrow has read."""
    if isinstance(value, Decimal):
        text = f"{value:f}"
        return Decimal(text.rstrip("0") if "." in text else text)
    return jsontext.loads(value) if kind == "json" and value is not None else value


def convert(batch: Any, old: Mapping[str, str], new: Mapping[str, str]) -> Any:
    """A record batch with the types `old` as one with the types `new`.  Raises ValueError."""
    schema, arrays = arrow_schema(new), []
    for field in schema:
        name = field.name
        if name not in old:
            arrays.append(pa.nulls(len(batch), field.type))
        elif old[name] == new[name]:
            arrays.append(batch.column(name))
        else:
            values = batch.column(name).to_pylist()
            try:
                values = [None if v is None else encode(new[name], decode(old[name], v)) for v in values]
            except ValueError as error:
                raise ValueError(
                    f"The column {name!r} cannot change from {old[name]} to {new[name]}: {error}"
                ) from None
            arrays.append(pa.array(values, field.type))
    return pa.record_batch(arrays, schema=schema)
