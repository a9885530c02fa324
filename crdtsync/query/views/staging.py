"""Divides a query into stages, or refuses it if a change would have to compute all of it again.

| the query has                                             | an earlier stage computes         |
|-----------------------------------------------------------|-----------------------------------|
| a subquery in `from`                                      | its rows                          |
| a subquery that names no outer column                     | its value, or its rows after `in` |
| groups or windows by several tables, or a left-joined one | the joined rows                   |
| a window over several groups                              | the groups                        |
| a key that groups or windows reach across                 | all its rows, which need no key   |
| aggregates without `group by`                             | partial results; see `totals`     |
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Any

from crdtsync.errors import QueryError
from crdtsync.query.functions import is_aggregate
from crdtsync.query.syntax import (
    Call,
    Collate,
    Column,
    Core,
    Expression,
    Operation,
    Output,
    Select,
    Source,
    Subquery,
    TableName,
    conjuncts,
    nodes_in,
)
from crdtsync.query.tables import KEY
from crdtsync.query.tokens import error_at
from crdtsync.query.views import trees
from crdtsync.query.views.names import Names
from crdtsync.query.views.stage import Stage
from crdtsync.query.views.totals import Total
from crdtsync.query.views.trees import cell, core_of, expressions_of, form, numbered, quoted, rewritten, source_of

STAGES_MAX = 200
LISTS = frozenset(("group_concat", "string_agg", "json_group_array", "json_group_object"))


class Staging:
    """Divides one query whose names are resolved. The methods raise QueryError."""

    def __init__(self, text: str, names: Names) -> None:
        self._text, self._names = text, names
        self.inner: dict[str, Stage] = {}  # by table, each after those that it reads
        self._added: list[tuple[Any, str]] = []  # the form of each `select`, and its table

    def _error(self, at: int, problem: str, hint: str) -> QueryError:
        return error_at(self._text, at, problem, hint)

    def last(self, select: Select, key: list[tuple[str, Expression]]) -> tuple[Stage, list[int]]:
        """Return the last stage, and the positions of the key's columns that name its partitions."""
        self._check_limit(select)
        core, parts = core_of(select), [part for _, part in key]
        for rooted in _with_each_root(core):
            if own := self._dividing(rooted, parts):
                return self._stage(rooted, [parts[at] for at in own], ""), own
        self._check_grouping(core, key)
        table = self._add(replace(core, outputs=numbered(expressions_of(core))))
        names = [each.name for each in core.outputs if isinstance(each, Output)]
        columns = {name: cell(table, at, core.at) for at, name in enumerate(names)}
        outputs: list[Any] = [Output(column, name, True) for name, column in columns.items()]
        listing = Core(core.at, outputs=outputs, sources=[source_of(table, core.at)])
        return self._stage(listing, [columns[name] for name, _ in key], ""), list(range(len(key)))

    def _dividing(self, core: Core, key: list[Expression]) -> list[int]:
        """Return the positions of those parts of the key that no group and no window reaches across."""
        own = [at for at, part in enumerate(key) if _tables_of(part) == {core.sources[0].alias}]
        if trees.window_calls(core.outputs):
            own = [at for at in own if form(key[at]) in form(self._window_terms(core))]
        if trees.is_grouped(core) and form(_root_key(core)) not in form(core.group):
            own = [at for at in own if form(key[at]) in form(core.group)]
        return own

    def _check_grouping(self, core: Core, key: list[tuple[str, Expression]]) -> None:
        """Refuse a key that SQLite would take from any one row of each group."""
        whole = {term.table for term in core.group if isinstance(term, Column) and self._names.is_key(term)}

        def without_grouped(node: Any) -> Any:
            return [] if trees.is_group_aggregate(node) or form(node) in form(core.group) else None

        loose = [trees.outer_columns(rewritten(part, without_grouped)) for _, part in key]
        if trees.is_grouped(core) and all(any(each.table not in whole for each in columns) for columns in loose):
            name, part = key[0]
            raise self._error(part.at, "The query does not group by its key", f"Add {name} to `group by`.")

    def _check_limit(self, select: Select) -> None:
        if select.limit is not None:
            hint = "Use min() or max(), a window with `partition by`, or `limit` in a subquery that is linked by `=`."
            raise self._error(select.limit.at, "With `limit`, each row depends on all others", hint)

    def _window_terms(self, core: Core) -> list[Expression]:
        """Return the expressions by which all windows of a `select` are partitioned."""
        shared: list[Expression] | None = None
        for call in trees.window_calls(core.outputs):
            assert call.window is not None
            if not (terms := call.window.partition):
                problem = "With a window that has no `partition by`, each row depends on all others"
                hint = "Add one, or take a total from a subquery. To compute all at every change: partition by true"
                raise self._error(call.at, problem, hint)
            if not (shared := terms if shared is None else [each for each in shared if form(each) in form(terms)]):
                problem = "This window shares no term of `partition by` with the earlier ones"
                raise self._error(call.at, problem, "Compute it in a subquery in `from`.")
        return shared or []

    # -- the stages before the last

    def _add(self, core: Core) -> str:
        """Make a stage of a `select` whose outputs are numbered, after those that it needs. Return its table."""
        wanted = form(core)
        for added, table in self._added:
            if added == wanted:
                return table
        stage = self._stage(*self._divided(core), table=None)
        if len(self.inner) >= STAGES_MAX:
            raise self._error(core.at, "The query is too complex", "Make a part of it a derived entity of its own.")
        self.inner[stage.table] = stage
        self._added.append((wanted, stage.table))
        return stage.table

    def _divided(self, core: Core) -> tuple[Core, list[Expression]]:
        """Return a `select` with the same result, and the terms over its root that divide it."""
        if not core.sources:
            return core, []
        has_windows, is_grouped = bool(trees.window_calls(core.outputs)), trees.is_grouped(core)
        if core.distinct:
            core = replace(core, distinct=False)
            core = self._lifted(core, expressions_of(core), whole=True) if has_windows or is_grouped else core
            return self._divided(replace(core, group=list(map(trees.as_term, expressions_of(core)))))
        if has_windows:
            terms = [each for each in self._window_terms(core) if not is_grouped or form(each) in form(core.group)]
            if not terms:
                aggregates = filter(trees.is_group_aggregate, nodes_in(core.outputs))
                return self._divided(self._lifted(core, [*aggregates, *_comparable(core.group)], whole=True))
        elif is_grouped and not core.group:
            return Total(self._text, core, self._add).last_select(), []
        else:
            terms = core.group or [_root_key(core)]
        if not (comparable := _comparable(terms)):
            raise self._error(terms[0].at, "Groups and windows by `collate` are not kept current", "Use lower().")
        if not (varying := [term for term in comparable if _tables_of(term) != set()]):
            return core, comparable
        for rooted in _with_each_root(core):
            if own := [term for term in varying if _tables_of(term) == {rooted.sources[0].alias}]:
                return rooted, own
        return self._divided(self._lifted(core, varying, whole=False))

    def _lifted(self, core: Core, wanted: list[Expression], *, whole: bool) -> Core:
        """Return a `select` from a new stage, which joins and filters the rows and, if `whole`, also groups them.

        That stage computes the `wanted` expressions, and has the columns that are named outside of those.
        """
        aliases, forms, alias = {each.alias for each in core.sources}, form(wanted), f"(rows {len(self.inner)})"
        moved: list[Expression] = []

        def taken(node: Expression) -> Column:
            if form(node) not in form(moved):
                moved.append(node)
            return cell(alias, form(moved).index(form(node)), node.at)

        def column_taken(node: Any) -> Column | None:
            return taken(node) if isinstance(node, Column) and node.table in aliases else None

        def change(node: Any) -> Any:
            if form(node) in forms:
                return taken(node)
            return rewritten(node, column_taken) if isinstance(node, Subquery) else column_taken(node)

        outer = Core(core.at, outputs=rewritten(core.outputs, change))
        if not whole:
            outer.group, outer.having = rewritten([core.group, core.having], change)
            core = replace(core, group=[], having=None)
        table = self._add(replace(core, outputs=numbered(moved or [_root_key(core)])))
        return replace(outer, sources=[replace(source_of(table, core.at), alias=alias)])

    # -- subqueries

    def _stage(self, core: Core, terms: list[Expression], table: str | None) -> Stage:
        """With None for `table`, it gets the next name."""
        if core.sources and isinstance(core.sources[0].table, Call):
            raise self._error(core.sources[0].at, "A function cannot be the first table", "Begin with an entity.")
        core = self._separated(core)
        unlinked = {name for name, stage in self.inner.items() if stage.is_single or not core.sources}
        return Stage(self._text, core, terms, f"(stage {len(self.inner)})" if table is None else table, unlinked)

    def _separated(self, core: Core) -> Core:
        """Return a `select` that reads stages in place of its subqueries, except for those that depend on its rows."""
        required = conjuncts(core.where)
        has_lists = any(isinstance(node, Call) and node.name in LISTS for node in trees.all_nodes(core.outputs))

        def change(node: Any) -> Any:
            if isinstance(node, Source) and isinstance(node.table, Select):
                if any(node is each for each in core.sources) or self._stands_alone(node.table):
                    table = self._subquery(node.table, order_matters=has_lists)
                    return replace(node, table=TableName(None, table), on=rewritten(node.on, change))
            elif isinstance(node, Operation) and node.operator == "in":
                last = node.operands[-1]
                if isinstance(last, Subquery) and last.role == "in" and self._stands_alone(last.select):
                    return self._membership(node.operands[0], last.select, any(node is each for each in required))
            elif isinstance(node, Subquery) and self._stands_alone(node.select):
                return self._value(node)
            return None

        separated: Core = rewritten(core, change)
        return separated

    def _stands_alone(self, select: Select) -> bool:
        """One with a `cross join` stays where it is, since that word already says how it is linked."""
        sources = [node for node in trees.all_nodes(select) if isinstance(node, Source)]
        reads_records = any(each.alias in self._names.tables for each in sources)
        return reads_records and all(each.join != "cross join" for each in sources) and not trees.outer_columns(select)

    def _subquery(self, select: Select, *, order_matters: bool = False) -> str:
        self._check_limit(select)
        if select.order and order_matters:
            hint = "Remove it. For an ordered list, select from a subquery that is linked to the outer row by `=`."
            raise self._error(select.order[0].expression.at, "The order of this subquery would be lost", hint)
        expressions = expressions_of(core := core_of(select))
        for expression in expressions:
            if isinstance(expression, Collate):
                raise self._error(
                    expression.at, "This `collate` would be lost", "Write it where the value is compared."
                )
        return self._add(replace(core, outputs=numbered(expressions)))

    def _only_column(self, select: Select, *, order_matters: bool = False) -> str:
        if len(core_of(select).outputs) != 1:
            raise self._error(select.at, "This subquery has several columns", "Select one, or use `exists` with `=`.")
        return self._subquery(select, order_matters=order_matters)

    def _watched(self, text: str, at: int) -> Expression:
        """Return a value that is cheap to find in a stage's table. Its readers are due only when it changes."""
        return trees.only_value(self._add(Core(at, outputs=numbered([trees.written(text, at)]))), at)

    def _value(self, node: Subquery) -> Expression:
        if node.role == "exists":
            return self._watched(f"exists (select 1 from {quoted(self._subquery(node.select))})", node.at)
        table = self._only_column(node.select, order_matters=True)
        if self.inner[table].is_single:
            return trees.only_value(table, node.at)
        name = quoted(table)
        return self._watched(f"(select {name}.c0 from {name} order by {name}.{KEY} limit 1)", node.at)

    def _membership(self, value: Expression, select: Select, is_required: bool) -> Expression:
        """Return `in` as a look-up. Where null differs from false, the list's nulls and its emptiness count too."""
        table, at = quoted(self._only_column(select)), select.at
        if not isinstance(value, Column):
            problem = "Only a column can be looked up in a subquery"
            raise self._error(value.at, problem, "Make the value a column of a subquery in `from`.")
        found = Operation(at, "=", [trees.written(f"{table}.c0", at), value])
        lookup = trees.written(f"exists (select 1 from {table})", at)
        assert isinstance(lookup, Subquery)
        core_of(lookup.select).where = found
        if is_required:
            return lookup
        true, null, false = (trees.written(word, at) for word in ("true", "null", "false"))
        unknown = self._watched(f"exists (select 1 from {table} where {table}.c0 is null)", at)
        if not self._names.is_never_null(value):
            has_rows = self._watched(f"exists (select 1 from {table})", at)
            unknown = Operation(at, "or", [unknown, trees.both(Operation(at, "is", [value, null]), has_rows)])
        return Operation(at, "case", [lookup, true, unknown, null, false])


def _with_each_root(core: Core) -> Iterator[Core]:
    """Yield a `select` as it is, and then with each other table first that only inner joins lead to."""
    if not core.sources:
        return
    yield core
    inner, where = [replace(core.sources[0], join="join")], core.where
    for at, source in enumerate(core.sources[1:], 1):
        if source.join.startswith(("left", "cross")):
            return
        where = where if source.on is None else trees.both(where, source.on)
        if isinstance(source.table, TableName):
            yield replace(
                core, sources=[replace(source, join="", on=None), *inner, *core.sources[at + 1 :]], where=where
            )
        inner.append(replace(source, on=None))


def _root_key(core: Core) -> Column:
    return Column(core.at, core.sources[0].alias, KEY, False)


def _comparable(terms: list[Expression]) -> list[Expression]:
    return [term for term in terms if not trees.has_collation(term)]


def _tables_of(expression: Expression) -> set[str | None] | None:
    """Return the tables from whose rows an expression is computed, or None if it needs more than one row of each."""
    nodes = list(nodes_in(expression))
    if trees.window_calls(expression) or any(
        isinstance(each, Subquery | Collate) or is_aggregate(each) for each in nodes
    ):
        return None
    return {each.table for each in nodes if isinstance(each, Column)}
