"""The SQLite connector, against database files."""

import shutil
import sqlite3
from contextlib import closing, contextmanager
from datetime import date
from decimal import Decimal

import pytest

from crdtsync.errors import ConfigError
from crdtsync.hub import config
from crdtsync.hub.config import checks as config_checks
from crdtsync.hub.connector import Unavailable, Write
from crdtsync.hub.connectors import sqlite
from tests.hub.connectors.sql_contract import Items, SqlContract

PRODUCTS = "CREATE TABLE products (sku TEXT PRIMARY KEY, name TEXT, price REAL CHECK (price >= 0), extra)"


class Database:
    def __init__(self, folder):
        self.path, self.connectors = folder / "erp.db", []

    def run(self, script):
        with closing(sqlite3.connect(self.path)) as db:
            db.executescript(script)

    def rows(self, query, *parameters):
        with closing(sqlite3.connect(self.path)) as db, db:
            return db.execute(query, parameters).fetchall()

    def connector(self, flow="", resource="products", key='"sku"'):
        text = f"""
            [entities.product]
            [systems.erp]
            type = "sqlite"
            path = "erp.db"
            [[flows]]
            system = "erp"
            entity = "product"
            direction = "both"
            resource = '{resource}'
            key = {key}
            {flow}
        """
        self.connectors.append(config_checks.new_connector(config.parse(text, self.path.with_name("hub.toml")), "erp"))
        return self.connectors[-1]

    def stream(self, position=None, **flow):
        stream = self.connector(**flow).stream(position)
        assert next(stream).position is not None
        return stream

    def write(self, *writes, **flow):
        connector = self.connector(**flow)
        return connector.write(connector.flows[0], writes)

    def scan(self, position=None, **flow):
        connector = self.connector(**flow)
        return connector.scan(connector.flows[0], position)


@pytest.fixture
def db(tmp_path):
    database = Database(tmp_path)
    database.run(f"PRAGMA journal_mode = WAL; {PRODUCTS}")
    yield database
    for connector in database.connectors:
        connector.close()


def put(sku, changed=None, **data):
    return Write(sku, {"sku": sku}, data, data if changed is None else changed)


def test_changes_arrive_in_order_with_their_old_key(db):
    stream = db.stream()
    db.run("""INSERT INTO products (sku, name) VALUES ('A', 'Hat'); UPDATE products SET price = 2;
              UPDATE products SET sku = 'B'; DELETE FROM products""")
    page = next(stream)
    assert [(e.data["sku"], e.deleted, e.previous, e.version) for e in page.events] == [
        ("A", False, None, 1), ("A", False, None, 2), ("B", False, {"sku": "A"}, 3), ("B", True, None, 4),
    ]  # fmt: skip
    assert page.position == 4 and page.events[0].time > 1.7e9


def test_values_keep_their_storage_class(db):
    stream, values = db.stream(), [b"\x00\xff", 0.1 + 0.2, 5e-324, float("inf"), 2**63 - 1, "007", "a\x00'é", None, 1.0]
    for index, value in enumerate(values):
        db.rows("INSERT INTO products (sku, extra) VALUES (?, ?)", index, value)
    db.run("INSERT INTO products (sku, extra) VALUES ('latin-1', CAST(x'e9' AS TEXT))")
    for events in (next(stream).events, next(db.scan()).events):
        assert [repr(event.data["extra"]) for event in events] == [*map(repr, values), repr(b"\xe9")]


def test_a_change_made_by_another_trigger_is_not_undone(db):
    stream = db.stream()
    db.run("""CREATE TRIGGER tidy AFTER INSERT ON products BEGIN UPDATE products SET name = trim(name); END;
              INSERT INTO products (sku, name) VALUES ('A', ' Hat ')""")
    assert next(stream).events[-1].data["name"] == "Hat"


def test_changes_are_pruned_only_after_they_were_consumed(db, monkeypatch):
    monkeypatch.setattr(sqlite, "PRUNE_SECONDS", 0)
    stream = db.stream()
    db.run("INSERT INTO products (sku) VALUES ('A')")
    assert next(stream).position == 1
    assert next(db.stream(0)).events[0].data["sku"] == "A"
    assert not next(stream).events
    assert db.rows("SELECT * FROM crdtsync_erp_changes") == []
    assert next(db.stream(0)).rescan


@pytest.mark.parametrize(
    "migration",
    [
        "ALTER TABLE products ADD COLUMN colour",
        "CREATE TABLE n (sku TEXT PRIMARY KEY, colour); DROP TABLE products; ALTER TABLE n RENAME TO products",
    ],
)
def test_a_migration_renews_the_triggers_and_rescans(db, migration):
    stream = db.stream()
    db.run(migration)
    assert next(stream).rescan
    db.run("INSERT INTO products (sku, colour) VALUES ('A', 'red')")
    page = next(stream)
    assert page.events[0].data["colour"] == "red" and not page.rescan


def test_versions_keep_growing_after_the_file_is_restored(db, tmp_path):
    shutil.copy(db.path, tmp_path / "backup")
    stream = db.stream()
    db.run("INSERT INTO products (sku) VALUES ('A'), ('B'), ('C')")
    position = next(stream).position
    db.connectors[0].close()
    shutil.copy(tmp_path / "backup", db.path)
    stream = db.stream(position)
    db.run("INSERT INTO products (sku) VALUES ('A')")
    page = next(stream)
    assert page.rescan and page.events[0].version > position


@pytest.mark.parametrize("suffix", ["", "WITHOUT ROWID"])
def test_a_scan_resumes_and_its_versions_fit_the_stream(db, monkeypatch, suffix):
    monkeypatch.setattr(sqlite, "PAGE_ROWS", 2)
    flow = {"resource": 'odd "name', "key": '["a", "b"]'}
    db.run(f"""CREATE TABLE "odd ""name" (a, b, "c'", PRIMARY KEY (a, b)) {suffix};
               INSERT INTO "odd ""name" VALUES (1, 1, 0), (1, 2, 0), (2, 1, 0)""")
    stream, first = db.stream(**flow), next(db.scan(**flow))
    db.run("""UPDATE "odd ""name" SET "c'" = 1 WHERE b = 1""")
    (rest,) = db.scan(first.position, **flow)
    assert first.total == 3 and [event.data for event in rest.events] == [{"a": 2, "b": 1, "c'": 1}]
    assert all(first.events[0].version < event.version <= rest.events[0].version for event in next(stream).events)


def test_only_changed_columns_are_updated(db):
    db.run("INSERT INTO products VALUES ('A', 'Edited', 1, 'kept')")
    results = db.write(put("A", {"price": Decimal("2.50")}, name="Hat"), put("B", {}, name="Cap"))
    assert db.rows("SELECT * FROM products") == [("A", "Edited", 2.5, "kept"), ("B", "Cap", None, None)]
    assert results[0].event.data == {"sku": "A", "name": "Edited", "price": 2.5, "extra": "kept"}
    assert db.write(put("C", name="Fez"), flow="creates = false")[0].status == "ok"
    assert db.rows("SELECT count(*) FROM products") == [(2,)]


def test_own_writes_are_marked_but_not_their_effects_on_other_rows(db):
    db.run("""INSERT INTO products (sku) VALUES ('total');
              CREATE TRIGGER total AFTER INSERT ON products
              BEGIN UPDATE products SET price = 1 WHERE sku = 'total'; END""")
    stream = db.stream()
    (result,) = db.write(put("A", name="Hat"))
    db.write(Write("A", {"sku": "A"}, {}, {}, deleted=True))
    events = next(stream).events
    assert sorted((e.data["sku"], e.deleted, e.own) for e in events) == [
        ("A", False, True), ("A", True, True), ("total", False, False),
    ]  # fmt: skip
    assert events[0].version <= result.event.version < events[-1].version


def test_a_refused_row_is_rejected_alone(db):
    db.run("""CREATE TABLE brands (id PRIMARY KEY);
              ALTER TABLE products ADD COLUMN brand REFERENCES brands DEFERRABLE INITIALLY DEFERRED;
              CREATE TRIGGER no BEFORE INSERT ON products WHEN NEW.name = 'x'
              BEGIN SELECT raise(ROLLBACK, 'no x'); END""")
    results = db.write(put("A"), put("B", price=-1), put("C", brand=7), put("D", name="x"), put("E", size=1), put("F"))
    assert [result.status for result in results] == ["ok", *["rejected"] * 4, "ok"]
    assert "CHECK" in results[1].reason and "no column 'size'" in results[4].reason
    assert db.rows("SELECT sku FROM products") == [("A",), ("F",)]


def test_declared_json_and_boolean_columns_round_trip(db):
    db.run("CREATE TABLE t (sku INTEGER PRIMARY KEY, tags JSON, sold BOOLEAN, day DATE, twice AS (sku * 2))")
    bad, good = db.write(put("x"), put("7", tags=["a"], sold=True, day=date(2024, 2, 29), twice=0), resource="t")
    assert bad.status == "rejected"
    assert repr(good.event.data) == repr({"sku": 7, "tags": ["a"], "sold": True, "day": "2024-02-29", "twice": 14})


def test_check_gives_the_sql_that_fixes_each_finding(db):
    db.run("PRAGMA journal_mode = DELETE; CREATE TABLE t (sku)")
    flow = {"resource": "t", "flow": 'map = { title = "name" }'}
    problems = db.connector(**flow).check()
    assert [problem.key for problem in problems] == ["map", "key", "path"]
    for problem in problems:
        db.run(problem.message.rpartition("un: ")[2])
    assert db.connector(**flow).check() == []
    assert "no table 'absent'" in db.connector(resource="absent").check()[0].message


def test_a_missing_file_is_reported_and_not_created(db):
    db.path.unlink()
    with pytest.raises(Unavailable, match="does not exist"):
        db.write(put("A"))
    assert not db.path.exists()


def test_a_part_of_a_column_cannot_be_written(db):
    with pytest.raises(ConfigError, match="part of a column"):
        db.connector(flow='map = { colour = "extra.colour" }')


class TestInAHub(SqlContract):
    @pytest.fixture
    def table(self, db):
        @contextmanager
        def outage():
            away = db.path.rename(db.path.with_name("away.db"))
            yield
            away.rename(db.path)

        def run(query, row):
            return db.rows(query.replace("%s", "?"), *row)

        return Items(run, 'type = "sqlite"\npath = "erp.db"', outage)


def test_nothing_is_written_to_a_file_that_was_moved(db, tmp_path):
    connector = db.connector()
    assert connector.write(connector.flows[0], [put("A")])[0].status == "ok"
    db.path.rename(tmp_path / "gone.db")
    with pytest.raises(Unavailable, match="removed or replaced"):
        connector.write(connector.flows[0], [put("B")])


def test_reading_waits_for_a_mapped_column_that_was_renamed(db):
    flow = 'map = { title = "name" }'
    stream = db.stream(flow=flow)
    db.run("ALTER TABLE products RENAME name TO label; INSERT INTO products (sku, label) VALUES ('A', 'Hat')")
    with pytest.raises(Unavailable, match="no column 'name'"):
        next(stream)
    db.run("ALTER TABLE products RENAME label TO name")
    assert next(db.stream(0, flow=flow)).events[0].data["name"] == "Hat"
