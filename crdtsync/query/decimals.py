"""Exact decimals in SQLite, which has only 64-bit integers and floats.

Each number has one cell, so SQLite's own equality, grouping and indexes are exact:

- A decimal of up to 15 digits is the nearest float. No two of them share a float, and the order is kept.
- A larger whole number that fits into 64 bits is an integer.
- Any other is *wide*: a blob, which is its `sort_key`. SQLite sorts blobs after numbers, so a query that meets one
  has to compare the sort keys of all its decimals.

A cell does not keep trailing zeros. The type of its column has the number of places to show.
"""

from __future__ import annotations

import decimal
from decimal import ROUND_HALF_UP, Context, Decimal
from typing import TypeAlias

Cell: TypeAlias = int | float | str | bytes | None  # a value as SQLite holds it

DIGITS_MAX = 1000  # of the result of a calculation
QUOTIENT_DIGITS = 10  # a quotient has this many places, and at least this many significant digits
INT_END = 2**63
EXACT = Context(
    DIGITS_MAX, Emin=decimal.MIN_EMIN, Emax=decimal.MAX_EMAX, traps=[decimal.Inexact, decimal.InvalidOperation]
)
ROUNDING = Context(DIGITS_MAX, ROUND_HALF_UP, decimal.MIN_EMIN, decimal.MAX_EMAX, traps=[decimal.InvalidOperation])

WIDE = b"\xffdecimal"  # begins every sort key of a number, and is followed by one of the next bytes
_BELOW_ALL, _NEGATIVE, _ZERO, _POSITIVE, _ABOVE_ALL, _NOT_A_NUMBER = (bytes([code]) for code in range(6))
_NINES_COMPLEMENT = bytes.maketrans(bytes(range(10)), bytes(range(9, -1, -1)))


def to_cell(number: Decimal) -> int | float | bytes:
    """Return the cell of a decimal that is not NaN."""
    if not number or number.is_infinite():
        return float(number) + 0.0  # turns -0.0 into 0.0
    magnitude = number.adjusted()
    if -300 < magnitude < 15:
        nearest = float(number)
        if Decimal(f"{nearest:.15g}") == number:
            return nearest
    elif 15 <= magnitude < 19 and number == int(number) and -INT_END <= int(number) < INT_END:
        return int(number)
    return sort_key(number)


def from_cell(cell: Cell) -> Decimal | None:
    """Return the number in a cell, or None if it holds none."""
    if isinstance(cell, float):
        return Decimal(repr(cell))
    if isinstance(cell, int):
        return Decimal(cell)
    return _from_sort_key(cell) if isinstance(cell, bytes) and cell.startswith(WIDE) else None


def sort_key(number: Decimal) -> bytes:
    """Return bytes that are equal for equal numbers, and sort as the numbers do."""
    if not number:
        return WIDE + _ZERO
    if number.is_infinite():
        return WIDE + (_ABOVE_ALL if number > 0 else _BELOW_ALL)
    digits = bytes(number.as_tuple().digits).rstrip(b"\0")
    if number > 0:
        return WIDE + _POSITIVE + (INT_END + number.adjusted()).to_bytes(8) + digits
    return WIDE + _NEGATIVE + (INT_END - number.adjusted()).to_bytes(8) + digits.translate(_NINES_COMPLEMENT) + b"\xff"


def sort_key_of_cell(cell: Cell) -> bytes | None:
    """Return the sort key of any cell. As in SQLite, text sorts after numbers."""
    if isinstance(cell, str):
        return WIDE + _NOT_A_NUMBER + cell.encode()
    return sort_key(from_cell(cell) or Decimal(0)) if isinstance(cell, int | float) else cell


def cell_of_sort_key(key: bytes | None) -> Cell:
    """Undo `sort_key_of_cell`."""
    if key is not None and key.startswith(WIDE + _NOT_A_NUMBER):
        return key[len(WIDE) + 1 :].decode()
    number = from_cell(key)
    return key if number is None else to_cell(number)


def _from_sort_key(key: bytes) -> Decimal | None:
    sign, rest = key[len(WIDE) : len(WIDE) + 1], key[len(WIDE) + 1 :]
    if sign not in (_NEGATIVE, _POSITIVE):
        return {_BELOW_ALL: Decimal("-Infinity"), _ZERO: Decimal(0), _ABOVE_ALL: Decimal("Infinity")}.get(sign)
    magnitude, digits = int.from_bytes(rest[:8]) - INT_END, rest[8:]
    if sign == _NEGATIVE:
        magnitude, digits = -magnitude, digits[:-1].translate(_NINES_COMPLEMENT)
    try:
        return Decimal((int(sign == _NEGATIVE), tuple(digits), magnitude - len(digits) + 1))
    except (ValueError, ArithmeticError):  # bytes that only begin like a number
        return None


def places(number: Decimal) -> int:
    """Return the number of digits after the point, including trailing zeros."""
    exponent = number.as_tuple().exponent
    return -exponent if isinstance(exponent, int) and exponent < 0 else 0


def with_places(number: Decimal, least: int) -> Decimal:
    """Return the same number with `least` digits after the point, or with as many more as it needs."""
    if not number.is_finite() or not -100 < number.adjusted() < 100:
        return number
    whole, _, fraction = f"{number:f}".partition(".")
    return Decimal(f"{whole}.{fraction.rstrip('0').ljust(least, '0')}")


def rounded(number: Decimal, digits: int, rounding: str = ROUND_HALF_UP) -> Decimal:
    """Round to `digits` places. By default a half is rounded away from zero, as in commerce."""
    if not number.is_finite() or (digits >= 0 and places(number) <= digits):
        return number
    return number.quantize(Decimal((0, (1,), -digits)), rounding, ROUNDING)


def quotient(dividend: Decimal, divisor: Decimal) -> Decimal | None:
    """Divide, and round to QUOTIENT_DIGITS, or to the dividend's places if it has more. None for a divisor of 0."""
    if not divisor:
        return None
    result = ROUNDING.divide(dividend, divisor)
    own = places(dividend.normalize(ROUNDING))
    return rounded(result, max(QUOTIENT_DIGITS, QUOTIENT_DIGITS - 1 - result.adjusted(), own))
