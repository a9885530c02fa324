"""Avro's logical types, in both directions.

fastavro has its own conversions, but it rounds a decimal to the schema's precision in a context that all threads share,
and takes a time without a zone for local time.
"""

from __future__ import annotations

import math
import struct
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from typing import Any
from uuid import UUID

KEY = "crdtsync.logical"  # under which `schemas` keeps a type's `logicalType`
EPOCH = datetime(1970, 1, 1)
MICROSECOND = timedelta(microseconds=1)
NANOSECONDS = {"millis": 1_000_000, "micros": 1000, "nanos": 1}
FLOAT = struct.Struct("<f")
DIGITS_MAX = 4000  # of a decimal that is written

_TIMESTAMPS = {f"{zone}timestamp-{unit}" for zone in ("", "local-") for unit in NANOSECONDS}
# By Avro type.  Any other logical type is read as its Avro type, as the specification says.
SUPPORTED = {
    "int": {"date", "time-millis"},
    "long": {"time-micros", *_TIMESTAMPS},
    "string": {"uuid"},
    "bytes": {"decimal"},
    "fixed": {"decimal", "uuid"},
}


def read(raw: Any, node: Any, _reader_schema: Any = None) -> Any:
    if node["type"] == "float":
        return _shortest(raw)
    name = node[KEY]
    if name == "decimal":
        return Decimal(f"{int.from_bytes(raw, signed=True)}E{-node.get('scale', 0)}")
    if name == "uuid":
        return UUID(raw) if isinstance(raw, str) else UUID(bytes=raw)
    if name == "date":
        return (EPOCH + timedelta(days=raw)).date()
    kind, _, unit = name.rpartition("-")
    moment = EPOCH + MICROSECOND * (raw * NANOSECONDS[unit] // 1000)
    if kind == "time":
        return moment.time() if moment.date() == EPOCH.date() else moment - EPOCH
    return moment.replace(tzinfo=UTC) if kind == "timestamp" else moment


def _shortest(number: float) -> float:
    """The 32-bit float that was written as 1.1 is 1.1 again, and not 1.100000023841858."""
    if math.isfinite(number) and abs(number) < 3.4e38:  # rounding must not overflow
        for digits in range(6, 10):
            candidate = float(f"{number:.{digits}g}")
            if FLOAT.unpack(FLOAT.pack(candidate))[0] == number:
                return candidate
    return number


def write(value: Any, name: str, node: dict[str, Any]) -> Any:
    """The Avro value for one of a logical type, or for its text.  Raises ValueError or ArithmeticError."""
    if name == "decimal":
        return _decimal_bytes(value, node)
    if name == "uuid":
        uuid = UUID(str(value))
        return str(uuid) if node["type"] == "string" else uuid.bytes
    if name == "date":
        return (date.fromisoformat(str(value)) - EPOCH.date()).days
    kind, _, unit = name.rpartition("-")
    if kind == "time":
        moment = datetime.combine(EPOCH, time.fromisoformat(str(value)))
    elif isinstance(value, date | str):
        moment = datetime.fromisoformat(str(value))
    else:
        raise ValueError("not a time")
    if moment.tzinfo:
        moment = moment.astimezone(UTC).replace(tzinfo=None)
    return (moment - EPOCH) // MICROSECOND * 1000 // NANOSECONDS[unit]


def _decimal_bytes(value: Any, node: dict[str, Any]) -> bytes:
    """It never rounds."""
    number = Decimal(str(value))
    if number and abs(number.adjusted()) > DIGITS_MAX:
        raise ValueError("too many digits")
    numerator, denominator = number.as_integer_ratio()
    unscaled, rest = divmod(numerator * 10 ** node.get("scale", 0), denominator)
    if rest or len(str(abs(unscaled))) > node.get("precision", DIGITS_MAX):
        raise ValueError("too many digits")
    size = node["size"] if node["type"] == "fixed" else max(unscaled, ~unscaled).bit_length() // 8 + 1
    return int(unscaled).to_bytes(size, signed=True)
