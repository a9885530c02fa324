"""The statements that create tables, columns and rules, for every SQL database.  A `Dialect` has what differs."""

from __future__ import annotations

import re
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from hashlib import sha256
from typing import Any, ClassVar

import msgspec

from crdtsync.hub.connectors import sql
from crdtsync.hub.connectors.sql.formula_reader import NoCounterpart
from crdtsync.hub.connectors.sql.formula_writer import FormulaWriter
from crdtsync.hub.kit.catalogue import Column, ColumnKind, ForeignKey, TableDefinition
from crdtsync.hub.kit.rules import Formula, Rule

NAME_STEM_BYTES = 48  # with a digest, it fits the 63 bytes of a name in PostgreSQL
SAMPLE_ROWS = 100_000
NUMBER = re.compile(r"'?(-?\d{1,15}(?:\.\d{1,15})?)'?")
TEXT = re.compile(r"'(?:[^'\\%]|'')*'")  # MySQL reads a backslash as an escape, and drivers a % as a parameter
LITERAL = re.compile(r"'(?:[^']|'')*'|[Xx]'(?:[0-9A-Fa-f]{2})*'|-?\d+(?:\.\d+)?(?:[Ee][-+]?\d+)?")
CLOCK = r"(?:(?:current|utc|clock|statement|transaction)_timestamp|localtimestamp|now)(?:\(\d?\))?"
NOW = rf"{CLOCK}|{CLOCK} AT TIME ZONE 'utc'|timezone\('utc'::text, {CLOCK}\)|datetime\('now'\)"
UUID = "UUID()"  # as a default
# A random UUID in SQLite, which has no function for it.
RANDOM_UUID = (
    "lower(hex(randomblob(4)) || '-' || hex(randomblob(2)) || '-4' || substr(hex(randomblob(2)), 2) || '-' || "
    "substr('89ab', 1 + (random() & 3), 1) || substr(hex(randomblob(2)), 2) || '-' || hex(randomblob(6)))"
)
NEW_UUID = rf"(?:\w+\.)?(?:gen_random_uuid|uuid_generate_v[14]|uuid(?:_?v[47])?)\(\)|{re.escape(RANDOM_UUID)}"
# By the kind of a column, the defaults that are computed for each row, and the patterns of the constant ones.
COMPUTED = {
    "datetime": ("CURRENT_TIMESTAMP", NOW),
    "date": ("CURRENT_DATE", rf"(?:current_date|curdate)(?:\(\))?|date\('now'\)|{NOW}"),
    "uuid": (UUID, NEW_UUID),
    "text": (UUID, NEW_UUID),
}
DATE, TIME = r"(?!0000)\d{4}-(?!00)\d\d-(?!00)\d\d", r"(?:[01]\d|2[0-3]):\d\d:\d\d(?:\.\d+)?"
ZERO_DATE = "0000-00-00"  # which MySQL allows
CONSTANTS = {
    "text": TEXT.pattern,
    "json": TEXT.pattern,
    "date": f"'{DATE}'|'{ZERO_DATE}'",
    "time": f"'{TIME}'",
    "datetime": rf"'{DATE} {TIME}'|'{ZERO_DATE} 00:00:00(?:\.0+)?'",
    "uuid": r"'[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}'",
}
BOOLEANS = {"true": "TRUE", "1": "TRUE", "false": "FALSE", "0": "FALSE"}


def portable_default(kind: ColumnKind, expression: str | None) -> str:
    """A column's default as a constant, CURRENT_TIMESTAMP, CURRENT_DATE or `UUID`.  Otherwise an empty string."""
    text = (expression or "").strip()
    if kind in ("integer", "float", "decimal") and (number := NUMBER.fullmatch(text)):
        return "" if kind == "integer" and "." in number[1] else number[1]
    if kind == "boolean":
        return BOOLEANS.get(text.strip("'").lower(), "")
    if kind in CONSTANTS and re.fullmatch(CONSTANTS[kind], text):
        return text if kind != "json" or _is_json(text[1:-1].replace("''", "'")) else ""
    default, pattern = COMPUTED.get(kind, ("", ""))
    return default if re.fullmatch(rf"\(*(?:{pattern})(?:::text)?\)*", text, re.IGNORECASE) else ""


def literal_default(kind: ColumnKind, expression: str | None) -> str:
    """Return a default that is a text, bytes or a number in standard SQL, or else an empty string.

    It serves only to recognise the value, and is never put into a statement.
    """
    text = (expression or "").strip()
    is_readable = kind != "json" or _is_json(text[1:-1].replace("''", "'"))
    return text if LITERAL.fullmatch(text) and is_readable else ""


def _is_json(text: str) -> bool:
    try:
        msgspec.json.decode(text)
    except (msgspec.DecodeError, RecursionError):
        return False
    return True


def is_default(expression: str | None) -> bool:
    """Return whether a column with this default gets anything but NULL."""
    return expression is not None and expression.upper().partition("::")[0] != "NULL"


def lost_default(column: Column, expression: str | None) -> list[Rule]:
    """The rule that tells of a default which is not portable, if `expression` is one."""
    if not is_default(expression) or column.default or column.generated or column.computed:
        return []
    obstacle = f"{expression} means nothing there, or something else"
    return [Rule("default", column.name, (Formula.column(column.name),), obstacle=obstacle)]


def name_of(rule: Rule, table: TableDefinition) -> str:
    """No other table's rule has it.  A trigger's name shows that it is the hub's."""
    if rule.kind == "stamp":
        return _name_for(f"crdtsync_stamp_{table.name.replace('.', '_')}", [rule.name])
    return _name_for(table.name, [rule.name.removeprefix(f"{table.name}_"), rule.kind.split()[0]])


class Dialect(ABC):
    name: ClassVar[str]  # the `type` of the system, as in `Column.dialect`
    numbering: ClassVar[str]  # follows the type of a generated key
    numbering_is_primary_key: ClassVar[bool] = False  # `numbering` says PRIMARY KEY itself
    refers_ahead: ClassVar[bool] = True  # CREATE TABLE may refer to a table that does not exist yet
    indexes_foreign_keys: ClassVar[bool] = False  # by itself
    defers_foreign_keys: ClassVar[bool] = True  # it has DEFERRABLE
    actions: ClassVar[tuple[str, ...]] = ("RESTRICT", "CASCADE", "SET NULL")  # any other becomes NO ACTION
    numbers_part_of_key: ClassVar[bool] = True  # it can number one of the columns of a primary key
    has_decimals: ClassVar[bool] = True  # and computes exactly with them
    functions: ClassVar[Mapping[str, str]] = {}  # those of a `Formula` that have another name
    new_uuid: ClassVar[str]  # an expression
    can_ignore_case = True
    advice_on_case = ""  # follows the finding that it cannot
    table_options = ""  # follows the columns
    quote = staticmethod(sql.quote)
    table_name = staticmethod(sql.quote)  # a resource in SQL

    @abstractmethod
    def type_of(self, column: Column, table: TableDefinition) -> str:
        """The type that holds all values of a column of any database.  `table` tells which keys the column is in."""

    def narrows(self, column: Column, table: TableDefinition) -> bool:
        """Whether its type for a column of another database refuses some values, or keeps only a part of them."""
        return False

    def has_enum(self, column: Column, table: TableDefinition) -> bool:
        """Whether the column's `labels` become a type.  Otherwise a check keeps to them."""
        return False

    def value_of(self, column: Column, table: TableDefinition) -> str:
        """A column within an expression."""
        return self.quote(column.name)

    def is_numbered(self, column: Column, table: TableDefinition) -> bool:
        """Only one column can be, and only in the primary key."""
        counted = (each.name for each in table.columns if each.generated and each.name in table.primary_key)
        may_be = len(table.primary_key) == 1 or self.numbers_part_of_key
        return column.generated and column.kind == "integer" and may_be and column.name == next(counted, None)

    # -- rules

    def length_checks(self, table: TableDefinition) -> list[Rule]:
        """For the texts whose type has lost their length."""
        return []

    def definition_of(self, rule: Rule, table: TableDefinition) -> str:
        """Return a check's clause in the table's SQL, or the SQL that adds another rule.  Raises NoCounterpart."""
        name = self.quote(name_of(rule, table))
        if rule.kind == "stamp":
            if (column := table.column(rule.name)) is None:
                raise NoCounterpart(f"the table has no column {rule.name!r}")
            return self._stamp(name, column, table)
        if rule.condition is not None and rule.kind in ("check", "enum"):
            return f"CONSTRAINT {name} CHECK {FormulaWriter(self, table).condition(rule.condition)}"
        return self._index(name, rule, table)

    @abstractmethod
    def _stamp(self, name: str, column: Column, table: TableDefinition) -> str:
        """What sets a column to the present time when an application changes other columns of its row."""

    def _index(self, name: str, rule: Rule, table: TableDefinition) -> str:
        writer = FormulaWriter(self, table)
        parts = [self.quote(each.value) if each.operator == "column" else writer.term(each).sql for each in rule.parts]
        where = f" WHERE {writer.condition(rule.condition)}" if rule.condition else ""
        return f"CREATE {rule.kind.upper()} {name} ON {self.table_name(table.name)} {sorted_by(parts, rule)}{where}"

    # -- tables and columns

    def create_tables(self, tables: Sequence[TableDefinition]) -> list[str]:
        statements = [self._create_table(table) for table in tables]
        for table in tables:
            if not self.refers_ahead:
                name = self.table_name(table.name)
                statements += [f"ALTER TABLE {name} ADD {key}" for key in self._foreign_keys(table)]
            if not self.indexes_foreign_keys:
                statements += self._foreign_key_indexes(table)
        return statements

    def add_column(self, table: TableDefinition, column: Column) -> str:
        """Without its default, which the existing rows would seem to have been given by an edit."""
        added = replace(column, nullable=True, generated=False, default="")
        return f"ALTER TABLE {self.table_name(table.name)} ADD COLUMN {self._column(added, table)}"

    def set_default(self, table: TableDefinition, column: Column) -> list[str]:
        """For new rows.  A program that does not know an added column must not make rows that the source refuses."""
        statement = f"ALTER TABLE {self.table_name(table.name)} ALTER COLUMN {self.quote(column.name)} SET DEFAULT"
        return [f"{statement} ({self.default_of(column)})"] if column.default else []

    def default_of(self, column: Column) -> str:
        return self.new_uuid if column.default == UUID else column.default

    def _create_table(self, table: TableDefinition) -> str:
        parts = [self._column(column, table) for column in table.columns]
        is_numbered = any(self.is_numbered(column, table) for column in table.columns)
        if table.primary_key and not (is_numbered and self.numbering_is_primary_key):
            parts.append(f"PRIMARY KEY ({self._names(table.primary_key)})")
        parts += [f"UNIQUE ({self._names(key)})" for key in table.unique_keys] + self._further_keys(table)
        if self.refers_ahead:
            parts += self._foreign_keys(table)
        body = ",\n    ".join(parts)
        return f"CREATE TABLE {self.table_name(table.name)} (\n    {body}\n) {self.table_options}".rstrip()

    def _further_keys(self, table: TableDefinition) -> list[str]:
        return []

    def _column(self, column: Column, table: TableDefinition) -> str:
        words = [self.quote(column.name), self.type_of(column, table)]
        if not column.nullable or column.name in table.primary_key:
            words.append("NOT NULL")
        if self.is_numbered(column, table):
            words.append(self.numbering)
        elif column.default:
            words.append(f"DEFAULT ({self.default_of(column)})")
        return " ".join(filter(None, words))

    def _foreign_keys(self, table: TableDefinition) -> list[str]:
        """The names that MySQL would give them can be too long for it."""
        names = (_name_for(table.name, (*key.columns, f"fk{number}")) for number, key in enumerate(table.foreign_keys))
        pairs = zip(names, table.foreign_keys, strict=True)
        return [f"CONSTRAINT {self.quote(name)} {self._foreign_key(key)}" for name, key in pairs]

    def later_foreign_key(self, table: str, key: ForeignKey) -> str:
        """The definition of one that is added to an existing table."""
        return f"CONSTRAINT {self.quote(_name_for(table, (*key.columns, 'fk')))} {self._foreign_key(key)}"

    def later_unique_key_name(self, table: str, columns: Sequence[str]) -> str:
        return self.quote(_name_for(table, (*columns, "key")))

    def _foreign_key(self, key: ForeignKey) -> str:
        text = f"FOREIGN KEY ({self._names(key.columns)}) "
        text += f"REFERENCES {self.table_name(key.table)} ({self._names(key.referenced)})"
        for event, action in (("DELETE", key.on_delete), ("UPDATE", key.on_update)):
            if action in self.actions:
                text += f" ON {event} {action}"
        return f"{text} DEFERRABLE INITIALLY DEFERRED" if key.deferrable and self.defers_foreign_keys else text

    def _foreign_key_indexes(self, table: TableDefinition) -> Iterator[str]:
        """Without them, each deletion of a parent would read the whole table."""
        for columns in dict.fromkeys(key.columns for key in table.foreign_keys):
            if not any(key[: len(columns)] == columns for key in table.keys):
                yield self.foreign_key_index(table.name, columns)

    def foreign_key_index(self, table: str, columns: Sequence[str]) -> str:
        name = self.quote(_name_for(table, columns))
        return f"CREATE INDEX {name} ON {self.table_name(table)} ({self._names(columns)})"

    def _names(self, names: Iterable[str]) -> str:
        return ", ".join(map(self.quote, names))


def sorted_by(parts: Sequence[str], rule: Rule) -> str:
    """The parts of an index, in their parentheses."""
    return f"({', '.join(f'{part} DESC' if place in rule.descending else part for place, part in enumerate(parts))})"


def is_in_a_key(column: Column, table: TableDefinition) -> bool:
    """Also in a foreign key."""
    return any(column.name in key for key in (*table.keys, *(each.columns for each in table.foreign_keys)))


def with_longest(table: TableDefinition, dialect: Dialect, one: Callable[[str], Any]) -> TableDefinition:
    """With the `longest` of the texts in its keys, among its first rows.  `one` runs a query for one value."""

    def measured(column: Column) -> Column:
        if column.kind != "text" or column.size or not is_in_a_key(column, table):
            return column
        sample = f"SELECT {dialect.quote(column.name)} AS v FROM {dialect.table_name(table.name)} LIMIT {SAMPLE_ROWS}"
        return replace(column, longest=one(f"SELECT max(length(v)) FROM ({sample}) sample") or 0)

    return replace(table, columns=tuple(map(measured, table.columns)))


def _name_for(table: str, columns: Sequence[str]) -> str:
    stem = "_".join([table.rpartition(".")[2], *columns]).encode()[:NAME_STEM_BYTES].decode(errors="ignore")
    return f"{stem}_{sha256(repr((table, tuple(columns))).encode()).hexdigest()[:8]}"
