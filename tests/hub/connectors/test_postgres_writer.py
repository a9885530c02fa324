"""The short cuts of the PostgreSQL writer give the results of its general way, against a real server."""

import re
import threading
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from uuid import UUID

import pytest

from tests.hub.connectors.test_postgres import db, delete, put  # noqa: F401
from tests.hub.connectors.test_similar_keys import assert_the_first_key_keeps_its_row

pytest.importorskip("psycopg2")

from crdtsync.hub.connector import Write
from crdtsync.hub.connectors.postgres import rowsets

# ruff: noqa: F811

TYPES = ["text", "varchar(3)", "int", "numeric(4, 1)", "float8", "bool", "timestamptz(0)", "bytea", "jsonb", "mood"]
VALUES = [
    *(None, True, 7, 2**70, 2.0, 2.55, float("nan"), Decimal("3.0"), Decimal("1E+1"), Decimal("-Infinity")),
    *("", "NULL", "calm", "abc  ", " 1 ", "é'\"\\{,}%s", "a\n\t\x01\\n\\u0041", "\0", b"\0\\", [1, "a"], {"a": None}),
    *(datetime(2024, 2, 29, 1, 2, 3, 600_000, UTC), date(2024, 2, 29), time(1, 2), timedelta(1), UUID(int=7)),
]


def statements(connector):
    """A list that collects what a connector sends from now on."""
    sent, query = [], connector.db.query

    def recording(statement, *parameters, **options):
        sent.append(statement)
        return query(statement, *parameters, **options)

    connector.db.query = recording
    return sent


@pytest.mark.long
def test_arrays_and_json_store_and_refuse_the_same_values(db, monkeypatch):
    columns = ", ".join(f"c{number} {kind}" for number, kind in enumerate(TYPES))
    db.run(f"CREATE TYPE mood AS ENUM ('calm'); CREATE TABLE typed (sku text PRIMARY KEY, {columns})")
    connector = db.connector(resource="typed")
    sent = statements(connector)

    def outcomes():
        found = {}
        for number, kind in enumerate(TYPES):
            for value in VALUES:
                (result,) = connector.write(connector.flows[0], [put("A", **{f"c{number}": value})])
                found[kind, repr(value)] = result.reason or repr(result.event.data[f"c{number}"])
        return found

    as_arrays = outcomes()
    assert sum("json_to_recordset" in statement for statement in sent) < len(as_arrays) / 4
    assert "too long" in as_arrays["varchar(3)", "'calm'"] and as_arrays["text", "'NULL'"] == "'NULL'"
    monkeypatch.setattr(rowsets, "_compiled_arrays", lambda *_: None)
    monkeypatch.setattr(rowsets, "_array", lambda *_: "")
    assert outcomes() == as_arrays


@pytest.mark.parametrize("direction", ["out", "both"])
@pytest.mark.parametrize("key", ["PRIMARY KEY (sku)", "UNIQUE (sku) DEFERRABLE INITIALLY DEFERRED", "CHECK (true)"])
def test_a_mixed_batch_is_applied_and_repeated(db, direction, key):
    db.run(f"""CREATE TABLE items (sku text, a int, b int DEFAULT 9, {key});
               INSERT INTO items SELECT sku, 0, 0 FROM unnest('{{whole,part,same,gone}}'::text[]) sku""")
    writes = [
        put("new", a=1), put("whole", a=2, b=2), put("part", {"a": 3}, a=3, b=3), put("same", {}, a=4, b=4),
        put("lost", {"b": 5}, a=5, b=5), put("swapped", b=6, a=7), put("bare"), delete("gone"),
    ]  # fmt: skip
    rows = [("new", 1, 9), ("whole", 2, 2), ("part", 3, 0), ("same", 0, 0), ("lost", 5, 5), ("swapped", 7, 6)]
    rows.append(("bare", None, 9))
    for _ in range(2):
        results = db.write(*writes, resource="items", direction=direction)
        assert sorted(db.run("SELECT * FROM items")) == sorted(rows) and {r.status for r in results} == {"ok"}
        read_back = [result.event and tuple(result.event.data.values()) for result in results]
        assert read_back == ([*rows, None] if direction == "both" else [None] * len(writes))


def test_a_composite_key_is_inserted_updated_and_deleted(db):
    db.run("CREATE TABLE pairs (a int, b date, c int, PRIMARY KEY (b, a))")
    flow = {"resource": "pairs", "key": '["a", "b"]'}

    def pair(a, day, c):
        data = {} if c is None else {"c": c}
        return Write(f"{a}/{day}", {"a": str(a), "b": f"2024-01-0{day}"}, data, data, deleted=c is None)

    db.write(pair(1, 1, 0), pair(1, 2, 0), pair(2, 1, 0), **flow)
    results = db.write(pair(2, 2, 5), pair(1, 1, None), pair(1, 2, 6), **flow)
    assert [result.event and result.event.data["c"] for result in results] == [5, None, 6]
    assert db.run("SELECT a, c FROM pairs ORDER BY a, b") == [(1, 6), (2, 0), (2, 5)]


def test_new_rows_are_not_updated_and_old_ones_not_inserted(db):
    connector = db.connector()
    sent = statements(connector)
    for writes, verb in (([put("A", name="Hat")], "INSERT"), ([put("A", {"price": 1}, name="Hat", price=1)], "UPDATE")):
        sent.clear()
        connector.write(connector.flows[0], writes)
        assert re.findall("INSERT|UPDATE|FOR SHARE", " ".join(sent)) == [verb]


@pytest.mark.long
def test_the_result_shows_what_a_new_trigger_did_after_the_write(db):
    connector = db.connector()
    connector.write(connector.flows[0], [put("A", name="Hat")])
    db.run("""CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql
              AS $$ BEGIN UPDATE products SET notes = NEW.name WHERE sku = NEW.sku; RETURN NULL; END $$;
              CREATE TRIGGER note AFTER INSERT OR UPDATE OF name ON products FOR EACH ROW EXECUTE FUNCTION note()""")
    results = connector.write(connector.flows[0], [put("A", name="Cap"), put("B", name="Fez")])
    assert [result.event.data["notes"] for result in results] == ["Cap", "Fez"]


def test_the_result_shows_what_a_cascade_did(db):
    db.run("""ALTER TABLE products ADD UNIQUE (name);
              ALTER TABLE products ADD FOREIGN KEY (notes) REFERENCES products (name) ON UPDATE CASCADE;
              INSERT INTO products VALUES ('A', 'Hat', 1, 'Hat')""")
    (result,) = db.write(put("A", name="Cap"))
    assert result.event.data["notes"] == "Cap"


def test_a_key_that_somebody_inserts_meanwhile_is_updated(db):
    other, results = db.begin("INSERT INTO products (sku, name, notes) VALUES ('A', 'Theirs', 'kept')"), []
    writing = threading.Thread(target=lambda: results.extend(db.write(put("A", name="Hat"), put("B", name="Cap"))))
    writing.start()
    db.wait("SELECT FROM pg_locks WHERE NOT granted")
    other.commit()
    writing.join()
    assert [result.status for result in results] == ["ok", "ok"]
    assert db.run("SELECT name, notes FROM products ORDER BY sku") == [("Hat", "kept"), ("Cap", None)]


@pytest.mark.parametrize("emptied", ["TRUNCATE", "DELETE FROM"])
def test_a_table_that_was_empty_when_analysed_is_read_by_its_index(db, emptied):
    fill = "INSERT INTO products (sku) SELECT generate_series(1, 3000)"
    db.run(f"ALTER TABLE products SET (autovacuum_enabled = off); {fill}; {emptied} products")
    db.run("ANALYZE products")
    db.run(fill)
    connector = db.connector(direction="out")
    sent = statements(connector)
    connector.write(connector.flows[0], [put(str(n), {"name": "Hat"}, name="Hat", price=1) for n in range(1, 501)])
    (update,) = (statement for statement in sent if "UPDATE" in statement)
    plan = " ".join(line for (line,) in db.run(update.replace("UPDATE", "EXPLAIN UPDATE")))
    assert re.search(r"Index Cond: \(sku = ANY", plan) and "Nested Loop" not in plan


def test_a_session_that_lost_its_prepared_statement_goes_on(db):
    connector = db.connector()
    for name in ("Hat", "Cap", "Fez"):
        assert connector.write(connector.flows[0], [put("A", name=name)])[0].event.data["name"] == name
        connector.db.query("DEALLOCATE ALL")


@pytest.mark.parametrize("direction", ["out", "both"])
@pytest.mark.parametrize(
    ("column", "held", "other"),
    [
        ("citext", "K-1A", "K-1a"),
        ("text COLLATE any_case", "K-1a", "K-1A"),
        ("char(4)", "A", "A "),
        ("char(2)", "A ", "A"),
        ("int", "007", "7"),
    ],
)
def test_a_write_leaves_the_row_of_a_similar_key_alone(db, column, held, other, direction):
    db.run(f"""CREATE EXTENSION citext;
               CREATE COLLATION any_case (provider = icu, locale = 'und-u-ks-level2', deterministic = false);
               CREATE TABLE t (sku {column} PRIMARY KEY, name text)""")
    connector = db.connector(resource="t", direction=direction)
    assert_the_first_key_keeps_its_row(connector, lambda: [name for _, name in db.run("SELECT * FROM t")], held, other)
