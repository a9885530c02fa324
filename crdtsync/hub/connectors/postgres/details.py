"""Reads a table's indexes, checks, enums and collations, for a copy in another kind of database."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from crdtsync.hub.connectors.postgres.database import Database
from crdtsync.hub.connectors.postgres.reader import aspects
from crdtsync.hub.connectors.postgres.relations import table_name
from crdtsync.hub.connectors.sql import ddl
from crdtsync.hub.connectors.sql.formula_reader import Spelling
from crdtsync.hub.kit.catalogue import TableDefinition
from crdtsync.hub.kit.rules import Rule

DESCENDING = 1  # a bit of `indoption`


def detailed(db: Database, table: TableDefinition) -> TableDefinition:
    def rows(aspect: aspects.Aspect) -> list[Any]:
        return db.catalog.about(table_name(table.name), aspect)

    found = {name: rest for name, *rest in rows(aspects.COLUMNS)}
    columns, rules = [], list[Rule]()
    for column in table.columns:
        type_name, default, ignores_case, labels = found.get(column.name, ("", None, False, ()))
        # The trigger that fills a search vector is not copied.
        nullable = column.nullable or (type_name == "tsvector" and column.name not in table.primary_key)
        columns.append(replace(column, nullable=nullable, ignores_case=ignores_case, labels=tuple(labels)))
        rules += ddl.lost_default(column, default)
    names = [column.name for column in columns]
    for name, kind, condition, is_valid, column_name in rows(aspects.CONSTRAINTS):
        obstacle = "it is an exclusion constraint" if kind == "x" else "" if is_valid else "old rows may violate it"
        spelling = Spelling({"VALUE": column_name}) if column_name else Spelling.of(names)
        rule = Rule("check" if kind == "c" else "constraint", name, obstacle=obstacle)
        rules.append(spelling.completed(rule, condition=condition))
    for name, clause in rows(aspects.STRICTER_CLAUSES):
        rules.append(Rule("constraint", f"{clause} of {name}", obstacle="only an exact copy can have it"))
    for name, method, is_unique, options, condition, parts in rows(aspects.INDEXES):
        descending = tuple(place for place, option in enumerate(options) if option & DESCENDING)
        obstacle = "" if method in ("btree", "hash", "brin") else f"it is a {method} index"
        rule = Rule("unique index" if is_unique else "index", name, descending=descending, obstacle=obstacle)
        rules.append(Spelling.of(names).completed(rule, parts, condition))
    return replace(table, columns=tuple(columns), rules=tuple(rules))
