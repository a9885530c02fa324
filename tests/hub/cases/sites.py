"""One database as its application sees it, whatever a migration has renamed."""

import sqlite3
from collections import defaultdict
from contextlib import closing, contextmanager
from unittest.mock import ANY

from tests.hub.cases.dimensions import BRANCH
from tests.hub.cases.tables import OLD, OWN_REGION

RENAMED_TABLE, RENAMED_COLUMN = "goods", "title"  # the later names of `items` and of its `name`
ORPHAN = "nobody"


class Site:
    """A SQLite file, or with no path a database in memory.  Close it."""

    REFUSALS = (sqlite3.IntegrityError,)

    def __init__(self, name, setting, path=None):
        self.name, self.setting, self._path = name, setting, path
        self.url = f"sqlite:///{path}"
        self._connection = None
        self._items, self._columns = "items", None
        self._read = None, {}  # the last rows, with the `_version` at which they were read

    @property
    def has_subset(self):
        return self.setting.layout == "subsets" and self.name == BRANCH

    def connect(self):
        connection = sqlite3.connect(self._path or ":memory:", isolation_level=None)
        connection.executescript("PRAGMA foreign_keys = ON; PRAGMA synchronous = OFF")
        return connection

    def close(self):
        if self._connection is not None:
            self._connection.close()
            self._connection, self._read = None, (None, {})

    def run(self, statement):
        """Return the rows as dicts."""
        self._connection = self._connection or self.connect()
        with closing(self._connection.cursor()) as cursor:
            cursor.execute(statement)
            names = [column[0] for column in cursor.description or ()]
            return [dict(zip(names, row, strict=True)) for row in cursor.fetchall()] if names else []

    @contextmanager
    def transaction(self):
        """A statement that breaks a constraint undoes the transaction, and the application goes on."""
        self.run("BEGIN")
        try:
            yield
        except self.REFUSALS:
            self.run("ROLLBACK")
        else:
            self.run("COMMIT")

    def table_names(self):
        return {row["name"] for row in self.run("SELECT name FROM sqlite_master WHERE type = 'table'")}

    def column_names(self, table):
        return {row["name"] for row in self.run(f"PRAGMA table_info({table})")}

    def on_conflict(self):
        """Return the words between an upsert's values and its assignments."""
        return "ON CONFLICT (id) DO UPDATE SET"

    def back_up(self):
        self.run("SELECT 1")
        return self._connection.serialize()

    def restore(self, backup):
        self.close()
        self._path.write_bytes(backup)

    def remove_log(self):
        self.run(f"DELETE FROM crdtsync_{self.name}_changes")

    def end_log_readers(self):
        """Keep later changes from reaching a reader's buffer.  Nothing is sent ahead from a file."""

    def read_schema(self):
        """Learn the present names, as an application that is deployed with its migration."""
        self._items = RENAMED_TABLE if RENAMED_TABLE in self.table_names() else "items"
        self._columns = self.column_names(self._items)

    def items(self, where):
        return self.run(f"SELECT * FROM {self._items} WHERE {where}")

    def insert(self, table, row, *, or_update=None):
        """`or_update` has the assignments of an upsert."""
        values = self._spelled(row) if table == "items" else {name: literal(value) for name, value in row.items()}
        table = self._items if table == "items" else table
        tail = f" {self.on_conflict()} {self._assignments(or_update)}" if or_update else ""
        self.run(f"INSERT INTO {table} ({', '.join(values)}) VALUES ({', '.join(values.values())}){tail}")

    def update(self, where, changes):
        self.run(f"UPDATE {self._items} SET {self._assignments(changes)} WHERE {where}")

    def delete(self, where):
        self.run(f"DELETE FROM {self._items} WHERE {where}")

    def _assignments(self, changes):
        return ", ".join(f"{name} = {value}" for name, value in self._spelled(changes).items())

    def _spelled(self, row):
        if self._columns is None:
            self.read_schema()
        named = {RENAMED_COLUMN if name == "name" and name not in self._columns else name: row[name] for name in row}
        return {
            name: f"{self._items}.{name} + {value}" if isinstance(value, Addition) else literal(value)
            for name, value in named.items()
            if name in self._columns
        }

    def _version(self):
        """Return something that changes with each commit."""
        pragmas = self.run("SELECT * FROM pragma_data_version, pragma_schema_version")
        return pragmas, self._connection.total_changes

    def rows(self):
        """Return the rows by the number of their pair, each with its `table`.

        An id is left out if each database chooses its own.  A part has its item's label in place of the item's id.
        """
        if (version := self._version()) != self._read[0]:
            self._read = version, self._read_rows()
        return self._read[1]

    def _read_rows(self):
        tables, found, labels = self.table_names(), defaultdict(list), {None: ORPHAN}
        for table in (name for name in ("items", RENAMED_TABLE, "parts", "audit") if name in tables):
            for row in self.run(f"SELECT * FROM {table}"):
                if table == "parts":
                    row["item"] = labels.get(row["item"], "a missing item")
                elif table != "audit":
                    labels[row.get("id", "")] = f"p{row['pair']} {row['label']}"
                if self.setting.key in ("ranges", "interleaved"):
                    row["id"] = self._comparable_id(row)
                elif table in ("parts", "audit") or self.setting.key == "local":
                    del row["id"]
                found[row["pair"]].append({"table": table, **row})
        return {number: in_order(rows) for number, rows in found.items()}

    def _comparable_id(self, row):
        """Servers have to agree on a generated id, but SQLite, which gives the expectations, cannot foretell it."""
        is_chosen = row["label"] == OLD and row["id"] // 10 == row["pair"] + 1  # by the application; see `first_key`
        return row["id"] if is_chosen or self.setting.engine != "sqlite" else ANY


class Addition(int):
    """A number that is added to the column's value."""


def literal(value):
    return "NULL" if value is None else f"'{value}'" if isinstance(value, str) else str(value)


def in_order(rows):
    columns = ("table", "label", "name", RENAMED_COLUMN, "note", "item", "region", "id", "quantity")
    return sorted(rows, key=lambda row: str([*map(row.get, columns)]))


def within_subset(rows):
    """Return those of a pair's rows that belong to the branch.  A part without an item belongs to nobody."""
    own = {f"p{row['pair']} {row['label']}" for row in rows if row.get("region") == OWN_REGION}
    return [row for row in rows if row.get("region", OWN_REGION) == OWN_REGION and row.get("item", "") in {"", *own}]
