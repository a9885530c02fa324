"""Parses, adds and prints fractions as Redis does."""

from __future__ import annotations

import math
import re
from decimal import Decimal
from fractions import Fraction

from crdtsync.datatypes.decimalcounter import EXACT

PLACES = 17  # that INCRBYFLOAT keeps after the point
SIGNIFICAND_BITS = 64  # of a long double on x86, in which INCRBYFLOAT adds
TEXT_BYTES_MAX = 1000
_FLOAT = re.compile(rb"[+-]?(?:([0-9]++\.?[0-9]*+|\.[0-9]++)(?:e[+-]?[0-9]{1,4})?|inf|infinity)", re.IGNORECASE)
_HEXADECIMAL = re.compile(rb"[+-]?0x([0-9a-f]++\.?[0-9a-f]*+|\.[0-9a-f]++)(?:p([+-]?[0-9]{1,4}))?", re.IGNORECASE)


def float_of(data: bytes) -> float | None:
    """Return the number that the bytes spell, or None if they spell none within the range of floats."""
    if len(data) > TEXT_BYTES_MAX or (match := _FLOAT.fullmatch(data) or _HEXADECIMAL.fullmatch(data)) is None:
        return None
    try:
        number, digits = float(data) if match.re is _FLOAT else float.fromhex(data.decode()), match[1]
    except OverflowError:
        return None
    is_beyond = digits and (math.isinf(number) or (not number and digits.strip(b"0.")))
    return None if is_beyond else number


def decimal_of(data: bytes) -> Decimal | None:
    """Return what `float_of` does, without its rounding."""
    if (number := float_of(data)) is None:
        return None
    if (match := _HEXADECIMAL.fullmatch(data)) is None:
        return Decimal(data.decode())
    whole, _, part = match[1].partition(b".")
    size = int(whole + part, 16) * Fraction(2) ** (int(match[2] or 0) - 4 * len(part))
    return rounded(-size if number < 0 else size)


def rounded(number: Decimal | Fraction) -> Decimal:
    """Round a finite number to the places that INCRBYFLOAT keeps."""
    return EXACT.scaleb(round(Fraction(number) * 10**PLACES), -PLACES)


def add(one: Decimal, other: Decimal) -> Decimal:
    """Return the sum that INCRBYFLOAT gives for two finite numbers."""
    return rounded(_long_double(_long_double(Fraction(one)) + _long_double(Fraction(other))))


def _long_double(number: Fraction) -> Fraction:
    unit = Fraction(2) ** (number.numerator.bit_length() - number.denominator.bit_length() - SIGNIFICAND_BITS)
    if abs(number) >= unit * 2**SIGNIFICAND_BITS:
        unit *= 2
    return round(number / unit) * unit


def text_of(number: Decimal) -> bytes:
    return format(number.normalize(EXACT), "f").encode()
