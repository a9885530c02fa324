"""Each connection to a SQLite file parses its whole schema, so the hub must not open many for each table."""

import pytest

from crdtsync.hub.connectors.sqlite.database import Database
from tests.hub.helpers import until
from tests.hub.whole_databases.databases import status_of

TABLES = 40


@pytest.mark.long
def test_a_first_copy_opens_few_connections_for_each_table(database, connect, monkeypatch):
    source, target = database("sqlite"), database("postgres")
    source.run("BEGIN", *(f"CREATE TABLE t{n} (id INTEGER PRIMARY KEY)" for n in range(TABLES)), "COMMIT")
    connections, admitted = set(), Database._admitted
    monkeypatch.setattr(Database, "_admitted", lambda self, db: connections.add(db.connection) or admitted(self, db))
    running = connect(source, target)
    until(lambda: status_of(running)["ready"], 120)
    assert TABLES < len(connections) < 6 * TABLES
