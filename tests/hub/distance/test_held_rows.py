"""The application keeps a row locked.  The hub names it, holds no other, and delivers what does not depend on it."""

import time
from contextlib import contextmanager

import pytest

from crdtsync.hub.operations import actions
from crdtsync.hub.stages.core.unread_moves import UNREAD_MOVES
from crdtsync.hub.stages.core.worker import has_record
from crdtsync.hub.stages.outbound import giving_way, held_rows
from crdtsync.hub.stages.outbound.checked import grouping as checked_grouping
from crdtsync.hub.stages.outbound.delivery import Delivery
from crdtsync.hub.stages.outbound.giving_way import GivingWay
from crdtsync.hub.stages.outbound.ordered import overtaking, transaction
from tests.hub.helpers import until
from tests.hub.whole_databases.databases import Postgres, has

pytestmark = pytest.mark.long

SERVERS = ["postgres", "mariadb", "mysql"]
TABLES = ["stock", "sale", "remark"]
SCHEMA = [
    "CREATE TABLE stock (sku varchar(9) PRIMARY KEY, quantity int, shelf int UNIQUE)",
    "CREATE TABLE sale (code varchar(9) PRIMARY KEY)",
    """CREATE TABLE remark (
        code varchar(9) PRIMARY KEY, sale varchar(9), FOREIGN KEY (sale) REFERENCES sale (code) ON DELETE CASCADE)""",
    "INSERT INTO stock VALUES ('a', 100, 1), ('b', 100, 2), ('c', 100, 3), ('d', 100, 4)",
    "INSERT INTO sale VALUES ('old'), ('older')",
    "INSERT INTO remark VALUES ('first', 'old')",
]
SALES = "SELECT code FROM sale WHERE code NOT LIKE 'old%' ORDER BY 1"
QUANTITIES = "SELECT quantity FROM stock ORDER BY sku"


@pytest.fixture
def shops(two_sites, monkeypatch):
    def shops(kind, *, overtake=True):
        sites = two_sites(kind)
        sites.near.run(*SCHEMA)
        sites.init("--counters", "stock.quantity")
        if not overtake:
            sites.file.write_text(sites.file.read_text().replace("overtake = true", ""))
        sites.start()
        sites.wait_for(*TABLES)
        until(lambda: {flow["phase"] for flow in sites.status()["flows"]} == {"following"})
        keys = "SELECT count(*) FROM information_schema.referential_constraints WHERE constraint_schema = "
        has(sites.far, keys + ("'public'" if kind == "postgres" else "DATABASE()"), [(1,)])
        return sites

    monkeypatch.setattr(held_rows, "SHOWN_AFTER", 1)
    return shops


@contextmanager
def holding(database, row):
    """Yield the number of a session that has locked the row."""
    with database.cursor() as cursor:
        cursor.execute("BEGIN")
        cursor.execute(f"SELECT * FROM {row} FOR UPDATE")
        cursor.execute("SELECT pg_backend_pid()" if isinstance(database, Postgres) else "SELECT CONNECTION_ID()")
        yield cursor.fetchone()[0]


def sell(sites, code, *skus):
    updates = [f"UPDATE stock SET quantity = quantity - 1 WHERE sku = '{sku}'" for sku in skus]
    sites.near.run("BEGIN", *updates, f"INSERT INTO sale VALUES ('{code}')", "COMMIT")


def is_named(sites, *words):
    return any(all(word in warning for word in words) for warning in sites.status()["warnings"])


def assert_ends_right(sites):
    sites.wait_for(*TABLES)
    until(lambda: not is_named(sites, "held by"))
    assert sites.status()["dead_letters"] == 0


@pytest.mark.parametrize("kind", SERVERS)
def test_whole_transactions_overtake_and_a_restart_loses_nothing(shops, kind):
    sites = shops(kind)
    with holding(sites.far, "stock WHERE sku = 'a'") as session:
        sell(sites, "blocked", "a", "b")
        sell(sites, "follows", "b")
        sell(sites, "free", "c")
        has(sites.far, SALES, [("free",)])
        until(lambda: is_named(sites, "stock with sku = a", f"held by session {session} "))
        sites.stop()
        sell(sites, "second", "a")
        sell(sites, "third", "a")
        sell(sites, "later", "c", "d")
        sites.start()
        has(sites.far, SALES, [("free",), ("later",)])
        assert sites.far.run(QUANTITIES) == [(100,), (100,), (98,), (99,)]
    assert_ends_right(sites)
    assert sites.far.run(QUANTITIES) == [(97,), (98,), (98,), (99,)]


@pytest.mark.parametrize("kind", ["postgres", "mariadb"])
def test_foreign_and_unique_keys_make_a_transaction_wait(shops, kind):
    sites = shops(kind)
    first = ["UPDATE stock SET shelf = 9 WHERE sku = 'a'", "INSERT INTO sale VALUES ('new')"]
    with holding(sites.far, "stock WHERE sku = 'a'"):
        sites.near.run("BEGIN", *first, "UPDATE remark SET sale = 'new'", "COMMIT")
        for code, statement in {
            "child": "INSERT INTO remark VALUES ('second', 'new')",
            "unique": "UPDATE stock SET shelf = 1 WHERE sku = 'b'",
            "cascade": "DELETE FROM sale WHERE code = 'old'",
            "free": "INSERT INTO remark VALUES ('third', 'older')",
        }.items():
            sites.near.run("BEGIN", statement, f"INSERT INTO sale VALUES ('{code}')", "COMMIT")
        has(sites.far, SALES, [("free",)])
        assert sites.far.run("SELECT * FROM remark ORDER BY 1") == [("first", "old"), ("third", "older")]
    assert_ends_right(sites)
    assert sites.near.run("SELECT count(*) FROM remark") == [(3,)]


@pytest.mark.parametrize("kind", ["postgres", "mariadb"])
def test_each_held_row_keeps_only_its_own_transactions(shops, kind):
    sites = shops(kind)
    with holding(sites.far, "sale WHERE code = 'older'"):
        with holding(sites.far, "stock WHERE sku = 'a'"):
            sites.near.run("INSERT INTO remark VALUES ('second', 'older')")
            until(lambda: is_named(sites, "sale with code = older"))
            sell(sites, "blocked", "a")
            sell(sites, "free", "c")
            has(sites.far, SALES, [("free",)])
        has(sites.far, SALES, [("blocked",), ("free",)])
    assert_ends_right(sites)


@pytest.mark.parametrize("cause", ["no option", "too much waits"])
def test_otherwise_the_order_is_kept(shops, monkeypatch, cause):
    sites = shops("postgres", overtake=cause != "no option")
    if cause == "too much waits":
        monkeypatch.setattr(overtaking, "TIES_MAX", 0)
    monkeypatch.setattr(held_rows, "SHOWN_AFTER", 3)
    with holding(sites.far, "stock WHERE sku = 'd'"), holding(sites.far, "stock WHERE sku = 'a'") as session:
        sell(sites, "blocked", "a")
        sell(sites, "later", "c")
        until(lambda: is_named(sites, "stock with sku = a", f"held by session {session} "))
        assert sites.far.run(SALES) == []
    assert_ends_right(sites)


@pytest.mark.parametrize("kind", SERVERS)
def test_a_change_of_keys_waits_without_holding_other_rows(shops, kind):
    sites = shops(kind)
    with holding(sites.far, "stock WHERE sku = 'c'"):
        sites.near.run("UPDATE stock SET sku = concat(sku, '2')")
        until(lambda: is_named(sites, "stock with sku = c"))
        for sku in "abd":
            sites.far.run(f"SELECT * FROM stock WHERE sku = '{sku}' FOR UPDATE NOWAIT")
    assert_ends_right(sites)


def test_the_other_logs_are_read_again_once_a_shift_of_keys_has_stopped_waiting(shops):
    sites = shops("postgres")
    store = sites.running.pipeline.state
    renames = (f"UPDATE stock SET sku = '{new}' WHERE sku = '{old}'" for old, new in ("ce", "ac"))
    with holding(sites.far, "stock WHERE sku = 'c'"):
        sites.near.run("BEGIN", *renames, "COMMIT")
        until(lambda: is_named(sites, "stock with sku = c"))
        actions.pause(store, far := store.rows.get(UNREAD_MOVES))
        sell(sites, "later")
        until(lambda: has_record(store, "sale", "later"))
    actions.resume(store, far)
    assert_ends_right(sites)


@pytest.mark.parametrize("kind", ["postgres", "mariadb"])
def test_a_waiting_transaction_is_overtaken_once_its_rows_have_their_new_keys(shops, monkeypatch, kind):
    sites, undelivered, end_turn = shops(kind), {}, Delivery.end_turn
    monkeypatch.setattr(checked_grouping, "ORDERED_SECONDS", 1.0)

    def noting_moved_keys(delivery, *args):
        end_turn(delivery, *args)
        if delivery.flow.entity == "stock":
            undelivered[delivery.flow.system] = sorted(delivery.mover.freed)

    stock = "SELECT sku, quantity FROM stock ORDER BY sku"
    rename = "UPDATE stock SET sku = concat(sku, '2'), quantity = 50 WHERE sku = '{}'".format
    with holding(sites.far, "stock WHERE sku = 'a'"):
        sites.near.run("BEGIN", "UPDATE stock SET quantity = 50 WHERE sku = 'a'", rename("b"), "COMMIT")
        sell(sites, "follows", "b2")
        sell(sites, "free", "c")
        has(sites.far, SALES, [("free",)])
        time.sleep(2 * checked_grouping.ORDERED_SECONDS)  # so that the next move joins the transaction that waits
        sites.near.run(rename("d"))
        has(sites.far, stock, [("a", 100), ("b2", 100), ("c", 99), ("d2", 50)])
        monkeypatch.setattr(Delivery, "end_turn", noting_moved_keys)
        until(lambda: ["b", "b2"] in list(undelivered.values()))  # otherwise every turn would plan d2 again
    assert_ends_right(sites)
    assert sites.far.run(stock) == [("a", 50), ("b2", 49), ("c", 99), ("d2", 50)]


@pytest.mark.parametrize("kind", ["postgres", "mariadb"])
def test_a_transaction_that_had_to_be_split_waits_without_holding_other_rows(shops, monkeypatch, kind):
    sites = shops(kind)
    monkeypatch.setattr(transaction, "REFUSALS_MAX", 0)
    monkeypatch.setattr(transaction.AtOnce, "write", lambda *_: False)
    with holding(sites.far, "stock WHERE sku = 'd'"):
        sell(sites, "split", *"abcd")
        has(sites.far, QUANTITIES, [(99,), (99,), (99,), (100,)])
    assert_ends_right(sites)
    assert sites.far.run(QUANTITIES) == [(99,)] * 4


@pytest.mark.parametrize("kind", ["mariadb", "mysql"])
def test_the_hub_does_not_insist_against_a_gap_lock_that_is_kept(shops, monkeypatch, kind):
    sites, insisted, give_way = shops(kind), [], GivingWay.give_way
    monkeypatch.setattr(GivingWay, "give_way", lambda *args: (insisted.append(args[0].insists), give_way(*args))[1])
    monkeypatch.setattr(giving_way, "INSISTS_AFTER", 2)
    monkeypatch.setattr(held_rows, "SHOWN_AFTER", 4)
    in_another_database = holding(sites.near, "stock WHERE sku = 'd'")
    with in_another_database, holding(sites.far, "sale WHERE code > 'p'") as session:
        sell(sites, "sold", "a")
        until(lambda: is_named(sites, "a lock that its write", f"may be held by session {session} "))
        assert len(insisted) > 2 and not any(insisted)
    assert_ends_right(sites)


@pytest.mark.parametrize("kind", ["postgres", "mariadb"])
def test_a_first_copy_gives_way_to_an_uncommitted_row(two_sites, monkeypatch, kind):
    monkeypatch.setattr(held_rows, "SHOWN_AFTER", 1)
    sites = two_sites(kind)
    sites.near.run("CREATE TABLE note (id int PRIMARY KEY, size int)")
    sites.near.run("INSERT INTO note VALUES " + ", ".join(f"({id}, 0)" for id in range(1, 501)))
    sites.init()
    send = Delivery.send_new_rows
    with sites.far.cursor() as cursor:

        def after_the_application(delivery, writes):
            cursor.execute("BEGIN")
            cursor.execute("INSERT INTO note VALUES (500, 0)")
            return send(delivery, writes)

        monkeypatch.setattr(Delivery, "send_new_rows", after_the_application)
        sites.start()
        until(lambda: is_named(sites, "its write to note", "held by session"))
        cursor.execute("INSERT INTO note VALUES (1, 0)")  # a hub that waited with this row would cause a deadlock
    sites.wait_for("note")
