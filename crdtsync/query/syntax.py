"""The syntax tree of a query. Each `at` is an offset in the query's text, for error messages."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field, fields, is_dataclass
from typing import Any, NamedTuple, TypeAlias

from crdtsync.query.tokens import Token


@dataclass
class Literal:
    at: int
    token: Token  # a number, string or blob, or a keyword such as null


@dataclass
class Parameter:
    at: int
    slot: int  # index in Statement.parameters


@dataclass
class Column:
    at: int
    table: str | None
    name: str
    quoted: bool


@dataclass
class Operation:
    """An operator in lower case and its operands. `not in` and the like are written with "not".

    "case" has pairs of condition and result, and then the default; "case of" has its subject before those. "row" is a
    list in parentheses. "in" has the value and then the list's items, or one Subquery with the role "in".
    """

    at: int
    operator: str
    operands: list[Expression]


@dataclass
class Cast:
    at: int
    operand: Expression
    type: str  # in lower case
    scale: int | None  # the 2 of decimal(10, 2)


@dataclass
class Collate:
    at: int
    operand: Expression
    collation: str


@dataclass
class Ordering:
    expression: Expression
    direction: str  # such as "" or "desc nulls last"


@dataclass
class Window:
    at: int
    base: str | None = None  # the named window that this one extends
    partition: list[Expression] = field(default_factory=list)
    order: list[Ordering] = field(default_factory=list)
    frame: list[str | Expression] = field(default_factory=list)  # keywords and offsets


@dataclass
class Call:
    at: int
    name: str  # in lower case
    arguments: list[Expression]  # none for count(*)
    distinct: bool = False
    filter: Expression | None = None
    window: Window | None = None


@dataclass
class Subquery:
    at: int
    select: Select
    role: str  # "value", "exists" or "in"


Expression: TypeAlias = Literal | Parameter | Column | Operation | Cast | Collate | Call | Subquery


class TableName(NamedTuple):
    bucket: str | None  # None: the bucket that is queried
    name: str


@dataclass(eq=False)
class CommonTable:
    """One table of a `with` clause."""

    at: int
    name: str
    columns: list[str]  # empty: those of the select
    select: Select
    materialized: str = ""
    recursive: bool = False


@dataclass
class Source:
    """One item of a `from` clause, and how it is joined to those before it."""

    at: int
    table: TableName | CommonTable | Select | Call
    alias: str
    join: str = ""  # such as "," or "left join"; "" for the first
    natural: bool = False
    on: Expression | None = None
    using: list[Column] = field(default_factory=list)


@dataclass
class Star:
    at: int
    table: str | None


@dataclass
class Output:
    expression: Expression
    name: str
    aliased: bool
    text: str = ""  # the expression as it is written


@dataclass
class Core:
    """One `select` without its `with`, `order by` and `limit`."""

    at: int
    distinct: bool = False
    outputs: list[Output | Star] = field(default_factory=list)
    sources: list[Source] = field(default_factory=list)
    where: Expression | None = None
    group: list[Expression] = field(default_factory=list)
    having: Expression | None = None
    windows: dict[str, Window] = field(default_factory=dict)


@dataclass
class Values:
    at: int
    rows: list[list[Expression]]


@dataclass
class Select:
    at: int
    common: list[CommonTable] = field(default_factory=list)
    parts: list[Core | Values] = field(default_factory=list)
    operators: list[str] = field(default_factory=list)  # between the parts, such as "union all"
    order: list[Ordering] = field(default_factory=list)
    limit: Expression | None = None
    offset: Expression | None = None


@dataclass(eq=False)
class Statement:
    """A parsed query."""

    text: str
    select: Select
    explain: bool
    tables: dict[TableName, int]  # the tables of records that it reads, and where it first names each
    parameters: dict[int | str, int]  # the index or name of each parameter, and where it first appears
    names: frozenset[str] = frozenset()  # of all the columns that it names, in lower case


class Listing(NamedTuple):
    """`describe` with its table, or `show [full] tables`."""

    table: TableName | None
    is_full: bool = False


def conjuncts(condition: Expression | None) -> list[Expression]:
    """Return the parts of a condition that all have to hold."""
    if isinstance(condition, Operation) and condition.operator == "and":
        return [part for operand in condition.operands for part in conjuncts(operand)]
    return [] if condition is None else [condition]


def mentions(node: Expression, name: str) -> bool:
    """Return whether an expression names this column, outside its subqueries."""
    return any(isinstance(each, Column) and each.name.lower() == name.lower() for each in nodes_in(node))


def nodes_in(node: Any) -> Iterator[Any]:
    """Yield the nodes of an expression, or of a list of them, but not those inside its subqueries."""
    waiting = [node]
    while waiting:
        node = waiting.pop()
        if isinstance(node, list):
            waiting += reversed(node)
        elif is_dataclass(node):
            yield node
            if not isinstance(node, Subquery):
                waiting += [getattr(node, each.name) for each in reversed(fields(node))]
