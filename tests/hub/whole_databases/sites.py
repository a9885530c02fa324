"""Two databases that a file of `hub init` connects, for the tests of migrations."""

import re

import pytest

from crdtsync.hub.operations.description import describe
from tests.hub.helpers import until
from tests.hub.whole_databases.databases import FOLLOW_DROPS, MariaDB, Postgres, SQLite, init, status_of

TWO_WAY = ["--two-way"]


def has(database, query, rows):
    """Several steps of the hub follow each other, each after a rest."""
    try:
        until(lambda: database.rows(query) == rows, 60)
    except AssertionError:
        found = database.run(query)
        assert found == rows, found


def numbered(database):
    kinds = {Postgres: "serial PRIMARY KEY", MariaDB: "int AUTO_INCREMENT PRIMARY KEY"}
    return f"id {kinds.get(type(database), 'INTEGER PRIMARY KEY AUTOINCREMENT')}"


class Site:
    """Two databases with customers, and the hub between them."""

    def __init__(self, database, hub, folder, request):
        self._request, self.follows_drops, self.follows_tables = request, True, True
        self._database, self._hub, self.file, self.running = database, hub, folder / "hub.toml", None

    def prepare(self, kinds=("sqlite", "sqlite"), options=TWO_WAY, *statements, both_migrate=False):
        self.source, self.target = map(self._make, kinds, ("main", "branch"))
        self._request.addfinalizer(self.stop)  # before the databases go
        for each in (self.source, self.target) if both_migrate else (self.source,):
            each.run(f"CREATE TABLE customer ({numbered(each)}, name varchar(20) UNIQUE)", *statements)
        self.source.run("INSERT INTO customer (name) VALUES ('ann')")
        assert init(self.file.parent, self.source, self.target, options=options).code == 0
        if not self.follows_drops:
            self.edit(FOLLOW_DROPS, "")
        if not self.follows_tables:
            self.file.write_text(
                re.sub(r"(?m)^(new_tables = true|known_tables = \[[^]]*\])", "", self.file.read_text())
            )
        return self.source, self.target

    def _make(self, kind, name):
        """A server's role is no superuser."""
        return SQLite(self.file.with_name(f"{name}.db")) if kind == "sqlite" else self._database(kind)

    def start(self, table="customer", customer="ann"):
        self.stop()
        self.running = self._hub(self.file.read_text())
        until(lambda: (customer,) in (self.target.rows(f"SELECT name FROM {table}") or ()))

    def stop(self):
        if self.running is not None:
            self.running.stop()

    def cross_ids(self):
        """Then id 2 is bob in the source, and eve in the target."""
        self.stop()
        self.source.run("INSERT INTO customer (name) VALUES ('bob')")
        self.target.run("INSERT INTO customer (name) VALUES ('eve')")
        self.start()
        for each in (self.source, self.target):
            has(each, "SELECT count(*) FROM customer", [(3,)])
        assert (
            len({each.run("SELECT id FROM customer WHERE name = 'eve'")[0] for each in (self.source, self.target)}) == 2
        )

    def edit(self, old, new):
        assert old in self.file.read_text()
        self.file.write_text(self.file.read_text().replace(old, new))

    @property
    def entities(self):
        return set(describe(self.running.pipeline.state).entities)

    def warns(self, words):
        until(lambda: words in " ".join(status_of(self.running)["warnings"]), 60)

    def becomes_healthy(self):
        try:
            until(lambda: status_of(self.running)["state"] == "healthy", 40)
        except AssertionError:
            found = status_of(self.running)
            assert found["problems"] + found["warnings"] == [], found["problems"] + found["warnings"]

    def follows_another_table(self, name="marker"):
        """Once it has, the hub has judged all tables from before."""
        self.source.run(f"CREATE TABLE {name} ({name}_key int PRIMARY KEY)", f"INSERT INTO {name} VALUES (1)")
        has(self.target, f"SELECT * FROM {name}", [(1,)])


@pytest.fixture
def site(database, hub, tmp_path, request):
    return Site(database, hub, tmp_path, request)


@pytest.fixture
def asking_site(database, hub, tmp_path, request):
    """Its file lacks `follow_drops`, as those of release 0.5 do."""
    made = Site(database, hub, tmp_path, request)
    made.follows_drops = False
    return made
