"""The binary form of DECIMAL: groups of nine digits in four bytes, with a shorter group at each end."""

from __future__ import annotations

from collections.abc import Callable
from decimal import Decimal
from functools import cache

GROUP_BYTES = (0, 1, 1, 2, 2, 3, 3, 4, 4, 4)  # by its digits


@cache
def decimal_reader(precision: int, scale: int) -> tuple[int, Callable[[bytes], Decimal]]:
    """The bytes of a value, and the function that reads them."""
    whole = precision - scale
    digits = [whole % 9, *[9] * (whole // 9 + scale // 9), scale % 9]
    groups, bits, factor = [], 0, 1
    for count in filter(None, reversed(digits)):
        groups.append((bits, (1 << 8 * GROUP_BYTES[count]) - 1, factor))
        bits, factor = bits + 8 * GROUP_BYTES[count], factor * 10**count
    positive, exponent = 1 << bits - 1, f"E-{scale}"

    def read(raw: bytes) -> Decimal:
        packed = int.from_bytes(raw)
        is_positive = packed >= positive
        packed = packed - positive if is_positive else positive - 1 - packed  # a negative number has its bits inverted
        number = 0
        for shift, mask, factor in groups:
            number += (packed >> shift & mask) * factor
        return Decimal(f"{number if is_positive else -number}{exponent}")

    return bits // 8, read
