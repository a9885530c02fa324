"""The hub's values as properties, and back.  A property is a simple value, or a list of simple values of one type."""

from __future__ import annotations

import math
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from typing import Any

import msgspec
import neo4j.time

INTEGERS = range(-(2**63), 2**63)
IN_LISTS = (bool, int, float, str, date, datetime)


def to_property(value: Any) -> Any:
    """What Neo4j has no type for becomes text: a number that a float would round, a UUID, or JSON."""
    if value is None or isinstance(value, bool | str | bytes | time | timedelta):
        return value
    if isinstance(value, int):
        return value if value in INTEGERS else str(value)
    if isinstance(value, float | Decimal):
        if math.isnan(value):
            return None
        return float(value) if isinstance(value, float) or Decimal(repr(float(value))) == value else str(value)
    if isinstance(value, date):
        return value.astimezone(UTC) if isinstance(value, datetime) and value.tzinfo else value
    if isinstance(value, list):
        items = [None if isinstance(item, list | dict) else to_property(item) for item in value]
        if all(type(item) is type(items[0]) and type(item) in IN_LISTS for item in items):
            return items
    return msgspec.json.encode(value).decode() if isinstance(value, list | dict) else str(value)


def from_property(value: Any) -> Any:
    if isinstance(value, neo4j.time.Duration):
        return timedelta(value.days, value.seconds, value.nanoseconds // 1000) if not value.months else str(value)
    if isinstance(value, neo4j.time.Date | neo4j.time.Time | neo4j.time.DateTime):
        return value.to_native()
    if isinstance(value, list):
        return list(map(from_property, value))
    if isinstance(value, bytearray):
        return bytes(value)
    return value if isinstance(value, bool | int | float | str | bytes | None) else str(value)


def named_keys(value: Any) -> list[str]:
    """The keys of the records that a reference names, spelled as the hub spells keys."""
    items = value if isinstance(value, list) else [value]
    return list(dict.fromkeys(_key(item) for item in items if item is not None and item != ""))


def _key(value: Any) -> str:
    is_whole = isinstance(value, float | Decimal) and math.isfinite(value) and value == int(value)
    return str(int(value) if is_whole else value)
