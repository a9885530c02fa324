"""Chinook goes from PostgreSQL to MinIO, with a history, while it is written and the hub is killed."""

import gzip
import random
import signal
import threading
import time
from contextlib import contextmanager
from itertools import count, pairwise

import polars
import pytest

import crdtsync
from crdtsync.hub.operations.actions import forget
from crdtsync.hub.store.logs.change_log import ChangeLog
from crdtsync.hub.store.state import BACKFILLS, State
from tests.cli.running import call, started
from tests.hub.servers import sample
from tests.hub.whole_databases.databases import Postgres
from tests.lengths import KILLS
from tests.system.integration.waiting import until

PATIENCE = 300
HISTORY = """
[[flows]]
system = "lake"
entity = "track"
direction = "out"
table_like = "{source}"
every = "500ms"

[[flows]]
system = "lake"
entity = "track"
direction = "out"
resource = "track_history"
mode = "history"
table_like = "{source}"
every = "500ms"
"""
SALE = """
    BEGIN;
    INSERT INTO invoice (customer_id, invoice_date, total) VALUES ({customer}, now(), 0);
    INSERT INTO invoice_line (invoice_id, track_id, unit_price, quantity)
        SELECT currval(pg_get_serial_sequence('invoice', 'invoice_id')), track_id, unit_price, 2
        FROM track WHERE track_id BETWEEN {track} AND {track} + 2;
    UPDATE invoice SET total = {number} * 0.01 WHERE invoice_id = (SELECT max(invoice_id) FROM invoice);
    UPDATE track SET milliseconds = {number} WHERE track_id = 1;
    UPDATE track SET unit_price = unit_price + 0.01 WHERE track_id = {track};
    DELETE FROM invoice_line WHERE invoice_line_id = {line};
    DELETE FROM playlist_track WHERE track_id = {track};
    COMMIT"""


@contextmanager
def steady_sales(database):
    """Yields their numbers.  Each is also a version of the first track."""
    chance, stop, sold = random.Random(1), threading.Event(), []

    def sell():
        with database.cursor() as cursor:
            for number in count(1):
                values = {"customer": chance.randint(1, 59), "track": chance.randint(2, 3500)}
                cursor.execute(SALE.format(number=number, line=chance.randint(1, 2240), **values))
                sold.append(number)
                if stop.wait(0.1):
                    return

    (thread := threading.Thread(target=sell)).start()
    try:
        yield sold
        assert thread.is_alive()
    finally:
        stop.set()
        thread.join()


def commits(lake):
    return sum(key.endswith(".json") for key in lake.bucket.objects())


def changes_of_first_track(directory):
    """From the hub's change log: each number, and whether the source's first copy has brought it."""
    with crdtsync.open(directory) as node:
        store = State(node)
        entries = [entry for entry in ChangeLog(store).entries("track", mentioning=["1"]) if entry.change.key == "1"]
        (copied_at,) = (row["finished"] for flow, row in store.rows.items(BACKFILLS) if flow.endswith(".track"))
    entries.sort(key=lambda entry: entry.change.version)
    return [
        (entry.change.new["milliseconds"], not entry.change.transaction and entry.committed <= copied_at)
        for entry in entries
    ]


def differing(database, lake):
    found = []
    for (name,) in database.run("SELECT tablename FROM pg_tables WHERE schemaname = 'public' AND tablename !~ 'crdt'"):
        with database.cursor() as cursor:
            cursor.execute(f"SELECT * FROM {name}")
            columns, rows = [column.name for column in cursor.description], sorted(cursor.fetchall(), key=repr)
        found += [] if lake.rows(name, *columns) == rows else [name]
    return found


def await_commits(lake, count, process):
    until(lambda: commits(lake) >= count or process.process.poll() is not None, 300, every=0.3)
    assert process.process.poll() is None, process.stderr


@pytest.mark.long
@pytest.mark.timeout(3000)
def test_polars_reads_the_rows_and_sums_of_the_source_after_kills(tmp_path, written, postgres_dsn, lake_on_s3):
    database, lake, chance = Postgres(postgres_dsn), lake_on_s3, random.Random(2)
    script = gzip.decompress(sample("chinook/postgresql.sql.gz").read_bytes()).decode("utf-8-sig")
    database.run(script.partition("\\c chinook_serial;")[2], "UPDATE track SET milliseconds = 0 WHERE track_id = 1")
    text, file = written(database, lake), tmp_path / "hub.toml"
    file.write_text(text + HISTORY.format(source=database.run("SELECT current_database()")[0][0]))

    with steady_sales(database) as sold:
        for kill in range(KILLS):
            if kill == KILLS // 2:
                database.run("ALTER TABLE invoice ADD COLUMN tip numeric(6, 3)", "UPDATE invoice SET tip = total / 8")
            wanted = commits(lake) + chance.randint(1, 12)
            with started(tmp_path / "data", "--hub", str(file)) as process:
                await_commits(lake, wanted, process)
                time.sleep(chance.uniform(0, 0.5))  # only varies the moment of the kill
                assert process.end(signal.SIGKILL) == -signal.SIGKILL, process.stderr
            assert "Traceback" not in process.stderr, process.stderr

    def versions():
        return lake.frame("track_history").sort("track_id", "_valid_from")

    with started(tmp_path / "data", "--hub", str(file)) as process:
        until(lambda: not differing(database, lake), PATIENCE, every=2)
        prices = database.run("SELECT track_id, unit_price, milliseconds FROM track ORDER BY 1")
        current = polars.col("_current"), ("track_id", "unit_price", "milliseconds")
        until(lambda: versions().filter(current[0]).select(current[1]).rows() == prices, PATIENCE, every=1)
        verified = call("hub", "verify", "--node", process.addresses["clients"])
        assert verified.code == 0, verified
        assert not [line for line in process.lines if "lake." in line and "repairs" in line], process.stderr

    lines, invoices = lake.frame("invoice_line"), lake.frame("invoice")
    assert invoices.schema["total"] == polars.Decimal(10, 2) and invoices.schema["tip"] == polars.Decimal(6, 3)
    assert [(invoices["total"].sum(), invoices["tip"].sum())] == database.run(
        "SELECT sum(total), sum(tip) FROM invoice"
    )
    revenue = (lines["unit_price"] * lines["quantity"]).sum()
    assert [(revenue,)] == database.run("SELECT sum(unit_price * quantity) FROM invoice_line")
    first_track, logged = versions().filter(polars.col("track_id") == 1), changes_of_first_track(tmp_path / "data")
    assert first_track["milliseconds"].to_list() == [number for number, _ in logged] and logged[-1][0] == sold[-1]
    # Only the source's first copy passes over versions: it reads the row as it is, which can be ahead of the log.
    assert all(later == number + 1 for (number, _), (later, is_copied) in pairwise(logged) if not is_copied)
    assert sum(is_copied for _, is_copied in logged) <= 2 and len(logged) > len(sold) / 2
    assert all(one[1] == other[0] for one, other in pairwise(first_track.select("_valid_from", "_valid_to").rows()))


@pytest.mark.long
def test_forget_reaches_the_old_objects_of_a_bucket(hub, written, shop, lake_on_s3):
    running, lake = hub(written(shop, lake_on_s3, "history")), lake_on_s3
    until(lambda: lake.rows("customer", "name") == [("Ada",), ("Grace",)], PATIENCE, every=0.5)
    shop.run("UPDATE customer SET name = 'Ada Lovelace' WHERE id = 1")
    until(lambda: len(lake.rows("customer", "name")) == 3, PATIENCE, every=0.5)
    lake.bucket.client.put_object(Bucket=lake.bucket.name, Key="lake/customer/_change_data/theirs", Body=b"Ada")
    ada = next(lake.bucket.read(key) for key in lake.mentions("customer", "Ada") if key.endswith(".parquet"))
    lake.bucket.client.put_object(Bucket=lake.bucket.name, Key="lake/customer/Xy/uncommitted.parquet", Body=ada)
    lake.bucket.client.put_object(Bucket=lake.bucket.name, Key="lake/customer/_symlink_format_manifest/a", Body=b"")
    places = forget(running.pipeline.state, "customer", "1", wait=PATIENCE)
    assert [each["status"] for each in places if each["place"] == "lake"] == ["erased"]
    assert lake.mentions("customer", "Ada") == [] and lake.rows("customer", "name") == [("Grace",)]
    assert "lake/customer/_symlink_format_manifest/a" in lake.files("customer")
