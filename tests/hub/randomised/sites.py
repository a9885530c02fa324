"""One database, of any kind, with the application's connection to it."""

import sqlite3
from contextlib import contextmanager, suppress

import psycopg2
import psycopg2.errors
import pymysql

from tests.hub.randomised.dialects import literal, quoted
from tests.hub.randomised.setups import MARIADB, POSTGRES, SQLITE
from tests.hub.whole_databases.databases import ERRORS, MariaDB, Postgres, SQLite

MARIADB_DEADLOCK, MARIADB_CASCADED_DUPLICATE, MARIADB_TABLE_CHANGED, MARIADB_NO_VALUE = 1213, 1761, 1412, 1364


def is_refusal(error):
    """Whether a key, a unique rule, a foreign key or NOT NULL has refused a statement."""
    is_integrity = isinstance(error, sqlite3.IntegrityError | psycopg2.IntegrityError | pymysql.IntegrityError)
    return is_integrity or error.args[0] in (MARIADB_CASCADED_DUPLICATE, MARIADB_NO_VALUE)


def is_transient(error):
    """Whether an application would repeat its transaction."""
    is_deadlock = isinstance(error, psycopg2.errors.DeadlockDetected)
    return is_deadlock or error.args[0] in (MARIADB_DEADLOCK, MARIADB_TABLE_CHANGED)


class Site:
    def __init__(self, name, kind, database, server=None):
        self.name, self.kind, self.database, self.server = name, kind, database, server
        self.is_interleaved = False
        self._connection = None

    def run(self, statement):
        """Return the statement's rows, if it has any."""
        cursor = self._execute(statement)
        return cursor.fetchall() if cursor.description else None

    def changes_rows(self, statement):
        """Run the statement, and return whether it has changed any row."""
        return self._execute(statement).rowcount > 0

    def _execute(self, statement):
        self._connection = self._connection or self._connect()
        cursor = self._connection.cursor()
        cursor.execute(statement)
        return cursor

    def begin(self):
        # A transaction of SQLite that reads first fails at once if the hub writes meanwhile.
        self.run("BEGIN IMMEDIATE" if self.kind == SQLITE else "BEGIN")

    def read(self, table, columns, tags=None):
        """Return the rows as dictionaries.  The servers show values as their own text, and SQLite as it stores them."""
        cast = "::text" if self.kind == POSTGRES else ""
        # SQLite takes an unknown name for a text, unless it has its table's name in front.
        query = f"SELECT {', '.join(f't.{quoted(name)}{cast}' for name in columns)} FROM {quoted(table.name)} t"
        if tags is not None:
            query += f" WHERE tag IN ({', '.join(literal(tag, self.kind) for tag in tags)})"
        return [dict(zip(columns, row, strict=True)) for row in self.run(query)]

    def disconnect(self):
        if self._connection is not None:
            with suppress(*ERRORS):
                self._connection.close()
        self._connection = None

    def _connect(self):
        connection = self.database.connect()
        if self.kind == MARIADB:
            connection.decoders = {}
        elif self.kind == POSTGRES:
            connection.cursor().execute("SET TimeZone = 'UTC'")
        else:
            connection.execute("PRAGMA synchronous = OFF")
        return connection


@contextmanager
def empty_site(name, kind, folder, server_of):
    """`server_of(kind)` returns the shared server of that kind."""
    server = None if kind == SQLITE else server_of(kind)
    if server is None:
        site = Site(name, kind, SQLite(folder / f"{name}.db"))
    else:
        created = server.create_database()
        database = Postgres(server.dsn(created)) if kind == POSTGRES else MariaDB(server.url(created))
        site = Site(name, kind, database, server)
    try:
        yield site
    finally:
        site.disconnect()
        if server is not None:
            if server.process is None:
                server.start()
            server.drop_database(created)
