"""The PostgreSQL stream reports what changes rows without events, and one flow's fault does not stop the others."""

import time

import pytest

from tests.hub.connectors.test_postgres import AS_OUTBOX, OUTBOX, PRODUCTS

pytest.importorskip("psycopg2")

from crdtsync.hub.connectors.postgres import replication, watch

PARTS = """
    CREATE TYPE mood AS ENUM ('calm');
    CREATE TABLE parts (sku text PRIMARY KEY, price int, mood mood, unused int) PARTITION BY LIST (sku);
    CREATE TABLE a PARTITION OF parts FOR VALUES IN ('A'); CREATE TABLE b PARTITION OF parts FOR VALUES IN ('B');
    INSERT INTO parts VALUES ('A', 1990, 'calm'), ('B', 500, 'calm')
"""
OF_PARTS = {"resource": "parts", "flow": 'map = { price = "price", mood = "mood" }'}


@pytest.fixture(autouse=True)
def looks_often(monkeypatch):
    monkeypatch.setattr(replication, "LOOK_SECONDS", 0)
    monkeypatch.setattr(replication, "IDLE_SECONDS", 0.02)


def gaps_so_far(stream):
    """As the hub finds them: it reads until the backlog has passed the present moment."""
    moment, gaps = time.monotonic(), list(stream.page.gaps)

    def has_passed(page):
        gaps.extend(page.gaps)
        return page.backlog.seconds is not None and time.monotonic() - page.backlog.seconds > moment + 0.01

    stream.until(has_passed)
    return {(gap.kind, gap.resource) for gap in gaps}


MIGRATIONS = [
    ("ALTER TABLE parts ALTER price TYPE numeric USING price / 100.0", "lost"),
    ("ALTER TABLE parts ALTER price TYPE numeric USING price * 2", "lost"),
    ("ALTER TABLE parts DROP price, ADD price int DEFAULT 7", "lost"),
    ("ALTER TYPE mood RENAME VALUE 'calm' TO 'quiet'", "lost"),
    ("TRUNCATE a", "emptied"),
    ("ALTER TABLE parts DETACH PARTITION a; DELETE FROM a; ALTER TABLE parts ATTACH PARTITION a DEFAULT", "lost"),
    ("DROP TABLE a", "lost"),
    (
        """CREATE TABLE c (LIKE parts); INSERT INTO c VALUES ('C');
           ALTER TABLE parts ATTACH PARTITION c FOR VALUES IN ('C')""",
        "lost",
    ),
    ("CREATE TABLE d PARTITION OF parts FOR VALUES IN ('D')", None),
    ("ALTER TABLE parts ADD other int DEFAULT 1, DROP unused, ALTER price SET DEFAULT 0; ANALYZE parts", None),
    ("ALTER TABLE parts DETACH PARTITION b", "lost"),
    (
        """CREATE TABLE next (LIKE parts INCLUDING ALL);
           ALTER TABLE parts RENAME TO old; ALTER TABLE next RENAME TO parts""",
        "lost",
    ),
]


@pytest.mark.long
@pytest.mark.parametrize("hub_is_down", [False, True])
def test_migrations_that_change_rows_are_gaps_and_others_are_not(db, hub_is_down):
    db.run(PARTS)
    stream = db.stream(**OF_PARTS)
    for migration, kind in MIGRATIONS:
        if hub_is_down:
            db.stop(stream)
        db.run(migration)
        if hub_is_down:
            stream = db.stream(stream.position, **OF_PARTS)
        assert gaps_so_far(stream) == ({(kind, "parts")} if kind else set()), migration
        stream.until(lambda page: not page.gaps)


def test_a_new_column_is_a_gap_for_a_flow_that_takes_all(db):
    stream = db.stream()
    db.run("ALTER TABLE products ADD region text NOT NULL DEFAULT 'north'")
    page = stream.until(lambda page: page.gaps)
    assert page.rescan and "column region of products" in page.gaps[0].reason


def test_a_migration_during_the_start_of_a_stream_is_reported(db, monkeypatch):
    reported, look = [], watch.Watch.look

    def migrate_and_look(self, **options):
        db.run("ALTER TABLE products ADD IF NOT EXISTS region text")
        return look(self, **options)

    monkeypatch.setattr(watch.Watch, "look", migrate_and_look)
    monkeypatch.setattr(replication, "report_migration", lambda catalogue: reported.append(catalogue.table("products")))
    db.stream()
    assert reported[-1].column("region")


def test_truncate_empties_a_table_and_vacuum_does_not(db):
    stream = db.stream()
    db.run("VACUUM FULL products")
    assert not gaps_so_far(stream)
    db.run("TRUNCATE products; INSERT INTO products (sku) VALUES ('A')")
    page = stream.until(lambda page: page.gaps)
    assert [(gap.kind, gap.resource) for gap in page.gaps] == [("emptied", "products")] and not page.rescan
    assert [event.data["sku"] for event in page.events or stream.take(1)] == ["A"]


def test_truncate_is_found_if_the_publication_leaves_it_out(db):
    db.run("CREATE PUBLICATION crdtsync_erp WITH (publish = 'insert, update, delete')")
    stream = db.stream()
    db.run("TRUNCATE products")
    assert gaps_so_far(stream) == {("emptied", "products")}


def test_clearing_an_outbox_is_no_gap(db):
    db.run(OUTBOX)
    stream = db.stream(**AS_OUTBOX)
    db.run("TRUNCATE outbox; ALTER TABLE outbox ADD note text")
    assert not gaps_so_far(stream)


def test_a_table_that_was_swapped_out_is_no_longer_read(db):
    stream = db.stream()
    db.run("CREATE TABLE next (LIKE products INCLUDING ALL); INSERT INTO products (sku) VALUES ('A')")
    stream.take(1)
    db.run("ALTER TABLE products RENAME TO old; ALTER TABLE next RENAME TO products; DELETE FROM old")
    page = stream.until(lambda page: page.gaps or page.events)
    assert not page.events and {(gap.kind, gap.resource) for gap in page.gaps} == {("lost", "products")}
    db.run("INSERT INTO old (sku) VALUES ('C'); INSERT INTO products (sku) VALUES ('B')")
    assert [event.data["sku"] for event in stream.take(1)] == ["B"]


@pytest.mark.long
@pytest.mark.parametrize(
    ("fault", "reason", "remedy"),
    [
        ("ALTER TABLE others RENAME name TO label", "no column 'name'", "ALTER TABLE others RENAME label TO name"),
        ("DROP TABLE others", "no table 'others'", PRODUCTS.replace("products", "others")),
    ],
)
def test_a_fault_of_one_flow_blocks_only_that(db, monkeypatch, fault, reason, remedy):
    monkeypatch.setattr(watch, "PUBLISH_SECONDS", 0)
    db.run(PRODUCTS.replace("products", "others"))
    second = """[[flows]]\nname = "second"\nsystem = "erp"\nentity = "product"\ndirection = "in"\nresource = "others"
                key = "sku"\nmap = { title = "name" }"""
    stream = db.stream(flow=second)
    assert stream.first.blocked == {}
    db.run(fault)
    assert reason in stream.until(lambda page: page.blocked).blocked["second"]
    db.stop(stream)
    stream = db.stream(stream.position, flow=second)
    db.run("INSERT INTO products (sku) VALUES ('A')")
    assert list(stream.first.blocked) == ["second"] and stream.take(1)[0].resource == "products"
    db.run(remedy)
    page = stream.until(lambda page: page.blocked == {})
    assert page.rescan and [(gap.kind, gap.resource) for gap in page.gaps] == [("lost", "others")]
    db.run("INSERT INTO others (sku) VALUES ('B')")
    assert stream.take(1)[0].resource == "others"
