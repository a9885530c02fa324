"""A query that can be kept current, with its stages."""

from __future__ import annotations

from collections.abc import Sequence
from urllib.parse import unquote

from crdtsync.query.parser import parse
from crdtsync.query.syntax import Column, Core, Expression, Output, Statement
from crdtsync.query.tables import KEY
from crdtsync.query.tokens import error_at
from crdtsync.query.views.lineage import Use
from crdtsync.query.views.names import Names, Schema
from crdtsync.query.views.stage import joined
from crdtsync.query.views.staging import Staging
from crdtsync.query.views.totals import BUCKETS
from crdtsync.query.views.trees import core_of, quoted


class Definition:
    """A query, and the columns of its result that identify a row. Raises QueryError if it cannot be kept current."""

    def __init__(self, text: str, key: Sequence[str], schema: Schema | None = None) -> None:
        self.text, self.key = text, list(key)
        statement = parse(text)
        try:
            names = Names(text, statement.select, schema or Schema({}, {}))
            self._core = core_of(statement.select)
            self._check_form(statement, names)
            self.outputs = _outputs(text, self._core, self.key)
            staging = Staging(text, names)
            # `partition` has the positions in `key` of the columns that divide the last stage.
            self.last, self.partition = staging.last(statement.select, [(name, self.outputs[name]) for name in key])
        except RecursionError:
            raise error_at(text, 0, "The query is nested too deeply", "Simplify it.") from None
        self.inner = list(staging.inner.values())  # each after those that it reads
        self.stages = [*self.inner, self.last]
        self.tables = dict(names.tables.values())  # those of records, and where the query names each
        self.copied: dict[str, dict[str, Column]] = {table: {} for table in self.tables}  # with those of the stages
        for stage in self.stages:
            for table, columns in stage.columns.items():
                self.copied[table] = columns | self.copied.get(table, {})
        # By table of records and name, each field that the query reads, and a place at which it does.
        self.columns = {
            table: {name: column for name, column in self.copied[table].items() if name not in BUCKETS}
            for table in self.tables
        }

    def indexes(self, table: str) -> list[tuple[str, ...]]:
        """Return the indexes that the stages need."""
        return list(dict.fromkeys(index for stage in self.stages for index in stage.indexes(table)))

    def partition_parts(self, key: str) -> list[str]:
        """Return the parts of a key of the result that name its partition; none if no row can have that key."""
        parts = [key] if len(self.key) == 1 else [unquote(part) for part in key.split("/")]
        return [parts[at] for at in self.partition] if len(parts) == len(self.key) else []

    def tables_between(self, use: Use) -> list[str]:
        """Return the tables through which a table of the last stage is linked to a partition, itself included."""
        return [each.table for each in (*use.path(), self.last.uses[0])]

    def linked_rows(self, use: Use) -> str:
        """Return a query for the keys of a table's rows that are linked to one partition, given its parts.

        The `tables_between` must all be tables of records.
        """
        texts, root = (
            {each.name: each.text for each in self._core.outputs if isinstance(each, Output)},
            self.last.uses[0],
        )
        tests = " and ".join(f"({texts[self.key[at]]}) = ?" for at in self.partition)
        roots = f"select {KEY} from {quoted(root.table)} {quoted(root.source.alias)} where {tests}"
        path = use.path()
        among = f"where t{len(path) - 1}.{KEY} in ({roots})" if path[-1].is_root else f"where exists ({roots})"
        return f"select distinct t0.{KEY} from {joined(path, 'join')} {among} order by 1"

    def _check_form(self, statement: Statement, names: Names) -> None:
        if statement.explain or not names.tables:
            raise error_at(self.text, statement.select.at, "This query reads no records", "Write: select ... from ...")
        for at in statement.parameters.values():
            raise error_at(self.text, at, "Nothing gives this parameter a value", "Write the value itself.")


def _outputs(text: str, core: Core, key: list[str]) -> dict[str, Expression]:
    found: dict[str, Expression] = {}
    for output in core.outputs:
        assert isinstance(output, Output)
        name, expression = output.name, output.expression
        is_named = output.aliased or isinstance(expression, Column)
        if not is_named or name in found or name in ("", KEY) or not name.isprintable():
            raise error_at(text, expression.at, "This column needs a name of its own", "Add: as NAME")
        found[name] = expression
    for name in key:
        if name not in found:
            hint = f"Its columns are {', '.join(found)}."
            raise error_at(text, core.at, f"The result has no column {name!r} for the key", hint)
    return found
