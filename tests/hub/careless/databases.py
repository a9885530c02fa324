"""PostgreSQL and SQLite as the application and the administrator use them.  Triggers log every deleted row."""

import sqlite3
import subprocess
import tempfile
from contextlib import closing, contextmanager
from pathlib import Path

from tests.hub.careless.model import Row
from tests.hub.careless.schedule import tables_of
from tests.hub.servers.postgres import PostgresServer, drop_slots, execute, psycopg2
from tests.system.integration.waiting import until

COLUMNS = "id text PRIMARY KEY, serial integer, name text, price integer"
PATIENCE = 60  # s


class Database:
    """Hold the model's lock for everything but the work on servers and backups."""

    def __init__(self, name):
        self.name, self.entities = name, [table.entity for table in tables_of(name)]
        self.is_open = True  # for the application
        self._seen = set()  # entries of the log of deletions, which a restore can bring back

    def create_tables(self):
        with self.transaction() as run:
            run(self.DELETIONS)
            for entity in self.entities:
                run(f"CREATE TABLE {entity} ({COLUMNS})")
                self.watch(run, entity)

    def rows(self, entity):
        with self.transaction(writes=False) as run:
            return read_rows(run, entity)

    def everything(self):
        """The rows, and the names of all tables and of whatever else a hub creates."""
        with self.transaction(writes=False) as run:
            return {entity: read_rows(run, entity) for entity in self.entities}, sorted(run(self.OBJECTS))

    def deletions(self):
        """(entity, key, serial) of the rows that were deleted since the last call."""
        with self.transaction(writes=False) as run:
            new = set(run("SELECT mark, entity, id, serial FROM deletions")) - self._seen
        self._seen |= new
        return [entry[1:] for entry in new]

    @contextmanager
    def unwatched(self, entity):
        """A transaction of the administrator's, whose deletions do not count against the hub."""
        with self.transaction(entity) as run:
            before = set(run("SELECT mark FROM deletions WHERE entity = ?", entity))
            yield run
            for (mark,) in set(run("SELECT mark FROM deletions WHERE entity = ?", entity)) - before:
                run("DELETE FROM deletions WHERE mark = ?", mark)

    def edit_by_hand(self, entity, changed, deleted):
        with self.unwatched(entity) as run:
            for key in (*changed, *deleted):
                run(f"DELETE FROM {entity} WHERE id = ?", key)
            insert_rows(run, entity, changed)

    def swap_table(self, run, entity, rows):
        run(f"CREATE TABLE replacement ({COLUMNS})")
        insert_rows(run, "replacement", rows)
        run(f"ALTER TABLE {entity} RENAME TO replaced")
        run(f"ALTER TABLE replacement RENAME TO {entity}")
        run("DROP TABLE replaced")
        self.watch(run, entity)


def read_rows(run, entity):
    return {key: Row(*values) for key, *values in run(f"SELECT id, serial, name, price FROM {entity}")}


def insert_rows(run, table, rows):
    for key, row in rows.items():
        run(f"INSERT INTO {table} (id, serial, name, price) VALUES (?, ?, ?, ?) ON CONFLICT DO NOTHING", key, *row)


class Sqlite(Database):
    DELETIONS = "CREATE TABLE deletions (mark text DEFAULT (hex(randomblob(8))), entity text, id text, serial integer)"
    OBJECTS = "SELECT name FROM sqlite_master"

    def __init__(self, name, folder):
        super().__init__(name)
        self._path, self._backup = folder / f"{name}.db", folder / f"{name}.backup"
        self.settings = {"type": "sqlite", "path": str(self._path)}
        with closing(_connect(self._path)) as connection:
            connection.execute("PRAGMA journal_mode = WAL")
        self.create_tables()

    def close(self):
        pass

    def another(self):
        """An empty database with the same tables."""
        return Sqlite(self.name, Path(tempfile.mkdtemp(dir=self._path.parent)))

    @contextmanager
    def transaction(self, locked="", *, writes=True):
        with closing(_connect(self._path)) as connection:
            connection.execute("BEGIN IMMEDIATE" if writes else "BEGIN")
            yield lambda statement, *values: connection.execute(statement, values).fetchall()
            connection.execute("COMMIT")

    def watch(self, run, entity):
        logged = f"INSERT INTO deletions (entity, id, serial) VALUES ('{entity}', old.id, old.serial)"
        run(f"CREATE TRIGGER watch_{entity} AFTER DELETE ON {entity} BEGIN {logged}; END")

    def truncate(self, run, entity, *, is_read):
        """SQLite has no TRUNCATE.  In a source, DELETE would be an order to delete each row everywhere."""
        if is_read:
            run(f"DROP TABLE {entity}")
            run(f"CREATE TABLE {entity} ({COLUMNS})")
            self.watch(run, entity)
        else:
            run(f"DELETE FROM {entity}")

    def rewrite_prices(self, run, entity, expression):
        """A column gets another type only by a copy of the table."""
        prices = dict(run(f"SELECT id, {expression} FROM {entity}"))
        rows = {key: row._replace(price=prices[key]) for key, row in read_rows(run, entity).items()}
        self.swap_table(run, entity, rows)

    def drop_triggers(self):
        with self.transaction() as run:
            for (name,) in run("SELECT name FROM sqlite_master WHERE type = 'trigger' AND name NOT LIKE 'watch%'"):
                run(f'DROP TRIGGER "{name}"')

    def back_up(self, how):
        """Returns the backup's rows by entity."""
        with closing(_connect(self._path)) as live, closing(_connect(self._backup)) as backup:
            live.backup(backup)
            return {entity: read_rows(backup.execute, entity) for entity in self.entities}

    def restore(self, how):
        if how == "new file":
            for suffix in ("-wal", "-shm"):
                self._path.with_name(self._path.name + suffix).unlink(missing_ok=True)
            self._backup.replace(self._path)
            return
        with closing(_connect(self._path)) as live, closing(_connect(self._backup)) as backup:
            backup.backup(live, sleep=0.01)


def _connect(path):
    connection = sqlite3.connect(path, timeout=PATIENCE, isolation_level=None)
    connection.execute("PRAGMA synchronous = OFF")
    return connection


class Host:
    """A PostgreSQL address that all seeds share.  A restore or a promotion puts another server behind it."""

    def __init__(self):
        self.server = PostgresServer(max_wal_size="32MB", min_wal_size="32MB", autovacuum="off")
        self.server.start()

    def close(self):
        self.server.__exit__()

    def replace(self, other):
        self.server.__exit__()
        other.port, other.numbers = self.server.port, self.server.numbers
        self.server = other
        other.start()


class Postgres(Database):
    DELETIONS = """
        CREATE TABLE deletions (mark text DEFAULT gen_random_uuid(), entity text, id text, serial integer);
        CREATE FUNCTION log_deletion() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            INSERT INTO public.deletions (entity, id, serial) VALUES (TG_ARGV[0], old.id, old.serial);
            RETURN NULL;
        END $$
    """
    OBJECTS = """
        SELECT tablename FROM pg_tables UNION ALL SELECT pubname FROM pg_publication
        UNION ALL SELECT slot_name FROM pg_replication_slots WHERE database = current_database()
    """

    def __init__(self, name, host):
        super().__init__(name)
        self._host, self._connection, self._spare = host, None, None
        if host.server.process is None:  # an earlier seed has failed
            host.server.start()
        self._database = host.server.create_database()
        self._dsn = host.server.dsn(self._database)
        self.settings = {"type": "postgres", "dsn": self._dsn}
        self.create_tables()

    def close(self):
        self._disconnect()
        if self._spare is not None:
            self._spare.__exit__()
        if self._host.server.process is not None:
            self._host.server.drop_database(self._database)
            self._host.server.drop_database("restored")

    def another(self):
        """An empty database with the same tables, in the same server."""
        return Postgres(self.name, self._host)

    def _disconnect(self):
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    @contextmanager
    def transaction(self, locked="", *, writes=True):
        """One that changes several rows locks their table, or it could deadlock with a batch of the hub's."""
        self._connection = self._connection or psycopg2.connect(self._dsn, options=f"-c lock_timeout={PATIENCE}s")
        with self._connection, self._connection.cursor() as cursor:

            def run(statement, *values):
                cursor.execute(statement.replace("?", "%s"), values or None)
                return cursor.fetchall() if cursor.description else []

            if locked:
                run(f"LOCK TABLE {locked}")
            yield run

    def watch(self, run, entity):
        run(f"CREATE TRIGGER watch AFTER DELETE ON {entity} FOR EACH ROW EXECUTE FUNCTION log_deletion('{entity}')")

    def truncate(self, run, entity, *, is_read):
        run(f"TRUNCATE {entity}")

    def rewrite_prices(self, run, entity, expression):
        run(f"ALTER TABLE {entity} ALTER price TYPE bigint USING {expression}")

    def drop_slot(self):
        drop_slots(self._dsn)

    # -- backups and standbys.  Close the database to the application for a snapshot, a restore and a promotion.

    def back_up(self, how):
        """Returns the backup's rows by entity, which it reads from the backup itself."""
        server = self._host.server
        if how == "dump":
            execute(server.dsn(), "CREATE DATABASE restored")
            dump = subprocess.run([server.bin / "pg_dump", self._dsn], check=True, capture_output=True).stdout
            load = [server.bin / "psql", "-qX", "-v", "ON_ERROR_STOP=1", server.dsn("restored")]
            subprocess.run(load, input=dump, check=True, capture_output=True)
            return self._rows_at(server.dsn("restored"))
        if how == "snapshot":
            self._disconnect()
            server.stop()
            self._spare = PostgresServer(**server.settings)
            subprocess.run(["cp", "-a", server.folder / "data", self._spare.folder], check=True)
            server.start()
        else:
            self._spare = server.backup(standby=how == "lagging standby")
        self._spare.start()
        rows = self._rows_at(self._spare.dsn(self._database)) if how != "lagging standby" else self._cut_off_standby()
        self._spare.stop()
        return rows

    def _cut_off_standby(self):
        self._spare.stop()
        (self._spare.folder / "data/postgresql.auto.conf").write_text("")
        self._spare.start()
        waits = "SELECT 1 FROM pg_stat_activity WHERE backend_type = 'startup' AND wait_event LIKE 'Recovery%Interval'"
        until(lambda: execute(self._spare.dsn(), waits), PATIENCE)  # it has replayed all that it has
        return self._rows_at(self._spare.dsn(self._database))

    def _rows_at(self, dsn):
        return {entity: read_rows(lambda statement: execute(dsn, statement), entity) for entity in self.entities}

    def restore(self, how):
        self._disconnect()
        if how == "dump":
            self._host.server.drop_database(self._database)
            execute(self._host.server.dsn(), f"ALTER DATABASE restored RENAME TO {self._database}")
        else:
            self._take_over(promotes=how == "lagging standby")

    def add_standby(self):
        self._spare = self._host.server.backup(standby=True)
        self._spare.start()
        streaming = "SELECT 1 FROM pg_stat_wal_receiver WHERE status = 'streaming'"
        until(lambda: execute(self._spare.dsn(), streaming), PATIENCE)

    def promote_standby(self):
        """A primary that shuts down cleanly sends all of its log first."""
        self._disconnect()
        self._host.server.stop()
        self._spare.stop()
        (self._spare.folder / "data/postgresql.auto.conf").write_text("")
        self._take_over(promotes=True)

    def _take_over(self, *, promotes):
        spare, self._spare = self._spare, None
        self._host.replace(spare)
        if promotes:
            execute(spare.dsn(), "SELECT pg_promote()")
