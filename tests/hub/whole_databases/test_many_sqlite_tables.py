"""Each connection to a SQLite file parses its whole schema, so the hub must not open one for each table."""

import shutil
from contextlib import closing

import pytest

from crdtsync.hub import parse
from crdtsync.hub.config.checks import new_connector
from crdtsync.hub.connectors.sqlite import spare_readers
from crdtsync.hub.connectors.sqlite.database import Database
from tests.hub.helpers import until
from tests.hub.whole_databases.databases import status_of

TABLES = 40
FLOW = '[entities.t{0}]\n[[flows]]\nsystem = "erp"\nentity = "t{0}"\ndirection = "out"\nresource = "t{0}"\nkey = "id"\n'


@pytest.fixture
def source(database):
    made = database("sqlite")
    tables = (f"CREATE TABLE t{n} (id INTEGER PRIMARY KEY)" for n in range(TABLES))
    made.run("PRAGMA journal_mode = WAL", "BEGIN", *tables, "COMMIT")
    return made


@pytest.fixture
def connections(monkeypatch):
    """The set of those on which the hub has begun a transaction."""
    found, admitted = set(), Database._admitted
    monkeypatch.setattr(Database, "_admitted", lambda self, db: found.add(db.connection) or admitted(self, db))
    return found


@pytest.fixture
def connector(source, monkeypatch):
    monkeypatch.setattr(spare_readers, "KEPT_SECONDS", 600)
    text = f'[systems.erp]\ntype = "sqlite"\npath = "{source.path}"\n' + "".join(map(FLOW.format, range(TABLES)))
    with closing(new_connector(parse(text), "erp")) as made:
        yield made


def scanned(connector, number=0):
    return [event.data for page in connector.scan(connector.flows[number], None) for event in page.events]


def is_open_elsewhere(database):
    """The last connection that closes removes the write-ahead log."""
    database.run("SELECT * FROM t0")
    return database.path.with_name(f"{database.path.name}-wal").exists()


def test_scans_share_a_connection_which_sees_every_change(source, connector, connections):
    assert [scanned(connector, number) for number in range(TABLES)] == [[]] * TABLES and len(connections) == 1
    source.run("ALTER TABLE t1 RENAME TO old", "DROP TABLE t0", "ALTER TABLE old RENAME TO t0")
    source.run("ALTER TABLE t0 ADD n int", "INSERT INTO t0 VALUES (1, 2)")
    assert scanned(connector) == [{"id": 1, "n": 2}]


def test_the_file_is_closed_soon_after_the_last_scan(source, connector, monkeypatch):
    scanned(connector)
    assert is_open_elsewhere(source)
    connector.close()
    assert not is_open_elsewhere(source)
    monkeypatch.setattr(spare_readers, "KEPT_SECONDS", 0.01)
    scanned(connector)
    until(lambda: not is_open_elsewhere(source))


@pytest.mark.parametrize("restore", [shutil.move, shutil.copyfile])
def test_a_kept_connection_is_not_used_for_a_restored_file(source, database, connector, restore):
    backup = database("sqlite", "backup")
    backup.run("CREATE TABLE t0 (id INTEGER PRIMARY KEY)", "INSERT INTO t0 VALUES (7)")
    assert scanned(connector) == []
    restore(backup.path, source.path)
    assert scanned(connector) == [{"id": 7}]


@pytest.mark.long
def test_a_first_copy_opens_few_connections_for_each_table(source, database, connect, connections):
    running = connect(source, database("postgres"))
    until(lambda: status_of(running)["ready"], 120)
    assert 0 < len(connections) < 5 * TABLES
