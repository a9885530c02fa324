"""The hub's transactions never make one of the application fail, and get through all the same."""

import sqlite3
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import psycopg2
import pytest

from crdtsync.hub import Event
from crdtsync.hub.spec import Flow
from crdtsync.hub.stages.core.applications import Applications
from crdtsync.hub.stages.outbound.ordered import grouping
from crdtsync.hub.stages.outbound.ordered.locking import Locking
from crdtsync.hub.store.first_copies import BEGUN, COPIED
from crdtsync.support.clock import Clock
from tests.hub.helpers import until
from tests.hub.ordering.support import await_equal, hub_file
from tests.hub.servers import mysql

TABLES = ["a", "b", "c"]
ROWS = ", ".join(f"({id}, 0, 0)" for id in range(1, 51))
SCHEMA = """
    CREATE TABLE a (id integer PRIMARY KEY, ours integer, theirs integer);
    CREATE TABLE b (id integer PRIMARY KEY, ours integer, theirs integer);
    CREATE TABLE c (id integer PRIMARY KEY, parent integer, FOREIGN KEY (parent) REFERENCES b (id) ON DELETE CASCADE)"""
SERVERS = ["postgres", "mariadb", "mysql"]


@contextmanager
def session(database):
    """Yield a function that runs one statement on a connection of the application."""
    if database.kind == "postgres":
        connection = psycopg2.connect(database.dsn)
        connection.autocommit = True
    elif database.kind == "sqlite":
        connection = sqlite3.connect(database.path, timeout=20, isolation_level=None)
    else:
        connection = mysql.connect(database.url)
    with closing(connection):
        yield connection.cursor().execute


@pytest.fixture
def given_way(monkeypatch):
    """This list gets the rows that the hub has named each time."""
    times, give_way = [], Locking.give_way
    monkeypatch.setattr(Locking, "give_way", lambda *args: (times.append(args[2].rows), give_way(*args))[1])
    return times


@pytest.fixture
def sites(request, database, hub):
    office, branch = database("sqlite"), database(request.param)
    for each in office, branch:
        each.run(SCHEMA)
    office.run(f"INSERT INTO a VALUES {ROWS}; INSERT INTO b VALUES {ROWS}")
    running = hub(hub_file(office, branch, TABLES, two_way=True))
    await_equal(office, branch, TABLES)
    return office, branch, running


def test_the_order_of_tables_is_that_of_most_transactions():
    applications = Applications([Flow("erp", name, "both", resource=name) for name in "abcd"], Clock())

    def note(*transactions, own=False):
        pairs = [(str(number), table) for number, tables in enumerate(transactions) for table in tables]
        applications.note_events("erp", [Event(table, {}, own=own, transaction=number) for number, table in pairs])

    note("ba", own=True)
    assert applications.in_order("abcd") == list("abcd") and not applications.is_active("erp")
    note("cbc", "ba", "ab", "ba")
    assert applications.in_order("abcd") == list("cbad") and applications.is_active("erp")


@pytest.mark.parametrize("sites", ["sqlite"], indirect=True)
def test_a_file_in_which_the_application_writes_gets_smaller_transactions(sites, monkeypatch):
    (office, branch, _), sizes = sites, []

    def note_written(_, batch):
        sizes.append(sum(len(part.items) for part in batch.parts.values()))

    monkeypatch.setattr(grouping, "BUSY_FILE_RECORDS", 40)
    monkeypatch.setattr(grouping.Grouping, "note_written", note_written)
    for number in 1, 2:
        office.run(f"UPDATE a SET theirs = {number}; UPDATE b SET theirs = {number}")
        await_equal(office, branch, TABLES)
        branch.run(f"UPDATE a SET ours = {number} WHERE id = 1")
        await_equal(branch, office, TABLES)
    assert [size for size in sizes if size > 1] == [100, 40, 10, 40, 10]


@pytest.mark.parametrize("sites", ["sqlite"], indirect=True)
def test_a_split_transaction_deletes_a_parent_after_its_child_has_moved(sites, monkeypatch):
    office, branch, _ = sites
    monkeypatch.setattr(grouping, "BUSY_FILE_RECORDS", 1)
    branch.run("INSERT INTO c VALUES (1, 1)")
    await_equal(branch, office, TABLES)
    branch.run("CREATE TABLE below (id integer REFERENCES c ON DELETE CASCADE); INSERT INTO below VALUES (1)")
    office.run("UPDATE c SET parent = 2; DELETE FROM b WHERE id = 1")
    await_equal(office, branch, TABLES)
    assert branch.rows("SELECT * FROM c JOIN below USING (id)") == [(1, 2)]


@pytest.mark.long
@pytest.mark.parametrize("sites", SERVERS, indirect=True)
def test_the_application_wins_in_any_order_of_tables_rows_and_parents(sites, given_way):
    office, branch, running = sites
    state = running.pipeline.state
    until(lambda: state.rows.get(COPIED + "copy.c", BEGUN) != BEGUN)  # a first copy locks no parents
    both = "UPDATE a SET theirs = theirs + 1; UPDATE b SET theirs = theirs + 1"
    trials = [
        (("b", 1), ("a", 1), "UPDATE a SET theirs = theirs + 1; INSERT INTO c VALUES (1, 1)"),
        (("a", 1), ("b", 1), both),
        (("b", 1), ("a", 1), both),
        (("a", 50), ("a", 1), both),
    ]
    for first, second, change in trials:
        given_way.clear()
        with session(branch) as run:
            run("BEGIN")
            run("SELECT 1 FROM {} WHERE id = {} FOR UPDATE".format(*first))
            office.run(change)
            until(lambda: given_way.count([(f"copy.{first[0]}", str(first[1]))]) >= 2)  # noqa: B023
            assert not any(worker["failures"] for worker in running.workers().values())
            run("SELECT 1 FROM {} WHERE id = {} FOR UPDATE NOWAIT".format(*second))  # the hub holds no other row
            run("COMMIT")
        await_equal(office, branch, TABLES)


@pytest.mark.long
@pytest.mark.threads
@pytest.mark.parametrize("sites", [*SERVERS, "sqlite"], indirect=True)
@pytest.mark.parametrize("habits", [["ba"] * 4, ["a", "b"] * 3], ids=["together", "apart"])
def test_rows_that_are_never_free_do_not_starve_the_hub(sites, habits):
    (office, branch, running), stopping = sites, threading.Event()

    def keep_busy(tables):
        with session(branch) as run:
            while not stopping.wait(0.001):
                run("BEGIN")
                for table in tables:
                    run(f"UPDATE {table} SET ours = ours + 1 WHERE id = 1")
                time.sleep(0.02)
                run("COMMIT")

    habits = habits[:1] if branch.kind == "sqlite" else habits  # whose writers would starve each other
    with ThreadPoolExecutor(len(habits)) as pool:
        clients = [pool.submit(keep_busy, tables) for tables in habits]
        try:
            for number in range(1, 6):
                office.run(f"UPDATE a SET theirs = {number}; UPDATE b SET theirs = {number}")
                until(lambda: branch.rows("SELECT min(theirs) FROM b")[0][0] == number)  # noqa: B023
        finally:
            stopping.set()
    assert [client.exception() for client in clients] == [None] * len(habits)
    assert not any(worker["failures"] for worker in running.workers().values())


@pytest.mark.long
@pytest.mark.parametrize("sites", SERVERS, indirect=True)
def test_a_delivery_of_most_rows_does_not_meet_the_lock_of_another(sites, given_way):
    office, branch, _ = sites
    with session(branch) as run:
        run("BEGIN")
        run("UPDATE a SET ours = 1 WHERE id = 25")
        office.run("UPDATE a SET theirs = 1 WHERE id != 25")
        until(lambda: branch.rows("SELECT sum(theirs) FROM a")[0][0] == 49)
    assert given_way == []
