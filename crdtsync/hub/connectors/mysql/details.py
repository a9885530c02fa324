"""Reads a table's indexes, checks, enums and collations, for a copy in another kind of database.

They are taken from the table's SQL, which has each on a line of its own.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import replace

from crdtsync.hub.connectors.mysql.database import quote
from crdtsync.hub.connectors.mysql.guards import lexicon_of
from crdtsync.hub.connectors.mysql.tables import JSON_CHECK, QUOTED, Relation
from crdtsync.hub.connectors.mysql.tables import Column as TableColumn
from crdtsync.hub.connectors.sql import ddl, enums
from crdtsync.hub.connectors.sql.formula_reader import Spelling
from crdtsync.hub.connectors.sql.tokens import find, listed, tokens
from crdtsync.hub.kit.catalogue import Column, TableDefinition
from crdtsync.hub.kit.rules import Formula, Rule

INDEX = re.compile(rf"(?:(UNIQUE|FULLTEXT|SPATIAL|VECTOR) )?KEY ({QUOTED}) ")
CONSTRAINT = re.compile(rf"CONSTRAINT ({QUOTED}) ")
PART = re.compile(rf"(?P<text>{QUOTED}|\(.*\))(?P<prefix>\(\d+\))?(?P<descending> DESC)?", re.DOTALL)


def unquoted(name: str) -> str:
    return name[1:-1].replace("``", "`")


def lines_of(table: Relation) -> list[str]:
    """The definitions of its columns, keys and constraints."""
    body = table.corrected_definition.partition("\n)")[0]
    return [line.removesuffix(",") for line in body.split("\n  ")[1:]]


def column_line(table: Relation, name: str) -> str:
    return next((line for line in lines_of(table) if line.startswith(f"{quote(name)} ")), "")


def labels_of(column: TableColumn) -> tuple[str, ...]:
    return enums.labels_in(column.declared)


def detailed(relation: Relation, table: TableDefinition) -> TableDefinition:
    columns = [_column(column, relation.columns.get(column.name)) for column in table.columns]
    spelling = Spelling.of(relation.columns, counts_characters=False)
    rules = [rule for line in lines_of(relation) for rule in _rules_in(line, spelling)]
    for column in columns:
        if (found := relation.columns.get(column.name)) is not None:
            rules += ddl.lost_default(column, found.default)
            if "on update" in found.extra.lower():
                rules.append(Rule("stamp", column.name, (Formula.column(column.name),)))
    return replace(table, columns=tuple(columns), rules=tuple(rules))


def _column(column: Column, found: TableColumn | None) -> Column:
    if found is None or column.kind != "text":
        return column
    ignores_case = found.type not in ("enum", "set") and (found.collation or "").endswith("_ci")
    return replace(column, ignores_case=ignores_case, labels=tuple(dict.fromkeys(column.labels + labels_of(found))))


def _rules_in(line: str, spelling: Spelling) -> Iterator[Rule]:
    found = tokens(line, lexicon_of(""))
    if index := INDEX.match(line):
        texts = listed(line, found, find(found, "(") or 0)
        parts = [match for text in texts if (match := PART.fullmatch(text))]
        special = "" if index[1] in (None, "UNIQUE") else f"it is a {index[1].lower()} index"
        rule = Rule(
            "unique index" if index[1] == "UNIQUE" else "index",
            unquoted(index[2]),
            descending=tuple(place for place, part in enumerate(parts) if part["descending"]),
            has_prefix=any(part["prefix"] for part in parts),
            obstacle=special or ("" if len(parts) == len(texts) else "it has a form that the hub does not know"),
        )
        yield spelling.completed(rule, [part["text"] for part in parts])
    elif (check := find(found, "CHECK")) is not None and not JSON_CHECK.search(line):
        name = CONSTRAINT.match(line) or re.match(f"({QUOTED})", line)  # MariaDB has a column's check in its line
        obstacle = "it is not enforced" if line.endswith("NOT ENFORCED */") else ""
        rule = Rule("check", unquoted(name[1]) if name else "", obstacle=obstacle)
        yield spelling.completed(rule, condition=listed(line, found, check + 1)[0])
