"""A source's key has no unique index, so several rows could be one record."""

import pytest

from crdtsync.hub.operations.check import check
from crdtsync.hub.operations.status import status
from tests.hub.helpers import flow, until
from tests.hub.whole_databases.databases import SQLite

pytestmark = pytest.mark.parametrize(
    "kind",
    ["sqlite", *(pytest.param(kind, marks=pytest.mark.long) for kind in ("postgres", "mariadb"))],
)

SOURCE = "CREATE TABLE items (number integer PRIMARY KEY, sku varchar(9), name varchar(9))"
INSERT = "INSERT INTO items VALUES (1, 'A', 'Lamp'), (2, 'A', 'Desk')"
COPY = "CREATE TABLE items (sku varchar(9) PRIMARY KEY, name varchar(9), remark varchar(20))"
KEYS = 'resource = "items"\nkey = "sku"\nmap = { name = "name" }\n'
ROWS = "SELECT sku, name, remark FROM items ORDER BY sku"


def settings(kind, database):
    if kind == "sqlite":
        return f'type = "sqlite"\npath = "{database.path}"'
    return (
        f'type = "postgres"\ndsn = "{database.url}"'
        if "postgres" in kind
        else f'type = "mysql"\nurl = "{database.url}"'
    )


def prepare(database, tmp_path, kind, entity="", reader=""):
    """Returns the source, the copy and the hub file."""
    erp, copy = database(kind), SQLite(tmp_path / "copy.db")
    erp.run(SOURCE, INSERT)
    copy.run(COPY)
    systems = f"[systems.erp]\n{settings(kind, erp)}\n[systems.copy]\n{settings('sqlite', copy)}\n"
    text = f"[entities.item]\n{entity}\n{systems}" + flow("erp", "in", KEYS + reader) + flow("copy", "out", KEYS)
    return erp, copy, text


def level_of_key(tmp_path, text):
    (file := tmp_path / "checked.toml").write_text(text)
    (level,) = [each["level"] for each in check(file) if "is not unique" in each["message"]] or [None]
    return level


@pytest.mark.parametrize("reader", ["", "where = \"name != 'Bed'\""], ids=["all rows", "filtered"])
def test_the_table_waits_until_its_key_is_unique(database, hub, tmp_path, kind, reader):
    erp, copy, text = prepare(database, tmp_path, kind, reader=reader)
    assert level_of_key(tmp_path, text) == "error"
    running = hub(text)
    until(lambda: "Make sku unique" in " ".join(status(running.pipeline.state)["problems"]))
    assert copy.run(ROWS) == []
    erp.run("UPDATE items SET sku = 'B' WHERE name = 'Lamp'", "CREATE UNIQUE INDEX skus ON items (sku)")
    until(lambda: copy.run(ROWS) == [("A", "Desk", None), ("B", "Lamp", None)], 60)
    until(lambda: not status(running.pipeline.state)["problems"])


def test_a_filter_chooses_among_the_rows_that_a_wider_index_tells_apart(database, hub, tmp_path, kind):
    erp, copy, text = prepare(database, tmp_path, kind, reader="where = \"name == 'Lamp'\"")
    erp.run("CREATE UNIQUE INDEX skus ON items (sku, name)")
    assert level_of_key(tmp_path, text) == "warning"
    hub(text)
    until(lambda: copy.run(ROWS) == [("A", "Lamp", None)])


def test_an_index_of_another_form_makes_the_key_unique_too(database, hub, tmp_path, kind):
    erp, copy, text = prepare(database, tmp_path, kind)
    erp.run("UPDATE items SET sku = 'B' WHERE name = 'Desk'")
    forms = {"(lower(sku))": "warning", "(sku) WHERE name <> 'Bed'": "error", "(sku) WHERE sku IS NOT NULL": "warning"}
    for form, level in ({"(sku(4))": None} if kind == "mariadb" else forms).items():
        erp.run("DROP INDEX IF EXISTS skus" + " ON items" * (kind == "mariadb"))
        erp.run(f"CREATE UNIQUE INDEX skus ON items {form}")
        assert level_of_key(tmp_path, text) == level, form
    hub(text)
    until(lambda: copy.run(ROWS) == [("A", "Lamp", None), ("B", "Desk", None)])


def test_the_file_can_accept_that_such_rows_are_one_record(database, hub, tmp_path, kind):
    erp, copy, text = prepare(database, tmp_path, kind, entity='key_clash = "merge"')
    assert level_of_key(tmp_path, text) == "warning"
    hub(text)
    until(lambda: len(copy.run(ROWS)) == 1)
    erp.run("UPDATE items SET name = 'Bed' WHERE number = 1")
    until(lambda: copy.run(ROWS) == [("A", "Bed", None)])
