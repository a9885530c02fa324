"""Gives the values in a call one form, whichever system they were read from.

A hub that starts a run again, as after a restore, sends the same idempotency keys.  It may have read the record from
another system by then, whose amounts have more decimals, and a service refuses a known key with another body.
"""

from __future__ import annotations

from datetime import UTC, datetime
from decimal import Decimal
from typing import Any

DECIMALS_MIN = 2
EXPONENT_MAX = 100  # a number beyond it is not written out


def canonical(value: Any) -> Any:
    """Return the value with sorted keys, times in UTC, and no trailing zeros after the second decimal."""
    if isinstance(value, dict):
        return {name: canonical(value[name]) for name in sorted(value, key=str)}
    if isinstance(value, list):
        return [canonical(each) for each in value]
    if isinstance(value, datetime) and value.tzinfo is not None and datetime.min.year < value.year < datetime.max.year:
        return value.astimezone(UTC)
    if isinstance(value, Decimal) and value.is_finite() and abs(value.adjusted()) < EXPONENT_MAX:
        whole, _, decimals = format(value or Decimal(0), "f").partition(".")
        return Decimal(f"{whole}.{decimals.rstrip('0').ljust(DECIMALS_MIN, '0')}")
    return value
