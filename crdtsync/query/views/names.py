"""Gives each column of a query its table, so that a part of the query means the same wherever it is moved.

Records have no schema, so a column's table must follow from the query's text alone. Afterwards no two tables have the
same alias, a table of `with` is a subquery, the columns of a subquery in `from` are called c0, c1 and so on, and
expressions stand in place of aliases, of positions in `group by`, and of named windows.
"""

from __future__ import annotations

from collections.abc import Mapping
from copy import deepcopy
from dataclasses import dataclass, field, replace
from typing import Any

from crdtsync.errors import QueryError
from crdtsync.query.syntax import (
    Call,
    Column,
    CommonTable,
    Core,
    Expression,
    Literal,
    Output,
    Select,
    Source,
    Star,
    Subquery,
    TableName,
    Window,
    nodes_in,
)
from crdtsync.query.tables import KEY
from crdtsync.query.tokens import error_at
from crdtsync.query.views.trees import as_term, core_of, expressions_of, is_group_aggregate, numbered, rewritten

CLOCKS = frozenset(("current_date", "current_time", "current_timestamp"))
DATE_FUNCTIONS = {"date": 1, "time": 1, "datetime": 1, "julianday": 1, "unixepoch": 1, "strftime": 2, "timediff": 2}
JSON_COLUMNS = ("key", "value", "atom", "id", "parent", "type", "fullkey", "path")  # of json_each() and json_tree()
SOURCES_MAX = 500  # a table of `with` counts at each use


class Schema:
    """What the caller knows: the table that each name stands for, and the column that is each table's whole key."""

    def __init__(self, names: Mapping[str, str], keys: Mapping[str, str]) -> None:
        self._names, self._keys = names, keys

    def table(self, written: TableName) -> str | None:
        """Return the table that a query means, in any case. An unknown name stays, unless it is in another bucket."""
        name = ".".join(filter(None, written))
        if name in self._names:
            return self._names[name]
        alike = {table for each, table in self._names.items() if each.lower() == name.lower()}
        return min(alike) if len(alike) == 1 else name if written.bucket is None else None

    def is_key(self, table: str, column: str) -> bool:
        """Return whether a column is the whole key of its table."""
        return table in self._keys and self._keys[table].lower() == column.lower()


@dataclass
class _Relation:
    written: str  # its alias in the query's text
    alias: str
    columns: list[tuple[str, str]] | None  # as written and as renamed. None for a table of records, which may have any

    def renamed(self, name: str) -> str | None:
        if self.columns is None:
            return KEY if name.lower() == KEY else name
        exact = [new for old, new in self.columns if old == name]
        return next(iter(exact or [new for old, new in self.columns if old.lower() == name.lower()]), None)


@dataclass
class _Scope:
    outer: _Scope | None
    windows: dict[str, Window]
    relations: list[_Relation] = field(default_factory=list)
    aliases: dict[str, Expression] = field(default_factory=dict)

    def find(self, alias: str) -> _Relation | None:
        for relation in self.relations:
            if relation.written.lower() == alias.lower():
                return relation
        return None if self.outer is None else self.outer.find(alias)

    def before_grouping(self) -> _Scope:
        """Return the names inside an aggregate or a term of `group by`, where a column comes before an alias.

        So in `round(total) as total ... having sum(total) > 0`, the argument is the column.
        """
        aliases = {name: found for name in self.aliases if (found := self._meaning_in_a_row(name)) is not None}
        return replace(self, aliases=aliases)

    def _meaning_in_a_row(self, name: str) -> Expression | None:
        """Return None to have the name looked up in the tables. An entity has a column if an output reads it."""
        aliased = self.aliases[name]
        for node in nodes_in([aliased, *self.aliases.values()]):
            if isinstance(node, Column) and node.name.lower() == name:
                return node
        subqueries = [each for each in self.relations if each.columns is not None and each.renamed(name)]
        if len(subqueries) == 1 or _has_aggregate(aliased):
            return None
        return aliased


def _has_aggregate(expression: Expression) -> bool:
    return any(map(is_group_aggregate, nodes_in(expression)))


def _reads_clock(node: Any) -> bool:
    if isinstance(node, Literal):
        return node.token.syntax in CLOCKS
    if not (isinstance(node, Call) and node.name in DATE_FUNCTIONS):
        return False
    texts = [each.token.text.lower() for each in nodes_in(node.arguments) if isinstance(each, Literal)]
    return len(node.arguments) < DATE_FUNCTIONS[node.name] or "'now'" in texts


class Names:
    """Resolves the names of one query, and changes its tree. Raises QueryError."""

    def __init__(self, text: str, select: Select, schema: Schema) -> None:
        self._text, self._schema = text, schema
        self._aliases: set[str] = set()  # in lower case
        self.tables: dict[str, tuple[str, int]] = {}  # by alias, each table of records and where the query names it
        self._optional: set[str] = set()  # the aliases after `left join`
        self._select(select, None, is_outermost=True)

    def is_key(self, column: Column) -> bool:
        """Return whether a column is the whole key of a table of records."""
        table, _ = self.tables.get(column.table or "", ("", 0))
        return bool(table) and (column.name == KEY or self._schema.is_key(table, column.name))

    def is_never_null(self, column: Column) -> bool:
        """Return whether a column is sure to have a value in every joined row."""
        return self.is_key(column) and column.table not in self._optional

    def _error(self, at: int, problem: str, hint: str) -> QueryError:
        return error_at(self._text, at, problem, hint)

    def _select(
        self, select: Select, outer: _Scope | None, *, is_outermost: bool = False, only_tested: bool = False
    ) -> None:
        core = select.parts[0]
        if select.operators or not isinstance(core, Core):
            problem = "`values`, `union`, `intersect`, `except` and recursion are not kept current"
            hint = "Use `or`, `in` or `not in`, or make a derived entity of each part and deliver both."
            raise self._error(select.at, problem, hint)
        if select.common and not is_outermost:
            raise self._error(select.at, "`with` is not kept current in a subquery", "Move it to the start.")
        scope = _Scope(outer, core.windows)
        select.common, core.windows = [], {}
        for source in core.sources:
            scope.relations.append(self._relation(source, scope))
        for source in core.sources:
            source.on = self._resolved(source.on, scope)
        core.outputs = [each for output in core.outputs for each in self._outputs(output, scope, only_tested)]
        core.where = self._resolved(core.where, scope)
        scope.aliases = {each.name.lower(): each.expression for each in core.outputs if isinstance(each, Output)}
        core.group = [self._group_term(term, core, scope) for term in core.group]
        core.having, select.order = self._resolved(core.having, scope), self._resolved(select.order, scope)
        select.limit, select.offset = self._resolved([select.limit, select.offset], scope)

    def _relation(self, source: Source, scope: _Scope) -> _Relation:
        table, relation = source.table, _Relation(source.alias, self._own_alias(source), None)
        if source.join.startswith(("right", "full")):
            raise self._error(source.at, f"A `{source.join}` is not kept current", "Use `left join`.")
        if source.natural or source.using:
            raise self._error(source.at, "This join does not name the tables of its columns", "Write: on a.x = b.x")
        if isinstance(table, TableName):
            if (name := self._schema.table(table)) is None:
                raise self._error(source.at, "A table of another bucket is not kept current", "Name an entity.")
            source.table, self.tables[relation.alias] = TableName(None, name), (name, source.at)
        elif isinstance(table, Call):
            source.table, relation.columns = self._resolved(table, scope), [(name, name) for name in JSON_COLUMNS]
        else:
            source.table, names = self._subquery(table, scope)
            relation.columns = [(name, f"c{at}") for at, name in enumerate(names)]
        source.alias = relation.alias
        if source.join.startswith("left"):
            self._optional.add(source.alias)
        return relation

    def _own_alias(self, source: Source) -> str:
        if len(self._aliases) >= SOURCES_MAX:
            raise self._error(source.at, "The query is too complex", "Make a part of it a derived entity of its own.")
        alias = source.alias or "subquery"
        while alias.lower() in self._aliases:
            alias += "'"
        self._aliases.add(alias.lower())
        return alias

    def _subquery(self, table: Select | CommonTable, scope: _Scope) -> tuple[Select, list[str]]:
        """Return a subquery in `from`, and the names that its columns had."""
        select = deepcopy(table.select) if isinstance(table, CommonTable) else table
        self._select(select, None if isinstance(table, CommonTable) else scope.outer)
        core = core_of(select)
        names = [each.name for each in core.outputs if isinstance(each, Output)]
        core.outputs = numbered(expressions_of(core))
        if not (isinstance(table, CommonTable) and table.columns):
            return select, names
        if len(table.columns) != len(names):
            problem = f"{table.name} has {len(table.columns)} names for {len(names)} columns"
            raise self._error(table.at, problem, "Give it one for each.")
        return select, table.columns

    def _outputs(self, output: Output | Star, scope: _Scope, only_tested: bool) -> list[Output | Star]:
        if isinstance(output, Output):
            return [replace(output, expression=self._resolved(output.expression, scope))]
        relations = [each for each in scope.relations if (output.table or each.written).lower() == each.written.lower()]
        if only_tested and relations:
            return numbered([Column(output.at, relations[0].alias, (relations[0].columns or [(KEY, KEY)])[0][1], True)])
        if not relations or any(each.columns is None for each in relations):
            raise self._error(output.at, "`*` does not say which columns the query reads", "Name them.")
        return [
            Output(Column(output.at, each.alias, new, True), old, True)
            for each in relations
            for old, new in each.columns or ()
        ]

    def _group_term(self, term: Expression, core: Core, scope: _Scope) -> Expression:
        if not (isinstance(term, Literal) and term.token.text.isdigit()):
            return as_term(self._resolved(term, scope if isinstance(term, Column) else scope.before_grouping()))
        by_position = {str(number): each for number, each in enumerate(expressions_of(core), 1)}
        if (found := by_position.get(term.token.text.lstrip("0"))) is None:
            raise self._error(term.at, f"The result has the columns 1 to {len(by_position)}", "Name one of them.")
        return as_term(found)

    def _resolved(self, tree: Any, scope: _Scope) -> Any:
        def change(node: Any) -> Any:
            if isinstance(node, Column):
                return self._column(node, scope)
            if isinstance(node, Subquery):
                self._select(select := deepcopy(node.select), scope, only_tested=node.role == "exists")
                return replace(node, select=select)
            if isinstance(node, Window) and node.base is not None:
                return rewritten(self._whole_window(node, scope), change)
            if is_group_aggregate(node) and scope.aliases:
                arguments, test = self._resolved([node.arguments, node.filter], scope.before_grouping())
                return replace(node, arguments=arguments, filter=test)
            if _reads_clock(node) or (isinstance(node, Call) and node.name == "random"):
                hint = "Keep the value in a record, such as today's date, and `cross join` its entity."
                raise self._error(node.at, "This value changes although no record does", hint)
            return None

        return rewritten(tree, change)

    def _whole_window(self, window: Window, scope: _Scope) -> Window:
        unused = dict(scope.windows)
        while window.base is not None:
            if (base := unused.pop(window.base, None)) is None:
                raise self._error(window.at, f"There is no window {window.base!r}", "Define it with `window`.")
            partition, order = window.partition or base.partition, window.order or base.order
            window = Window(window.at, base.base, partition, order, window.frame or base.frame)
        return window

    def _column(self, column: Column, scope: _Scope) -> Expression:
        if column.table is None and column.name.lower() in scope.aliases:
            return scope.aliases[column.name.lower()]
        relation = self._owner(column, scope) if column.table is None else scope.find(column.table)
        if relation is None:
            raise self._error(
                column.at, f"The query has no table {column.table!r}", "A table with an alias goes by it."
            )
        if (name := relation.renamed(column.name)) is None:
            hint = f"Its columns are {', '.join(old for old, _ in relation.columns or ())}."
            raise self._error(column.at, f"{relation.written} has no column {column.name!r}", hint)
        return replace(column, table=relation.alias, name=name)

    def _owner(self, column: Column, scope: _Scope) -> _Relation:
        """Return the table of a bare name: the subquery that has such a column, or else the only table of records."""
        known = [each for each in scope.relations if each.columns is not None and each.renamed(column.name)]
        found = known or [each for each in scope.relations if each.columns is None]
        if len(found) > 1:
            raise self._error(
                column.at, f"It is not clear which table has {column.name!r}", "Write it as table.column."
            )
        if found:
            return found[0]
        if scope.outer is None:
            raise self._error(column.at, f"There is no column {column.name!r}", "Text goes in single quotes.")
        return self._owner(column, scope.outer)
