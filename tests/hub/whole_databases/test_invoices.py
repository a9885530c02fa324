"""Two commands connect three databases.  Invoices are written in all of them while the hub is killed many times."""

import gzip
import json
import random
import signal
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from tests.cli.running import call, command, started
from tests.hub.servers import sample
from tests.hub.whole_databases.databases import SQLite
from tests.lengths import KILLS
from tests.system.integration.waiting import until

PATIENCE = 600
# The part of Chinook that the invoices use.
SMALL = """
    CREATE TABLE track (track_id serial PRIMARY KEY, name varchar(200) NOT NULL);
    CREATE TABLE customer (
        customer_id serial PRIMARY KEY, first_name varchar(40) NOT NULL, last_name varchar(20) NOT NULL,
        email varchar(60) NOT NULL);
    CREATE TABLE invoice (
        invoice_id serial PRIMARY KEY, customer_id int NOT NULL REFERENCES customer, invoice_date timestamp NOT NULL,
        billing_address varchar(70), total numeric(10, 2) NOT NULL);
    CREATE TABLE invoice_line (
        invoice_line_id serial PRIMARY KEY, invoice_id int NOT NULL REFERENCES invoice,
        track_id int NOT NULL REFERENCES track, unit_price numeric(10, 2) NOT NULL, quantity int NOT NULL);
    INSERT INTO track (name) SELECT 'Track ' || n FROM generate_series(1, 20) n;
    INSERT INTO customer VALUES (DEFAULT, 'A', 'B', 'first@example.com');
    INSERT INTO invoice VALUES (DEFAULT, 1, '2021-01-01', 'Street 1', 0.99);
    INSERT INTO invoice_line VALUES (DEFAULT, 1, 3, 0.99, 1);
"""
LINES = """
    SELECT billing_address, email, invoice_date, total, track.name, invoice_line.unit_price, quantity
    FROM invoice JOIN customer USING (customer_id) JOIN invoice_line USING (invoice_id) JOIN track USING (track_id)
"""


def lines_of(database):
    """Every line with its invoice, customer and track, and without any id."""
    rows = database.rows(LINES) or ()
    return Counter(
        (address, email, str(day), f"{total:.2f}", track, f"{price:.2f}", quantity)
        for address, email, day, total, track, price, quantity in rows
    )


def sizes_of(database, tables):
    return {table: (database.rows(f"SELECT count(*) FROM {table}") or [[None]])[0][0] for table in tables}


class Till:
    """Writes invoices, each with a new customer, and leaves all ids to its database."""

    def __init__(self, name, database):
        self.name, self.database, self.random = name, database, random.Random(name)
        self.tracks = database.run("SELECT track_id, name FROM track")
        self.invoices, self.lines = 0, Counter()
        self.shoppers = threading.Semaphore(0)  # so that the backlog is bounded on a slow machine

    def sell_until(self, stop):
        with self.database.cursor() as cursor:
            while not stop.wait(0.2):
                if self.shoppers.acquire(blocking=False):
                    self.sell(cursor, f"{self.name}-{self.invoices}")

    def sell(self, cursor, label):
        def insert(table, **values):
            row = ", ".join(map(repr, values.values()))
            cursor.execute(f"INSERT INTO {table} ({', '.join(values)}) VALUES ({row}) RETURNING {table}_id")
            return cursor.fetchall()[0][0]

        tracks, email, day = self.random.sample(self.tracks, 3), f"{label}@example.com", "2026-03-01 12:00:00"
        cursor.execute("BEGIN IMMEDIATE" if isinstance(self.database, SQLite) else "BEGIN")
        customer = insert("customer", first_name="New", last_name=label, email=email)
        invoice = insert("invoice", customer_id=customer, invoice_date=day, billing_address=label, total=6.6)
        for quantity, (track, name) in enumerate(tracks, 1):
            insert("invoice_line", invoice_id=invoice, track_id=track, unit_price=1.1, quantity=quantity)
            self.lines[label, email, day, "6.60", name, "1.10", quantity] += 1
        cursor.execute("COMMIT")
        self.invoices += 1


def await_rows(databases, sizes, lines, process):
    def is_complete(database):
        return sizes_of(database, sizes) == sizes and lines_of(database) == lines

    with suppress(AssertionError):  # those below say more
        until(lambda: all(map(is_complete, databases.values())), PATIENCE, every=0.2)
    for name, database in databases.items():
        assert sizes_of(database, sizes) == sizes, f"{name}\n{process.stderr[-5000:]}"
        found = lines_of(database)
        assert (found - lines, lines - found) == ({}, {}), name


def send_shoppers(tills):
    for till in tills:
        till.shoppers.release(10)


def await_delivery(till, tills):
    """Wait until the hub writes an invoice to a till's database."""
    query = f"SELECT count(*) FROM invoice WHERE billing_address NOT LIKE '{till.name}-%'"
    before = till.database.run(query)
    send_shoppers(tills)
    until(lambda: till.database.run(query) != before, PATIENCE, every=0.05)


def sell_through_kills(folder, databases, kills):
    source, *targets = databases.values()
    file, data = str(folder / "hub.toml"), folder / "data"
    tables = [name for (name,) in source.run("SELECT tablename FROM pg_tables WHERE schemaname = 'public'")]
    sizes, lines = sizes_of(source, tables), lines_of(source)
    done = command("hub", "init", file, "--from", source.url, *(f"--to={each.url}" for each in targets), "--two-way")
    assert done.code == 0 and ": error: " not in done.err and "Left out" not in done.err, done.err

    stop, moments, logs = threading.Event(), random.Random(kills), []
    with ThreadPoolExecutor() as pool:
        try:
            for round in range(kills):
                with started(data, "--hub", file) as process:
                    if round == 0:
                        await_rows(databases, sizes, lines, process)
                        tills = [Till(name, database) for name, database in databases.items()]
                        selling = [pool.submit(till.sell_until, stop) for till in tills]
                    if round % 4 != 3:  # which is killed while it starts
                        await_delivery(moments.choice(tills), tills)
                    time.sleep(moments.uniform(0, 1))
                    send_shoppers(tills)
                    assert process.end(signal.SIGKILL) == -signal.SIGKILL, process.stderr
                    logs.append(process.stderr)
        finally:
            stop.set()
    for till, future in zip(tills, selling, strict=True):
        future.result()
        lines += till.lines
        for table, rows in (("customer", 1), ("invoice", 1), ("invoice_line", 3)):
            sizes[table] += rows * till.invoices

    with started(data, "--hub", file) as process:
        await_rows(databases, sizes, lines, process)
        node = ("--node", process.addresses["clients"])
        verified = call("hub", "verify", *node, "-o", "json")
        assert verified.code == 0 and not any(row["repaired"] for row in json.loads(verified.out)["flows"]), verified
        with suppress(AssertionError):  # the latency of the backlog counts for a minute or two
            until(lambda: call("hub", "status", "--strict", *node).code == 0, PATIENCE, every=1)
        status = call("hub", "status", "--strict", *node, "-o", "json")
        found = json.loads(status.out)
        assert (status.code, found["dead_letters"], found["open_conflicts"]) == (0, 0, 0), found["warnings"]
        await_rows(databases, sizes, lines, process)
        assert process.end() == 0
    assert [line for log in (*logs, process.stderr) for line in log.splitlines() if "dead letter" in line] == []


@pytest.mark.slow
@pytest.mark.long
def test_invoices_from_two_databases(tmp_path, database):
    databases = {kind: database(kind) for kind in ("postgres", "sqlite")}
    databases["postgres"].run(SMALL)
    sell_through_kills(tmp_path, databases, kills=1)


@pytest.mark.long
@pytest.mark.timeout(2400)
def test_chinook_in_three_databases(tmp_path, database):
    script = gzip.decompress(sample("chinook/postgresql.sql.gz").read_bytes()).decode("utf-8-sig")
    databases = {kind: database(kind) for kind in ("postgres", "mariadb", "sqlite")}
    databases["postgres"].run(script.partition("\\c chinook_serial;")[2])
    sell_through_kills(tmp_path, databases, kills=KILLS)
