"""Converts Kafka Connect's encodings of column values, as they are in JSON or Avro."""

from __future__ import annotations

import base64
import hashlib
import re
from collections.abc import Callable, Mapping
from datetime import datetime, time, timedelta
from decimal import Decimal
from typing import Any
from uuid import UUID

from crdtsync.hub.kit import jsontext

EPOCH = datetime(1970, 1, 1)
DAY = timedelta(days=1)
DECIMAL = re.compile(r"decimal\((\d{1,4})\)")


def _timestamp(microseconds: int) -> datetime:
    try:
        return EPOCH + timedelta(microseconds=microseconds)
    except OverflowError:  # PostgreSQL's infinity
        return datetime.max if microseconds > 0 else datetime.min


def _time(microseconds: int) -> time | timedelta:
    """MySQL's TIME can be negative or longer than a day."""
    span = timedelta(microseconds=microseconds)
    return (EPOCH + span).time() if timedelta() <= span < DAY else span


def _zoned(text: str) -> datetime | str:
    return text if text.lower().endswith("infinity") else datetime.fromisoformat(text)


def _bytes(value: str | bytes) -> bytes:
    return value if isinstance(value, bytes) else base64.b64decode(value, validate=True)


def _decimal(value: Any, scale: int) -> Decimal:
    if isinstance(value, dict):
        value, scale = value["value"], value["scale"]
    if not isinstance(value, str | bytes):
        return Decimal(str(value))
    return Decimal(f"{int.from_bytes(_bytes(value), signed=True)}E{-scale}")


# The names that a flow's `types` may use, besides decimal(SCALE).
CONVERTERS: dict[str, Callable[[Any], Any]] = {
    "date": lambda days: _timestamp(int(days) * 86_400_000_000).date(),
    "time_ms": lambda value: _time(int(value) * 1000),
    "time_us": lambda value: _time(int(value)),
    "time_ns": lambda value: _time(int(value) // 1000),
    "timestamp_ms": lambda value: _timestamp(int(value) * 1000),
    "timestamp_us": lambda value: _timestamp(int(value)),
    "timestamp_ns": lambda value: _timestamp(int(value) // 1000),
    "timestamptz": _zoned,
    "interval": lambda value: timedelta(microseconds=value),
    "json": jsontext.loads,
    "uuid": UUID,
    "bytes": _bytes,
}
LOGICAL_TYPES = {
    "io.debezium.time.Date": "date",
    "io.debezium.time.Time": "time_ms",
    "io.debezium.time.MicroTime": "time_us",
    "io.debezium.time.NanoTime": "time_ns",
    "io.debezium.time.Timestamp": "timestamp_ms",
    "io.debezium.time.MicroTimestamp": "timestamp_us",
    "io.debezium.time.NanoTimestamp": "timestamp_ns",
    "io.debezium.time.ZonedTimestamp": "timestamptz",
    "io.debezium.time.MicroDuration": "interval",
    "io.debezium.data.Json": "json",
    "io.debezium.data.Uuid": "uuid",
    "org.apache.kafka.connect.data.Date": "date",
    "org.apache.kafka.connect.data.Time": "time_ms",
    "org.apache.kafka.connect.data.Timestamp": "timestamp_ms",
}


def converter(name: str) -> Callable[[Any], Any]:
    """The conversion for an entry of `types`.  Raises ValueError."""
    if match := DECIMAL.fullmatch(name):
        return lambda value: _decimal(value, int(match[1]))
    if name not in CONVERTERS:
        raise ValueError(f"Unknown type {name!r} in `types`. Use decimal(SCALE), {', '.join(CONVERTERS)}")
    return CONVERTERS[name]


def fields_of(schema: Any) -> dict[str, Any]:
    """The schemas of a struct's fields, by name."""
    return {field["field"]: field for field in schema.get("fields") or ()} if schema else {}


def convert(value: Any, schema: Any) -> Any:
    if value is None or not schema:
        return value
    name, kind = schema.get("name") or "", schema.get("type")
    if name in LOGICAL_TYPES:
        return CONVERTERS[LOGICAL_TYPES[name]](value)
    if name in ("org.apache.kafka.connect.data.Decimal", "io.debezium.data.VariableScaleDecimal"):
        return _decimal(value, int((schema.get("parameters") or {}).get("scale", 0)))
    if kind == "array":
        return [convert(item, schema["items"]) for item in value]
    if kind == "struct":
        fields = fields_of(schema)
        return {key: convert(item, fields.get(key)) for key, item in value.items()}
    return _bytes(value) if kind == "bytes" else value


class Rows:
    """Converts rows, and leaves out the large columns that PostgreSQL did not send because they are unchanged."""

    def __init__(self, placeholder: str) -> None:
        raw = placeholder.encode()
        encoded = base64.b64encode(raw).decode()
        uuid = str(UUID(bytes=hashlib.md5(raw, usedforsecurity=False).digest(), version=3))
        hstore = {placeholder: placeholder}
        self.texts = {placeholder, encoded, raw.hex(), jsontext.dumps(hstore).decode()}
        self.containers = [raw, [raw], [placeholder], [encoded], [uuid], list(raw), hstore]

    def convert(self, row: Any, schema: Any, types: Mapping[str, Callable[[Any], Any]]) -> dict[str, Any]:
        """Raises ValueError."""
        if not isinstance(row, dict):
            raise ValueError("The row is not a JSON object. Only Debezium's relational connectors are supported")
        fields, converted = fields_of(schema), {}
        for name, value in row.items():
            if value in self.texts if isinstance(value, str) else value in self.containers:
                continue
            try:
                plain = types[name](value) if name in types and value is not None else convert(value, fields.get(name))
            except (ValueError, TypeError, LookupError, AttributeError, ArithmeticError):
                raise ValueError(f"The value of the column {name} does not match its type") from None
            if not (isinstance(plain, list) and plain in self.containers):  # as in an array of decimals
                converted[name] = plain
        return converted
