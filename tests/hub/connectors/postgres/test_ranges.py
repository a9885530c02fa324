"""What verification needs of the PostgreSQL connector: ranges with checksums, bounded pages, backlogs and epochs."""

import contextvars
import time
from unittest.mock import patch

import pytest

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.kit import codec
from crdtsync.hub.kit.waiting import haste
from tests.hub.connectors.test_postgres import AS_HISTORY, HISTORY, LONG_TEXT, put
from tests.hub.servers.pgbouncer import PgBouncer
from tests.hub.servers.postgres import execute

pytest.importorskip("psycopg2")

from crdtsync.hub.connectors.postgres import paging, poolers, replication, snapshot

pytestmark = pytest.mark.long

FIVE = "INSERT INTO products (sku, name) SELECT chr(64 + n), 'old' FROM generate_series(1, 5) n"


@pytest.fixture(autouse=True)
def small_pages(monkeypatch):
    monkeypatch.setattr(snapshot, "PAGE_ROWS", 3)
    monkeypatch.setattr(snapshot, "RANGE_ROWS", 3)


def read(connector, after=None, until=None, known=""):
    found = connector.read_range(connector.flows[0], after, until, known)
    found.end = codec.unpack(codec.pack(found.end))
    return found


def skus(found):
    return "".join(event.data["sku"] for event in found.events)


def plain_role(db, privileges="SELECT, INSERT, UPDATE, DELETE"):
    """The DSN of a role that is not the table's owner."""
    role = f"hub_{db.slot}"
    db.run(f"CREATE ROLE {role} LOGIN; GRANT {privileges} ON products TO {role}")
    return db.dsn.replace("postgres@", f"{role}@")


def test_only_a_range_that_has_changed_is_read_again(db):
    db.run(FIVE)
    connector = db.connector()
    first = read(connector)
    rest = read(connector, first.end)
    assert (skus(first), skus(rest), rest.end) == ("ABC", "DE", None)
    db.run("UPDATE products SET notes = '' WHERE sku = 'E'")
    same = read(connector, None, first.end, first.checksum)
    assert (same.events, same.end, same.checksum) == (None, first.end, first.checksum)
    assert skus(read(connector, first.end, None, rest.checksum)) == "DE"
    assert skus(read(connector, None, None, first.checksum)) == "ABC"  # the range has more rows than those


def test_a_first_range_is_a_whole_page_until_it_changes_and_the_last_one_stays_small(db, monkeypatch):
    monkeypatch.setattr(snapshot, "PAGE_ROWS", 5)
    db.run("INSERT INTO products (sku) SELECT chr(64 + n) FROM generate_series(1, 9) n")
    connector = db.connector()
    first = read(connector)
    second = read(connector, first.end)
    last = read(connector, second.end)
    assert (skus(first), skus(second), skus(last), last.end) == ("ABCDE", "FGHI", "", None)
    assert read(connector, None, first.end, first.checksum).events is None
    db.run("UPDATE products SET name = 'new' WHERE sku = 'E'")
    front = read(connector, None, first.end, first.checksum)
    back = read(connector, front.end, first.end)
    assert (skus(front), skus(back), back.end) == ("ABC", "DE", first.end)


@pytest.mark.parametrize(
    "change",
    [
        "DELETE FROM products WHERE sku = 'B'",
        "INSERT INTO products (sku) VALUES ('BB')",
        "UPDATE products SET name = NULL, notes = 'old' WHERE sku = 'C'",
        "ALTER TABLE products RENAME notes TO remarks",
        "ALTER TABLE products ALTER notes TYPE int USING NULL",
    ],
)
def test_a_checksum_covers_rows_and_columns(db, change):
    db.run(FIVE)
    connector = db.connector()
    before = read(connector)
    db.run(change)
    after = read(connector, None, before.end, before.checksum)
    assert after.events and after.checksum != before.checksum
    assert read(connector, None, after.end, after.checksum).events is None


def three_ranges(db, connector):
    """Return the arguments with which the next pass asks for each range."""
    db.run(f"{FIVE}; INSERT INTO products (sku) VALUES ('F'), ('G')")
    ranges, after = [], None
    for _ in range(3):
        found = read(connector, after)
        ranges.append((after, found.end, found.checksum))
        after = found.end
    return ranges


def test_an_unchanged_range_in_the_middle_of_a_pass_takes_one_request(db):
    first, middle, _ = three_ranges(db, connector := db.connector())
    read(connector, *first)
    with patch.object(connector.db, "request", wraps=connector.db.request) as request:
        assert read(connector, *middle).events is None
    assert request.call_count == 1


@pytest.mark.parametrize("change", ["UPDATE products SET name = 'new'", "ALTER TABLE products DROP notes"])
def test_a_range_that_changes_in_the_middle_of_a_pass_is_read(db, change):
    first, middle, _ = three_ranges(db, connector := db.connector())
    read(connector, *first)
    db.run(change)
    assert skus(read(connector, *middle)) == "DEF"


def test_a_policy_that_appears_in_the_middle_of_a_pass_fails_it(db):
    first, middle, last = three_ranges(db, connector := db.connector(dsn=plain_role(db), direction="out"))
    read(connector, *first)
    db.run("ALTER TABLE products ENABLE ROW LEVEL SECURITY; CREATE POLICY most ON products USING (sku != 'E')")
    for arguments in (middle, last):
        with pytest.raises(Unavailable, match="Row-level security"):
            read(connector, *arguments)


def test_ranges_of_a_key_that_the_table_no_longer_has_are_refused(db):
    db.run(FIVE)
    connector = db.connector()
    before = read(connector)
    db.run("ALTER TABLE products DROP CONSTRAINT products_pkey, ADD id serial PRIMARY KEY")
    with pytest.raises(NotImplementedError):
        read(connector, None, before.end)
    assert skus(read(connector)) == "ABC"


def test_a_pass_waits_for_writers_and_its_versions_fit_the_stream(db):
    db.run(FIVE)
    stream, writer = db.stream(), db.begin("UPDATE products SET name = 'new' WHERE sku = 'A'")
    with pytest.raises(Unavailable, match="open transaction"):
        read(db.connector(system="timeout = 0.3"))
    writer.commit()
    found = read(db.connector()).events[0]
    db.run("DELETE FROM products WHERE sku = 'A'")
    updated, deleted = stream.take(2)
    assert found.data["name"] == "new" and updated.version < found.version < deleted.version


def test_a_table_that_is_only_written_to_needs_no_function_of_the_log(db):
    db.run(f"{FIVE}; {HISTORY}; INSERT INTO history (sku, valid_from, current) VALUES ('A', now(), true)")
    db.run("INSERT INTO history (sku, valid_from, current) VALUES ('A', now(), false)")
    db.run("""REVOKE EXECUTE ON FUNCTION pg_current_wal_lsn, pg_current_wal_flush_lsn, pg_current_wal_insert_lsn,
              pg_control_system FROM PUBLIC""")
    db.begin("UPDATE products SET name = 'open'")
    target = {"dsn": plain_role(db), "direction": "out"}
    connector = db.connector(**target)
    assert (
        skus(read(connector)) == "ABC" and len(db.scanned(**target)) == 5 and connector.data_epoch(connector.flows[0])
    )
    assert skus(read(db.connector(**AS_HISTORY))) == "A"


def test_a_table_without_a_row_key_is_left_to_the_scan(db):
    db.run("CREATE TABLE bare (sku text)")
    with pytest.raises(NotImplementedError):
        read(db.connector(resource="bare"))


@pytest.mark.parametrize("key", ["PRIMARY KEY", ""])
@pytest.mark.parametrize("kind", ["text", "jsonb"])
def test_pages_are_bounded_in_bytes(db, monkeypatch, key, kind):
    monkeypatch.setattr(paging, "PAGE_BYTES", 10_000)
    db.run(f"""CREATE TABLE large (sku text {key}, body {kind});
               INSERT INTO large SELECT chr(64 + n), CASE WHEN n IN (2, 3) THEN to_json({LONG_TEXT})::text::{kind} END
               FROM generate_series(1, 7) n""")
    assert [skus(page) for page in db.scan(resource="large") if page.events] == ["AB", "C", "DEF", "G"]
    if key:
        first = read(connector := db.connector(resource="large"))
        assert skus(first) == "AB" and read(connector, None, first.end, first.checksum).events is None


def test_the_backlog_passes_a_moment_only_after_its_changes_and_gaps(db, monkeypatch):
    monkeypatch.setattr(replication, "LOOK_SECONDS", 0)
    monkeypatch.setattr(replication, "PAGE_EVENTS", 10)
    stream, pages = db.stream(), []
    db.run("SET synchronous_commit = off; INSERT INTO products (sku) SELECT n FROM generate_series(1, 100) n")
    db.run("SET synchronous_commit = off; ALTER TABLE products ADD colour text DEFAULT 'red'")
    moment = time.monotonic()

    def has_passed(page):
        pages.append(page)
        return page.backlog.seconds is not None and time.monotonic() - page.backlog.seconds > moment + 0.05

    stream.until(has_passed)
    assert sum(len(page.events) for page in pages) == 100 and any(page.gaps for page in pages)
    assert next(page for page in pages if page.events).backlog.unit == "bytes"


def test_a_stream_in_haste_looks_at_the_log_before_its_usual_pause_is_over(db, monkeypatch):
    monkeypatch.setattr(replication, "LOOK_SECONDS", 3600)
    stream, context = db.stream(), contextvars.copy_context()
    with patch.object(replication.Replication, "_look", return_value=False) as look:
        next(stream.pages)
        assert not look.called
        context.run(haste.set, lambda: 36_000)
        context.run(stream.until, lambda _: look.called)


def test_a_stream_that_starts_behind_reports_how_far(db, monkeypatch):
    monkeypatch.setattr(replication, "PAGE_EVENTS", 1)
    db.stop(stream := db.stream())
    db.run(FIVE)
    db.run("DELETE FROM products")
    stream = db.stream(stream.position)
    assert stream.first.backlog.size > 0 and stream.first.backlog.seconds is None
    assert stream.until(lambda page: page.events).backlog.seconds > 0
    stream.until(lambda page: page.backlog.size == 0)


def test_the_epoch_changes_when_rows_may_be_gone_but_not_with_writes(db):
    db.run("""CREATE TABLE parts (sku text PRIMARY KEY, name text) PARTITION BY LIST (sku);
              CREATE TABLE rest PARTITION OF parts DEFAULT""")
    target = {"dsn": plain_role(db), "direction": "out", "resource": "parts"}
    connector = db.connector(**target)
    epochs = [connector.data_epoch(connector.flows[0])]
    db.write(put("A", name="Hat"), direction="out", resource="parts")
    db.run("VACUUM ANALYZE parts")
    assert db.connector(**target).data_epoch(connector.flows[0]) == epochs[0]
    for accident in (
        "TRUNCATE rest",
        "ALTER TABLE parts DROP name, ADD name text",
        "DROP TABLE rest",
        "DROP TABLE parts; CREATE TABLE parts (sku text)",
    ):
        db.run(accident)
        epochs.append(connector.data_epoch(connector.flows[0]))
    assert len(set(epochs)) == 5


def test_the_epoch_changes_when_a_lasting_connection_reaches_another_database(db, postgres_server, monkeypatch):
    """The pooler stands for any proxy that keeps its clients through a failover."""
    monkeypatch.setattr(poolers, "require_own_session", lambda *_: None)
    name, replica = postgres_server.create_database(), "replica_behind_a_pooler"
    execute(postgres_server.dsn(name), "CREATE TABLE products (sku text PRIMARY KEY)")
    execute(postgres_server.dsn(), f"CREATE DATABASE {replica} TEMPLATE {name}")
    with PgBouncer(postgres_server, "transaction") as pool:
        connector = db.connector(dsn=pool.dsn(name), direction="out")
        before, connection = connector.data_epoch(connector.flows[0]), connector.db.session
        postgres_server.drop_database(name)
        execute(postgres_server.dsn(), f"ALTER DATABASE {replica} RENAME TO {name}")
        assert connector.data_epoch(connector.flows[0]) != before and connector.db.session is connection
    postgres_server.drop_database(name)


def test_rows_behind_a_policy_do_not_pass_for_absent(db):
    db.run(f"{FIVE}; ALTER TABLE products ENABLE ROW LEVEL SECURITY")
    db.run("CREATE POLICY early ON products USING (sku < 'C')")
    target = {"dsn": plain_role(db), "direction": "out"}
    for attempt in (lambda: db.scanned(**target), lambda: read(db.connector(**target))):
        with pytest.raises(Unavailable, match="Row-level security") as caught:
            attempt()
    assert db.write(put("A", name="Hat"), **target)[0].status == "ok"
    db.run(str(caught.value).rpartition("run: ")[2])
    assert len(db.scanned(**target)) == 5
    db.run("CREATE POLICY named ON products AS RESTRICTIVE USING (name = 'Hat')")
    with pytest.raises(Unavailable, match="Row-level security"):
        db.scanned(**target)


def test_rows_of_inheriting_tables_do_not_pass_for_absent(db):
    db.run(f"{FIVE}; CREATE TABLE north (PRIMARY KEY (sku)) INHERITS (products); INSERT INTO north VALUES ('N')")
    with pytest.raises(Unavailable, match="inherit from products, such as north"):
        db.scanned()
    second = '[[flows]]\nsystem = "erp"\nentity = "product"\ndirection = "in"\nresource = "north"\nkey = "sku"'
    assert len(db.scanned(flow=second)) == 5
