"""One database deletes a customer while the other enters a row that the deletion's cascade would reach."""

import sqlite3
from contextlib import closing

import pytest

from crdtsync.hub.operations import actions, history, undo, views
from crdtsync.hub.operations.selection import Selection
from crdtsync.hub.stages.kept.keeper import Keeper
from tests.hub.helpers import until
from tests.hub.losses.site import flow, rows
from tests.hub.ordering import support

SYSTEMS = "erp", "copy"
CASCADE = "ON DELETE CASCADE"
TABLES = {
    "customers": "id integer PRIMARY KEY, name text",
    "orders": f"id integer PRIMARY KEY, customer integer, FOREIGN KEY (customer) REFERENCES customers (id) {CASCADE}",
    "parts": f"id integer PRIMARY KEY, sale integer, FOREIGN KEY (sale) REFERENCES orders (id) {CASCADE}",
}
ROWS = """
    INSERT INTO customers VALUES (1, 'Ada'), (2, 'Bob'); INSERT INTO orders VALUES (1, 1), (2, 2);
    INSERT INTO parts VALUES (1, 1), (2, 2)"""
NEW_ORDER = "INSERT INTO orders VALUES (3, 1)"


def delete_during(pair, statement, *, is_read=True):
    pair.connect(TABLES, ROWS)
    pair.stall("stream/erp", "stream/copy")
    pair.run("DELETE FROM customers WHERE id = 1")
    pair.run(statement, pair.copy)
    pair.stall(*[] if is_read else ["stream/copy"])
    pair.wait(2)
    pair.stall()
    pair.wait(5)


@pytest.mark.parametrize("is_read", [True, False], ids=["read", "unread"])
@pytest.mark.parametrize(
    ("statement", "table", "row", "deletions"),
    [
        (NEW_ORDER, "orders", (3, 1), ["customers:1"]),
        ("UPDATE orders SET customer = 1 WHERE id = 2", "orders", (2, 1), ["customers:1"]),
        ("INSERT INTO parts VALUES (3, 1)", "parts", (3, 1), ["customers:1", "orders:1"]),
    ],
    ids=["new", "moved", "deeper"],
)
def test_the_deletion_waits_until_somebody_deletes_the_row(pair, statement, table, row, deletions, is_read):
    delete_during(pair, statement, is_read=is_read)
    assert row in rows(pair.copy, table) and not pair.cascades()
    assert pair.refused() == sorted([*deletions, f"{table}:{row[0]}"]) and pair.status()
    assert any(f"would also delete {table}:{row[0]}" in letter["reason"] for letter in pair.letters())
    pair.run(f"DELETE FROM {table} WHERE id = {row[0]}", pair.copy)
    pair.agree()
    assert rows(pair.copy, "customers") == [(2, "Bob")]


def test_the_order_stays_if_it_gets_another_customer(pair):
    delete_during(pair, NEW_ORDER)
    pair.run("UPDATE orders SET customer = 2 WHERE id = 3", pair.copy)
    pair.agree()
    assert rows(pair.erp, "orders") == [(2, 2), (3, 2)] and rows(pair.erp, "customers") == [(2, "Bob")]


def test_the_order_stays_if_the_deletion_is_undone(pair):
    delete_during(pair, NEW_ORDER)
    changes = history.history(pair.store, Selection(entity="customers", key="1"))["changes"]
    deletion = next(each for each in changes if each["kind"] == "delete")
    with undo.plan(pair.store, Selection(change=deletion["id"])) as plan:
        undo.execute(pair.store, plan, by="test")
    pair.until(lambda: (3, 1) in rows(pair.erp, "orders"))
    pair.agree()
    assert rows(pair.erp, "customers") == [(1, "Ada"), (2, "Bob")]


@pytest.mark.parametrize("stalled", ["stream/copy", "stream/erp"])
def test_an_order_stays_that_its_branch_only_uploads(pair, stalled):
    schema = ";".join(f"CREATE TABLE {name} ({columns})" for name, columns in TABLES.items())
    office, branch = pair.erp, pair.copy = pair.database("erp", schema), pair.database("copy", schema)
    office.allows_mirror = False
    pair.run("INSERT INTO customers VALUES (1, 'Ada'), (2, 'Bob')")
    directions = {"customers": ("in", "out"), "orders": ("out", "in")}
    flows = (flow(name, each[at], table=table) for table, each in directions.items() for at, name in enumerate(SYSTEMS))
    pair.start("".join(flows), entities="[entities.customers]\n[entities.orders]\n")
    pair.run("INSERT INTO orders VALUES (1, 1), (2, 2)", branch)
    pair.wait(2)
    pair.stall(stalled)
    pair.run("DELETE FROM customers")
    pair.run(NEW_ORDER, branch)
    pair.wait(2)
    pair.stall()
    pair.wait(5)
    assert rows(branch, "customers") == [(1, "Ada")] and rows(branch, "orders") == [(1, 1), (3, 1)]
    pair.run("DELETE FROM orders WHERE id = 3", branch)
    pair.until(lambda: not (rows(branch, "customers") or rows(branch, "orders") or pair.letters()))


@pytest.mark.parametrize(
    ("directions", "reader"),
    [
        (("both", "both"), "where = 'id > `1`'"),
        (("out", "in"), "where = 'id > `1`'"),
        (("out", "in"), "dry_run = true"),
    ],
)
def test_a_row_that_the_hub_never_takes_holds_no_deletion_up(pair, directions, reader):
    schema = ";".join(f"CREATE TABLE {name} ({columns})" for name, columns in TABLES.items())
    pair.erp, pair.copy = pair.database("erp", schema), pair.database("copy", schema)
    pair.run("INSERT INTO customers VALUES (1, 'Ada')")
    flows = "".join(flow(name, table="customers") for name in SYSTEMS)
    flows += flow("erp", directions[0], table="orders") + flow("copy", directions[1], reader, table="orders")
    pair.start(flows, entities="[entities.customers]\n[entities.orders]\n")
    pair.run("INSERT INTO orders VALUES (1, 1), (2, 1)", pair.copy)
    pair.wait(2)
    pair.run("DELETE FROM customers")
    pair.wait(5)
    assert not (pair.letters() or rows(pair.copy, "customers") or rows(pair.copy, "orders"))


@pytest.mark.parametrize("stalled", ["stream/copy", "stream/erp"])
@pytest.mark.parametrize("statement", ["INSERT INTO orders VALUES (2, 1)", "UPDATE orders SET customer = 1"])
def test_a_database_without_the_foreign_key_has_seen_the_rows_that_it_leaves(pair, statement, stalled):
    schema = ";".join(f"CREATE TABLE {name} ({columns})" for name, columns in TABLES.items())
    pair.erp = pair.database("erp", schema.replace(f", FOREIGN KEY (customer) REFERENCES customers (id) {CASCADE}", ""))
    pair.copy = pair.database("copy", schema)
    pair.run("INSERT INTO customers VALUES (1, 'Ada'), (2, 'Bob'), (3, 'Cy'); INSERT INTO orders VALUES (1, 2), (3, 3)")
    pair.run("INSERT INTO parts VALUES (3, 3)")
    flows = "".join(flow(name, table=table) for name in SYSTEMS for table in TABLES)
    pair.start(flows, entities="".join(f"[entities.{table}]\n" for table in TABLES))
    pair.run("DELETE FROM customers WHERE id = 3")
    pair.until(lambda: not rows(pair.erp, "parts"))
    pair.stall(stalled)
    pair.run("DELETE FROM customers WHERE id = 1")
    pair.wait(0.001)
    pair.run(statement, pair.copy)
    entered = rows(pair.copy, "orders")
    pair.wait(2)
    pair.stall()
    pair.wait(5)
    assert rows(pair.copy, "orders") == entered and pair.refused() == ["customers:1"]


def test_a_deletion_goes_through_if_its_database_has_seen_all_rows(pair):
    delete_during(pair, "INSERT INTO orders VALUES (3, 2)")
    assert not pair.letters() and rows(pair.copy, "orders") == [(2, 2), (3, 2)]


@pytest.mark.parametrize(
    "kind", ["sqlite", *(pytest.param(each, marks=pytest.mark.long) for each in ("postgres", "mariadb"))]
)
def test_on_real_databases(database, hub, kind):
    office, branch, names = database(kind), database(kind), list(TABLES)
    for each in office, branch:
        each.run(";".join(f"CREATE TABLE {name} ({columns})" for name, columns in TABLES.items()))
    office.run(ROWS)
    running = hub(support.hub_file(office, branch, names, two_way=True))
    support.await_equal(office, branch, names)
    store = running.pipeline.state
    actions.pause(store, "copy")
    until(lambda: actions.await_pause(store, "copy", is_paused=True, wait=0))
    office.run("DELETE FROM customers WHERE id = 1")
    branch.run(NEW_ORDER)
    actions.resume(store, "copy")
    until(lambda: any("also delete orders:3" in letter["reason"] for letter in views.dead_letters(store)))
    branch.run("UPDATE orders SET customer = 2 WHERE id = 3")
    expected = [[(2, "Bob")], [(2, 2), (3, 2)], [(2, 2)]]
    until(lambda: support.contents(office, names) == support.contents(branch, names) == expected)
    until(lambda: not support.letters(running))


def test_no_order_gets_in_between_the_look_at_a_customer_and_its_deletion(database, hub, monkeypatch):
    office, branch, names = database("sqlite"), database("sqlite"), list(TABLES)
    for each in office, branch:
        each.run(";".join(f"CREATE TABLE {name} ({columns})" for name, columns in TABLES.items()))
    office.run("INSERT INTO customers VALUES (1, 'Ada')")
    hub(support.hub_file(office, branch, names, two_way=True))
    support.await_equal(office, branch, names)
    keep, outcomes = Keeper.keep, []

    def keep_and_order(*arguments):
        keep(*arguments)
        with closing(sqlite3.connect(branch.path, timeout=0, isolation_level=None)) as application:
            try:
                application.execute(NEW_ORDER)
                outcomes.append("entered")
            except sqlite3.OperationalError:
                outcomes.append("locked")

    monkeypatch.setattr(Keeper, "keep", keep_and_order)
    office.run("DELETE FROM customers")
    support.await_equal(office, branch, ["customers"])
    assert outcomes == ["locked"]
