import sqlite3
from contextlib import closing

import pytest

from crdtsync.devtools.hub_sim.systems import Network
from crdtsync.devtools.hub_sim.virtual import VirtualTime
from tests.hub.ordering.pair import Pair
from tests.hub.servers import mysql
from tests.hub.servers.postgres import execute


class Postgres:
    kind = "postgres"

    def __init__(self, server):
        self.server, self.name = server, server.create_database()
        self.dsn = server.dsn(self.name)
        self.settings = f'{{ type = "postgres", dsn = "{self.dsn}", slot = "{self.name}" }}'

    def run(self, script):
        """In one transaction."""
        execute(self.dsn, script)

    def rows(self, query):
        return execute(self.dsn, query)


class MariaDB:
    kind = "mariadb"

    def __init__(self, server):
        self.server, self.name = server, server.create_database()
        self.url = server.url(self.name)
        self.settings = f'{{ type = "mariadb", url = "{self.url}" }}'

    def run(self, script):
        self.rows(f"BEGIN; {script}; COMMIT")

    def rows(self, query):
        return mysql.execute(self.url, query.replace(" lines ", " `lines` "))  # a reserved word


class SQLite:
    kind = "sqlite"

    def __init__(self, path):
        self.path, self.settings = path, f'{{ type = "sqlite", path = "{path}" }}'
        self.rows("PRAGMA journal_mode = WAL")

    def run(self, script):
        """In one transaction."""
        with closing(sqlite3.connect(self.path, timeout=20)) as db:
            db.executescript(f"PRAGMA foreign_keys = ON; BEGIN IMMEDIATE; {script}; COMMIT")

    def rows(self, query):
        with closing(sqlite3.connect(self.path, timeout=20)) as db:
            return db.execute(query).fetchall()


@pytest.fixture
def database(request, tmp_path):
    """`database(kind)` makes an empty one.  Ask for it before `hub`, so that the hub stops first."""
    made = []

    def make(kind):
        if kind == "postgres":
            made.append(Postgres(request.getfixturevalue("postgres_server")))
        elif kind in ("mariadb", "mysql"):
            made.append(MariaDB(request.getfixturevalue(f"{kind}_server")))
        else:
            made.append(SQLite(tmp_path / f"{len(made)}.db"))
        return made[-1]

    yield make
    for each in made:
        if each.kind != "sqlite":
            each.server.drop_database(each.name)


@pytest.fixture(params=[pytest.param("postgres", marks=pytest.mark.long), "sqlite"])
def target(request, database):
    return database(request.param)


@pytest.fixture
def pair(tmp_path):
    time = VirtualTime()
    with Network(tmp_path, time.clock()) as network, closing(Pair(time, network)) as made:
        yield made
