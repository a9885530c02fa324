"""A small shop's tables in each kind of database, and hub files for them."""

import sqlite3
from contextlib import closing

from crdtsync.hub.store import state
from tests.hub.helpers import rows, until
from tests.hub.servers import mysql, postgres

TABLES = {
    "customers": "id {id}, name text, email text, referrer integer REFERENCES customers (id) ON UPDATE CASCADE",
    "orders": "id {id}, customer integer NOT NULL REFERENCES customers (id) ON UPDATE CASCADE, item text",
    "friends": "a integer NOT NULL REFERENCES customers (id) ON UPDATE CASCADE, "
    "b integer NOT NULL REFERENCES customers (id), PRIMARY KEY (a, b)",
}
ENTITIES = {
    "customers": 'ids = "local"\nforeign_keys = { referrer = "customers" }',
    "orders": 'ids = "local"\nforeign_keys = { customer = "customers" }',
    "friends": 'foreign_keys = { a = "customers", b = "customers" }',
}


class Database:
    def create(self, *tables, id=""):
        for table in tables or ["customers"]:
            self(f"CREATE TABLE {table} ({TABLES[table].format(id=id or self.id)})")
        return self

    def add(self, *names):
        """Insert customers, and return the id of the last."""
        values = ", ".join(f"('{name}')" for name in names)
        return max(self(f"INSERT INTO customers (name) VALUES {values} RETURNING id"))[0]

    def order(self, name, item):
        self(f"INSERT INTO orders (customer, item) VALUES ({self.ids()[name]}, '{item}')")

    def ids(self):
        return dict(self("SELECT name, id FROM customers"))

    def names(self):
        return sorted(name for (name,) in self("SELECT name FROM customers"))

    def orders(self):
        return sorted(self("SELECT name, item FROM orders LEFT JOIN customers c ON c.id = customer"))


class SQLite(Database):
    id = "INTEGER PRIMARY KEY"

    def __init__(self, name, folder):
        self.name, self.path = name, folder / f"{name}.db"
        self.settings = f'type = "sqlite"\npath = "{self.path}"'
        self("PRAGMA journal_mode = WAL")

    def __call__(self, statement):
        with closing(sqlite3.connect(self.path, timeout=30, isolation_level=None)) as db:
            db.executescript("PRAGMA foreign_keys = ON; PRAGMA synchronous = OFF")
            return db.execute(statement).fetchall()


class Postgres(Database):
    id = "serial PRIMARY KEY"

    def __init__(self, name, dsn):
        self.name, self.dsn = name, dsn
        self.settings = f'type = "postgres"\ndsn = "{dsn}"\nslot = "{dsn.rpartition("/")[2]}"'

    def __call__(self, statement):
        return postgres.execute(self.dsn, statement)


class MariaDB(Database):
    id = "integer AUTO_INCREMENT PRIMARY KEY"

    def __init__(self, name, url):
        self.name, self.url = name, url
        self.settings = f'type = "mariadb"\nurl = "{url}"'

    def __call__(self, statement):
        return mysql.execute(self.url, statement)


def hub_file(*databases, tables=("customers",), entity=None, directions=None):
    """`entity` replaces the settings of every entity.  `directions` are by system."""
    parts = [f"[entities.{table}]\n{ENTITIES[table] if entity is None else entity}" for table in tables]
    for db in databases:
        parts.append(f"[systems.{db.name}]\n{db.settings}")
        for table in tables:
            direction = (directions or {}).get(db.name, "both")
            key = '["a", "b"]' if table == "friends" else '"id"'
            parts.append(
                f'[[flows]]\nsystem = "{db.name}"\nentity = "{table}"\ndirection = "{direction}"\n'
                f'resource = "{table}"\nkey = {key}\nbackoff = 0.02'
            )
    return "\n".join(parts) + "\n"


def until_all(databases, read, expected):
    try:
        until(lambda: all(read(db) == expected for db in databases))
    except AssertionError:
        differing = {db.name: found for db in databases if (found := read(db)) != expected}
        assert not differing, "\n".join(_difference(name, found, expected) for name, found in differing.items())
        raise


def _difference(name, found, expected):
    if not isinstance(expected, list) or not isinstance(found, list):
        return f"{name} has {found}, and not {expected}."
    lacking = [each for each in expected if each not in found]
    extra = [each for each in found if found.count(each) > expected.count(each)]
    return f"{name} lacks {lacking}, and has too many of {extra}."


def until_names(databases, *names):
    until_all(databases, Database.names, sorted(names))


def letters(running):
    return [row["reason"] for row in rows(running, state.DEAD_LETTERS)]


def errors(running):
    return " ".join(worker["error"] for worker in running.workers().values())
