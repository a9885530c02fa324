"""Reads a table's indexes, checks, enums and collations, for a copy in another kind of database."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from crdtsync.hub.connectors.postgres.database import Database
from crdtsync.hub.connectors.postgres.relations import table_name, tree_sql
from crdtsync.hub.connectors.sql import ddl
from crdtsync.hub.connectors.sql.formula_reader import Spelling
from crdtsync.hub.kit.catalogue import TableDefinition
from crdtsync.hub.kit.rules import Rule

TABLE = "to_regclass(%s)::oid"
# The types of a column, from its own down to the one at the bottom of its domains.
TYPES = f"""
    WITH RECURSIVE types (attnum, oid) AS (
        SELECT attnum, atttypid FROM pg_attribute WHERE attrelid = {TABLE} AND attnum > 0 AND NOT attisdropped
        UNION ALL SELECT attnum, typbasetype FROM types JOIN pg_type USING (oid) WHERE typtype = 'd')
"""
COLUMNS = f"""{TYPES}
    SELECT attname, typname, pg_get_expr(adbin, adrelid), typname = 'citext' OR NOT coalesce(collisdeterministic, true),
        ARRAY(SELECT enumlabel::text FROM pg_enum WHERE enumtypid = t.oid ORDER BY enumsortorder)
    FROM types JOIN pg_type t USING (oid) JOIN pg_attribute a ON attrelid = {TABLE} AND a.attnum = types.attnum
        LEFT JOIN pg_attrdef ON adrelid = attrelid AND adnum = a.attnum LEFT JOIN pg_collation c ON c.oid = attcollation
    WHERE typtype != 'd'
"""
CONSTRAINTS = f"""{TYPES}
    SELECT conname::text, contype, pg_get_expr(conbin, conrelid), convalidated, NULL FROM pg_constraint
    WHERE conrelid = {TABLE} AND contype IN ('c', 'x')
    UNION ALL SELECT attname || '_' || conname, contype, pg_get_expr(conbin, 0), convalidated, attname
    FROM types JOIN pg_constraint ON contypid = types.oid AND contype = 'c'
        JOIN pg_attribute a ON attrelid = {TABLE} AND a.attnum = types.attnum
    ORDER BY 1
"""
# With those that only partitions have.  These say nothing about what is unique in the whole table.
INDEXES = f"""
    SELECT relname, amname, indisunique AND indrelid = {TABLE}, indoption::int2[], pg_get_expr(indpred, indrelid),
        ARRAY(SELECT pg_get_indexdef(indexrelid, n, false) FROM generate_series(1, indnkeyatts) n ORDER BY n)
    FROM pg_index JOIN pg_class c ON c.oid = indexrelid JOIN pg_am am ON am.oid = relam
    WHERE indrelid IN (SELECT oid FROM ({tree_sql(TABLE)}) whole) AND NOT relispartition
        AND indisvalid AND NOT indisprimary AND NOT indisexclusion
    ORDER BY indrelid != {TABLE}, relname
"""
DESCENDING = 1  # a bit of `indoption`


def detailed(db: Database, table: TableDefinition) -> TableDefinition:
    def rows(query: str) -> list[Any]:
        return db.query(query, *[table_name(table.name)] * query.count("%s"))

    found = {name: rest for name, *rest in rows(COLUMNS)}
    columns, rules = [], list[Rule]()
    for column in table.columns:
        type_name, default, ignores_case, labels = found.get(column.name, ("", None, False, ()))
        # The trigger that fills a search vector is not copied.
        nullable = column.nullable or (type_name == "tsvector" and column.name not in table.primary_key)
        columns.append(replace(column, nullable=nullable, ignores_case=ignores_case, labels=tuple(labels)))
        rules += ddl.lost_default(column, default)
    names = [column.name for column in columns]
    for name, kind, condition, is_valid, column_name in rows(CONSTRAINTS):
        obstacle = "it is an exclusion constraint" if kind == "x" else "" if is_valid else "old rows may violate it"
        spelling = Spelling({"VALUE": column_name}) if column_name else Spelling.of(names)
        rule = Rule("check" if kind == "c" else "constraint", name, obstacle=obstacle)
        rules.append(spelling.completed(rule, condition=condition))
    for name, method, is_unique, options, condition, parts in rows(INDEXES):
        descending = tuple(place for place, option in enumerate(options) if option & DESCENDING)
        obstacle = "" if method in ("btree", "hash", "brin") else f"it is a {method} index"
        rule = Rule("unique index" if is_unique else "index", name, descending=descending, obstacle=obstacle)
        rules.append(Spelling.of(names).completed(rule, parts, condition))
    return replace(table, columns=tuple(columns), rules=tuple(rules))
