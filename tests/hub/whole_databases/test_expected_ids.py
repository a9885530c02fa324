"""An update names the reference that it replaces by the id that the parent has in that database."""

import pytest

from crdtsync.hub.connectors.sqlite import SQLite
from tests.hub.whole_databases.databases import has

pytestmark = pytest.mark.long

OWNERS = "SELECT name FROM pets JOIN owners o ON o.id = owner_id"


def test_a_changed_reference_expects_the_local_id(database, connect, monkeypatch):
    source, target = database("sqlite"), database("sqlite", "copy")
    source.run(
        "CREATE TABLE owners (id integer PRIMARY KEY, name text)",
        "CREATE TABLE pets (id integer PRIMARY KEY, owner_id integer REFERENCES owners)",
        "INSERT INTO owners VALUES (1, 'Ida')",
    )
    connect(source, target, options=["--two-way"])
    has(target, "SELECT name FROM owners", [("Ida",)])
    target.run("INSERT INTO owners VALUES (2, 'Tom')")
    source.run("INSERT INTO owners VALUES (2, 'Eve')", "INSERT INTO pets VALUES (1, 2)")
    has(target, OWNERS, [("Eve",)])
    ((local_id,),) = target.rows("SELECT owner_id FROM pets")
    sent, write = [], SQLite.write
    monkeypatch.setattr(SQLite, "write", lambda *args: (sent.extend(args[-1]), write(*args))[1])
    source.run("UPDATE pets SET owner_id = 1")
    has(target, OWNERS, [("Ida",)])
    assert local_id != 2
    assert [each.expected for each in sent if "owner_id" in each.changed] == [{"owner_id": local_id}]
