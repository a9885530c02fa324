"""Compiles a parsed query to the SQL that SQLite runs on the tables of the index.

Every name is resolved here and replaced by a generated one. Of the caller's text, only literals and known keywords
reach SQLite, so a query can read nothing but the tables that it was given.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import count

from crdtsync.errors import QueryError
from crdtsync.query import functions, personal, relations, types, values
from crdtsync.query.decimals import Cell
from crdtsync.query.expressions import ExpressionCompiler, Heading
from crdtsync.query.operators import extracted, joined
from crdtsync.query.scopes import Columns, Compiled, Dependency, Relation, Scope, named
from crdtsync.query.syntax import (
    Call,
    Collate,
    Column,
    CommonTable,
    Core,
    Expression,
    Literal,
    Operation,
    Ordering,
    Output,
    Select,
    Source,
    Star,
    Statement,
    Subquery,
    TableName,
    Values,
    conjuncts,
    mentions,
    nodes_in,
)
from crdtsync.query.tables import KEY, Table
from crdtsync.query.tokens import error_at
from crdtsync.query.types import Kind, Type

BUFFERS_MAX = 10_000
WITHOUT_KEYS = (
    f"This query runs only without the columns of keys, so `*` stands for {KEY} and then the fields by name. "
    "Name the columns, with their tables."
)
PLAN_COLUMNS = [("id", types.INT), ("parent", types.INT), ("unused", types.INT), ("detail", types.TEXT)]


@dataclass(slots=True)
class Plan:
    """A compiled query. It is valid for as long as the columns of its tables keep their types."""

    statement: Statement
    sql: str
    constants: list[Cell]  # bound after the caller's parameters
    columns: tuple[str, ...]  # the names in the result, each different
    readers: list[tuple[str, values.Reader]]  # of the columns whose cells are not their values
    wide: bool  # it is right for decimals of any size
    buffers: int  # the number of values that SQLite may have to hold at once
    calls: dict[str, int]  # where the query first calls each function
    names: dict[str, str]  # what the generated names of tables and columns stand for
    empty: list[int]  # the positions in `statement.tables` of those without records
    warnings: list[str]


def compile_query(
    statement: Statement, tables: Mapping[TableName, Table], parameters: Sequence[Type], wide: bool, lenient: bool
) -> Plan:
    """Compile a query for parameters of these types. See `Operators` and `ExpressionCompiler`. Raises QueryError."""
    wide = wide or any(Kind.WIDE in each.kinds for each in parameters)
    try:
        compiler, sql, heading = _compiled(partial(_Compiler, statement, tables, parameters, wide, lenient), statement)
    except RecursionError:
        raise error_at(statement.text, 0, "The query is nested too deeply", "Simplify it.") from None
    if compiler.operators.needs_wide and not wide:
        return compile_query(statement, tables, parameters, True, lenient)
    if compiler.buffers > BUFFERS_MAX:
        raise error_at(statement.text, 0, "The query is too complex", "Simplify it.")
    if statement.explain:
        # SQLite would not prepare a cached `explain` again when an index has come or gone.
        versions = [table.schema_version for table in tables.values()]
        sql, heading = f"explain query plan {sql} -- {versions}", PLAN_COLUMNS
    columns = _distinct([name for name, _ in heading])
    readers = [(name, values.reader(its_type)) for name, (_, its_type) in zip(columns, heading, strict=True)]
    return Plan(
        statement,
        sql,
        list(compiler.operators.constants),
        columns,
        [(name, read) for name, read in readers if read is not None],
        wide,
        compiler.buffers,
        compiler.calls,
        compiler.names,
        [at for at, name in enumerate(statement.tables) if name in tables and tables[name].empty],
        list(compiler.warnings),
    )


def _compiled(new_compiler: Callable[..., _Compiler], statement: Statement) -> tuple[_Compiler, str, Heading]:
    """Release 0.3 had no descriptions. A query that fails only with them keeps the meaning that it had there."""
    compiler = new_compiler(describes=True)
    try:
        return compiler, *compiler.select(statement.select, None)
    except QueryError:
        if not compiler.has_descriptions:
            raise
        with suppress(QueryError):
            compiler = new_compiler(describes=False)
            sql, heading = compiler.select(statement.select, None)
            if not compiler.missing_fields:  # which may be the columns of keys
                compiler.warnings[WITHOUT_KEYS] = None
                return compiler, sql, heading
        raise


def _distinct(names: list[str]) -> tuple[str, ...]:
    """Number the names that repeat an earlier one, as in `name`, `name_2`: a row is a dict."""
    found: dict[str, None] = {}
    written = set(names)
    for name in names:
        if name in found:
            numbered = (f"{name}_{number}" for number in count(2))
            found[next(each for each in numbered if each not in found and each not in written)] = None
        else:
            found[name] = None
    return tuple(found)


@dataclass
class _Part:
    """One compiled `select` or `values` of a compound query."""

    sql: str
    outputs: Columns
    scope: Scope
    starred: list[Relation] = field(default_factory=list)  # the tables of records that its `*` stands for


@dataclass
class _Origin:
    """What a query that reads a subquery knows of its columns."""

    starred: list[Relation] = field(default_factory=list)  # the tables of records that its `*` stands for
    dependencies: list[Dependency] = field(default_factory=list)


@dataclass
class _Common:
    """A compiled table of a `with` clause."""

    name: str
    heading: Heading
    origin: _Origin = field(default_factory=_Origin)
    buffers: int = 0  # SQLite may run it again for each use


class _Compiler(ExpressionCompiler):
    def __init__(
        self,
        statement: Statement,
        tables: Mapping[TableName, Table],
        parameters: Sequence[Type],
        wide: bool,
        lenient: bool,
        describes: bool,
    ) -> None:
        super().__init__(statement.text, parameters, wide, lenient)
        self.warnings: dict[str, None] = {}
        self.has_descriptions = any(table.description for table in tables.values())
        self._tables, self._named, self._describes = tables, statement.names, describes
        self._common: dict[CommonTable, _Common] = {}
        self._numbers = count(1)
        self._has_masks = any(personal.is_masked(of) for table in tables.values() for _, _, of in table.columns())

    def column(self, node: Column, scope: Scope) -> Compiled:
        # A query that names `_key` may date from when keys had no columns, which must not hide the names that it means.
        found = self.stored_column(node, scope) if node.table is None and KEY in self._named else None
        found = found or super().column(node, scope)
        self.operators.needs_wide = self.operators.needs_wide or Kind.WIDE in found.type.kinds
        return found

    def shown(self, node: Expression, scope: Scope) -> Compiled:
        if KEY in self._named and scope.outer and not scope.is_about_key and _is_about_key(node):
            scope = replace(scope, is_about_key=True)
        return super().shown(node, scope)

    # -- queries

    def select(self, select: Select, outer: Scope | None) -> tuple[str, Heading]:
        sql, heading, _ = self._query(select, outer)
        return sql, heading

    def _query(self, select: Select, outer: Scope | None) -> tuple[str, Heading, _Origin]:
        common = [self._common_table(each, outer) for each in select.common]
        parts = [self._part(each, outer) for each in select.parts]
        words = ["with recursive", ", ".join(common), parts[0].sql] if common else [parts[0].sql]
        for operator, node, part in zip(select.operators, select.parts[1:], parts[1:], strict=True):
            if part.starred and parts[0].starred and _names(part.outputs) != _names(parts[0].outputs):
                problem = f"`*` stands for different fields on the two sides of `{operator}`"
                raise self.error(node.at, problem, "Name the columns.")
            if len(part.outputs) != len(parts[0].outputs):
                problem = f"The two sides of `{operator}` have different numbers of columns"
                has_star = part.starred or parts[0].starred
                raise self.error(node.at, problem, f"`*` includes {KEY}, so name the columns." if has_star else None)
            words += [operator, part.sql]
        compared = max((at + 2 for at, each in enumerate(select.operators) if each != "union all"), default=0)
        for node, part in zip(select.parts[:compared], parts, strict=False):
            self.check_distinct(node.at, [value for _, value in part.outputs], part.scope)
        heading = [
            (name, types.union(part.outputs[at][1].type for part in parts))
            for at, (name, _) in enumerate(parts[0].outputs)
        ]
        self.operators.needs_wide = self.operators.needs_wide or any(Kind.WIDE in each.kinds for _, each in heading)
        if select.order:
            earlier: list[Compiled] = []
            words += ["order by", ", ".join(self._ordering(each, earlier, parts, heading) for each in select.order)]
        if select.limit is not None:
            words += ["limit", self.expression(select.limit, Scope()).sql]
        if select.offset is not None:
            words += ["offset", self.expression(select.offset, Scope()).sql]
        origin = _Origin(parts[0].starred)
        if self._has_masks and len(parts) == 1:
            origin.dependencies = personal.of_subquery([value for _, value in parts[0].outputs], parts[0].scope)
        return " ".join(words), heading, origin

    def _common_table(self, table: CommonTable, outer: Scope | None) -> str:
        common = self._common[table] = _Common(f"w{next(self._numbers)}", [])
        self.names[common.name] = table.name
        before = self.buffers
        first_part = replace(table.select, parts=table.select.parts[:1], operators=[], order=[])
        sql, heading, origin = self._query(first_part if table.recursive else table.select, outer)
        common.origin = _Origin([] if table.columns else origin.starred, [] if table.recursive else origin.dependencies)
        if table.columns and len(table.columns) != len(heading):
            raise self.error(table.at, f"{table.name} has {len(table.columns)} names for {len(heading)} columns")
        while table.recursive:  # until its own rows bring in no further kinds of values
            common.heading, self.buffers = _renamed(table, heading), before
            sql, found = self.select(table.select, outer)
            settled = all(new.kinds in old.kinds for (_, old), (_, new) in zip(heading, found, strict=True))
            heading = [(name, _recurring(old, new)) for (name, old), (_, new) in zip(heading, found, strict=True)]
            if settled:
                break
        common.heading, common.buffers = _renamed(table, heading), self.buffers - before
        columns = ", ".join(f"c{at}" for at in range(len(heading)))
        return f"{common.name}({columns}) as {table.materialized} ({sql})"

    def _part(self, node: Core | Values, outer: Scope | None) -> _Part:
        if isinstance(node, Values):
            return self._values(node, Scope(outer))
        scope = Scope(outer, windows=node.windows)
        sources = " ".join(self._source(each, scope) for each in node.sources)
        outputs = [column for each in node.outputs for column in self._output(each, scope)]
        self.buffers += len(node.outputs)
        scope.aliases = {
            each.name.lower(): each.expression for each in node.outputs if isinstance(each, Output) and each.aliased
        }
        words = ["select distinct" if node.distinct else "select"]
        words.append(", ".join(f"{value.sql} as c{at}" for at, (_, value) in enumerate(outputs)))
        if sources:
            words += ["from", sources]
        each_row = replace(scope, before_grouping=True)
        if node.where is not None:
            words += ["where", self.condition(node.where, each_row)]
            for pair in self._equalities(node.where, each_row):
                personal.note_equality(*pair, scope)
        if node.group:
            terms = [self._grouping(each, outputs, each_row) for each in node.group]
            self.check_distinct(node.group[0].at, [value for _, value in terms], scope)
            personal.note_grouping([value for _, value in terms], [value for _, value in outputs], scope)
            words += ["group by", ", ".join(sql for sql, _ in terms)]
        if node.distinct:
            self.check_distinct(node.at, [value for _, value in outputs], scope)
        if node.having is not None:
            words += ["having", self.condition(node.having, scope)]
        starred = [relation for each in node.outputs if isinstance(each, Star) for relation in _starred(each, scope)]
        return _Part(" ".join(words), outputs, scope, [table for relation in starred for table in relation.tables])

    def _values(self, node: Values, scope: Scope) -> _Part:
        if len({len(row) for row in node.rows}) > 1:
            raise self.error(node.at, "The rows of `values` have different numbers of columns")
        rows = [[self.expression(each, scope) for each in row] for row in node.rows]
        outputs = [
            (f"column{at}", Compiled(f"column{at}", types.union(each.type for each in column)))
            for at, column in enumerate(zip(*rows, strict=True), 1)
        ]
        names = ", ".join(f"{name} as c{at}" for at, (name, _) in enumerate(outputs))
        return _Part(f"select {names} from (values {', '.join(f'({joined(row)})' for row in rows)})", outputs, scope)

    def _output(self, node: Output | Star, scope: Scope) -> Columns:
        if isinstance(node, Output):
            return [(node.name, self.shown(node.expression, scope))]
        starred = _starred(node, scope)
        if not starred:
            raise self.error(node.at, "There is no table for `*`")
        for relation in starred:
            if not relation.complete:
                raise self.too_many_fields(node.at, relation.records)
        columns = scope.columns if node.table is None else starred[0].columns
        self.spend(node.at, 100 * len(columns))
        self.buffers += 0 if all(each.records for each in starred) else len(columns)
        return columns

    # -- grouping and ordering

    def _position(self, node: Expression, outputs: Columns) -> int | None:
        """Return the index of the output that a number in `group by` or `order by` stands for."""
        if not isinstance(node, Literal) or not node.token.text.isdigit():
            return None
        if len(node.token.text) > 5 or not 1 <= int(node.token.text) <= len(outputs):
            raise self.error(node.at, f"The result has the columns 1 to {len(outputs)}")
        return int(node.token.text) - 1

    def _compound_position(self, node: Expression, parts: list[_Part]) -> int:
        """Return the index of the output that has this name, or is this expression, in any part of a compound query."""
        for part in parts:
            if (position := _position_of_name(node, part.outputs)) is not None:
                return position
            with suppress(QueryError):  # it names what only another part has
                sql, outputs = self.expression(node, part.scope).sql, [value.sql for _, value in part.outputs]
                if sql in outputs:
                    return outputs.index(sql)
        raise self.error(node.at, "A compound query can be ordered only by its own columns", "Give a name or number.")

    def _grouping(self, node: Expression, outputs: Columns, scope: Scope) -> tuple[str, Compiled]:
        """Return the SQL of a term of `group by`, and its value."""
        if (position := self._position(node, outputs)) is not None:
            return str(position + 1), outputs[position][1]
        value = self.shown(node, scope)
        return _not_a_position(value.sql), value

    def _equalities(self, condition: Expression, scope: Scope) -> list[tuple[Compiled, Compiled]]:
        """Return the values that are equal wherever a condition holds, if the query has personal data to group by."""
        tests = conjuncts(condition) if self._has_masks else []
        pairs = [each.operands for each in tests if isinstance(each, Operation) and each.operator == "="]
        plain = [pair for pair in pairs if not any(isinstance(node, Subquery) for node in nodes_in(pair))]
        return [(self.shown(left, scope), self.shown(right, scope)) for left, right in plain]

    def _ordering(self, ordering: Ordering, earlier: list[Compiled], parts: list[_Part], heading: Heading) -> str:
        """Compile a term of `order by`, and add it to `earlier`. Personal data that those determine breaks no tie."""
        node, suffix = ordering.expression, ordering.direction
        if isinstance(node, Collate) and node.collation in functions.COLLATIONS:
            suffix = f"collate {node.collation} {suffix}"
            node = node.operand
        outputs = parts[0].outputs
        position = self._position(node, outputs)
        if position is None and len(parts) > 1:
            position = self._compound_position(node, parts)
        if position is None:
            position = _position_of_name(node, outputs)
        value = self.shown(node, parts[0].scope) if position is None else outputs[position][1]
        earlier.append(value)
        if len(parts) == 1 and personal.is_masked(value.type):
            self.check_distinct(node.at, earlier, parts[0].scope)
        if position is None:
            return f"{_not_a_position(self.operators.sortable(value))} {suffix}"
        if len(parts) > 1:
            self.check_clear(node.at, heading[position][1])
        if not (self.operators.wide and heading[position][1].is_decimal):
            return f"{position + 1} {suffix}"
        if len(parts) > 1:
            problem = "A compound query cannot be ordered by decimals of over 15 digits"
            raise self.error(node.at, problem, "Write: select * from (... union ...) order by ...")
        return f"{self.operators.sortable(value)} {suffix}"

    # -- the from clause

    def _source(self, source: Source, scope: Scope) -> str:
        """Add an item of the `from` clause to the scope, and return its SQL."""
        alias = f"s{next(self._numbers)}"
        self.names[alias] = source.alias or "subquery"
        sql, relation = self._relation(source, alias, scope)
        self.spend(source.at, 100 * len(relation.columns))
        shared, hidden = source.using, {column.name.lower() for column in source.using}
        if source.natural:
            names = [name for name, _ in relation.columns if named(scope.columns, name)]
            shared = [Column(source.at, None, name, True) for name in self._natural(names, relation, scope)]
            hidden = set(map(str.lower, names))
        tests = [self._share(column, source, relation, scope) for column in shared]
        scope.relations.append(relation)
        scope.columns = scope.columns + [each for each in relation.columns if each[0].lower() not in hidden]
        if source.on is not None:
            tests.append(self.condition(source.on, scope))
            for pair in self._equalities(source.on, scope):
                personal.note_equality(*pair, scope, source.join, relation)
        return f"{source.join} {sql} as {alias}" + (f" on {' and '.join(tests)}" if tests else "")

    def _natural(self, shared: list[str], relation: Relation, scope: Scope) -> list[str]:
        """Return those of the shared columns that a natural join compares. A database's table has no `_key`."""
        others = [name for name in shared if name != KEY]
        sides = [
            any(table.is_described for each in side for table in each.tables) for side in ([relation], scope.relations)
        ]
        if all(sides) or (any(sides) and others):
            return others
        if others and others != shared and relation.tables:
            self.warnings[
                f"The natural join also compares {KEY}. To leave it out, write: using ({', '.join(others)})."
            ] = None
        return shared

    def _share(self, column: Column, source: Source, relation: Relation, scope: Scope) -> str:
        """Return the condition for a column in `using`, and make one column of the two."""
        left = self.column(column, replace(scope, outer=None))
        right = self.column(column, Scope(None, [relation], relation.columns))
        self.check_clear(column.at, types.union([left.type, right.type]))
        if self._has_masks:
            personal.note_equality(left, right, scope, source.join, relation)
        if source.join.startswith(("right", "full")):
            merged = Compiled(f"coalesce({left.sql}, {right.sql})", types.union([left.type, right.type]))
            scope.columns = [(name, merged if value is left else value) for name, value in scope.columns]
        return self.operators.binary("=", left, right).sql

    def _relation(self, source: Source, alias: str, scope: Scope) -> tuple[str, Relation]:
        node = source.table
        if isinstance(node, TableName):
            table = self._tables[node]
            self.names |= table.names()
            return relations.of_records(table, node.name, source.alias, alias, self._named, self._describes)
        if isinstance(node, Call):
            return self._table_function(node, source.alias, alias, scope)
        if isinstance(node, CommonTable):
            common = self._common[node]
            self.buffers += common.buffers
            sql, heading, origin = common.name, common.heading, common.origin
        else:
            sql, heading, origin = self._query(node, scope.outer)
            sql = f"({sql})"
        columns = [(name, Compiled(f"{alias}.c{at}", its_type)) for at, (name, its_type) in enumerate(heading)]
        self.spend(source.at, 100 * sum(len(each.following) for each in origin.dependencies))
        dependencies = personal.under_alias(origin.dependencies, alias)
        return sql, Relation(source.alias, columns, starred=origin.starred, dependencies=dependencies)

    def _table_function(self, call: Call, name: str, alias: str, scope: Scope) -> tuple[str, Relation]:
        if call.name not in functions.TABLE_FUNCTIONS or not 1 <= len(call.arguments) <= 2:
            raise self.error(call.at, "The only functions that return a table are json_each(json) and json_tree(json)")
        self.buffers += 1
        arguments = [self.expression(each, scope) for each in call.arguments]
        columns = [("key", Compiled(f"{alias}.key", Type(Kind.INT | Kind.TEXT)))]
        as_json = f"iif({alias}.type in ('object', 'array'), {alias}.value, tagged({alias}.value, 0, 0))"
        columns.append(("value", extracted(f"{alias}.value", arguments[0].type)._replace(json=as_json)))
        columns.append(("atom", Compiled(f"{alias}.atom", types.extracted(types.JSON))))
        columns += [(each, Compiled(f"{alias}.{each}", types.INT)) for each in ("id", "parent")]
        columns += [(each, Compiled(f"{alias}.{each}", types.TEXT)) for each in ("type", "fullkey", "path")]
        return f"{call.name}({joined(arguments)})", Relation(name, columns)


def _is_about_key(node: Expression) -> bool:
    """Return whether an expression takes `_key` together with its other operands, and does not just join conditions."""
    if isinstance(node, Operation) and node.operator in ("and", "or", "not", "case"):
        return False
    return isinstance(node, Operation | Call) and mentions(node, KEY)


def _starred(star: Star, scope: Scope) -> list[Relation]:
    return [each for each in scope.relations if (star.table or each.alias).lower() == each.alias.lower()]


def _names(outputs: Columns) -> list[str]:
    return [name for name, _ in outputs]


def _position_of_name(node: Expression, outputs: Columns) -> int | None:
    """Return the index of the first output that a bare name stands for. Case counts only where it has to."""
    if not isinstance(node, Column) or node.table is not None:
        return None
    names = _names(outputs)
    if node.name in names:
        return names.index(node.name)
    return next((at for at, name in enumerate(names) if name.lower() == node.name.lower()), None)


def _renamed(table: CommonTable, heading: Heading) -> Heading:
    names = table.columns or [name for name, _ in heading]
    return [(name, its_type) for name, (_, its_type) in zip(names, heading, strict=True)]


def _recurring(old: Type, new: Type) -> Type:
    """Return the type of a column of a recursive table, whose decimals may gain places in every round."""
    kinds, scale = types.union([old, new])
    return Type(kinds | Kind.UNBOUNDED if Kind.DECIMAL in kinds else kinds, old.scale if old.is_decimal else scale)


def _not_a_position(sql: str) -> str:
    """Keep SQLite from taking an alias of a constant for the number of a column."""
    return f"({sql} + 0)" if sql.strip("(- )").isdigit() else sql
