"""The objects of a table, from the lines of its SQL."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, replace

from crdtsync.hub.connectors.mysql.database import quote
from crdtsync.hub.connectors.mysql.details import CONSTRAINT, INDEX, lines_of, unquoted
from crdtsync.hub.connectors.mysql.exact.constraint_names import KINDS, STEM_MAX, name_in, stem_of, without_suffix
from crdtsync.hub.connectors.mysql.guards import lexicon_of
from crdtsync.hub.connectors.mysql.tables import FOREIGN_KEY, QUOTED, Column, Name, Relation
from crdtsync.hub.connectors.sql.definitions import empty, nullable
from crdtsync.hub.connectors.sql.tokens import find, listed, tokens
from crdtsync.hub.kit.catalogue import NOT_NULL, ObjectId, SchemaObject

PARTITIONS = re.compile(r"\n(?: |/\*!\d+ )?PARTITION BY .*", re.DOTALL)
FOLDER = re.compile(r" (?:DATA|INDEX) DIRECTORY ?= ?'(?:[^'\\]|\\.)*'")  # of the other server's disk
CHARACTER_SET = re.compile(r"DEFAULT CHARSET=\w+(?: COLLATE=\w+)?")
SEQUENCE = re.compile(rf"nextval\(({QUOTED})\)")


@dataclass(frozen=True, slots=True)
class MySQLObject(SchemaObject):
    is_from_mariadb: bool = False
    line: str = ""  # in the SQL of its table
    column: Column | None = None  # that it is
    sql_mode: str = ""  # under which a program was created
    collation: str = ""  # of the texts in a program

    def recognised(self, ids: Iterable[ObjectId]) -> MySQLObject:
        own = self.id
        if own.kind not in KINDS or len(own.name) != STEM_MAX or self.line == self.definition:
            return self
        name = next((id.name for id in ids if id.name != own.name and stem_of(id.name) == own.name), own.name)
        definition = self.definition.replace(quote(own.name), quote(name), 1)
        return replace(self, id=own._replace(name=name), definition=definition)


def objects_of(
    table: Relation, resource_of: Callable[[Name], str], portable: Callable[[str], str]
) -> Iterator[MySQLObject]:
    """`portable` takes the name of the table's database out of a text."""
    parts, whole, inside = _Parts(table), ObjectId.of_table(table.label), []
    found: list[MySQLObject] = []
    for line in map(portable, lines_of(table)):
        if line.startswith("`"):
            found += parts.column(line)
        elif key := FOREIGN_KEY.match(f"  {line}"):
            reference = table.references[sum(each.id.kind == "foreign key" for each in found)]
            found.append(parts.foreign_key(line, resource_of(reference.table), key["referenced"]))
        else:
            found += parts.rule(line)
        if not found or found[-1].part_of or found[-1].line != line:
            inside.append(line)
    options = FOLDER.sub("", table.definition.partition("\n)")[2])
    body = ",\n  ".join(inside)
    sequences = tuple(ObjectId("sequence", unquoted(name)) for name in SEQUENCE.findall(body))
    yield MySQLObject(whole, (f"CREATE TABLE {quote(table.name)} (\n  {body}\n){options}",), sequences)
    yield parts.option("engine", f"ENGINE={table.engine}")
    yield parts.option("character set", match[0] if (match := CHARACTER_SET.search(options)) else "")
    yield from found
    if partitions := PARTITIONS.search(options):
        id, change = ObjectId("partitioning", "", table.label), f"ALTER TABLE {quote(table.name)}{partitions[0]}"
        yield MySQLObject(id, (change,), (whole,), whole, definition=partitions[0])


class _Parts:
    def __init__(self, table: Relation) -> None:
        self._table, self._whole = table, ObjectId.of_table(table.label)
        self._altering, self._previous = f"ALTER TABLE {quote(table.name)}", ""

    def _id(self, kind: str, name: str) -> ObjectId:
        return ObjectId(kind, name, self._table.label)

    def option(self, kind: str, clause: str) -> MySQLObject:
        statements = (f"{self._altering} {clause}",)
        return MySQLObject(self._id(kind, ""), statements, (self._whole,), self._whole, definition=clause)

    def column(self, line: str) -> Iterator[MySQLObject]:
        lexicon, whole = lexicon_of(""), self._whole
        in_sql = line[: tokens(line, lexicon)[0].end]
        column, optional = self._table.columns[unquoted(in_sql)], nullable(line, lexicon)
        place, self._previous = f"AFTER {self._previous}" if self._previous else "FIRST", in_sql
        first = line if column.generated else empty(line, lexicon)
        statements = [f"{self._altering} ADD COLUMN {first} {place}"]
        statements += [f"{self._altering} MODIFY {optional}"] if optional != first and not column.generated else []
        id = self._id("column", column.name)
        # The line names no collation if the column has that of its table.
        needs, definition = (whole, self._id("character set", "")), f"{optional} {column.collation}"
        yield MySQLObject(id, tuple(statements), needs, whole, definition=definition, line=line, column=column)
        if optional != line:
            requiring = (f"{self._altering} MODIFY {line}",)
            yield MySQLObject(self._id(NOT_NULL, column.name), requiring, (id,), whole, waits=True, line=line)

    def foreign_key(self, line: str, parent: str, referenced: str) -> MySQLObject:
        """The rows are not checked, since their parents may be yet to come."""
        definition = without_suffix(line)
        keys = (ObjectId("column", unquoted(each), parent) for each in re.findall(QUOTED, referenced))
        engines = (self._id("engine", ""), ObjectId("engine", "", parent))  # MyISAM ignores a foreign key
        needs = (*self._needs(line.partition(" REFERENCES ")[0]), ObjectId.of_table(parent), *keys, *engines)
        statements = ("SET foreign_key_checks = 0", f"{self._altering} ADD {line}")
        id = self._id("foreign key", name_in(definition))
        return MySQLObject(id, statements, needs, definition=definition, line=line)

    def rule(self, line: str) -> Iterator[MySQLObject]:
        """What another server may refuse, such as an expression, is added to the finished table, which it then has."""
        found = tokens(line, lexicon_of(""))
        if index := INDEX.match(line):
            id = self._id("index", unquoted(index[2]))
            is_part = not any(part.startswith("(") for part in listed(line, found, find(found, "(") or 0))
            is_part &= index[1] != "VECTOR" and find(found, "PARSER") is None
        elif CONSTRAINT.match(line):
            # MariaDB numbers the checks of each table, and MySQL needs a name that no other table has.
            name = re.sub(r"^CONSTRAINT_(?=\d+$)", self._check_stem, name_in(without_suffix(line)))
            id, is_part = self._id("check", name), False
        elif line.startswith("PRIMARY KEY"):
            id, is_part = self._id("primary key", ""), True
        else:
            return
        statements, part_of = (f"{self._altering} ADD {line}",), self._whole if is_part else None
        yield MySQLObject(id, statements, self._needs(line), part_of, definition=without_suffix(line), line=line)

    def _check_stem(self, _: re.Match[str]) -> str:
        return f"{self._table.name}_chk_"

    def _needs(self, line: str) -> tuple[ObjectId, ...]:
        names = map(unquoted, re.findall(QUOTED, line[line.find("(") :]))
        return self._whole, *(self._id("column", name) for name in names if name in self._table.columns)
