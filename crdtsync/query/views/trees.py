"""Searches and rewrites the syntax tree of a query whose names are resolved. No function changes its arguments."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import fields, is_dataclass, replace
from typing import Any

from crdtsync.query.functions import is_aggregate
from crdtsync.query.parser import parse
from crdtsync.query.syntax import (
    Call,
    Collate,
    Column,
    Core,
    Expression,
    Literal,
    Operation,
    Output,
    Select,
    Source,
    Subquery,
    TableName,
    nodes_in,
)

Change = Callable[[Any], Any]  # returns what replaces a node, or None to have its parts looked at


def all_nodes(node: Any) -> Iterator[Any]:
    """Like `nodes_in`, and also yield the nodes inside subqueries."""
    if isinstance(node, list):
        for item in node:
            yield from all_nodes(item)
    elif is_dataclass(node):
        yield node
        for each in fields(node):
            yield from all_nodes(getattr(node, each.name))


def rewritten(node: Any, change: Change) -> Any:
    """Return a copy with the outermost nodes replaced for which `change` has a replacement, also inside subqueries."""
    if isinstance(node, list):
        return [rewritten(item, change) for item in node]
    if not is_dataclass(node) or isinstance(node, type):
        return node
    if (new := change(node)) is not None:
        return new
    return replace(node, **{each.name: rewritten(getattr(node, each.name), change) for each in fields(node)})


def form(node: Any) -> Any:
    """Return a value that is equal for expressions which are written alike."""
    if isinstance(node, list):
        return list(map(form, node))
    if isinstance(node, Column):
        return node.table, node.name.lower()
    if isinstance(node, Literal):
        return node.token.text
    if is_dataclass(node):
        return type(node), [form(getattr(node, each.name)) for each in fields(node) if each.name != "at"]
    return node


def both(first: Expression | None, second: Expression) -> Expression:
    """Return two conditions as one."""
    return second if first is None else Operation(second.at, "and", [first, second])


def outer_columns(node: Any) -> list[Column]:
    """Return the columns whose tables are named outside a part of the query."""
    nodes = list(all_nodes(node))
    own = {each.alias for each in nodes if isinstance(each, Source)}
    return [each for each in nodes if isinstance(each, Column) and each.table not in own]


def has_collation(expression: Expression) -> bool:
    """Return whether an expression may be equal for values that differ."""
    return any(isinstance(node, Collate) for node in nodes_in(expression))


def is_group_aggregate(node: Any) -> bool:
    """Return whether a node is an aggregate that has no window."""
    return is_aggregate(node) and node.window is None


def is_grouped(core: Core) -> bool:
    """Return whether a `select` makes one row of several."""
    return bool(core.group) or any(map(is_group_aggregate, nodes_in([core.outputs, core.having])))


def window_calls(node: Any) -> list[Call]:
    """Return the calls with `over`, without those in subqueries."""
    return [each for each in nodes_in(node) if isinstance(each, Call) and each.window is not None]


def core_of(select: Select) -> Core:
    """Return the only part of a `select`."""
    core = select.parts[0]
    assert isinstance(core, Core)
    return core


def expressions_of(core: Core) -> list[Expression]:
    """Return the expressions of the outputs."""
    return [each.expression for each in core.outputs if isinstance(each, Output)]


def as_term(expression: Expression) -> Expression:
    """Return an expression for `group by`, in which a bare number would be the position of an output."""
    return Operation(expression.at, "+", [expression]) if isinstance(expression, Literal) else expression


# -- the tables of subqueries and stages, whose columns are called c0, c1, and so on


def numbered(expressions: Iterable[Expression]) -> list[Any]:
    """Return the outputs of such a table."""
    return [Output(expression, f"c{at}", True) for at, expression in enumerate(expressions)]


def cell(table: str, number: int, at: int) -> Column:
    """Return one of its columns."""
    return Column(at, table, f"c{number}", True)


def source_of(table: str, at: int) -> Source:
    """Return a stage's table as the first item of a `from` clause."""
    return Source(at, TableName(None, table), table)


def only_value(table: str, at: int) -> Subquery:
    """Return the value of a stage that has one column and at most one row."""
    core = Core(at, outputs=numbered([cell(table, 0, at)]), sources=[source_of(table, at)])
    return Subquery(at, Select(at, parts=[core]), "value")


def written(text: str, at: int) -> Expression:
    """Parse an expression of our own. Errors about it point at this offset of the user's query."""
    (expression,) = expressions_of(core_of(parse(f"select {text}").select))
    for node in all_nodes(expression):
        if hasattr(node, "at"):
            node.at = at
    return expression


def quoted(name: str) -> str:
    """Return a name as SQL."""
    return '"' + name.replace('"', '""') + '"'
