"""A small application in several databases, and a hub whose file `hub init` writes again for each change."""

import time
from collections import Counter
from contextlib import contextmanager, suppress
from typing import Any
from unittest import mock

import crdtsync.hub
from crdtsync.hub.runtime.plan import plan
from crdtsync.hub.stages.kept import pages
from crdtsync.hub.store import state
from tests.hub.clock import clock
from tests.hub.helpers import rows, until
from tests.hub.idleness import settle
from tests.hub.whole_databases.databases import init, status_of

REAL_SLEEP = time.sleep
IDS = {"postgres": "serial", "mariadb": "integer AUTO_INCREMENT", "sqlite": "INTEGER"}
CUSTOMER = "customer_id integer NOT NULL, FOREIGN KEY (customer_id) REFERENCES customer (id)"
TABLES = {
    "customer": "id {id} PRIMARY KEY, name varchar(40), city varchar(40)",
    "invoice": f"id {{id}} PRIMARY KEY, name varchar(40), total integer, {CUSTOMER}",
    "visit": f"name varchar(40), {CUSTOMER}",
    "colour": "name varchar(40) PRIMARY KEY, shade integer",
}
CONTENTS = {
    "customer": "SELECT name, city FROM customer",
    "invoice": "SELECT i.name, total, c.name FROM invoice i LEFT JOIN customer c ON c.id = customer_id",
    "visit": "SELECT v.name, c.name FROM visit v LEFT JOIN customer c ON c.id = customer_id",
    "colour": "SELECT name, shade FROM colour",
}


def customer(name, city="Oslo"):
    return f"INSERT INTO customer (name, city) VALUES ('{name}', '{city}')"


def invoice(name, buyer, total=0):
    values = f"SELECT '{name}', {total}, id FROM customer WHERE name = '{buyer}'"
    return f"INSERT INTO invoice (name, total, customer_id) {values}"


def visit(name, visitor):
    return f"INSERT INTO visit (name, customer_id) SELECT '{name}', id FROM customer WHERE name = '{visitor}'"


def update(table, name, /, **values):
    changes = ", ".join(f"{column} = {value!r}" for column, value in values.items())
    return f"UPDATE {table} SET {changes} WHERE name = '{name}'"


def delete(table, name):
    return f"DELETE FROM {table} WHERE name = '{name}'"


def contents(database, table):
    found = database.rows(CONTENTS[table])
    return found and sorted(found)


def ids(database, table="customer"):
    return dict(database.rows(f"SELECT name, id FROM {table}") or ())


def wait_for(condition, what=""):
    """Each look costs some connections, so there are few."""
    until(condition, 20 if clock.virtual else 100, every=0.5, what=what)


class Sites:
    def __init__(self, hub, folder, kind, databases):
        self._hub, self.folder, self.all, self.running = hub, folder, databases, None
        self.source, self._is_running = databases[0], False
        self.source.run(
            *(["PRAGMA journal_mode = WAL"] if kind == "sqlite" else []),
            *(f"CREATE TABLE {name} ({columns.format(id=IDS[kind])})" for name, columns in TABLES.items()),
            *(customer(name) for name in ("Ada", "Bo", "Cy")),
            *(invoice(name, "Ada") for name in ("first", "second")),
            *(visit(name, "Bo") for name in ("twice", "twice", "once")),
            "INSERT INTO colour VALUES ('red', 1), ('blue', 1)",
        )

    def __iter__(self):
        return iter(self.all)

    def text(self, *targets, two_way=True, tables=()):
        """The file that `hub init` writes in place of the last one."""
        options = ["--force", *(["--two-way"] if two_way else []), *(["--tables", ",".join(tables)] if tables else [])]
        done = init(self.folder, self.source, *targets, options=options)
        assert done.code == 0, done.err
        return (self.folder / "hub.toml").read_text()

    def start(self, *targets, **options):
        self.stop()
        return self.run(self.text(*targets, **options))

    def run(self, text):
        self.stop()
        self.running, self._is_running = self._hub(text), True
        return self.running

    def reload_or_run(self, text):
        if self._is_running:
            self.running.reload(crdtsync.hub.parse(text, self.folder / "hub.toml"))
        else:
            self.run(text)

    def plan(self, text):
        with mock.patch("time.sleep", REAL_SLEEP):  # its copy of the state is on the machine's clock
            return plan(crdtsync.hub.parse(text, self.folder / "hub.toml"), self.running.node)

    def stop(self):
        if self._is_running:
            self.running.stop()
        self._is_running = False

    @contextmanager
    def undelivered(self):
        """The hub reads the source's changes in the block, and stops before it has written them."""
        store, flows = self.running.pipeline.state, self.running.config.flows
        source = next(iter(self.running.config.systems))
        paused = [state.PAUSED + flow.name for flow in flows if flow.system != source]
        for key in paused:
            store.rows.put(key, {"by": "a test", "time": clock.time()})
        settle(self.running)
        yield
        settle(self.running)
        self.stop()
        store.rows.delete_all(paused)

    def have(self, databases, **expected):
        """Wait until they all have these rows, by table."""
        wanted = [{table: sorted(found) for table, found in expected.items()}] * len(databases)

        def found():
            return [{table: contents(database, table) for table in expected} for database in databases]

        def differences():
            return {
                (self.all.index(database), table): (
                    Counter(has[table]) - Counter(rows),
                    Counter(rows) - Counter(has[table]),
                )
                for database, has in zip(databases, found(), strict=True)
                for table, rows in wanted[0].items()
                if has[table] != rows
            }

        settle(self.running)
        wait_for(lambda: not differences(), lambda: (differences(), self.trouble()))

    def settle(self, *databases, tables=TABLES):
        """Wait until they have the source's rows, and the hub has noted that."""
        with suppress(AssertionError):  # `have` says what differs
            wait_for(
                lambda: all(
                    contents(each, name) == contents(self.source, name) for each in databases for name in tables
                )
            )
        self.have([self.source, *databases], **{table: contents(self.source, table) for table in tables})
        self.rest()

    def rest(self):
        def is_at_rest():
            found = status_of(self.running)
            return all(flow["phase"] == "following" for flow in found["flows"]) and not self.trouble()

        def phases():
            return [(flow["name"], flow["phase"]) for flow in status_of(self.running)["flows"]]

        settle(self.running)
        wait_for(is_at_rest, lambda: (self.trouble(), phases()))

    def trouble(self):
        found = [*rows(self.running, state.DEAD_LETTERS), *rows(self.running, state.OPEN_CONFLICTS)]
        return found + [each["error"] for each in self.running.workers().values() if each["error"]]

    def saved_rows(self):
        """The texts of the rows that the gate has saved before it replaced or deleted them."""
        store = self.running.pipeline.state
        found = (page for _, page in pages.load_all(store, pages.names(store)))
        return str([list(pages.items_of(store, None, page.rows, Any)) for page in found])
