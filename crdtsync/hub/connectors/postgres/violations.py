"""Finds all rows of a batch that violate a foreign key, in one query.  Halving would take two attempts for each."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

import psycopg2

from crdtsync.hub.connector import Write
from crdtsync.hub.connectors.postgres.database import Database, Transaction
from crdtsync.hub.connectors.postgres.reader.aspects import HAS_PERIOD
from crdtsync.hub.connectors.postgres.relations import Relation, column_names_sql, rows_sql
from crdtsync.hub.connectors.postgres.rowsets import Rows, row_sets
from crdtsync.hub.connectors.sql import quote

# Not one within a table, where a batch can cure itself; one that old rows may violate; one under a policy; or one
# with PERIOD, which does not compare for equality.
CONSTRAINT = f"""
    SELECT child.oid, {rows_sql("child")}, {column_names_sql("conrelid", "conkey")},
        parent.oid, {rows_sql("parent")}, {column_names_sql("confrelid", "confkey")}
    FROM pg_constraint JOIN pg_class child ON child.oid = conrelid JOIN pg_class parent ON parent.oid = confrelid
        JOIN pg_namespace n ON n.oid = child.relnamespace
    WHERE (nspname, child.relname, conname) = (%s, %s, %s) AND conrelid != confrelid AND convalidated
        AND NOT child.relrowsecurity AND NOT parent.relrowsecurity AND NOT {HAS_PERIOD.format("pg_constraint")}
"""


class _Side(NamedTuple):
    oid: int
    rows: str  # as `Relation.rows`
    columns: list[str]


class Violations:
    def __init__(self, db: Database, table: Relation, keys: list[str], writes: Sequence[Write]) -> None:
        self._db, self._table, self._keys, self._writes = db, table, keys, writes

    def of(self, error: psycopg2.Error, batch: list[int]) -> set[int]:
        """The writes that the error's constraint refuses.  Empty if that cannot be told, as without the privilege."""
        diag = error.diag
        try:
            with Transaction(self._db) as transaction:
                transaction.query("SELECT")  # begins it
                for row in self._db.query(CONSTRAINT, diag.schema_name, diag.table_name, diag.constraint_name):
                    child, parent = _Side(*row[:3]), _Side(*row[3:])
                    if child.oid == self._table.oid:
                        return self._without_parent(child, parent, batch)
                    if parent.oid == self._table.oid:
                        return self._with_children(child, parent, batch)
        except (psycopg2.DataError, psycopg2.IntegrityError, psycopg2.ProgrammingError, UnicodeError):
            pass
        return set()

    def _without_parent(self, child: _Side, parent: _Side, batch: list[int]) -> set[int]:
        writes, others = self._writes, [name for name in child.columns if name not in self._keys]
        chosen = [index for index in batch if not writes[index].deleted]
        chosen = [index for index in chosen if all(writes[index].changed.get(name) is not None for name in others)]
        if any(self._table.columns[name].generated for name in others):
            return set()
        values: Rows = [{name: writes[index].changed[name] for name in others} for index in chosen]
        found: set[int] = set()
        for rows in row_sets(self._db, self._table, self._keys, writes, chosen, values):
            pairs = zip(parent.columns, child.columns, strict=True)
            refers = " AND ".join(f"p.{quote(theirs)} = {rows.columns[ours]}" for theirs, ours in pairs)
            query = f"SELECT v.n FROM {rows.relation} WHERE NOT EXISTS (SELECT FROM {parent.rows} p WHERE {refers})"
            found.update(index for (index,) in self._db.query(query))
        return found

    def _with_children(self, child: _Side, parent: _Side, batch: list[int]) -> set[int]:
        chosen = [index for index in batch if self._writes[index].deleted]
        pairs = zip(parent.columns, child.columns, strict=True)
        refers = " AND ".join(f"t.{quote(ours)} = c.{quote(theirs)}" for ours, theirs in pairs)
        found: set[int] = set()
        for rows in row_sets(self._db, self._table, self._keys, self._writes, chosen, [{}] * len(chosen)):
            same_key = " AND ".join(f"t.{quote(name)} = {rows.columns[name]}" for name in self._keys)
            query = f"SELECT v.n FROM {rows.relation} JOIN {parent.rows} t ON {same_key}"
            query += f" WHERE EXISTS (SELECT FROM {child.rows} c WHERE {refers})"
            found.update(index for (index,) in self._db.query(query))
        return found
