"""The three kinds of database behind one small interface.  Statements quote names with double quotes."""

import sqlite3
from contextlib import closing, contextmanager

import psycopg2
import pymysql

from crdtsync.hub.connectors.mysql.database import Ignoring
from crdtsync.hub.operations.status import status
from tests.cli.running import call
from tests.hub.helpers import until
from tests.hub.servers import mysql

ERRORS = (sqlite3.Error, psycopg2.Error, pymysql.MySQLError)
FOLLOW_DROPS = "follow_drops = true\n"  # without this line of `hub init`, the hub asks about drops
DEADLOCK = 1213  # an error number of MySQL


class Database:
    def __init__(self, url):
        self.url = url

    @contextmanager
    def cursor(self):
        with closing(self.connect()) as connection:
            yield connection.cursor()

    def run(self, *statements):
        """Returns the rows of the last."""
        with self.cursor() as cursor:
            for statement in statements:
                cursor.execute(statement)
            return [tuple(row) for row in cursor.fetchall()] if cursor.description else None

    def rows(self, query):
        """None while the table or a column does not exist."""
        try:
            return self.run(query)
        except ERRORS:
            return None


def run_despite_deadlocks(database, statement):
    """Without an index, InnoDB locks every row that it passes.  That can deadlock with any other transaction."""
    for _ in range(5):
        with Ignoring(DEADLOCK):
            return database.run(statement)
    return database.run(statement)


class Postgres(Database):
    def connect(self):
        connection = psycopg2.connect(self.url)
        connection.autocommit = True
        return connection


class MariaDB(Database):
    def connect(self):
        return mysql.connect(
            self.url, init_command="SET sql_mode = 'ANSI_QUOTES,STRICT_ALL_TABLES', time_zone = '+00:00'"
        )


class SQLite(Database):
    def __init__(self, path):
        super().__init__(f"sqlite:///{path}")
        self.path = path

    def connect(self):
        connection = sqlite3.connect(self.path, isolation_level=None, timeout=60)
        connection.execute("PRAGMA foreign_keys = ON")
        return connection

    def rows(self, query):
        return super().rows(query) if self.path.exists() else None


def init(folder, source, *targets, options=()):
    to = [part for target in targets for part in ("--to", target.url)]
    return call("hub", "init", str(folder / "hub.toml"), "--from", source.url, *to, *options)


def has(database, query, rows):
    """Wait for it."""
    try:
        until(lambda: database.rows(query) == rows)
    except AssertionError:
        found = database.run(query)
        assert found == rows, found


def status_of(running):
    return status(running.pipeline.state)
