"""Databases with a table of stock, and the hub between them."""

import subprocess
import tomllib
from contextlib import contextmanager
from urllib.parse import urlsplit

from crdtsync.hub.operations import actions
from crdtsync.hub.store import state
from tests.hub.clock import clock
from tests.hub.helpers import ready, rows, until
from tests.hub.servers.mysql import fresh_database
from tests.hub.whole_databases.databases import MariaDB, Postgres, SQLite, has, init

LEVELS = "SELECT quantity FROM stock ORDER BY id"


def sell(database, id, amount):
    database.run(f"UPDATE stock SET quantity = quantity - {amount} WHERE id = {id}")


def all_have(databases, levels):
    for each in databases:
        has(each, LEVELS, [(level,) for level in levels])


def all_keep(databases, levels):
    all_have(databases, levels)
    clock.sleep(1.5)
    assert [[level for (level,) in each.run(LEVELS)] for each in databases] == [levels] * len(databases)


def run(*command, input=None):
    return subprocess.run(command, input=input, check=True, capture_output=True).stdout


class Sites:
    def __init__(self, hub, folder, request):
        self._hub, self.folder, self._request, self.running = hub, folder, request, None

    def empty(self, kind, name):
        if kind == "sqlite":
            return SQLite(self.folder / f"{name}.db")
        server = self._request.getfixturevalue(f"{kind}_server")
        if kind == "postgres":
            created = server.create_database()
            self._request.addfinalizer(lambda: server.drop_database(created))
            database = Postgres(server.dsn(created))
        else:
            fresh = contextmanager(fresh_database)(server)
            database = MariaDB(fresh.__enter__())
            self._request.addfinalizer(lambda: fresh.__exit__(None, None, None))
        self._request.addfinalizer(self.stop)  # before the database goes
        return database

    def stocked(self, kind="sqlite", name="east", rows=3, type="integer", key="integer"):
        database = self.empty(kind, name)
        values = ", ".join(f"({id}, 'item {id}', 100)" for id in range(1, rows + 1))
        database.run(f"CREATE TABLE stock (id {key} PRIMARY KEY, name varchar(20), quantity {type})")
        database.run(f"INSERT INTO stock VALUES {values}")
        return database

    def from_dump(self, original, name="west"):
        """Return a new database, which is loaded from a dump by the server's own programs."""
        copy = self.empty(type(original).__name__.lower(), name)
        if isinstance(original, SQLite):
            original.run(f"VACUUM INTO '{copy.path}'")
        elif isinstance(original, Postgres):
            programs = self._request.getfixturevalue("postgres_server").bin
            run(programs / "psql", copy.url, input=run(programs / "pg_dump", original.url))
        else:
            run("mariadb", *_address(copy), input=run("mariadb-dump", *_address(original)))
        return copy

    def init(self, source, *targets, direction="--two-way"):
        done = init(self.folder, source, *targets, options=[direction, "--counters", "stock.quantity"])
        assert done.code == 0 and ": error: " not in done.err, done.err
        return done

    @property
    def text(self):
        return (self.folder / "hub.toml").read_text()

    @property
    def names(self):
        return list(tomllib.loads(self.text)["systems"])

    @property
    def store(self):
        return self.running.pipeline.state

    def start(self):
        """Return once each database's log has begun."""
        self.stop()
        self.running = self._hub(self.text)
        read = {flow.system for flow in self.running.config.flows if flow.inbound}
        until(lambda: all(self.store.rows.get(f"{state.POSITIONS}{name}/stream") for name in read))

    def after_sales(self, east, *, edit=lambda text: text):
        """Sync a database with its dump, and return both once they have sold 3 of the first item."""
        west = self.from_dump(east)
        self.init(east, west)
        (self.folder / "hub.toml").write_text(edit(self.text))
        self.start()
        ready(self.running)
        sell(east, 1, 1)
        sell(west, 1, 2)
        all_have([east, west], [97, 100, 100])
        return east, west

    def stop(self):
        if self.running is not None:
            self.running.stop()

    def questions(self):
        """Return the open conflicts once all backfills have ended."""
        return sorted(rows(ready(self.running), state.OPEN_CONFLICTS), key=lambda row: (row["key"], row["kind"]))

    def answer(self, question, **choice):
        actions.resolve(self.store, question["id"], by="ann", reason="Counted", **choice)


def _address(database):
    url = urlsplit(database.url)
    login = [f"--user={url.username}", f"--password={url.password or ''}"]
    return ["--no-defaults", "--protocol=tcp", f"--host={url.hostname}", f"--port={url.port}", *login, url.path[1:]]
