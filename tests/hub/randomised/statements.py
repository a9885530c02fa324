"""The application's statements.  They name rows by their tags, so that each means the same in every database."""

from dataclasses import dataclass
from decimal import Decimal
from functools import cache

from tests.hub.randomised.dialects import literal, quoted
from tests.hub.randomised.schema import Table
from tests.hub.randomised.setups import MARIADB, POSTGRES, SQLITE


@dataclass(frozen=True)
class Id:
    """The generated id of a row, which each database looks up for itself."""

    table: str
    tag: str


@dataclass
class Insert:
    table: Table
    rows: list[dict]  # all with the same columns

    @property
    def tags(self):
        return [row["tag"] for row in self.rows]

    @property
    def columns(self):
        return list(self.rows[0])

    def sql(self, site):
        spell = _speller(site)
        rows = ", ".join(f"({', '.join(map(spell, row.values()))})" for row in self.rows)
        return f"INSERT INTO {quoted(self.table.name)} ({quoted(*self.columns)}) VALUES {rows}"


@dataclass
class Update:
    table: Table
    tags: list[str]
    values: dict

    @property
    def columns(self):
        return list(self.values)

    def sql(self, site):
        spell = _speller(site)
        values = ", ".join(f"{quoted(name)} = {spell(value)}" for name, value in self.values.items())
        return f"UPDATE {quoted(self.table.name)} SET {values} WHERE {_having(self.tags)}"


@dataclass
class Edit:
    """It updates one field, unless that has the value already."""

    table: Table
    tag: str
    column: str
    value: object

    def sql(self, site):
        equals = {POSTGRES: "IS NOT DISTINCT FROM", MARIADB: "<=>", SQLITE: "IS"}[site.kind]
        update = Update(self.table, [self.tag], {self.column: self.value}).sql(site)
        return f"{update} AND NOT ({quoted(self.column)} {equals} {literal(self.value, site.kind)})"


@dataclass
class Add:
    table: Table
    tag: str
    column: str
    amount: int | Decimal

    def sql(self, site):
        total = f"{quoted(self.column)} + {self.amount}"
        if site.kind == SQLITE and isinstance(self.amount, Decimal):  # SQLite adds them as floats
            total = f"round({total}, {-self.amount.as_tuple().exponent})"
        return f"UPDATE {quoted(self.table.name)} SET {quoted(self.column)} = {total} WHERE {_having([self.tag])}"


@dataclass
class Delete:
    table: Table
    tags: list[str]
    is_one_copy: bool = False  # of the identical rows in a table without a key
    columns = ()

    def sql(self, site):
        name, condition = quoted(self.table.name), _having(self.tags)
        if self.is_one_copy and site.kind == MARIADB:
            condition += " LIMIT 1"
        elif self.is_one_copy:
            place = "ctid" if site.kind == POSTGRES else "rowid"
            condition = f"{place} = (SELECT {place} FROM {name} WHERE {condition} LIMIT 1)"
        return f"DELETE FROM {name} WHERE {condition}"


@dataclass
class Displace:
    """An insert that takes the deleted row's key or unique value.  SQLite and MariaDB do both in one statement."""

    delete: Delete
    insert: Insert

    def sql(self, site):
        if site.kind == POSTGRES:
            return f"{self.delete.sql(site)}; {self.insert.sql(site)}"
        return "REPLACE" + self.insert.sql(site).removeprefix("INSERT")


@dataclass
class Verbatim:
    """A statement that is the same in every database, such as SAVEPOINT."""

    text: str

    def sql(self, site):
        return self.text


def _having(tags):
    return "tag IN ('" + "', '".join(tags) + "')"


def _speller(site):
    @cache
    def look_up(id):
        rows = site.run(f"SELECT id FROM {quoted(id.table)} WHERE {_having([id.tag])}")
        assert len(rows) == 1, f"{site.name} has {len(rows)} rows with the tag {id.tag} in {id.table}."
        return str(rows[0][0])

    return lambda value: look_up(value) if isinstance(value, Id) else literal(value, site.kind)
