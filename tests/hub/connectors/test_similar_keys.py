"""A table that takes two keys for the same gives its row to one record, and rejects the other."""

import pytest

from crdtsync.hub.connector import Write
from crdtsync.hub.operations import views
from tests.hub.connectors.sqlite_support import put, sqlite_file  # noqa: F401
from tests.hub.contract import SECONDS
from tests.hub.helpers import until


def delete(key):
    return Write(key, {"sku": key}, {}, {}, deleted=True)


def assert_the_first_key_keeps_its_row(connector, names, held, other):
    """`names` returns that column of all rows."""
    records = {held}
    connector.has_record = lambda flow, key: key in records

    def write(*writes):
        return [result.status for result in connector.write(connector.flows[0], writes)]

    assert write(put(held, name="held")) == ["ok"]
    records.add(other)
    assert write(put(other, name="other"), put(held, name="edited")) == ["rejected", "ok"]
    records.remove(other)
    assert write(delete(other)) == ["ok"] and names() == ["edited"]
    records.clear()
    records.add(other)
    assert write(delete(held), put(other, name="heir")) == ["ok", "ok"] and names() == ["heir"]


@pytest.mark.parametrize(
    ("column", "held", "other"),
    [
        ("TEXT COLLATE NOCASE", "K-1A", "K-1a"),
        ("TEXT COLLATE RTRIM", "A", "A "),
        ("INTEGER", "7", "007"),
        ("INTEGER", "007", "7"),
        ("INTEGER", "007", "07"),
        ("REAL", "1.5", "1.50"),
    ],
)
def test_in_sqlite(db, column, held, other):
    db.run(f"CREATE TABLE t (sku {column} PRIMARY KEY, name)")
    connector = db.connector(resource="t")
    assert_the_first_key_keeps_its_row(connector, lambda: [name for _, name in db.rows("SELECT * FROM t")], held, other)


def test_a_hub_writes_a_converted_key_until_it_has_a_record_with_the_stored_one(db, hub):
    db.run("CREATE TABLE t (id INTEGER PRIMARY KEY, name); INSERT INTO t VALUES (7, 'from an earlier release')")
    running = hub(f"""
        entities.item = {{}}
        systems.till = {{ type = "sqlite", path = "{db.path}" }}
        flows = [{{ system = "till", entity = "item", direction = "out", resource = "t", existing = "overwrite" }}]
    """)
    running.node.update_many({"item:007": {"name": "a"}, "item:08": {"name": "b"}, "item:8": {"name": "c"}})
    until(lambda: db.rows("SELECT * FROM t") == [(7, "a"), (8, "c")], SECONDS)
    until(lambda: [letter["key"] for letter in views.dead_letters(running.pipeline.state)] == ["08"], SECONDS)
