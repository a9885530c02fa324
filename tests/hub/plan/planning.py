"""Plans a hub file, proves that this has changed nothing, and compares the plan with a real start."""

import json
from collections import Counter
from contextlib import contextmanager, suppress

import crdtsync
import crdtsync.hub
from crdtsync.hub.operations import actions, views
from crdtsync.hub.runtime.plan import plan
from tests.cli.running import call
from tests.hub.whole_databases.databases import MariaDB, Postgres, init
from tests.system.integration.waiting import until

PATIENCE = 60


def tables_of(database):
    if isinstance(database, Postgres):
        query = "SELECT tablename FROM pg_tables WHERE schemaname = 'public'"
    elif isinstance(database, MariaDB):
        query = "SHOW TABLES"
    else:
        query = "SELECT name FROM sqlite_master WHERE type = 'table'"
    return sorted(name for (name,) in database.rows(query) or ())


def rows_of(database):
    """Of the application's tables, by table and first column; by all columns in a table that only joins others."""
    found = {}
    for table in (name for name in tables_of(database) if not name.startswith(("crdtsync_", "_crdtsync", "sqlite_"))):
        rows = database.rows(f'SELECT * FROM "{table}"') or []
        is_join = table == "playlist_track"
        found |= {(table, row if is_join else row[0]): row for row in rows}
    return found


def everything_in(database):
    """It changes with any write."""
    if isinstance(database, Postgres):
        queries = [
            "SELECT slot_name FROM pg_replication_slots WHERE database = current_database()",
            "SELECT pubname, tablename FROM pg_publication LEFT JOIN pg_publication_tables USING (pubname) ORDER BY 2",
            "SELECT relname, relreplident, obj_description(oid) FROM pg_class ORDER BY 1",
            "SELECT nspname FROM pg_namespace ORDER BY 1",
            "SELECT sequencename, last_value FROM pg_sequences ORDER BY 1",
            "SELECT roname FROM pg_replication_origin ORDER BY 1",
        ]
        queries += [f'SELECT xmin::text, t::text FROM "{name}" t ORDER BY 2' for name in tables_of(database)]
        return [database.run(query) for query in queries]
    if isinstance(database, MariaDB):
        return database.run("SHOW BINARY LOGS")
    return database.path.read_bytes() if database.path.exists() else None


def counted(found, *, waiting=None):
    """By system, table and action.  `waiting` selects the effects that wait, or the others."""
    counts = Counter()
    for effect in found["effects"]:
        if waiting in (None, bool(effect["question"])):
            action = "cascade" if effect["is_cascade"] else effect["action"]
            counts[effect["system"], effect["table"], action] += effect["rows"]
    return dict(counts)


def kinds(found):
    return [question["kind"] for question in found["questions"]]


class Site:
    """A hub file, a data directory, and the databases by their names in the file."""

    def __init__(self, folder):
        self.folder, self.file, self.data, self.databases = folder, folder / "hub.toml", folder / "data", {}

    def init(self, *databases, options=()):
        done = init(self.folder, *databases, options=options)
        assert done.code == 0 and ": error: " not in done.err, done.err
        self.databases = dict(zip(crdtsync.hub.load(self.file).systems, databases, strict=True))
        return done

    def edit(self, old, new):
        text = self.file.read_text()
        assert old in text
        self.file.write_text(text.replace(old, new))

    def call(self, *options):
        node = ("--node", str(self.data)) if self.data.exists() else ("--first-start",)
        return call("hub", "plan", str(self.file), *node, *options)

    def plan(self):
        """While no hub runs."""
        before = self._everything()
        done = self.call("-o", "json")
        assert self._everything() == before
        found = json.loads(done.out or done.err)
        assert done.code == (1 if not found["complete"] else 3 if found["questions"] else 0)
        return found

    def _everything(self):
        files = {path: path.read_bytes() for path in self.data.rglob("*") if path.is_file() and path.name != "lock"}
        return files, [everything_in(each) for each in self.databases.values()]

    @contextmanager
    def started(self, found, *, answer=None):
        """Run the hub, and see that it does what a plan says.  `answer` is the side for the questions, if any."""
        assert found["complete"], found["systems"]
        before = {name: rows_of(each) for name, each in self.databases.items()}
        with crdtsync.open(self.data) as node, crdtsync.hub.run(node, self.file) as running:
            store = running.pipeline.state
            self._await(before, counted(found, waiting=False))
            until(lambda: sorted(row["kind"] for row in questions(store)) == sorted(kinds(found)), PATIENCE)
            self._await(before, counted(found, waiting=False))
            self.asked = questions(store)
            if answer:
                for row in self.asked:
                    actions.resolve(store, row["id"], side=answer, by="test", reason="As planned.")
                self._await(before, counted(found))
            if answer or not self.asked:
                until(lambda: not plan(running.config, node)["effects"], PATIENCE)
            yield running

    def start(self, *, answer=None):
        """Plan, start and stop.  Returns the plan."""
        with self.started(found := self.plan(), answer=answer):
            return found

    def _await(self, before, planned):
        expected = Counter()
        for (system, table, action), rows in planned.items():
            expected[system, table, "delete" if action == "cascade" else action] += rows
        with suppress(AssertionError):
            until(lambda: self._done(before) == expected, PATIENCE)
        assert self._done(before) == expected

    def _done(self, before):
        done = Counter()
        for name, database in self.databases.items():
            old, new = before[name], rows_of(database)
            for key in old.keys() | new.keys():
                if old.get(key) != new.get(key):
                    done[name, key[0], "create" if key not in old else "change" if key in new else "delete"] += 1
        return done


def questions(store):
    return [row for row in views.conflicts_of_hub(store, status="open") if row["flow"]]
