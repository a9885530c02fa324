"""The SQLite connector, against database files."""

import shutil
import sqlite3
from contextlib import closing, contextmanager
from datetime import date
from decimal import Decimal

import pytest

from crdtsync.errors import ConfigError
from crdtsync.hub.connector import Unavailable, Write
from crdtsync.hub.connectors.sqlite import database, follower, housekeeping
from crdtsync.hub.spec import Field
from tests.hub.connectors.sql_contract import Items, SqlContract
from tests.hub.connectors.sqlite_support import put, read_on, sqlite_file  # noqa: F401


def test_changes_arrive_in_order_with_their_old_key(db):
    stream = db.stream()
    db.run("""INSERT INTO products (sku, name) VALUES ('A', 'Hat'); UPDATE products SET price = 2;
              UPDATE products SET sku = 'B'; DELETE FROM products""")
    page = next(stream)
    assert [(e.data["sku"], e.deleted, e.previous, e.version) for e in page.events] == [
        ("A", False, None, 1), ("A", False, None, 2), ("B", False, {"sku": "A"}, 3), ("B", True, None, 4),
    ]  # fmt: skip
    assert page.position[0] == 4 and page.events[0].time > 1.7e9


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


def test_a_backlog_is_no_younger_than_its_change_whose_time_was_rounded_up(db, monkeypatch):
    position = next(db.connector().stream(None)).position
    db.run("INSERT INTO products (sku) VALUES ('A')")
    db.run(f"UPDATE crdtsync_{db.connector().system.name}_changes SET at = 1000.001")
    connector = db.connector()
    monkeypatch.setattr(connector.clock, "time", lambda: 1000.0006)
    assert next(connector.stream(position)).backlog.seconds > 0


def prune_at_once(monkeypatch):
    monkeypatch.setattr(follower, "PRUNE_SECONDS", 0)
    monkeypatch.setattr(housekeeping, "WAIT_SECONDS_MAX", 0)


def test_changes_are_pruned_only_after_they_were_consumed(db, monkeypatch):
    prune_at_once(monkeypatch)
    stream = db.connector().stream(None)
    start = next(stream).position
    db.run("INSERT INTO products (sku) VALUES ('A')")
    assert next(stream).position[0] == 1
    assert next(db.stream(start)).events[0].data["sku"] == "A"
    assert not next(stream).events
    assert db.rows("SELECT * FROM crdtsync_erp_changes") == []
    assert next(db.stream(start)).rescan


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
    stream = db.connector().stream(position)
    assert [gap.kind for gap in next(stream).gaps] == ["restored"]
    db.run("INSERT INTO products (sku) VALUES ('A')")
    assert next(stream).events[0].version > position[0]


@pytest.mark.parametrize("suffix", ["", "WITHOUT ROWID"])
def test_a_scan_resumes_and_its_versions_fit_the_stream(db, monkeypatch, suffix):
    monkeypatch.setattr(database, "PAGE_ROWS", 2)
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


def test_check_compares_the_columns_with_the_fields_of_a_flow_without_a_map(db):
    db.run("CREATE TABLE t (sku PRIMARY KEY, colour)")
    connector = db.connector(resource="t")
    connector.flows[0].fields = {"title": Field()}
    (lacking,) = (problem for problem in connector.check() if problem.flow)
    assert "field 'title'" in lacking.message and not lacking.warning
    connector.flows[0].all_columns = False
    _, left_out = (problem for problem in connector.check() if problem.flow)
    assert "columns of t: colour" in left_out.message and left_out.warning


def test_a_missing_file_is_reported_and_not_created(db):
    db.path.unlink()
    with pytest.raises(Unavailable, match="does not exist"):
        db.write(put("A"))
    assert not db.path.exists()


def test_a_part_of_a_column_cannot_be_written(db):
    with pytest.raises(ConfigError, match="part of a column"):
        db.connector(flow='map = { colour = "extra.colour" }')


@pytest.mark.long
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

        @contextmanager
        def gap():
            for (name,) in db.rows("SELECT name FROM sqlite_master WHERE type = 'trigger'"):
                db.run(f'DROP TRIGGER "{name}"')
            yield

        def lose_data():
            with closing(sqlite3.connect(empty)) as backup, closing(sqlite3.connect(db.path)) as target:
                backup.backup(target)

        items = Items(run, 'type = "sqlite"\npath = "erp.db"', outage)
        items.keeping_names = (
            "CREATE TRIGGER keep AFTER UPDATE OF name ON items "
            "BEGIN UPDATE items SET name = OLD.name WHERE sku = NEW.sku; END",
            "DROP TRIGGER keep",
        )
        items.gap, items.lose_data, empty = gap, lose_data, shutil.copy(db.path, db.path.with_name("empty.db"))
        return items


def test_nothing_is_written_to_a_file_that_was_moved(db, tmp_path):
    connector = db.connector()
    assert connector.write(connector.flows[0], [put("A")])[0].status == "ok"
    db.path.rename(tmp_path / "gone.db")
    with pytest.raises(Unavailable, match="does not exist"):
        connector.write(connector.flows[0], [put("B")])


def test_reading_waits_for_a_mapped_column_that_was_renamed(db):
    flow = 'map = { title = "name" }'
    stream = db.stream(flow=flow)
    db.run("ALTER TABLE products RENAME name TO label; INSERT INTO products (sku, label) VALUES ('A', 'Hat')")
    with pytest.raises(Unavailable, match="no column 'name'"):
        next(stream)
    db.run("ALTER TABLE products RENAME label TO name")
    assert next(db.stream(0, flow=flow)).events[0].data["name"] == "Hat"


def test_a_key_is_not_stored_as_another_one(db):
    db.run("CREATE TABLE t (sku INTEGER PRIMARY KEY, name)")
    results = db.write(put("6", name="a"), put("007", name="b"), put("7", name="c"), resource="t")
    assert [result.status for result in results] == ["ok", "rejected", "ok"]
    assert db.rows("SELECT * FROM t") == [(6, "a"), (7, "c")]


def test_of_rows_with_similar_keys_only_the_right_one_is_written(db):
    db.run("CREATE TABLE t (sku COLLATE NOCASE, name); INSERT INTO t VALUES ('a', 1), ('A', 1), ('b', 1), ('B', 1)")
    db.write(put("A", name=2), Write("b", {"sku": "b"}, {}, {}, deleted=True), resource="t")
    assert db.rows("SELECT * FROM t") == [("a", 1), ("A", 2), ("B", 1)]


def ranges(connector):
    """All ranges of the connector's flow, each with its start."""
    found, after = [], None
    while not found or after is not None:
        found.append((after, connector.read_range(connector.flows[0], after, None, "")))
        after = found[-1][1].end
    return found


@pytest.mark.parametrize("key", ["PRIMARY KEY (a, b)", "UNIQUE (b COLLATE NOCASE, a)"])
def test_ranges_cover_the_table_and_only_a_changed_one_is_read_again(db, monkeypatch, key):
    monkeypatch.setattr(database, "PAGE_ROWS", 2)
    db.run(f"""CREATE TABLE t (a, b, n, {key});
               INSERT INTO t VALUES (1, 'b', 1), (1, 'C', 2), ('x', 'a', 3), (NULL, 'keyless', 6),
               (CAST(x'e9' AS TEXT), CAST(x'e9' AS TEXT), 4), (CAST(x'ea' AS TEXT), CAST(x'ea' AS TEXT), 5)""")
    connector = db.connector(resource="t", key='["a", "b"]')
    known = ranges(connector)
    assert sorted(event.data["n"] for _, each in known for event in each.events) == [1, 2, 3, 4, 5]
    db.run("UPDATE t SET n = '5' WHERE n = 5; VACUUM")
    again = [connector.read_range(connector.flows[0], after, each.end, each.checksum) for after, each in known]
    assert [each.events and each.events[0].data["n"] for each in again] == [None, None, "5"]


def test_a_table_without_a_unique_key_has_no_ranges(db):
    with pytest.raises(NotImplementedError):
        ranges(db.connector(key='"name"'))


def test_pages_are_bounded_in_bytes(db, monkeypatch):
    monkeypatch.setattr(database, "PAGE_BYTES", 1500)
    stream = db.stream()
    db.run(
        "INSERT INTO products (sku, extra) VALUES ('A', zeroblob(1000)), ('B', zeroblob(1000)), ('C', zeroblob(1000))"
    )
    pages = [next(stream), next(stream)]
    assert [(len(page.events), page.backlog.size) for page in pages] == [(2, 1), (1, 0)]
    assert pages[0].backlog.seconds is not None
    assert (
        [len(page.events) for page in db.scan()] == [len(each.events) for _, each in ranges(db.connector())] == [2, 1]
    )


@pytest.mark.parametrize(
    ("schema", "statement"),
    [
        ("(sku TEXT PRIMARY KEY, code UNIQUE)", "REPLACE INTO t VALUES ('N', 1)"),
        ("(sku TEXT PRIMARY KEY, code UNIQUE) WITHOUT ROWID", "UPDATE OR REPLACE t SET code = 1 WHERE sku = 'B'"),
        ("(sku TEXT UNIQUE, code INTEGER PRIMARY KEY)", "REPLACE INTO t VALUES ('N', '1')"),
        ("(sku TEXT COLLATE NOCASE PRIMARY KEY, code)", "REPLACE INTO t VALUES ('a', 9)"),
        ("(sku TEXT PRIMARY KEY, code UNIQUE ON CONFLICT REPLACE)", "INSERT INTO t VALUES ('N', 1)"),
    ],
)
def test_a_row_that_replace_removes_is_reported_as_deleted(db, schema, statement):
    db.run(f"CREATE TABLE t {schema}; INSERT INTO t VALUES ('A', 1), ('B', 2), ('C', 3)")
    stream = db.stream(resource="t")
    db.run(statement)
    deletion, change = next(stream).events
    assert (deletion.deleted, deletion.data, change.deleted) == (True, {"sku": "A"}, False)


def test_a_replaced_row_is_reported_although_a_trigger_updates_the_table_first(db):
    db.run("CREATE TABLE t (sku TEXT PRIMARY KEY, code UNIQUE, size); INSERT INTO t VALUES ('A', 1, 0), ('B', 2, 0)")
    stream = db.stream(resource="t")
    db.run("""CREATE TRIGGER sizing AFTER INSERT ON t BEGIN UPDATE t SET size = 1 WHERE sku = NEW.sku; END;
              REPLACE INTO t VALUES ('N', 1, 0);
              INSERT OR IGNORE INTO t VALUES ('O', 2, 0); DELETE FROM t WHERE sku = 'B'; UPDATE t SET size = 2""")
    events, *_ = read_on(stream)
    assert [event.data["sku"] for event in events if event.deleted] == ["A", "B"]


def test_a_conflict_that_removes_no_key_is_no_deletion(db):
    db.run("CREATE TABLE t (sku TEXT PRIMARY KEY, code UNIQUE); INSERT INTO t VALUES ('A', 1), ('B', 2)")
    stream = db.stream(resource="t")
    db.run("""REPLACE INTO t VALUES ('A', 1); INSERT OR IGNORE INTO t VALUES ('N', 1);
              UPDATE t SET sku = 'Z' WHERE code = 1;
              INSERT INTO t VALUES ('N', 2) ON CONFLICT (code) DO UPDATE SET sku = 'Y'""")
    events, gaps, _ = read_on(stream)
    assert [(event.data["sku"], event.deleted) for event in events] == [("A", False), ("Z", False), ("Y", False)]
    assert not gaps


def test_a_change_survives_a_statement_that_fails_after_it(db, monkeypatch):
    prune_at_once(monkeypatch)
    stream = db.stream()
    with pytest.raises(sqlite3.IntegrityError):
        db.run("INSERT OR FAIL INTO products (sku) VALUES ('A'), ('A')")
    assert len(next(stream).events) == 1 and not next(stream).events
    db.run("INSERT INTO products (sku) VALUES ('B')")
    assert next(stream).events[0].data["sku"] == "B"


def test_check_says_that_a_view_is_a_view(db):
    db.run("CREATE VIEW listed AS SELECT * FROM products")
    (problem,) = db.connector(resource="listed").check()
    assert "is a view" in problem.message and "Create" not in problem.message
