"""A condition in SQL on a single row, such as `branch_id = 7`.

It compares columns with constants and calls no function, so a row always gets the same answer on every node.
"""

from __future__ import annotations

import operator
from collections.abc import Callable, Mapping
from decimal import Decimal, InvalidOperation
from typing import Any

from crdtsync.query.expression_parser import ExpressionParser
from crdtsync.query.syntax import Column, Expression, Literal, Operation, Select
from crdtsync.query.tokens import TokenKind, error_at

FORMS = "Compare columns with constants, as in: branch_id = 7, or: region in ('north', 'east') or region is null."
COMPARISONS: dict[str, Callable[[Any, Any], bool]] = {
    "=": operator.eq,
    "!=": operator.ne,
    "<": operator.lt,
    "<=": operator.le,
    ">": operator.gt,
    ">=": operator.ge,
}
TRUTHS = {"true": Decimal(1), "false": Decimal(0)}

Row = Mapping[str, Any]  # by the column's name in lower case
Test = Callable[[Row], bool | None]  # None is SQL's unknown
Constant = str | Decimal


class Condition:
    """A parsed condition. `columns` has the names that it reads, in lower case."""

    def __init__(self, text: str) -> None:
        """Raises QueryError."""
        parser = _Parser(text)
        try:
            self._test = parser.condition()
        except RecursionError:
            raise error_at(text, 0, "The condition is nested too deeply", "Simplify it.") from None
        self.columns = frozenset(parser.names)

    def matches(self, row: Row) -> bool:
        """Return whether the condition is true for a row. A column that the row lacks is null."""
        return bool(self._test(row))


class _Parser(ExpressionParser):
    def select(self) -> Select:
        raise self.error("A condition cannot have a subquery")

    def condition(self) -> Test:
        tree = self.expression()
        if self.token.kind is not TokenKind.END:
            raise self.error("Unexpected text")
        return self._compiled(tree)

    def _compiled(self, node: Expression) -> Test:
        match node:
            case Column():
                return _comparison(self._name_of(node), "!=", TRUTHS["false"])
            case Operation(_, "and" | "or" as word, operands):
                return _joined([self._compiled(each) for each in operands], decisive=word == "or")
            case Operation(_, "not", [operand]):
                test = self._compiled(operand)
                return lambda row: None if (truth := test(row)) is None else not truth
            case Operation(_, "is" | "is not" as word, [column, Literal(_, token)]) if token.syntax == "null":
                name, wants_null = self._name_of(column), word == "is"
                return lambda row: (row.get(name) is None) == wants_null
            case Operation(_, "in", [column, *items]) if items:
                return _joined([self._compared(column, "=", item) for item in items], decisive=True)
            case Operation(_, "between", [column, low, high]):
                return _joined([self._compared(column, ">=", low), self._compared(column, "<=", high)], decisive=False)
            case Operation(_, symbol, [column, constant]) if symbol in COMPARISONS:
                return self._compared(column, symbol, constant)
        raise error_at(self.text, node.at, "A condition cannot have this")

    def _compared(self, column: Expression, symbol: str, constant: Expression) -> Test:
        return _comparison(self._name_of(column), symbol, self._constant(constant))

    def _name_of(self, node: Expression) -> str:
        if not isinstance(node, Column) or node.table is not None:
            raise error_at(self.text, node.at, "Expected the name of a column, without its table")
        return node.name.lower()

    def _constant(self, node: Expression) -> Constant:
        match node:
            case Literal(_, token) if token.kind is TokenKind.STRING:
                return token.unquoted
            case Literal(_, token) if (number := _number(token.text)) is not None:
                return number
            case Operation(_, "-", [Literal(_, token)]) if (number := _number(token.text)) is not None:
                return number.copy_negate()
        raise error_at(self.text, node.at, "Expected a number, true, false or a text in single quotes")


def _joined(tests: list[Test], *, decisive: bool) -> Test:
    """Return `or` of the tests if True is the decisive answer, and otherwise `and`."""

    def test(row: Row) -> bool | None:
        truths = [each(row) for each in tests]
        return decisive if decisive in truths else None if None in truths else not decisive

    return test


def _comparison(name: str, symbol: str, constant: Constant) -> Test:
    """Compare numbers if either side is one, since the parts of a key are text. CHAR's padding does not count."""
    holds, wanted_number = COMPARISONS[symbol], _number(constant)

    def test(row: Row) -> bool | None:
        if (value := row.get(name)) is None:
            return None
        if isinstance(constant, str) and not isinstance(value, int | float | Decimal):
            return holds(str(value).rstrip(" "), constant.rstrip(" "))
        number = _number(value)
        return None if number is None or wanted_number is None else holds(number, wanted_number)

    return test


def _number(value: object) -> Decimal | None:
    text = str(value).lower()
    try:
        number = TRUTHS[text] if text in TRUTHS else Decimal(text)
    except InvalidOperation:
        return None
    return None if number.is_nan() else number
