"""The PostgreSQL connector, against a real server."""

import json
import re
import threading
import time
from contextlib import closing, contextmanager
from datetime import UTC, date, datetime, timedelta
from datetime import time as time_of_day
from decimal import Decimal
from itertools import pairwise
from pathlib import Path
from uuid import UUID

import pytest

from crdtsync.errors import ConfigError
from crdtsync.hub import config
from crdtsync.hub.config import checks as config_checks
from crdtsync.hub.connector import Unavailable, Write
from crdtsync.testing.connectors import SinkContract, SourceContract
from tests.hub.connectors.sql_contract import Items, SqlContract
from tests.hub.contract import ENTITY, SECONDS, items
from tests.hub.servers.postgres import PostgresServer, execute, for_the_hub
from tests.system.integration.waiting import until

psycopg2 = pytest.importorskip("psycopg2")

from crdtsync.hub.connectors.postgres import replication, snapshot  # noqa: E402

PRODUCTS = "CREATE TABLE products (sku text PRIMARY KEY, name text, price numeric(8, 2) CHECK (price >= 0), notes text)"
LONG_TEXT = "(SELECT string_agg(md5(n::text), '') FROM generate_series(1, 500) n)"  # stored out of line
OUTBOX = "CREATE TABLE outbox (id bigserial PRIMARY KEY, sku text, type text, correlation_id text, payload jsonb)"
HISTORY = """CREATE TABLE history (sku text, name text, valid_from timestamptz, valid_to timestamptz, current boolean,
             version bigint, PRIMARY KEY (sku, valid_from))"""
AS_OUTBOX = {"resource": "outbox", "direction": "in", "flow": 'mode = "outbox"\ndelete_types = ["Removed"]'}
AS_HISTORY = {"resource": "history", "direction": "out", "flow": 'mode = "history"\nmap = { name = "name" }'}


def hub_file(dsn, flow="", resource="products", key='"sku"', direction="both", system=""):
    return f"""
        [entities.product]
        [systems.erp]
        type = "postgres"
        dsn = "{for_the_hub(dsn)}"
        {system}
        [[flows]]
        system = "erp"
        entity = "product"
        direction = "{direction}"
        resource = '{resource}'
        key = {key}
        {flow}
    """


class Stream:
    def __init__(self, connector, position):
        self.pages = connector.stream(position)
        self.first = self.page = next(self.pages)
        self.position, self.close = self.first.position, connector.close

    def until(self, done):
        deadline = time.monotonic() + 30
        while True:
            self.page = next(self.pages)
            self.position = self.page.position or self.position
            if done(self.page):
                return self.page
            assert time.monotonic() < deadline

    def take(self, count):
        events = []
        self.until(lambda page: events.extend(page.events) or len(events) >= count)
        return events


class Database:
    def __init__(self, dsn):
        self.dsn, self.opened = dsn, []
        self.slot = f"crdtsync_{dsn.rpartition('/')[2]}_erp"

    def run(self, statement, parameters=None):
        return execute(self.dsn, statement, parameters)

    def begin(self, statement):
        """A connection with an open transaction."""
        self.opened.append(psycopg2.connect(self.dsn))
        self.opened[-1].cursor().execute(statement)
        return self.opened[-1]

    def wait(self, query):
        until(lambda: self.run(query), what=query)

    def connector(self, dsn=None, **flow):
        self.opened.append(config_checks.new_connector(config.parse(hub_file(dsn or self.dsn, **flow)), "erp"))
        return self.opened[-1]

    def stream(self, position=None, **flow):
        return Stream(self.connector(**flow), position)

    def beside(self, stream, **flow):
        """A connector of the hub that has stored a stream's position."""
        connector = self.connector(**flow)
        connector.stream_position = lambda: stream.position
        return connector

    def stop(self, stream):
        stream.close()
        self.wait(f"SELECT FROM pg_replication_slots WHERE slot_name = '{self.slot}' AND NOT active")

    def scan(self, position=None, **flow):
        connector = self.connector(**flow)
        return connector.scan(connector.flows[0], position)

    def scanned(self, position=None, **flow):
        return [event for page in self.scan(position, **flow) for event in page.events]

    def write(self, *writes, **flow):
        connector = self.connector(**flow)
        return connector.write(connector.flows[0], writes)

    def confirmed(self):
        query = "SELECT confirmed_flush_lsn - '0/0' FROM pg_replication_slots WHERE slot_name = %s"
        return self.run(query, [self.slot])[0][0]


@pytest.fixture
def db(postgres_dsn):
    database = Database(postgres_dsn)
    database.run(PRODUCTS)
    yield database
    for opened in database.opened:
        opened.close()


def put(sku, changed=None, version=0, at=0, **data):
    return Write(sku, {"sku": sku}, data, data if changed is None else changed, version=version, time=at)


def delete(sku, **fields):
    return Write(sku, {"sku": sku}, {}, {}, deleted=True, **fields)


# The stream


def test_changes_arrive_in_order_with_their_old_key(db):
    stream = db.stream()
    db.run("""INSERT INTO products (sku) VALUES ('A'); UPDATE products SET price = 2;
              UPDATE products SET sku = 'B'; DELETE FROM products""")
    events = stream.take(4)
    assert [(e.data["sku"], e.type, e.deleted, e.previous) for e in events] == [
        ("A", "insert", False, None), ("A", "update", False, None),
        ("B", "update", False, {"sku": "A"}), ("B", "delete", True, None),
    ]  # fmt: skip
    assert events[3].data == {"sku": "B"} and abs(events[0].time - time.time()) < 3600
    assert [event.version for event in events] == sorted({event.version for event in events})


TYPED = [
    ("numeric", Decimal("12345678901234567890.120")),
    ("numeric", "NaN"),
    ("int8", 2**63 - 1),
    ("float8", 0.1 + 0.2),
    ("float8", float("-inf")),
    ("bool", False),
    ("text", "é ' \" \\ %s \n"),
    ("text", None),
    ("char(5)", "ab"),
    ("bytea", b"\x00\xff\\"),
    ("uuid", UUID(int=7)),
    ("date", date(2024, 2, 29)),
    ("date", "infinity"),
    ("time", time_of_day(1, 2, 3, 400)),
    ("timestamp", datetime(2024, 2, 29, 1, 2, 3, 450000)),
    ("timestamptz", datetime(2024, 2, 29, 1, 2, 3, tzinfo=UTC)),
    ("interval", timedelta(days=-2, seconds=3661, microseconds=5)),
    ("interval", "P1M"),
    ("jsonb", {"a": [1, None, Decimal("0.12345678901234567890123")]}),
    ("json", "text"),
    ("text[]", ["a,b", "", "NULL", None, '{"\\}', " x"]),
    ("int[]", [[1, 2], [3, None]]),
    ("int[]", []),
    ("bytea[]", [b"\x01"]),
    ("mood[]", ["calm"]),
    ("amount", Decimal("1.50")),
    ("inet", "127.0.0.0/8"),
]


def test_values_are_typed_alike_by_writer_stream_and_scan(db):
    columns = ", ".join(f'"%c{index}" {kind}' for index, (kind, _) in enumerate(TYPED))
    db.run(f"""CREATE TYPE mood AS ENUM ('calm'); CREATE DOMAIN amount AS numeric NOT NULL; CREATE SCHEMA "Odd";
               CREATE TABLE "Odd"."a ""%b" (sku int PRIMARY KEY, {columns});
               ALTER DATABASE {db.dsn.rpartition("/")[2]} SET DateStyle = German""")
    flow, data = {"resource": 'Odd.a "%b'}, {f"%c{index}": value for index, (_, value) in enumerate(TYPED)}
    stream = db.stream(**flow)
    connector = db.connector(**flow)
    connector.has_record = lambda _flow, key: key == "07"  # so the row 7 is no other record's
    (result,) = connector.write(connector.flows[0], [put("07", **data)])
    for event in (result.event, *db.scanned(**flow), streamed := stream.take(1)[0]):
        assert repr(event.data) == repr({"sku": 7, **data})
    assert streamed.own


@pytest.mark.parametrize("identity", ["DEFAULT", "FULL"])
def test_an_unchanged_toast_value_is_never_null(db, identity):
    db.run(f"ALTER TABLE products REPLICA IDENTITY {identity}; INSERT INTO products VALUES ('A', '', 1, {LONG_TEXT})")
    stream = db.stream()
    db.run("UPDATE products SET name = NULL; UPDATE products SET sku = 'B'")
    updated, moved = stream.take(2)
    assert updated.data["name"] is None and updated.previous is None
    assert len(updated.data["notes"]) == 16_000 if identity == "FULL" else "notes" not in updated.data
    assert len(moved.data["notes"]) == 16_000 and moved.previous == {"sku": "A"}


@pytest.mark.long
def test_a_huge_transaction_comes_in_pages_and_is_repeated_in_full(db, monkeypatch):
    monkeypatch.setattr(replication, "CONFIRM_SECONDS", 0)
    stream = db.stream()
    db.run("INSERT INTO products (sku) SELECT n FROM generate_series(1, 5000) n; UPDATE products SET price = 1")
    assert len(stream.take(1500)) <= 2500 and len(stream.page.events) <= replication.PAGE_EVENTS
    db.stop(stream)
    stream = db.stream(stream.position)
    events = stream.take(10_000)
    assert not stream.first.rescan and len(events) == 10_000
    assert all(a.version < b.version or (a.version == b.version and b.current) for a, b in pairwise(events))


def test_a_page_does_not_end_at_the_first_row_of_another_table(db):
    """The server describes the table first, and a read ends at that message."""
    db.run("CREATE TABLE parts (sku text PRIMARY KEY)")
    flow = '[[flows]]\nsystem = "erp"\nentity = "part"\ndirection = "in"\nresource = "parts"\nkey = "sku"'
    stream = db.stream(flow=f"{flow}\n[entities.part]")
    db.run("INSERT INTO products (sku) VALUES ('A')")
    db.run("INSERT INTO products (sku) VALUES ('B'), ('C'); INSERT INTO parts VALUES ('D')")
    page = stream.until(lambda page: any(event.data["sku"] == "B" for event in page.events))
    assert [event.data["sku"] for event in page.events[-3:]] == ["B", "C", "D"] and not page.unfinished


@pytest.mark.parametrize("reconnects", [False, True])
def test_a_full_page_leaves_its_last_transaction_whole_to_the_next(db, monkeypatch, reconnects):
    monkeypatch.setattr(replication, "PAGE_EVENTS", 100)
    monkeypatch.setattr(replication, "CONFIRM_SECONDS", 0)
    stream, skus = db.stream(), []
    for first in range(0, 450, 90):
        db.run(f"INSERT INTO products (sku) SELECT n FROM generate_series({first}, {first + 89}) n")
    while len(skus) < 450:
        page = stream.until(lambda page: page.events)
        assert len(page.events) == 90 and not page.unfinished
        skus += [int(event.data["sku"]) for event in page.events]
        if reconnects:
            db.stop(stream)
            stream = db.stream(stream.position)
            assert not stream.first.gaps
    assert skus == list(range(450))


def test_a_page_is_confirmed_only_after_it_was_stored(db, monkeypatch):
    monkeypatch.setattr(replication, "CONFIRM_SECONDS", 0)
    stream = db.stream()
    before = stream.position
    db.run("INSERT INTO products (sku) VALUES ('A')")
    stream.until(lambda page: page.events)
    db.stop(stream)
    assert db.confirmed() < stream.position["lsn"]
    stream = db.stream(before)
    assert stream.take(1)[0].data["sku"] == "A"
    stored = stream.position["lsn"]
    stream.until(lambda _: db.confirmed() >= stored)


@pytest.mark.long
def test_a_backlog_is_confirmed_only_up_to_a_page_that_has_waited_for_the_disk(db, monkeypatch):
    monkeypatch.setattr(replication, "PAGE_EVENTS", 10)
    monkeypatch.setattr(replication, "CONFIRM_SECONDS", 600)
    stream = db.stream()
    stream.until(lambda _: True)  # the first confirmation follows this page
    on_disk, left, unacknowledged = stream.position["lsn"], 300, 0
    for first in range(0, left, 10):
        db.run(f"INSERT INTO products (sku) SELECT n FROM generate_series({first}, {first + 9}) n")
    while left:
        page = stream.until(lambda _: True)
        assert db.confirmed() <= on_disk
        left, unacknowledged = left - len(page.events), unacknowledged + (not page.acknowledges)
        on_disk = stream.position["lsn"] if page.acknowledges else on_disk
    assert unacknowledged
    assert stream.until(lambda _: True).acknowledges


def test_an_idle_stream_releases_the_log(db, monkeypatch):
    monkeypatch.setattr(replication, "CONFIRM_SECONDS", 0)
    stream = db.stream()
    db.run("CREATE TABLE other AS SELECT generate_series(1, 1000)")
    ((lsn,),) = db.run("SELECT pg_current_wal_flush_lsn() - '0/0'")
    stream.until(lambda _: db.confirmed() >= lsn)
    db.stop(stream)
    assert not db.stream(stream.position).first.rescan


@pytest.mark.long
@pytest.mark.parametrize(
    "accident",
    [
        "SELECT pg_drop_replication_slot('{slot}')",
        "SELECT pg_replication_slot_advance('{slot}', pg_current_wal_flush_lsn())",
        "DROP PUBLICATION crdtsync_erp",
        "ALTER PUBLICATION crdtsync_erp DROP TABLE products",
    ],
)
def test_lost_changes_call_for_a_rescan_until_that_is_stored(db, accident):
    db.stop(stream := db.stream())
    db.run("INSERT INTO products (sku) VALUES ('A')")
    db.run(accident.format(slot=db.slot))
    db.stop(unstored := db.stream(stream.position))
    db.stop(stored := db.stream(stream.position))
    assert unstored.first.rescan and stored.first.rescan and not db.stream(stored.position).first.rescan


@pytest.mark.long
def test_a_clean_restart_of_the_server_needs_no_rescan(db, postgres_server):
    stream = db.stream()
    stream.until(lambda page: page.position is None)
    stopping = threading.Thread(target=postgres_server.stop)
    stopping.start()
    with pytest.raises(Unavailable):
        stream.until(lambda _: False)
    stopping.join()
    postgres_server.start()
    assert not db.stream(stream.position).first.rescan


def test_a_slot_that_the_file_names_is_not_dropped(db):
    db.run("SELECT pg_create_logical_replication_slot('theirs', 'pgoutput')")
    with pytest.raises(Unavailable, match="pg_drop_replication_slot"):
        db.stream(system='slot = "theirs"')
    assert db.run("SELECT FROM pg_replication_slots WHERE slot_name = 'theirs'")


def test_a_table_that_a_migration_replaced_is_published_again(db, monkeypatch):
    monkeypatch.setattr(replication, "LOOK_SECONDS", 0)
    stream = db.stream()
    db.run(f"DROP TABLE products; {PRODUCTS}")
    stream.until(lambda page: page.rescan)
    db.run("ALTER TABLE products ADD colour text; INSERT INTO products (sku, colour) VALUES ('A', 'red')")
    assert stream.take(1)[0].data["colour"] == "red"


def test_a_partitioned_table_is_added_later(db):
    db.stop(stream := db.stream())
    db.run("""CREATE TABLE parts (sku text PRIMARY KEY) PARTITION BY LIST (sku);
              CREATE TABLE rest PARTITION OF parts DEFAULT""")
    stream = db.stream(stream.position, resource="parts")
    db.run("INSERT INTO products (sku) VALUES ('ignored'); INSERT INTO rest VALUES ('A')")
    assert not stream.first.rescan and [(e.resource, e.data) for e in stream.take(1)] == [("parts", {"sku": "A"})]
    assert [event.data for event in db.scanned(resource="parts")] == [{"sku": "A"}]


def test_edits_of_a_mapped_column_that_was_renamed_are_not_skipped(db):
    flow = 'map = { title = "name" }'
    stream = db.stream(flow=flow)
    db.run("ALTER TABLE products RENAME name TO label; INSERT INTO products (sku, label) VALUES ('A', 'Hat')")
    with pytest.raises(Unavailable, match="no column 'name'"):
        stream.take(1)
    db.stop(stream)
    with pytest.raises(Unavailable, match="no column 'name'"):
        db.stream(stream.position, flow=flow)
    db.run("ALTER TABLE products RENAME label TO name")
    stream = db.stream(stream.position, flow=flow)
    stream.until(lambda page: page.rescan)
    db.run("INSERT INTO products (sku) VALUES ('B')")
    assert not stream.until(lambda page: any(event.data["sku"] == "B" for event in page.events)).rescan


def test_a_table_without_replica_identity_is_not_published(db):
    db.run("CREATE TABLE bare (sku text); INSERT INTO bare VALUES ('A')")
    with pytest.raises(Unavailable, match="REPLICA IDENTITY FULL"):
        db.stream(resource="bare")
    assert db.run("DELETE FROM bare RETURNING sku") == [("A",)]


def test_rows_get_an_alias_if_the_replica_identity_is_not_the_key(db):
    db.run("CREATE TABLE items (id serial PRIMARY KEY, sku text UNIQUE); INSERT INTO items (sku) VALUES ('A')")
    stream, (scanned,) = db.stream(resource="items"), db.scanned(resource="items")
    db.run("DELETE FROM items")
    assert scanned.aliases and stream.take(1)[0].aliases == scanned.aliases


def test_an_outbox_follows_commit_order_when_transactions_overlap(db):
    db.run(OUTBOX)
    stream = db.stream(**AS_OUTBOX)
    slow = db.begin("""INSERT INTO outbox VALUES (DEFAULT, 'A', 'Removed', 'order-7', '{}')""")
    db.run("""INSERT INTO outbox VALUES (DEFAULT, 'A', 'Priced', NULL, '{"price": 2}'); DELETE FROM outbox""")
    (first,) = stream.take(1)
    db.stop(stream)
    slow.commit()
    (second,) = db.stream(stream.position, **AS_OUTBOX).take(1)
    assert (first.id, first.type, first.deleted, first.data["payload"]) == ("outbox:2", "Priced", False, {"price": 2})
    assert (second.id, second.correlation, second.deleted) == ("outbox:1", "order-7", True)
    assert first.version < second.version


# The scan


def test_a_scan_resumes_and_its_versions_fit_the_stream(db, monkeypatch):
    monkeypatch.setattr(snapshot, "PAGE_ROWS", 2)
    flow = {"resource": "pairs", "key": '["a", "b"]'}
    db.run("""CREATE TABLE pairs (a int, b date, c int, PRIMARY KEY (a, b));
              INSERT INTO pairs VALUES (9, '2024-01-01'), (9, '2024-01-02'), (10, '2024-01-01'); ANALYZE pairs""")
    stream, first = db.stream(**flow), next(db.scan(**flow))
    db.run("UPDATE pairs SET c = 1")
    (rest,) = db.scanned(first.position, **flow)
    assert first.total == 3 and rest.data == {"a": 10, "b": date(2024, 1, 1), "c": 1}
    assert all(first.events[0].version < event.version < rest.version for event in stream.take(3))


def test_a_table_without_a_unique_index_is_scanned_in_full(db, monkeypatch):
    monkeypatch.setattr(snapshot, "PAGE_ROWS", 2)
    db.run("CREATE TABLE bare AS SELECT 'A' AS sku, generate_series(1, 5) AS n")
    assert [event.data["n"] for event in db.scanned(resource="bare")] == [1, 2, 3, 4, 5]


@pytest.mark.long
def test_a_commit_that_is_streamed_before_it_is_visible_beats_the_scan(db, monkeypatch):
    """Waiting for a standby that does not exist holds a commit between the two."""
    monkeypatch.setattr(snapshot, "PAGE_ROWS", 1)
    db.run("INSERT INTO products (sku, name) VALUES ('A', 'old'), ('B', 'old')")
    stream, running = db.stream(), db.scan()
    next(running)
    writer = db.begin("UPDATE products SET name = 'new'")
    committing = threading.Thread(target=writer.commit)
    try:
        db.run("ALTER SYSTEM SET synchronous_standby_names = 'absent'")
        db.run("SELECT pg_reload_conf()")
        db.wait("SELECT WHERE current_setting('synchronous_standby_names') = 'absent'")
        db.run("CHECKPOINT")  # the checkpointer is the process that turns the waiting on
        committing.start()
        streamed, (scanned,) = stream.take(2)[1], next(running).events
        assert scanned.data["name"] == "old" and scanned.version < streamed.version
        with pytest.raises(Unavailable, match=f"process {writer.info.backend_pid}"):
            db.scanned(system="timeout = 0.5")
    finally:
        db.run("ALTER SYSTEM RESET synchronous_standby_names")
        db.run("SELECT pg_reload_conf()")
        committing.join()
    assert all(event.data["name"] == "new" and event.version > streamed.version for event in db.scanned())


# Writes


def test_only_changed_columns_are_updated(db):
    db.run("INSERT INTO products VALUES ('A', 'Edited', 1, 'kept'), ('C', 'Fez', 1, NULL)")
    results = db.write(put("A", {"price": 2.5}, name="Hat", price=2.5), put("B", {}, name="Cap"), put("C", {}, name=""))
    db.write(put("D", name="Bowler"), flow="creates = false")
    assert db.run("SELECT sku, name, price::text FROM products ORDER BY 1") == [
        ("A", "Edited", "2.50"), ("B", "Cap", None), ("C", "Fez", "1.00"),
    ]  # fmt: skip
    assert [result.event.data["name"] for result in results] == ["Edited", "Cap", "Fez"]
    assert str(results[0].event.data["price"]) == "2.50"


@pytest.mark.long
def test_own_writes_are_marked_but_not_their_effects_on_other_rows(db):
    db.run("""INSERT INTO products (sku) VALUES ('total');
              CREATE FUNCTION total() RETURNS trigger LANGUAGE plpgsql
              AS $$ BEGIN UPDATE products SET price = 1 WHERE sku = 'total'; RETURN NULL; END $$;
              CREATE TRIGGER total AFTER INSERT ON products EXECUTE FUNCTION total()""")
    stream = db.stream()
    (result,) = db.write(put("A", name="Hat"))
    db.run("UPDATE products SET name = 'Cap' WHERE sku = 'A'")
    db.write(put("A", name="Fez"), system='slot = "another_hub"')
    db.write(delete("A"))
    events = stream.take(5)
    assert [(e.data["sku"], e.own) for e in events] == [
        ("A", True), ("total", False), ("A", False), ("A", False), ("A", True),
    ]  # fmt: skip
    assert result.event.version < events[0].version


@pytest.mark.long
@pytest.mark.parametrize(
    ("type", "key"),
    [
        ("timestamptz", "2022-03-02 10:00:00"),
        ("timestamptz(3)", "2022-03-02T10:00:00.999500+02:00"),
        ("timestamp", "2022-03-02 10:00:00+02:00"),
        ("numeric(8, 2)", "1.5"),
        ("numeric(8, 2)", "1.005"),
    ],
)
def test_an_own_write_is_marked_although_its_column_stores_the_key_in_another_form(db, type, key):
    """A partitioned table's marks name the keys."""
    db.run(f"""DROP TABLE products; CREATE TABLE products (sku {type} PRIMARY KEY, name text) PARTITION BY HASH (sku);
               CREATE TABLE everything PARTITION OF products FOR VALUES WITH (MODULUS 1, REMAINDER 0)""")
    stream = db.stream()
    db.write(put(key, name="Hat"))
    assert [event.own for event in stream.take(1)] == [True]


def test_a_refused_row_is_rejected_alone(db):
    db.run("""CREATE TABLE brands (id int PRIMARY KEY); INSERT INTO brands VALUES (1);
              ALTER TABLE products ADD brand int REFERENCES brands DEFERRABLE INITIALLY DEFERRED""")
    bad = [{"price": -1}, {"price": "private"}, {"brand": 7}, {"name": "\0"}, {"name": "\ud800"}, {"size": 1}]
    writes = [put("A", brand=1.0), *(put(str(index), **data) for index, data in enumerate(bad)), put("B")]
    results = db.write(*writes, flow="pii = true\nall_columns = false")  # which has no substitutes
    assert [result.status for result in results] == ["ok", *["rejected"] * 6, "ok"]
    assert "products_price_check" in results[1].reason and "private" not in results[2].reason
    assert db.run("SELECT sku FROM products ORDER BY 1") == [("A",), ("B",)]


def test_a_missing_column_holds_the_flow(db):
    with pytest.raises(Unavailable, match="no column 'colour'"):
        db.write(put("A", colour="red"), flow='map = { colour = "colour" }')


def periods(db):
    seconds = "extract(epoch FROM {})::float8".format
    return db.run(f"SELECT name, {seconds('valid_from')}, {seconds('valid_to')}, current FROM history ORDER BY 2")


@pytest.mark.long
def test_a_history_table_has_one_period_for_each_state(db):
    db.run(HISTORY)
    hat, cap = put("A", None, 1, 10, name="Hat"), put("A", None, 2, 20, name="Cap")
    for write in (hat, hat, cap, hat, cap, put("A", None, 3, 25, name="Cap")):
        assert db.write(write, **AS_HISTORY)[0].status == "ok"
    assert periods(db) == [("Hat", 10, 20, False), ("Cap", 20, None, True)]
    assert [event.data["name"] for event in db.scanned(**AS_HISTORY)] == ["Cap"]
    for write in (delete("A", version=5, time=30), put("A", None, 4, 28, name="Late")):
        db.write(write, **AS_HISTORY)
    assert periods(db)[1:] == [("Cap", 20, 30, False)]
    for write in (put("A", None, 6, 40, name="Fez"), put("A", None, 7, 35, name="Slow clock")):
        db.write(write, **AS_HISTORY)
    assert periods(db)[2:] == [("Fez", 40, 40.000001, False), ("Slow clock", 40.000001, None, True)]
    db.write(delete("A", erase=True), put("B", None, 1, 50, name="Other"), **AS_HISTORY)
    assert periods(db) == [("Other", 50, None, True)]


# Checks


def apply_fixes(db, **flow):
    """Run the SQL of each finding until none is left, and return the findings."""
    messages = []
    for _ in range(4):
        found = [p.message for p in db.connector(**flow).check() if "max_slot_wal_keep_size" not in p.message]
        if not found:
            return " ".join(messages)
        messages += found
        for message in found:
            if "un: " in message:
                db.run(message.rpartition("un: ")[2])
    raise AssertionError(found)


@pytest.mark.long
def test_the_sql_of_the_findings_is_all_that_a_plain_role_needs(db):
    role = f"hub_{db.slot}"
    db.run(f"CREATE ROLE {role} LOGIN; CREATE SCHEMA shop; CREATE UNLOGGED TABLE shop.items (sku text)")
    flow = {"dsn": db.dsn.replace("postgres@", f"{role}@"), "resource": "shop.items", "flow": 'map = { a = "name" }'}
    findings = apply_fixes(db, **flow)
    for expected in ("REPLICATION", "USAGE", "GRANT SELECT", "ADD COLUMN", "UNIQUE", "IDENTITY", "LOGGED", "ADD TABLE"):
        assert expected in findings
    stream = db.stream(**flow)
    db.write(put("A", name="Hat"), **flow)
    assert stream.take(1)[0].own and len(db.scanned(**flow)) == 1


@pytest.mark.parametrize("flow", [AS_OUTBOX, AS_HISTORY, {"resource": "absent"}])
def test_check_offers_a_missing_table_and_changes_nothing(db, flow):
    assert "CREATE TABLE" in apply_fixes(db, **flow)
    assert (
        db.run("SELECT FROM pg_publication UNION SELECT FROM pg_replication_slots WHERE database = current_database()")
        == []
    )


def test_check_finds_an_identity_beside_the_key_and_a_partial_publication(db):
    db.run("""CREATE TABLE items (id int PRIMARY KEY, sku text NOT NULL UNIQUE);
              CREATE PUBLICATION crdtsync_erp WITH (publish = 'insert')""")
    findings = apply_fixes(db, resource="items")
    assert "REPLICA IDENTITY FULL" in findings and "leaves changes out" in findings


@pytest.mark.long
def test_check_finds_a_server_without_logical_decoding():
    with PostgresServer(wal_level="replica") as server, closing(Database(server.dsn()).connector()) as connector:
        assert "ALTER SYSTEM SET wal_level = logical;" in connector.check()[0].message


@pytest.mark.long
def test_a_slot_that_the_server_invalidated_is_replaced():
    with PostgresServer(max_slot_wal_keep_size=0) as server:
        db = Database(server.dsn())
        db.run(PRODUCTS)
        db.stop(stream := db.stream())
        db.run("INSERT INTO products (sku) VALUES ('A'); SELECT pg_switch_wal()")
        db.run("CHECKPOINT")
        with closing(db.connector()) as connector:
            assert "has lost its log" in connector.check()[0].message
            assert Stream(connector, stream.position).first.rescan


@pytest.mark.parametrize(
    ("dsn", "system", "accepted"),
    [
        ("postgresql://db.example/erp", "", False),
        ("host=localhost,db.example sslmode=prefer", "", False),
        ("host=localhost hostaddr=192.0.2.1", "", False),
        ("postgresql://db.example/erp", "insecure = true", True),
        ("postgresql://db.example/erp?sslmode=require", "", True),
        ("host=/run/postgresql", "", True),
        ("postgresql://[::1]/erp", "", True),
    ],
)
def test_plaintext_stays_on_this_machine(dsn, system, accepted):
    """The file is only parsed."""
    if accepted:
        assert config.parse(hub_file(dsn, system=system)).systems["erp"].settings.dsn == dsn
    else:
        with pytest.raises(ConfigError, match="sslmode"):
            config.parse(hub_file(dsn, system=system))


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ({"dsn": "hunter22"}, "must have the form"),
        ({"system": 'slot = "A-b"'}, "lower-case"),
        ({"resource": ""}, "name of a table"),
        ({"flow": 'mode = "outbox"'}, 'needs direction = "in"'),
        ({"direction": "out", "flow": 'mode = "history"\nmap = { a = "version" }'}, "maintains the column"),
    ],
)
def test_mistakes_in_the_file_are_explained(keys, message):
    with pytest.raises(ConfigError, match=message) as caught:
        config.parse(hub_file(**{"dsn": "host=localhost", **keys}))
    assert "hunter22" not in str(caught.value)


# In a running hub


@pytest.fixture
def erp(db, relayed, postgres_server):
    """The keys of the system, and an outage of it."""
    dsn, outage = relayed(for_the_hub(db.dsn), postgres_server.port)
    return f'type = "postgres"\ndsn = "{dsn}"', outage


@pytest.mark.long
def test_the_documented_setup_works_for_a_plain_role(db, hub):
    page = (Path(__file__).parents[3] / "docs/reference/connectors/postgres.md").read_text()
    setup, outbox, history = re.findall(r"```sql\n(.*?)```", page, re.DOTALL)
    db.run("DROP TABLE products;" + re.sub("ALTER SYSTEM.*", "", setup) + outbox + history)
    text = "".join(re.findall(r"```toml\n(.*?)```", page, re.DOTALL))
    text = text.replace("postgresql://crdtsync@127.0.0.1/erp", db.dsn.replace("postgres@", "crdtsync@"))
    environment = {"ERP_PASSWORD": "choose one"}
    with closing(config_checks.new_connector(config.parse(text, environment=environment), "erp")) as connector:
        fixes = [problem.message.rpartition("un: ")[2] for problem in connector.check() if not problem.warning]
    assert len(fixes) == 3 and not any("products" in fix for fix in fixes)  # only for the two optional tables
    db.run(" ".join(fixes))
    hub(text, environment=environment)
    until(lambda: db.run("SELECT sku, list_price::text FROM products") == [("A-1", "19.90")], SECONDS)
    db.run("UPDATE products SET name = 'Kettle'")
    until(lambda: db.run("SELECT name FROM product_history WHERE current") == [("Kettle",)], SECONDS)


@pytest.mark.long
class TestTable(SqlContract):
    @pytest.fixture
    def table(self, db, erp):
        @contextmanager
        def gap():
            idle = f"slot_name = '{db.slot}' AND NOT active"
            db.wait(f"SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE {idle}")
            yield

        table = Items(db.run, *erp)
        table.keeping_names = (
            "CREATE FUNCTION keep() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.name = OLD.name; RETURN NEW; END'",
            "CREATE TRIGGER keep BEFORE UPDATE ON items FOR EACH ROW EXECUTE FUNCTION keep()",
            "DROP TRIGGER keep ON items",
        )
        table.gap, table.lose_data = gap, lambda: db.run("TRUNCATE items")
        return table

    def test_nothing_is_lost_when_the_server_crashes(self, db, hub, table, postgres_server):
        table.put("first", "x", 0)
        node = hub(ENTITY + table.toml).node
        until(lambda: items(node), SECONDS)
        db.run("INSERT INTO items SELECT n, 'x', n FROM generate_series(1, 1500) n")
        table.delete("first")
        until(lambda: "item:1" in node, SECONDS)
        postgres_server.kill()
        node.map("item:offline").update({"title": "y", "quantity": 1})
        postgres_server.start()
        table.put("1", "after", 1)
        expected = {str(n): ("x", n) for n in range(2, 1501)} | {"1": ("after", 1), "offline": ("y", 1)}
        until(lambda: items(node) == expected == table.read(), SECONDS)

    def test_a_backfill_beside_changes_ends_equal(self, db, hub, origin, monkeypatch):
        monkeypatch.setattr(snapshot, "PAGE_ROWS", 10)
        db.run(f"INSERT INTO items SELECT n, {LONG_TEXT}, 0 FROM generate_series(100, 299) n")
        node = hub(ENTITY + origin.toml).node
        for n in range(299, 100, -4):
            db.run(f"UPDATE items SET quantity = {n} WHERE sku = '{n}'; DELETE FROM items WHERE sku = '{n - 1}'")
        expected = origin.read()
        until(lambda: items(node) == expected, SECONDS)


@pytest.mark.long
class TestIdentityBesideTheKey(SourceContract):
    @pytest.fixture
    def origin(self, db, erp):
        return Items(db.run, *erp, "id serial PRIMARY KEY, sku text UNIQUE").flow("in")

    def test_a_key_moves_to_another_row(self, db, hub, origin):
        origin.put("A", "first", 1)
        node = hub(ENTITY + origin.toml).node
        until(lambda: items(node), SECONDS)
        db.run("UPDATE items SET sku = 'B'; INSERT INTO items (sku, name, quantity) VALUES ('A', 'second', 1)")
        origin.put("B", "first", 2)
        until(lambda: items(node) == {"A": ("second", 1), "B": ("first", 2)}, SECONDS)
        origin.delete("B")
        until(lambda: items(node) == {"A": ("second", 1)}, SECONDS)


class Outbox:
    put_unreadable = Items.put_unreadable

    def __init__(self, db, erp):
        db.run(OUTBOX)
        keys = f'{AS_OUTBOX["flow"]}\nmap = {{ title = "payload.title", quantity = "payload.quantity" }}'
        table = Items(db.run, *erp).flow("in", keys)
        self.db, self.toml, self.outage = db, table.toml.replace('"items"', '"outbox"'), table.outage

    def put(self, key, title, quantity):
        payload = json.dumps({"title": title, "quantity": quantity})
        self.db.run("INSERT INTO outbox (sku, payload) VALUES (%s, %s)", (key, payload))

    def delete(self, key):
        self.db.run("INSERT INTO outbox (sku, type) VALUES (%s, 'Removed')", (key,))


@pytest.mark.long
class TestOutbox(SourceContract):
    @pytest.fixture
    def origin(self, db, erp):
        return Outbox(db, erp)

    def test_a_backfill_replays_the_rows_in_order(self, db, hub, origin):
        for quantity in range(12):
            origin.put("A", "Kettle", quantity)
        origin.put("B", "Pot", 1)
        origin.delete("B")
        db.run("""INSERT INTO outbox (sku, payload) VALUES ('A', '{"title": "Urn"}')""")
        node = hub(ENTITY + origin.toml).node
        until(lambda: items(node) == {"A": ("Urn", 11)}, SECONDS)


class History(Items):
    def __init__(self, db, erp):
        columns = "sku text, valid_from timestamptz, valid_to timestamptz, current boolean, version bigint"
        super().__init__(db.run, *erp, columns)
        self.flow("out", 'mode = "history"\nmap = { title = "name", quantity = "quantity" }')

    def read(self):
        return {key: tuple(rest) for key, *rest in self.run("SELECT sku, name, quantity FROM items WHERE current")}


@pytest.mark.long
class TestHistory(SinkContract):
    @pytest.fixture
    def target(self, db, erp):
        return History(db, erp)


@pytest.mark.long
def test_a_page_does_not_end_after_the_first_rows_of_a_transaction_because_its_time_is_up(db, monkeypatch):
    monkeypatch.setattr("crdtsync.hub.connectors.postgres.replication.IDLE_SECONDS", 0)
    stream = db.stream()
    for first in range(0, 4500, 900):
        db.run(f"INSERT INTO products (sku) SELECT 'P' || n FROM generate_series({first}, {first + 899}) n")
        assert len(stream.until(lambda page: page.events).events) == 900


@pytest.mark.long
def test_a_page_keeps_the_first_row_of_a_slow_transaction_with_the_others(db, monkeypatch):
    stream = db.stream()
    slow = db.begin("INSERT INTO products (sku) SELECT 'P' || n FROM generate_series(1, 900) n")
    db.run("CREATE TABLE noise (n integer)")
    ((end,),) = db.run("SELECT pg_current_wal_flush_lsn() - '0/0'")
    monkeypatch.setattr("crdtsync.hub.connectors.postgres.replication.CONFIRM_SECONDS", 0)
    stream.until(lambda page: page.position and page.position["lsn"] >= end)
    monkeypatch.setattr("crdtsync.hub.connectors.postgres.replication.CONFIRM_SECONDS", 600)
    stream.until(lambda page: True)
    db.run("INSERT INTO noise VALUES (1)")
    for _ in range(2):  # a keepalive moves the stream past its stored position
        stream.until(lambda page: True)
    slow.commit()
    assert len(stream.until(lambda page: page.events).events) == 900
