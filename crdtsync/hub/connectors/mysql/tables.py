"""What the server says about a table."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Any

import pymysql

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors.mysql.database import Database, error_number, quote, text_literal
from crdtsync.hub.connectors.sql import tables
from crdtsync.hub.connectors.sql.tables import Address, Index, MissingTable, NotATable, Table

Name = tuple[str, str]  # of a database and a table in it

NO_SUCH_TABLE = (1049, 1103, 1146)  # error numbers
DESCRIPTIONS_MAX = 5  # of one table in succession
PRIMARY_KEY = re.compile(r"^  PRIMARY KEY \(", re.MULTILINE)
QUOTED = r"`(?:[^`]|``)+`"
ACTION = r"RESTRICT|CASCADE|SET NULL|SET DEFAULT|NO ACTION"
# MariaDB hides constraints in information_schema from a user who may only read, so they are taken from the table's SQL.
FOREIGN_KEY = re.compile(
    rf"^  CONSTRAINT {QUOTED} FOREIGN KEY \((?P<columns>(?:{QUOTED}|, ?)+)\) "
    rf"REFERENCES (?P<table>(?:{QUOTED}\.)?{QUOTED}) \((?P<referenced>(?:{QUOTED}|, ?)+)\)"
    rf"(?: ON DELETE (?P<delete>{ACTION}))?(?: ON UPDATE (?P<update>{ACTION}))?",
    re.MULTILINE,
)
JSON_CHECK = re.compile(rf"CHECK \(json_valid\(({QUOTED})\)\)")  # MariaDB's JSON is text with this constraint
NEXT_ID = re.compile(r"^(\) ENGINE=\w+) AUTO_INCREMENT=\d+", re.MULTILINE)
# The comments of a copy's columns whose values are read as their model has them.  In another form they would differ
# from the record, which could then never be settled.
HOLDS_UTC, HOLDS_UUID = "crdtsync: UTC", "crdtsync: UUID"
COLUMNS = """
    SELECT column_name, data_type, column_type, is_nullable = 'YES', column_default, extra, character_set_name,
        collation_name, character_maximum_length, numeric_precision, coalesce(numeric_scale, datetime_precision),
        column_comment
    FROM information_schema.columns WHERE {table} ORDER BY ordinal_position
"""
INDEXES = """
    SELECT index_name, non_unique = 0, column_name, sub_part IS NULL AND index_type = 'BTREE'
    FROM information_schema.statistics WHERE {table} ORDER BY index_name != 'PRIMARY', index_name, seq_in_index
"""
ENGINE = """
    SELECT table_type, t.engine, e.transactions = 'YES'
    FROM information_schema.tables t LEFT JOIN information_schema.engines e ON e.engine = t.engine WHERE {table}
"""


@dataclass
class Column(tables.Column):
    name: str
    type: str  # such as "varchar".  MariaDB's JSON is "json" too
    declared: str  # such as "varchar(20)"
    default: str | None  # MariaDB gives SQL, and MySQL a bare value
    extra: str
    charset: str | None
    collation: str | None
    length: int | None
    precision: int | None
    scale: int | None
    comment: str = ""

    @property
    def holds(self) -> str:
        """The type as which its values are read."""
        if self.type == "datetime" and self.comment == HOLDS_UTC:
            return "timestamp"
        return "uuid" if self.type == "char" and self.comment == HOLDS_UUID else self.type

    @property
    def is_numbered(self) -> bool:
        return "auto_increment" in self.extra.lower()

    @property
    def is_boolean(self) -> bool:
        return self.declared in ("tinyint(1)", "bit(1)")


@dataclass(frozen=True)
class Reference:
    """A foreign key."""

    columns: tuple[str, ...]
    table: Name
    referenced: tuple[str, ...]
    on_delete: str
    on_update: str


@dataclass
class Relation(Table):
    """A table or a view.  Its `schema` is empty in the connection's own database, which a move may rename."""

    columns: dict[str, Column]
    full_name: Name
    definition: str  # its CREATE statement, without what changes with ordinary writes
    kind: str  # "BASE TABLE", "VIEW", "SYSTEM VERSIONED" or "SEQUENCE"
    engine: str
    has_transactions: bool
    references: list[Reference]

    quote = staticmethod(quote)


def qualified(name: Name) -> str:
    return ".".join(map(quote, name))


def condition(name: Name) -> str:
    """Selects a table in information_schema."""
    return f"table_schema = {text_literal(name[0])} AND table_name = {text_literal(name[1])}"


def last_id(db: Database, table: Relation) -> int:
    """The highest that AUTO_INCREMENT has given out or passed."""
    return int(
        db.one(f"SELECT auto_increment - 1 FROM information_schema.tables WHERE {condition(table.full_name)}") or 0
    )


class Tables:
    """Describes a table again only when its definition has changed."""

    def __init__(self, db: Database) -> None:
        self._db = db
        self._known: dict[Name, Relation] = {}

    def name_of(self, resource: str) -> Name:
        database, dot, table = resource.partition(".")
        return self.folded((database, table) if dot else (self._db.address.database, resource))

    def folded(self, name: Name) -> Name:
        """The spelling in which names are compared."""
        return (name[0].lower(), name[1].lower()) if self._db.server.ignores_case else name

    def address_of(self, name: Name) -> Address:
        return ("", name[1]) if name == self.name_of(name[1]) else name

    def resource_of(self, name: Name) -> str:
        return ".".join(filter(None, self.address_of(name)))

    def get(self, resource: str) -> Relation | None:
        return self.find(self.name_of(resource))

    def require(self, resource: str) -> Relation:
        """Raises Unavailable unless it is a table."""
        if (table := self.get(resource)) is None:
            raise MissingTable(resource)
        if table.kind in ("VIEW", "SEQUENCE"):
            raise NotATable(resource, f"a {table.kind.lower()}")
        return table

    def find(self, name: Name) -> Relation | None:
        """A migration may come between the queries, and information_schema leaves a table out while it is replaced."""
        definition = self._definition(name)
        for remaining in reversed(range(DESCRIPTIONS_MAX)):
            if definition is None:
                return None
            if name in self._known and self._known[name].definition == definition:
                return self._known[name]
            table = self._describe(name, definition)
            described, definition = definition, self._definition(name)
            if definition == described and table is None:
                return None
            if definition == described and table is not None and (_is_whole(table) or not remaining):
                self._known[name] = table
                return table
        raise Unavailable(f"The table {self.resource_of(name)} changes whenever the hub reads its definition.")

    def _definition(self, name: Name) -> str | None:
        try:
            return NEXT_ID.sub(r"\1", self._db.show_create("TABLE", qualified(name))[1])
        except pymysql.MySQLError as error:
            if error_number(error) in NO_SUCH_TABLE:
                return None
            if "SHOW VIEW" not in str(error):
                raise
            return ""

    def _describe(self, name: Name, definition: str) -> Relation | None:
        engines, rows = self._rows(ENGINE, name), self._rows(COLUMNS, name)
        if not engines:
            return None
        kind, engine, has_transactions = engines[0]
        as_json = {_names(found)[0] for found in JSON_CHECK.findall(definition)}
        columns = {}
        for column, type_, declared, nullable, default, extra, *rest in rows:
            type_ = "json" if column in as_json and type_.endswith("text") else type_.lower()
            generated = "VIRTUAL GENERATED" in extra or "STORED GENERATED" in extra
            columns[column] = Column(bool(nullable), generated, column, type_, declared, default, extra, *rest)
        references = [self._reference(name, match) for match in FOREIGN_KEY.finditer(definition)]
        indexes = [index for index in self._indexes(name) if set(index.columns) <= columns.keys()]
        shared = (*self.address_of(name), self.resource_of(name), qualified(name), qualified(name), columns, indexes)
        return Relation(*shared, name, definition, kind, engine or "", bool(has_transactions), references)

    def _rows(self, query: str, name: Name) -> list[Any]:
        return self._db.texts(query.format(table=condition(name)))

    def _indexes(self, name: Name) -> list[Index]:
        found: dict[str, Index] = {}
        for index_name, unique, column, is_ordered in self._rows(INDEXES, name):
            index = found.setdefault(index_name, Index([], quote(index_name), bool(unique)))
            index.columns.append(column)
            index.is_ordered &= bool(is_ordered)
        return list(found.values())

    def _reference(self, child: Name, match: re.Match[str]) -> Reference:
        *database, table = _names(match["table"])
        parent = self.folded((database[0] if database else child[0], table))
        actions = (match["delete"] or "NO ACTION", match["update"] or "NO ACTION")
        return Reference(_names(match["columns"]), parent, _names(match["referenced"]), *actions)


def _is_whole(table: Relation) -> bool:
    """A table that is only rebuilt keeps its definition.  Privileges can hide its key too, but for good."""
    return bool(table.columns and (table.indexes or not PRIMARY_KEY.search(table.definition)))


def _names(text: str) -> tuple[str, ...]:
    return tuple(name[1:-1].replace("``", "`") for name in re.findall(QUOTED, text))
