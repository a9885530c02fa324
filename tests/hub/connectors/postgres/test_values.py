"""Values that PostgreSQL's stream leaves out, or cannot send as they are."""

import sqlite3
import threading
from contextlib import closing

import pytest

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.kit.json_null import JSON_NULL
from tests.hub.connectors.test_postgres import LONG_TEXT, PRODUCTS, Database, hub_file, put
from tests.hub.contract import SECONDS
from tests.hub.servers.postgres import execute
from tests.system.integration.waiting import until

pytest.importorskip("psycopg2")

from crdtsync.hub.connectors.postgres import paging, snapshot

GROSS = "ALTER TABLE products ADD gross numeric GENERATED ALWAYS AS (price * 2) STORED"


@pytest.mark.parametrize("flow", ["where = 'price > `0`'", "backfill = false", 'transform = "builtins:max"'])
def test_an_update_that_may_bring_a_record_has_its_large_values(db, flow):
    db.run(f"INSERT INTO products VALUES ('A', 'Hat', 0, {LONG_TEXT})")
    stream = db.stream(flow=flow)
    db.run("UPDATE products SET price = 1; UPDATE products SET price = 2")
    assert [(event.data["price"], len(event.data["notes"])) for event in stream.take(2)] == [(1, 16_000), (2, 16_000)]


def test_added_values_split_a_page_and_only_its_last_part_has_the_position(db, monkeypatch):
    monkeypatch.setattr(paging, "PAGE_BYTES", 20_000)
    db.run(f"INSERT INTO products SELECT n, '', 0, {LONG_TEXT} FROM generate_series(1, 5) n")
    stream, pages = db.stream(flow="backfill = false"), []
    db.run("UPDATE products SET price = 1")
    stream.until(lambda page: pages.extend([page] if page.events else []) or len(pages) == 3)
    assert [[len(event.data["notes"]) for event in page.events] for page in pages] == [[16_000] * n for n in (2, 2, 1)]
    assert [page.position is None for page in pages] == [True, True, False]


@pytest.mark.parametrize("identity", ["DEFAULT", "FULL"])
def test_generated_columns_come_with_each_change(db, identity):
    db.run(f"{GROSS}, REPLICA IDENTITY {identity}")
    stream = db.stream()
    db.run("INSERT INTO products (sku, price) VALUES ('A', 1), ('B', 5); DELETE FROM products WHERE sku = 'B'")
    assert stream.take(3)[0].data["gross"] == 2
    db.run("UPDATE products SET price = 30")
    assert stream.take(1)[0].data["gross"] == 60


def test_publishing_a_generated_column_of_the_identity_never_breaks_the_application(db):
    """Version 18 refuses to update such a table unless the column is published."""
    db.run(f"{GROSS}, REPLICA IDENTITY FULL; CREATE PUBLICATION crdtsync_erp; INSERT INTO products VALUES ('A')")
    fixes = [problem.message.rpartition("Run: ")[2] for problem in db.connector().check() if not problem.warning]
    for fix in fixes:
        with pytest.raises(Unavailable, match="generated column 'gross'"):
            db.stream()
        db.run("UPDATE products SET price = 1")
        db.run(fix)
    stream = db.stream()
    db.run("UPDATE products SET price = 2")
    assert stream.take(1)[0].data["gross"] == 4


@pytest.mark.long
def test_a_generated_column_is_not_read_before_its_commit_is_visible(db):
    """Waiting for a standby that does not exist holds a commit that has been streamed."""
    db.run(f"{GROSS}; INSERT INTO products (sku, price) VALUES ('A', 1); CREATE PUBLICATION crdtsync_erp")
    stream = db.stream(system="timeout = 2")
    committing = threading.Thread(target=db.begin("UPDATE products SET price = 30").commit)
    try:
        db.run("ALTER SYSTEM SET synchronous_standby_names = 'absent'")
        db.run("SELECT pg_reload_conf()")
        db.wait("SELECT WHERE current_setting('synchronous_standby_names') = 'absent'")
        db.run("CHECKPOINT")
        committing.start()
        with pytest.raises(Unavailable, match="is not visible"):
            stream.take(1)
    finally:
        db.run("ALTER SYSTEM RESET synchronous_standby_names")
        db.run("SELECT pg_reload_conf()")
        committing.join()
    db.stop(stream)
    assert db.stream(stream.position).take(1)[0].data["gross"] == 60


@pytest.fixture(params=["SQL_ASCII", "WIN1252"])
def legacy(request, postgres_server):
    """A database in which the byte 0x81 is no character."""
    name = f"legacy_{request.param.lower()}"
    execute(postgres_server.dsn(), f"CREATE DATABASE {name} ENCODING '{request.param}' TEMPLATE template0")
    database = Database(postgres_server.dsn(name) + "?client_encoding=UTF8")
    database.slot = f"crdtsync_{name}_erp"
    database.run(f'{PRODUCTS}; ALTER TABLE products ADD "größe" int')
    yield database
    for opened in database.opened:
        opened.close()
    database.wait(f"SELECT WHERE NOT EXISTS (SELECT FROM pg_replication_slots WHERE active AND database = '{name}')")
    postgres_server.drop_database(name)


def test_a_byte_that_is_no_character_stops_neither_stream_nor_scan(legacy, monkeypatch):
    monkeypatch.setattr(snapshot, "PAGE_ROWS", 1)
    stream, rows = legacy.stream(), {}
    legacy.run(r"INSERT INTO products (sku, name) VALUES ('A', 'Café'), (E'B\201', E'x\201'), ('C', 'Thé')")
    stream.until(lambda page: rows.update({e.data["sku"]: e.data for e in page.events}) or "C" in rows)
    assert {sku: row["name"] for sku, row in rows.items()} == {"A": "Café", "B\udc81": "x\udc81", "C": "Thé"}
    assert [event.data for event in legacy.scanned()] == list(rows.values()) and "größe" in rows["C"]
    legacy.write(put("É", name="Hat"))
    assert stream.take(1)[0].own


@pytest.mark.long
@pytest.mark.parametrize("legacy", ["SQL_ASCII"], indirect=True)
def test_a_row_with_such_a_byte_is_set_aside(legacy, hub):
    legacy.run(r"INSERT INTO products (sku, name) VALUES ('A', E'\351'), (E'\351', ''), ('B', '')")
    running = hub(hub_file(legacy.dsn, direction="in"))
    until(lambda: "product:B" in running.node, SECONDS)
    legacy.run(r"INSERT INTO products (sku, name) VALUES ('C', E'\351'), ('D', '')")
    until(lambda: "product:D" in running.node, SECONDS)
    assert "product:A" not in running.node and "product:C" not in running.node
    legacy.run("UPDATE products SET name = 'Café' WHERE sku = 'C'")
    until(lambda: running.node.get("product:C")["name"] == "Café" if "product:C" in running.node else False, SECONDS)
    running.stop()


@pytest.mark.parametrize("kind", ["json", "jsonb"])
def test_the_writer_tells_json_null_from_null(db, kind):
    db.run(f"CREATE TABLE docs (sku text PRIMARY KEY, optional {kind}, required {kind} NOT NULL, name text)")
    nulls, texts = {"optional": JSON_NULL, "required": None}, {"optional": None, "required": "null"}
    db.write(put("A", **nulls, name=JSON_NULL), put("B", **texts, name="Hat"), resource="docs")
    assert db.run("SELECT optional::text, required::text, name FROM docs ORDER BY sku") == [
        ("null", "null", None),
        (None, '"null"', "Hat"),
    ]


@pytest.mark.long
@pytest.mark.parametrize("direction", ["out", "both"])
def test_json_null_reaches_postgres_as_such_and_others_as_null(db, hub, tmp_path, direction):
    db.run("""CREATE TABLE docs (sku text PRIMARY KEY, body jsonb, n int); CREATE TABLE copy (LIKE docs INCLUDING ALL);
              INSERT INTO docs VALUES ('A', 'null'), ('B', NULL)""")
    with closing(sqlite3.connect(tmp_path / "till.db", timeout=30, isolation_level=None)) as till:
        till.execute("CREATE TABLE docs (sku text PRIMARY KEY, body, n)")
        targets = f"""
            [[flows]]
            system = "erp"
            resource = "copy"
            entity = "product"
            direction = "{direction}"
            key = "sku"
            [[flows]]
            system = "till"
            resource = "docs"
            entity = "product"
            direction = "{direction}"
            key = "sku"
            [systems.till]
            type = "sqlite"
            path = "{tmp_path / "till.db"}"
        """
        node = hub(hub_file(db.dsn, targets, resource="docs")).node

        def assert_arrives(bodies, n):
            expected = [(body, n) for body in bodies]
            query = "SELECT body::text, n FROM {} ORDER BY sku"
            until(lambda: db.run(query.format("copy")) == expected, SECONDS)
            until(lambda: till.execute("SELECT body, n FROM docs").fetchall() == [(None, n)] * 2, SECONDS)
            until(lambda: db.run(query.format("docs")) == expected, SECONDS)
            assert node.get("product:A") == node.get("product:B") == {"body": None, "n": n}

        assert_arrives(["null", None], None)
        db.run("UPDATE docs SET n = 1, body = CASE sku WHEN 'B' THEN jsonb 'null' END")
        assert_arrives([None, "null"], 1)
        for key in ("product:A", "product:B"):
            node.map(key)["n"] = 2
        assert_arrives([None, "null"], 2)
