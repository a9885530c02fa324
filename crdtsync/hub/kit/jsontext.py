"""JSON as the hub exchanges it with outside systems."""

from __future__ import annotations

from collections.abc import Callable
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


# Decimals and UUIDs become strings, dates and times ISO 8601, bytes base64.
dumps: Callable[[Any], bytes] = msgspec.json.Encoder().encode
