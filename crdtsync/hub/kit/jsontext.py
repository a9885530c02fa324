"""JSON as the hub exchanges it with outside systems."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from decimal import Decimal
from typing import Any

import msgspec


def _number(text: str) -> float | Decimal:
    """A float, unless that would lose digits."""
    number = float(text)
    return number if len(text) < 16 or Decimal(repr(number)) == Decimal(text) else Decimal(text)


_decoder = msgspec.json.Decoder(float_hook=_number)


def loads(text: bytes | str) -> Any:
    """Parse JSON; numbers keep all their digits.  Raises ValueError."""
    try:
        return _decoder.decode(text)
    except (msgspec.DecodeError, RecursionError) as error:
        raise ValueError(str(error)) from None
    except ArithmeticError:
        raise ValueError("the exponent of a number is too large") from None


def to_json(value: Any) -> bytes:
    """Encode any value of a record.  Decimals and UUIDs become text, dates and times ISO 8601, and bytes base64."""
    return dumps(value)


# Decimals and UUIDs become strings, dates and times ISO 8601, bytes base64.
dumps: Callable[[Any], bytes] = msgspec.json.Encoder().encode


def with_key(key: Mapping[str, Any], data: Mapping[str, Any]) -> dict[str, Any]:
    """A key and fields, both in the system's shape, as one object."""
    merged = {**key, **data}
    for name, value in key.items():
        if isinstance(value, dict) and isinstance(data.get(name), dict):
            merged[name] = with_key(value, data[name])
    return merged
