"""An office and a branch with a table `item`, joined by the file that `hub init` writes, and the jobs that load it."""

import re
import subprocess
from contextlib import suppress
from urllib.parse import urlsplit

from crdtsync.hub.operations import actions, views
from crdtsync.hub.operations.status import status
from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.whole_databases.databases import MariaDB, Postgres, SQLite, has, init

ITEMS = "SELECT id, name, price FROM item ORDER BY id"
SERIALS = {SQLite: "integer PRIMARY KEY", Postgres: "serial PRIMARY KEY", MariaDB: "int AUTO_INCREMENT PRIMARY KEY"}


def run(*command, given=None):
    done = subprocess.run(list(map(str, command)), input=given, capture_output=True)
    assert done.returncode == 0, done.stderr
    return done.stdout


def rows(ids, price=10):
    return [(id, f"Lamp {id}", price) for id in ids]


class Shop:
    def __init__(self, hub, folder, office, branch):
        self._hub, self._folder, self.office, self.branch = hub, folder, office, branch
        self.running = None

    def begin(self, count, *, two_way=False, serial=False):
        self.columns = f"(id {SERIALS[type(self.office)] if serial else 'int PRIMARY KEY'}, name text, price int)"
        self.office.run(f"CREATE TABLE item {self.columns}", "CREATE TABLE note (id int PRIMARY KEY, body text)")
        self.insert(rows(range(1, count + 1)))
        if serial and isinstance(self.office, Postgres):
            self.office.run(f"SELECT setval('item_id_seq', {count})")
        done = init(self._folder, self.office, self.branch, options=["--two-way"] * two_way)
        assert done.code == 0, done.err
        self.start()
        self.await_equal()
        return self

    def start(self):
        self.stop()
        self.running = self._hub((self._folder / "hub.toml").read_text())
        self.store = self.running.pipeline.state

    def stop(self):
        if self.running is not None:
            self.running.stop()

    # -- jobs

    def insert(self, rows, table="item"):
        if rows:
            self.office.run(f"INSERT INTO {table} VALUES {', '.join(map(repr, rows))}")

    def empty(self, table="item"):
        """SQLite has no TRUNCATE.  Its DELETE stands for one once the hub has seen the empty table."""
        if isinstance(self.office, SQLite):
            self.office.run(f"DELETE FROM {table}")
            clock.sleep(0.5)
        else:
            self.office.run(f"TRUNCATE {table}")

    def reload(self, rows):
        self.empty()
        self.insert(rows)

    def swap(self, rows):
        self.office.run(f"CREATE TABLE _item_new {self.columns}")
        self.insert(rows, "_item_new")
        if isinstance(self.office, MariaDB):
            self.office.run("RENAME TABLE item TO _item_old, _item_new TO item", "DROP TABLE _item_old")
        else:
            self.office.run("BEGIN", "DROP TABLE item", "ALTER TABLE _item_new RENAME TO item", "COMMIT")

    def dump(self, how, programs=None):
        """Returns a function that loads the dump.  `how` is `table`, `database`, or another way that the kind has."""
        table = ["item"] * (how == "table")
        if isinstance(self.office, MariaDB):
            url = urlsplit(self.office.url)
            address = ("--no-defaults", f"--host={url.hostname}", f"--port={url.port}", "--user=root", url.path[1:])
            dump = run("mariadb-dump", *address, "--skip-extended-insert", *table)
            if how == "slow":
                dump = re.sub(rb"(?=INSERT INTO `item` VALUES\s*\((1|9),)", b"DO SLEEP(3);", dump)
            return lambda: run("mariadb", *address, given=dump)
        if isinstance(self.office, Postgres):
            url, only = self.office.url, [f"--table={name}" for name in table]
            if how == "data":
                dump = b"TRUNCATE item;\n" + run(programs / "pg_dump", "--data-only", "--table=item", url)
                return lambda: run(programs / "psql", "-qX1", url, given=dump)
            if how == "slow":
                dump = run(programs / "pg_dump", "--clean", "--if-exists", url)
                dump = re.sub(rb"(?=COPY public.(item|note))", b"SELECT pg_catalog.pg_sleep(3);", dump)
                return lambda: run(programs / "psql", "-qX", url, given=dump)
            dump = run(programs / "pg_dump", "--format=custom", *only, url)
            restore = [programs / "pg_restore", "--clean", "--if-exists", "--dbname", url]
            return lambda: subprocess.run(restore, input=dump, capture_output=True)  # it goes on after errors
        path, shell = self.office.path, ("sqlite3", "-cmd", ".timeout 20000")
        if how == "file":
            run(*shell, path, f".backup '{path}.bak'")
            return lambda: run(*shell, path, f".restore '{path}.bak'")
        dump = run(*shell, path, " ".join([".dump", *table]))
        if how == "over":  # only the rows that have been deleted since fit in
            return lambda: subprocess.run([*shell, path], input=dump, capture_output=True)
        names = "SELECT type, name FROM sqlite_master WHERE type IN ('table', 'view') AND name NOT LIKE 'sqlite%'"
        objects = [("table", "item")] if table else self.office.run(names)
        drops = "".join(f'DROP {kind} "{name}";' for kind, name in objects)
        return lambda: run(*shell, path, given=dump.replace(b"TRANSACTION;", f"IMMEDIATE;{drops}".encode(), 1))

    # -- the hub

    def questions(self, state=""):
        return [row for row in views.conflict_log(self.store, status=state) if row["flow"]]

    def question(self, entity="item"):
        until(lambda: [row for row in self.questions("open") if row["entity"] == entity], 90)
        return next(row for row in self.questions("open") if row["entity"] == entity)

    def answer(self, side="", **more):
        question = self.question()
        side = side or question["sides"][0]["system"]
        actions.resolve(self.store, question["id"], side=side, by="dana", reason="The nightly job", **more)

    def await_equal(self, seconds=60):
        def is_calm():
            is_equal = self.branch.rows(ITEMS) == self.office.run(ITEMS)
            return is_equal and status(self.store)["state"] == "healthy" and not self.questions("open")

        with suppress(AssertionError):
            until(lambda: clock.sleep(0.3) or is_calm(), seconds)
            return
        has(self.branch, ITEMS, self.office.run(ITEMS))
        raise AssertionError(status(self.store)["problems"] + status(self.store)["warnings"] + self.questions("open"))

    def night(self, job):
        """Run a job, and wait until the hub has read its end."""
        job()
        last = self.office.run("SELECT count(*) FROM note")[0][0] + 1
        self.office.run(f"INSERT INTO note VALUES ({last}, 'Done')")
        has(self.branch, f"SELECT id FROM note WHERE id = {last}", [(last,)])
