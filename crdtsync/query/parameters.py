"""Binds a caller's values to the parameters of a query."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from crdtsync.errors import InvalidValue, QueryError, ValueTooLarge
from crdtsync.query import types, values
from crdtsync.query.decimals import INT_END, Cell
from crdtsync.query.request import PARAMETER_BYTES_MAX, Parameters
from crdtsync.query.syntax import Statement
from crdtsync.query.tokens import error_at
from crdtsync.query.types import Type
from crdtsync.rows import values as stored


def bind(statement: Statement, given: Parameters) -> tuple[list[Cell], tuple[Type, ...]]:
    """Return the cell and the type of each parameter. Whatever can be stored can be bound. Raises QueryError."""
    cell: Cell
    cells: list[Cell] = []
    found: list[Type] = []
    lookup: Any = given
    for key, at in statement.parameters.items():
        try:
            value = lookup[key]
        except (LookupError, TypeError):
            hint = "Pass a list for `?`, and a dict for `:name`."
            raise error_at(statement.text, at, "This parameter has no value", hint) from None
        if type(value) is str and value.isascii():
            cell, its_type = value, types.TEXT
        elif type(value) is int and -INT_END <= value < INT_END:
            cell, its_type = value, types.INT
        else:
            cell, its_type = _converted(statement, at, value)
        cells.append(cell)
        found.append(its_type)
    if len(given) > len(cells) and not isinstance(given, Mapping):
        raise QueryError(
            f"The query has {len(cells)} parameters, but {len(given)} values were given.",
            hint="A parameter is a `?` without quotes around it.",
        )
    return cells, tuple(found)


def _converted(statement: Statement, at: int, value: Any) -> tuple[Any, Type]:
    try:
        return values.to_cell(stored.load(stored.encode(value, bytes_max=PARAMETER_BYTES_MAX)))
    except (InvalidValue, ValueTooLarge) as error:
        problem = f"The value of this parameter cannot be used. {error.message.removesuffix('.')}"
        raise error_at(statement.text, at, problem, error.hint) from None
