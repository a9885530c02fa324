"""Gives the values of a column another type.  Both columns are fields of Arrow."""

from __future__ import annotations

from datetime import datetime, time
from decimal import Decimal
from typing import Any

import pyarrow as pa

from crdtsync.hub.connectors.delta import columns
from crdtsync.hub.kit import jsontext


def converted(values: Any, old: Any, new: Any) -> Any:
    """Return them as if they had been written to the new column.  None if one would not stay the same."""
    kinds = columns.type_of_field(old), columns.type_of_field(new)
    try:
        plain = [None if value is None else _prepared(value, *kinds) for value in values.to_pylist()]
    except (ValueError, ArithmeticError, RecursionError):
        return None
    array, unfit = columns.to_array(new, plain, is_key=False)
    return None if unfit else array


def _prepared(value: Any, old: str, new: str) -> Any:
    """Raises ValueError and ArithmeticError."""
    if old == "string" and new.startswith(("integer", "decimal")) and f"{Decimal(value):f}" != value:
        raise ValueError("A text such as 007 would lose its zeros.")
    if old == "binary":
        value = value.decode()
    if isinstance(value, str) and "json" in (old, new) and new != "string":
        return jsontext.loads(value)
    if new == "date" and isinstance(value, datetime) and value.time() == time():
        return value.date()
    return value


def holds_all_of(one: Any, other: Any) -> bool:
    """Whether a column takes every value of the other."""
    wide, narrow = one.type, other.type
    if pa.types.is_decimal(wide) and pa.types.is_decimal(narrow):
        return bool(0 <= wide.scale - narrow.scale <= wide.precision - narrow.precision)
    kinds = columns.type_of_field(one), columns.type_of_field(other)
    return (kinds[0] == "string" and kinds[1] != "binary") or (kinds[0].endswith("datetime") and kinds[1] == "date")
