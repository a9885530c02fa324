"""An erased record's key may be personal data.  The hub keeps it only until the erasure has reached every system."""

import pytest
from msgspec.structs import replace

from crdtsync.hub.operations import actions, views
from crdtsync.hub.store.logs import purges
from crdtsync.hub.store.logs.change_log import ChangeLog
from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.whole_databases.databases import SQLite, has

KEY, FORMER_KEY, OTHER = "ann@example.com", "a.smith@example.com", "bob@example.com"
KEYS = "SELECT email FROM person ORDER BY email"
FILE = """
hub.retention = {{ changes = 20, events = 20 }}
systems.a = {{ type = "sqlite", path = "{a}" }}
systems.b = {{ type = "sqlite", path = "{b}" }}
entities.person = {{ resource = "person", key = "email" }}
flows = [
  {{ system = "a", entity = "person", direction = "{reading}" }},
  {{ system = "b", entity = "person", direction = "{writing}" }},
]
"""


def everything(store):
    """Return the names and values in all buckets, with the change log unpacked."""
    items = [item for name in store.node.buckets() for item in store.node.bucket(name).items()]
    return repr([items, list(ChangeLog(store).changes("person"))])


@pytest.fixture
def start(hub, tmp_path):
    """Returns both databases and the hub's state.  Ann has changed her key."""

    def run(reading="in", writing="out"):
        a, b = SQLite(tmp_path / "a.db"), SQLite(tmp_path / "b.db")
        for each in a, b:
            each.run("CREATE TABLE person (email text PRIMARY KEY, name text)")
        a.run(f"INSERT INTO person VALUES ('{FORMER_KEY}', 'Ann'), ('{OTHER}', 'Bob')")
        store = hub(FILE.format(a=a.path, b=b.path, reading=reading, writing=writing)).pipeline.state
        has(b, KEYS, [(FORMER_KEY,), (OTHER,)])
        a.run(f"UPDATE person SET email = '{KEY}' WHERE name = 'Ann'")
        has(b, KEYS, [(KEY,), (OTHER,)])
        return a, b, store

    return run


@pytest.mark.parametrize("directions", [("in", "out"), ("both", "both")], ids=["one-way", "two-way"])
def test_the_key_goes_and_the_record_stays_away(start, directions):
    a, b, store = start(*directions)
    actions.forget(store, "person", KEY)
    clock.sleep(60)
    assert [key for key in (KEY, FORMER_KEY, OTHER) if key in everything(store)] == [OTHER]

    a.run(f"REPLACE INTO person VALUES ('{KEY}', 'Ann')", "INSERT INTO person VALUES ('eve@example.com', 'Eve')")
    actions.backfill(store, "a")
    clock.sleep(60)
    has(b, KEYS, [(OTHER,), ("eve@example.com",)])
    assert f"person:{KEY}" not in store.bucket


def test_the_key_stays_while_a_target_refuses_the_deletion(start):
    _, b, store = start()
    b.run("CREATE TABLE invoice (email text REFERENCES person)", f"INSERT INTO invoice VALUES ('{KEY}')")
    actions.forget(store, "person", KEY)
    clock.sleep(60)
    assert [letter["key"] for letter in views.dead_letters(store)] == [KEY]
    b.run("DROP TABLE invoice")
    actions.forget(store, "person", KEY)
    has(b, KEYS, [(OTHER,)])
    until(lambda: KEY not in everything(store), 90, every=5)


def test_the_nodes_rewrite_their_files_once_the_feed_has_let_go_of_the_key(start, monkeypatch):
    _, _, store = start()
    monkeypatch.setattr(store.node, "config", replace(store.node.config, feed_retention=30))
    actions.forget(store, "person", KEY)
    first = store.rows.get(purges.REQUEST)
    until(lambda: KEY not in everything(store), 60, every=5)
    assert store.rows.get(purges.REQUEST) == first
    until(lambda: store.rows.get(purges.REQUEST) != first and purges.outcome(store)[0] == "erased", 90, every=5)
