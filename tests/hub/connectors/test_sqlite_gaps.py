"""The SQLite connector notices restores and migrations, and nothing that is neither."""

import json
import shutil
import sqlite3
import time
from contextlib import closing

import pytest

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors.sqlite import follower
from tests.hub.connectors.sqlite_support import PRODUCTS, put, read_on, sqlite_file  # noqa: F401

OTHER_FLOW = """
    [[flows]]
    name = "brands"
    system = "erp"
    entity = "product"
    direction = "in"
    resource = "brands"
    key = "sku"
    map = { title = "name" }
"""


@pytest.fixture(autouse=True)
def brisk(monkeypatch):
    monkeypatch.setattr(follower, "IDLE_SECONDS", 0.02)


def copy(source, target):
    with closing(sqlite3.connect(source)) as one, closing(sqlite3.connect(target)) as other:
        one.backup(other)


def reload_dump(backup, path):
    path.unlink()
    with closing(sqlite3.connect(backup)) as one, closing(sqlite3.connect(path)) as other:
        other.executescript("\n".join(one.iterdump()))


RESTORES = [shutil.move, shutil.copyfile, copy, reload_dump]


def insert(db, *keys):
    time.sleep(0.002)  # changes have their time in milliseconds
    db.run("".join(f"INSERT INTO products (sku) VALUES ('{key}');" for key in keys))


def keys(events):
    return [event.data["sku"] for event in events]


def kinds(gaps):
    return [(gap.kind, gap.resource) for gap in gaps]


@pytest.mark.parametrize("restore", RESTORES)
@pytest.mark.parametrize("running", [True, False])
@pytest.mark.parametrize("later", [[], ["P", "Q", "R", "S"]])
def test_a_restore_is_a_gap_and_later_changes_arrive(db, tmp_path, restore, running, later):
    stream = db.stream()
    insert(db, "A")
    copy(db.path, tmp_path / "backup")  # with a change that has not been pruned
    insert(db, "B", "C")
    before, _, position = read_on(stream)
    restore(tmp_path / "backup", db.path)
    insert(db, *later)
    stream = stream if running else db.connector().stream(position)
    events, gaps, _ = read_on(stream)
    assert kinds(gaps) == [("restored", "")] and keys(events) == later
    insert(db, "Z")
    (last,), gaps, position = read_on(stream)
    versions = [event.version for event in (*before, *events, last)]
    assert versions == sorted(set(versions)) and not gaps
    assert read_on(db.connector().stream(position))[:2] == ([], [])


def test_versions_do_not_overflow_after_many_restores(db, tmp_path):
    stream = db.stream()
    for number in range(20):
        copy(db.path, tmp_path / "backup")
        insert(db, "lost")
        (lost,), _, _ = read_on(stream)
        copy(tmp_path / "backup", db.path)
        insert(db, f"new {number}")
        (new,), gaps, _ = read_on(stream)
        assert kinds(gaps) == [("restored", "")] and lost.version < new.version < 2**53


def test_a_restore_is_reported_again_if_its_page_was_not_stored(db, tmp_path):
    stream = db.stream()
    copy(db.path, tmp_path / "backup")
    insert(db, "A")
    position = read_on(stream)[2]
    copy(tmp_path / "backup", db.path)
    insert(db, "B")
    next(db.connector().stream(position))
    events, gaps, _ = read_on(db.connector().stream(position))
    assert (keys(events), kinds(gaps)) == (["B"], [("restored", "")])


def test_a_restored_file_is_neither_scanned_nor_written_before_its_versions_have_risen(db, tmp_path):
    stream, connector = db.stream(), db.connector()
    copy(db.path, tmp_path / "backup")
    insert(db, "A")
    (old,), _, position = read_on(stream)
    connector.stream_position, flow = lambda: position, connector.flows[0]
    copy(tmp_path / "backup", db.path)
    calls = [
        lambda: connector.write(flow, [put("B")])[0].event,
        lambda: next(connector.scan(flow, None)).events[0],
        lambda: connector.read_range(flow, None, None, "").events[0],
    ]
    for call in calls:
        with pytest.raises(Unavailable, match="was restored"):
            call()
    position = read_on(stream)[2]
    assert all(call().version > old.version for call in calls)


def hub_triggers(db):
    return db.rows("SELECT name, sql FROM sqlite_master WHERE type = 'trigger'")


def drop_triggers(db):
    return "".join(f'DROP TRIGGER "{name}";' for name, _ in hub_triggers(db))


def create_triggers(db):
    return "".join(f"{statement};" for _, statement in hub_triggers(db))


MIGRATIONS = {
    "added column": lambda db: "ALTER TABLE products ADD COLUMN colour DEFAULT 'red'",
    "dropped column": lambda db: "ALTER TABLE products DROP COLUMN extra",
    "unique index": lambda db: "CREATE UNIQUE INDEX i ON products (name)",  # REPLACE can remove rows for it unseen
    "dropped triggers": drop_triggers,
    "triggers off and on": lambda db: drop_triggers(db) + create_triggers(db),
    "reloaded with triggers": lambda db: f"DROP TABLE products; {PRODUCTS}; {create_triggers(db)}",
    "swapped": lambda db: f"ALTER TABLE products RENAME TO old; {PRODUCTS}",
}


@pytest.mark.parametrize("migration", MIGRATIONS)
@pytest.mark.parametrize("running", [True, False])
def test_a_migration_is_a_gap_of_its_table(db, migration, running):
    stream = db.connector().stream(None)
    position = next(stream).position
    db.run(MIGRATIONS[migration](db))
    stream = stream if running else db.connector().stream(position)
    assert kinds(read_on(stream)[1]) == [("emptied", "products")]  # it has no rows
    insert(db, "A")
    events, gaps, _ = read_on(stream)
    assert keys(events) == ["A"] and not gaps


@pytest.mark.parametrize(
    "chore",
    ["VACUUM", "ANALYZE", "CREATE TABLE scratch (a); DROP TABLE scratch", "CREATE INDEX i ON products (name)"],
)
def test_a_chore_is_no_gap(db, chore):
    stream = db.stream()
    db.run(chore)
    insert(db, "A")
    events, gaps, _ = read_on(stream)
    assert keys(events) == ["A"] and not gaps


@pytest.mark.parametrize("migration", ["", "ALTER TABLE products ADD COLUMN weight"])
def test_another_way_to_decode_a_column_is_no_gap_and_hides_none(db, migration):
    db.run("ALTER TABLE products ADD COLUMN stock DECIMAL(12, 2)")
    position = next(db.connector().stream(None)).position
    db.run(f"INSERT INTO products (sku, stock) VALUES ('A', 0.1 + 0.2); {migration}")
    as_counter = '[entities.product.fields]\nstock = { merge = "sum", type = "decimal" }'
    (event,), gaps, position = read_on(db.connector(as_counter).stream(position))
    assert (event.data["stock"], kinds(gaps)) == (0.3, [("lost", "products")] if migration else [])
    assert read_on(db.connector().stream(position))[:2] == ([], [])


def test_a_dropped_column_is_not_read_as_null(db):
    db.run("CREATE UNIQUE INDEX names ON products (name)")
    stream = db.stream()
    db.run("""INSERT INTO products (sku, name) VALUES ('A', 'Hat'); DROP INDEX names;
              ALTER TABLE products DROP COLUMN name; UPDATE products SET price = 1;
              INSERT INTO products (sku) VALUES ('B'); DELETE FROM products WHERE sku = 'B'""")
    assert [event.data.get("name", "absent") for event in read_on(stream)[0]] == ["Hat", *["absent"] * 3]


@pytest.mark.parametrize("key", ['"sku"', '["sku", "id"]'])
@pytest.mark.parametrize("ending", [")", ", UNIQUE (code))", ", UNIQUE (code)) WITHOUT ROWID"])
def test_a_column_of_the_former_primary_key_can_be_dropped_while_the_flow_still_has_that_key(db, key, ending):
    db.run("CREATE TABLE t (sku, id, code, PRIMARY KEY (sku, id))")
    stream = db.stream(resource="t", key=key)
    db.run(f"DROP TABLE t; CREATE TABLE t (sku, id, code, PRIMARY KEY (id){ending}")
    read_on(stream)  # the new table has triggers now
    db.run("INSERT INTO t VALUES ('X', 1, 1); REPLACE INTO t VALUES ('Y', 1, 2); DELETE FROM t")
    events, _, position = read_on(stream)
    assert keys(event for event in events if event.deleted) == ["X", "Y"]
    db.run("""INSERT INTO t VALUES ('A', 1, 1), ('B', 2, 2); ALTER TABLE t DROP COLUMN sku;
              REPLACE INTO t VALUES (3, 1); UPDATE t SET code = 4 WHERE id = 3; DELETE FROM t WHERE id = 2""")
    with pytest.raises(Unavailable, match="no column 'sku'"):
        read_on(stream)
    events, gaps, _ = read_on(db.connector(resource="t", key='"id"').stream(position))
    written = [(event.data["id"], event.data["code"]) for event in events if not event.deleted]
    assert written == [(1, 1), (2, 2), (3, 1), (3, 4)]
    assert [kind for kind, _ in kinds(gaps)] == ["lost"]


@pytest.mark.long
def test_a_very_wide_table_can_be_followed(db):
    db.run(f"CREATE TABLE t (sku PRIMARY KEY, {', '.join(f'c{number}' for number in range(1200))})")
    stream = db.stream(resource="t")
    db.run("INSERT INTO t (sku, c1199) VALUES ('A', 1)")
    assert next(stream).events[0].data["c1199"] == 1


@pytest.mark.parametrize("ending", ["", "DROP TABLE old"])
def test_emptying_the_old_copy_of_a_table_deletes_no_record(db, ending):
    insert(db, "A", "B")
    stream = db.stream()
    db.run(f"""DELETE FROM products WHERE sku = 'B'; ALTER TABLE products RENAME TO old; {PRODUCTS};
               INSERT INTO products SELECT * FROM old; DELETE FROM old; {ending}""")
    events, gaps, _ = read_on(stream)
    assert keys(events) == ["B"] and kinds(gaps) == [("lost", "products")]


@pytest.mark.parametrize(
    "tidying",
    [
        "DELETE FROM crdtsync_erp_changes",
        "DELETE FROM crdtsync_erp_changes WHERE v0 = 'B'",
        "DROP TABLE crdtsync_erp_changes",
    ],
)
def test_changes_that_were_removed_unread_are_a_gap(db, tidying):
    stream = db.stream()
    insert(db, "A")
    (old,), _, _ = read_on(stream)
    insert(db, "B", "C")
    db.run(tidying)
    assert kinds(read_on(stream)[1]) == [("lost", "")]
    insert(db, "D")
    assert read_on(stream)[0][0].version > old.version


@pytest.mark.parametrize(
    ("harm", "reason", "cure"),
    [
        ("ALTER TABLE brands DROP COLUMN name", "no column 'name'", "ALTER TABLE brands ADD COLUMN name"),
        ("ALTER TABLE brands RENAME TO gone", "no table 'brands'", "ALTER TABLE gone RENAME TO brands"),
    ],
)
def test_a_flow_that_cannot_be_read_stops_no_other(db, harm, reason, cure):
    db.run("CREATE TABLE brands (sku PRIMARY KEY, name)")
    stream = db.stream(flow=OTHER_FLOW)
    db.run(harm)
    insert(db, "A")
    page = next(stream)
    assert keys(page.events) == ["A"] and list(page.blocked) == ["brands"] and reason in page.blocked["brands"]
    db.run(cure)
    stream = db.connector(flow=OTHER_FLOW).stream(page.position)
    assert next(stream).blocked == {} and kinds(read_on(stream)[1]) == [("emptied", "brands")]


def test_a_new_flow_is_no_gap_but_one_that_returns_is(db):
    db.run("CREATE TABLE brands (sku PRIMARY KEY, name)")
    position, found = None, []
    for flow in ("", OTHER_FLOW, "", OTHER_FLOW):
        _, gaps, position = read_on(db.connector(flow=flow).stream(position))
        found.append(kinds(gaps))
    assert found == [[], [], [], [("emptied", "brands")]]


def install_as_released(db):
    """The change table and triggers of release 0.2, which stored a number as its position."""
    layout = json.dumps(["products", ["sku", "name", "price", "extra"], ["sku"], {}])
    db.run("""CREATE TABLE crdtsync_erp_changes (seq INTEGER PRIMARY KEY AUTOINCREMENT, op TEXT, at REAL,
                                                 own INTEGER DEFAULT 0, layout TEXT, v0, v1, v2, v3, v4)""")
    for op, row in (("insert", "NEW"), ("update", "NEW"), ("delete", "OLD")):
        db.run(f"""CREATE TRIGGER "crdtsync_erp_changes:products:{op}" AFTER {op} ON products BEGIN
                   INSERT INTO crdtsync_erp_changes (op, at, layout, v0)
                   SELECT '{op}', 1e9, '{layout}', {row}.sku; END""")


@pytest.mark.parametrize(
    ("meanwhile", "position", "expected"),
    [
        ("", 1, (["B"], [])),
        ("DELETE FROM crdtsync_erp_changes", 2, ([], [])),
        ("ALTER TABLE products ADD COLUMN colour", 2, ([], [("lost", "products")])),
        ("", 3, (["A", "B"], [("restored", "")])),
    ],
)
def test_a_file_of_the_last_release_continues(db, meanwhile, position, expected):
    install_as_released(db)
    insert(db, "A", "B")
    db.run(meanwhile)
    events, gaps, _ = read_on(db.connector().stream(position))
    assert (keys(events), kinds(gaps)) == expected


def test_changes_that_were_removed_after_they_had_been_read_are_no_gap(db):
    stream = db.stream()
    insert(db, "A")
    position = read_on(stream)[2]
    stream.close()
    db.run("DELETE FROM crdtsync_erp_changes")
    insert(db, "B")
    events, gaps, _ = read_on(db.connector().stream(position))
    assert (keys(events), gaps) == (["B"], [])


def test_a_loss_is_reported_with_the_first_of_the_changes_that_follow_it(db):
    stream = db.stream()
    insert(db, "A")
    position = read_on(stream)[2]
    stream.close()
    many = "WITH RECURSIVE skus(n) AS (SELECT 1 UNION SELECT n + 1 FROM skus WHERE n < 1500) SELECT n FROM skus"
    db.run(f"INSERT INTO products (sku) {many}")
    db.run("DELETE FROM crdtsync_erp_changes WHERE seq <= 5")
    first = next(page for page in db.connector().stream(position) if page.events)
    assert len(first.events) < 1496 and kinds(first.gaps) == [("lost", "")]


def test_changes_keep_their_versions_if_the_last_release_has_pruned_beyond_the_position(db):
    """It may have read the rest too.  With higher versions, those changes would pass for new edits."""
    install_as_released(db)
    insert(db, "A", "B", "C")
    db.run("DELETE FROM crdtsync_erp_changes WHERE seq <= 2")
    events, gaps, _ = read_on(db.connector().stream(1))
    assert (keys(events), [event.version for event in events], kinds(gaps)) == (["C"], [3], [("lost", "")])


@pytest.mark.parametrize("restore", RESTORES)
@pytest.mark.parametrize("written_since", [True, False])
def test_the_epoch_of_a_target_changes_with_a_restore_and_not_with_writes(db, tmp_path, restore, written_since):
    watcher = db.connector(direction="out")
    first = watcher.data_epoch(watcher.flows[0])
    db.write(put("A"), direction="out")
    copy(db.path, tmp_path / "backup")
    db.write(put("B"), direction="out")
    assert watcher.data_epoch(watcher.flows[0]) == first
    restore(tmp_path / "backup", db.path)
    if written_since:
        db.write(put("C"), direction="out")
    second = watcher.data_epoch(watcher.flows[0])
    db.write(put("D"), direction="out")
    assert first != second == watcher.data_epoch(watcher.flows[0])


def test_the_epoch_of_a_target_changes_with_its_table_and_not_with_others(db):
    db.run("CREATE TABLE brands (sku PRIMARY KEY, name)")
    connector = db.connector(direction="out", flow=OTHER_FLOW)
    first = connector.data_epoch(connector.flows[0])
    next(connector.stream(None))
    db.write(put("A"), direction="out")
    assert connector.data_epoch(connector.flows[0]) == first
    db.run(f"DROP TABLE products; {PRODUCTS}")
    assert connector.data_epoch(connector.flows[0]) != first


def test_a_deletion_that_was_recorded_under_another_key_is_left_to_verification(db):
    db.run("CREATE UNIQUE INDEX names ON products (name); INSERT INTO products (sku, name) VALUES ('A', 'Ale')")
    position = next(db.connector(key='"name"').stream(None)).position
    db.connectors.pop().close()
    db.run("DELETE FROM products")
    insert(db, "B")
    events, gaps, _ = read_on(db.connector().stream(position))
    assert (keys(events), kinds(gaps)) == (["B"], [("lost", "products")])
