"""The functions, written in Python, that compiled queries call. A query cannot name them itself."""

from __future__ import annotations

import decimal
import json
import re
import sqlite3
from collections.abc import Callable
from datetime import datetime
from decimal import Decimal
from functools import partial
from typing import Any

from crdtsync.query import decimals, values
from crdtsync.query.decimals import EXACT, INT_END, Cell
from crdtsync.query.types import Kind, Type
from crdtsync.rows import jsonform

PATTERN_MAX = 250  # length of what a text function searches for; SQLite cannot interrupt one search
_NUMBER = re.compile(r"\s*[+-]?([0-9]+\.?[0-9]*|\.[0-9]+)([eE][+-]?[0-9]{1,6})?")


def _operand(cell: Cell) -> Decimal:
    """Return a cell as a number. As in SQLite, text counts as the number that it begins with, or as 0."""
    if isinstance(cell, str):
        match = _NUMBER.match(cell)
        return Decimal(match[0] if match else 0)
    return decimals.from_cell(cell) or Decimal(0)


def _remainder(dividend: Decimal, divisor: Decimal) -> Decimal | None:
    return EXACT.remainder(dividend, divisor) if divisor else None


class Callbacks:
    """The callbacks of one connection, and what they have noticed during its current query."""

    def __init__(self, connection: sqlite3.Connection) -> None:
        self.met_wide = False  # the result is right only if the query was compiled for wide decimals
        self.problem = ""  # why a callback failed; sqlite3 drops the exception
        operations: dict[str, Callable[..., Decimal | None]] = {
            "add": EXACT.add,
            "subtract": EXACT.subtract,
            "multiply": EXACT.multiply,
            "remainder": _remainder,
            "negate": Decimal.copy_negate,
            "abs": Decimal.copy_abs,
            "cast": Decimal,
            "round": lambda number, digits=0: decimals.rounded(number, int(max(-100, min(digits, 100)))),
            "floor": lambda number: decimals.rounded(number, 0, decimal.ROUND_FLOOR),
            "ceil": lambda number: decimals.rounded(number, 0, decimal.ROUND_CEILING),
            "trunc": lambda number: decimals.rounded(number, 0, decimal.ROUND_DOWN),
        }
        functions: dict[str, Callable[..., Cell]] = {
            **{f"decimal_{name}": partial(self._calculate, each, True) for name, each in operations.items()},
            "decimal_divide": partial(self._calculate, decimals.quotient, False),
            "decimal_unscale": self._unscale,
            "decimal_key": decimals.sort_key_of_cell,
            "decimal_of_key": decimals.cell_of_sort_key,
            "decimal_text": _decimal_text,
            "decimal_float": lambda cell: float(_operand(cell)) if isinstance(cell, bytes) else cell,
            "tagged": _tagged,
            "untagged": self._untagged,
            "as_datetime": _as_datetime,
            "as_number": self._as_number,
            "short_pattern": self._short_pattern,
        }
        for name, function in functions.items():
            connection.create_function(name, -1, function, deterministic=True)
        total: Any = partial(_Sum, self)
        connection.create_window_function("decimal_sum", 1, total)

    def cell(self, number: Decimal | None, whole: bool) -> Cell:
        """Return the cell of a result. With `whole`, the operands were integers, and so is the result if it fits."""
        if number is None:
            return None
        if whole and -INT_END <= number < INT_END:
            return int(number)
        cell = decimals.to_cell(number)
        self.met_wide = self.met_wide or isinstance(cell, bytes)
        return cell

    def exactly(self, operation: Callable[..., Decimal | None], *operands: Decimal) -> Decimal | None:
        """Return the result of an operation, or note why it has none and raise."""
        try:
            return operation(*operands)
        except ArithmeticError:
            self.problem = f"A calculation with decimals is undefined, or needs more than {decimals.DIGITS_MAX} digits"
            raise

    def _calculate(self, operation: Callable[..., Decimal | None], keeps_ints: bool, *cells: Cell) -> Cell:
        if None in cells:
            return None
        whole = keeps_ints and all(type(cell) is int for cell in cells)
        return self.cell(self.exactly(operation, *map(_operand, cells)), whole)

    def _unscale(self, units: int | float | None, scale: int) -> Cell:
        """Return the decimal that is `units` of its last place."""
        if isinstance(units, float):  # SQLite's integers have overflowed
            self.met_wide = True
            return None
        return None if units is None else self.cell(Decimal(units).scaleb(-scale, EXACT), False)

    def _untagged(self, cell: Cell) -> Cell:
        """Return the cell of a value that was taken out of JSON, where it may have been tagged."""
        if not isinstance(cell, str) or not cell.startswith('{"$') or cell.startswith('{"$dict"'):
            return cell
        try:
            found, its_type = values.to_cell(values.read_json(cell))
        except ValueError:  # text that only begins like a tag
            return cell
        self.met_wide = self.met_wide or Kind.WIDE in its_type.kinds
        return found

    def _as_number(self, cell: Cell, exact: int) -> Cell:
        """Return the number that text spells, as a decimal if `exact` is set. Any other cell is returned as it is."""
        if not isinstance(cell, str) or not _NUMBER.fullmatch(cell):
            return cell
        number = Decimal(cell)
        if -INT_END <= number < INT_END and number == int(number):
            return int(number)
        return self.cell(number, False) if exact else float(number)

    def _short_pattern(self, cell: Cell) -> Cell:
        if isinstance(cell, str | bytes) and len(cell) > PATTERN_MAX:
            self.problem = f"A text function searches for more than {PATTERN_MAX} characters"
            raise ValueError(self.problem)
        return cell


class _Sum:
    """The exact sum of a group or a window."""

    def __init__(self, callbacks: Callbacks) -> None:
        self._callbacks = callbacks
        self._total = Decimal(0)
        self._count = self._fractions = 0

    def step(self, cell: Cell) -> None:
        self._change(EXACT.add, cell, 1)

    def inverse(self, cell: Cell) -> None:
        self._change(EXACT.subtract, cell, -1)

    def _change(self, operation: Callable[[Decimal, Decimal], Decimal], cell: Cell, count: int) -> None:
        if cell is not None:
            self._total = self._callbacks.exactly(operation, self._total, _operand(cell)) or Decimal(0)
            self._count += count
            self._fractions += 0 if type(cell) is int else count

    def value(self) -> Cell:
        return self._callbacks.cell(self._total if self._count else None, not self._fractions)

    finalize = value


def _value(cell: Cell, kinds: int, scale: int) -> Any:
    read = values.reader(Type(Kind(kinds), scale))
    return cell if read is None else read(cell)


def _decimal_text(cell: Cell, kinds: int, scale: int) -> Cell:
    number = None if isinstance(cell, str) else _value(cell, kinds, scale)
    if not isinstance(number, Decimal):
        return cell
    return f"{number:f}" if -100 < number.adjusted() < 100 else str(number)


def _tagged(cell: Cell, kinds: int, scale: int) -> str:
    """Return the JSON of a cell, so that it is read back as the value that the cell stands for."""
    return json.dumps(jsonform.encode(_value(cell, kinds, scale)), ensure_ascii=False)


def _as_datetime(cell: Cell) -> Cell:
    """Rewrite ISO 8601 text in the form of a datetime's cell, so that the two compare."""
    try:
        return values.to_cell(datetime.fromisoformat(cell))[0] if isinstance(cell, str) else cell
    except ValueError:
        return cell
