"""A string, or the value of a hash's field: a register plus a counter, under one scope.

Setting it writes the register, and resets the counter as far as this node has seen it. Incrementing it adds to the
counter alone. So of concurrent sets the later wins, increments add up, and those that a set has not seen survive it.
Moving the register's number into the counter would double it whenever two nodes did so at once. Fractions are
added in the same way, in a decimal counter.

Objects of the store's other types are read in their text form. Of those, only a ledger takes increments.
"""

from __future__ import annotations

import math
from decimal import Decimal
from typing import Any
from uuid import uuid4

from crdtsync.datatypes import decimalcounter, ledger, lwwregister, pncounter
from crdtsync.datatypes.decimalcounter import EXACT
from crdtsync.datatypes.record import single
from crdtsync.datatypes.registry import TYPES, values_by_type
from crdtsync.errors import FieldTypeError
from crdtsync.kernels import row_cell_value, row_latest
from crdtsync.redis import floats, text
from crdtsync.redis.keyspace import FEW
from crdtsync.redis.replies import ErrorReply
from crdtsync.redis.transaction import Transaction
from crdtsync.rows import values
from crdtsync.rows.msgpack_ext import unpack
from crdtsync.rows.packed import Row

REGISTER, COUNTER, LEDGER = lwwregister.CODE[0], pncounter.CODE[0], ledger.CODE[0]
FRACTIONS = decimalcounter.CODE[0]  # its rows sort before those of the register and the counter

# `rows` are always the visible rows of a scope, and `start` is the length of the scope.


def text_in(rows: list[Row], start: int) -> bytes | None:
    """Return what a client reads, or None if there is nothing, or a null."""
    if not rows:
        return None
    if len(rows) == 1 and rows[0][0][start] == REGISTER:
        value = unpack(row_latest(rows[0][1])[3])  # type: ignore[arg-type]
        return value.encode() if type(value) is str else text.text_of(value)
    if other_type(rows, start) is not None:
        return text.text_of(single(values_by_type(rows, start)))
    if rows[0][0][start] == FRACTIONS:
        number = _number_in(rows, start)
        if number is not None and number.is_finite():
            return floats.text_of(floats.rounded(number))
    total = total_in(rows, start)  # increments cannot survive beside a register that holds no integer
    return text.text_of(register_in(rows, start)) if total is None else b"%d" % total


def register_in(rows: list[Row], start: int) -> Any:
    """Return the register's value, or None."""
    for rowkey, image in rows:
        if rowkey[start] == REGISTER:
            return unpack(row_latest(image)[3])  # type: ignore[arg-type]
    return None


def other_type(rows: list[Row], start: int) -> str | None:
    """Return the name of a type among the rows that is neither the register nor a counter, or None."""
    for rowkey, _ in rows:
        if rowkey[start] not in (REGISTER, COUNTER, FRACTIONS):
            return TYPES[rowkey[start : start + 1]].name
    return None


def total_in(rows: list[Row], start: int) -> int | None:
    """Add up the register and the counter. Returns None if there are other rows, or the register holds no integer.

    Their tombstones may be among the rows.
    """
    total = 0
    for rowkey, image in rows:
        if rowkey[start] == COUNTER:
            total += row_cell_value(image)
        elif rowkey[start] != REGISTER:
            return None
        elif (payload := row_latest(image)[3]) and (data := text.text_of(unpack(payload))) is not None:
            if (number := text.integer_of(data)) is None:
                return None
            total += number
    return total


def _number_in(rows: list[Row], start: int) -> Decimal | None:
    """Add up the register and both counters. Returns None if the register holds no number."""
    data = text.text_of(register_in(rows, start))
    if (number := Decimal(0) if data is None else floats.decimal_of(data)) is None:
        return None
    whole = sum(row_cell_value(image) for rowkey, image in rows if rowkey[start] == COUNTER)
    fractions = decimalcounter.sum_of(row for row in rows if row[0][start] == FRACTIONS)
    return EXACT.add(EXACT.add(floats.rounded(number), whole), fractions) if number.is_finite() else number


def replace(space: Transaction, scope: bytes, payload: bytes, keeps_deadline: bool = False) -> None:
    """Make a register the only object in a key or field."""
    if not only_register(space, scope):
        for code in list(space.codes(scope)):
            if code != lwwregister.CODE:
                space.remove(scope + code)
    space.set_register(scope, payload, keeps_deadline)


def only_register(space: Transaction, scope: bytes) -> bool:
    """Return True only if a key or field is empty, or holds nothing but a register."""
    rows = space.scan(scope, b"", FEW)
    return not rows or (len(rows) == 1 and rows[0][0][len(scope)] == REGISTER)


def increment(space: Transaction, scope: bytes, rows: list[Row], step: int, not_integer: str) -> int:
    """Add to a value and return the sum. `not_integer` is the error for a value that is not an integer."""
    start = len(scope)
    total = total_in(rows, start)
    is_ledger = total is None and all(rowkey[start] == LEDGER for rowkey, _ in rows)
    if is_ledger:
        total = ledger.value(rows, start + 1)
    elif total is None:
        check_plain(rows, start)
        total = text.integer_of(text_in(rows, start) or b"")  # fractions may add up to an integer
    if total is None or total not in text.INTEGERS:
        raise ErrorReply(not_integer)
    if total + step not in text.INTEGERS:
        raise ErrorReply("increment or decrement would overflow")
    if not is_ledger:
        space.add_to_counter(scope, step)
    elif step:
        space.run(ledger.POST, scope + ledger.CODE, list(map(values.encode, (f"redis/{uuid4().hex}", step, None))))
    return total + step


def increment_by_float(space: Transaction, scope: bytes, rows: list[Row], step: bytes, not_float: str) -> bytes:
    """Add to a value and return the sum as text. `not_float` is the error for a value that is not a number."""
    check_plain(rows, len(scope))
    before, amount = _number_in(rows, len(scope)), floats.decimal_of(step)
    if before is None or amount is None:
        raise ErrorReply(not_float)
    if not math.isfinite(float(before) + float(amount)):
        raise ErrorReply("increment would produce NaN or Infinity")
    after = floats.add(before, amount)
    space.add_fraction(scope, EXACT.subtract(after, before))
    return floats.text_of(after)


def check_plain(rows: list[Row], start: int) -> None:
    """Raise FieldTypeError if a value has a type that text cannot overwrite."""
    if (name := other_type(rows, start)) is not None:
        hint = "Use HINCRBY or INCRBY for it." if name == ledger.NAME else "Use a client of the store for it."
        raise FieldTypeError(f"The value is a {name} of the store, which this command cannot change.", hint=hint)
