"""InnoDB does not log what foreign keys do.  MySQL does from 9.6 on, in an order of its own."""

import random
from contextlib import suppress

import pymysql
import pytest

from crdtsync.hub.connectors.mysql import cascades
from crdtsync.hub.connectors.mysql.database import Ignoring
from crdtsync.hub.store import state
from tests.hub.connectors.mysql.support import flow, hub_file, scan
from tests.hub.contract import SECONDS
from tests.system.integration.waiting import until

TABLES = """
    CREATE TABLE customers (code varchar(9) PRIMARY KEY);
    CREATE TABLE orders (
        id int PRIMARY KEY, customer varchar(9), follows int, note int DEFAULT 7,
        FOREIGN KEY (customer) REFERENCES customers (code) ON DELETE CASCADE ON UPDATE CASCADE,
        FOREIGN KEY (follows) REFERENCES orders (id) ON DELETE SET NULL);
    CREATE TABLE items (
        sale int, line int, PRIMARY KEY (sale, line),
        FOREIGN KEY (sale) REFERENCES orders (id) ON DELETE CASCADE ON UPDATE CASCADE);
    INSERT INTO customers VALUES ('ann'), ('bob');
    INSERT INTO orders (id, customer, follows) VALUES (1, 'ann', NULL), (2, 'bob', 1);
    INSERT INTO items VALUES (1, 1), (2, 1)
"""
ITEMS = flow("items", key=["sale", "line"])
FLOWS = flow("orders") + ITEMS
CASCADED_DUPLICATE = 1761  # an error number
BOTH = [("cascaded", "items"), ("cascaded", "orders")]


def order(id, customer, follows):
    return {"id": id, "customer": customer, "follows": follows, "note": 7}


@pytest.fixture
def stream(site):
    site.run(TABLES)
    return site.follow(FLOWS)


@pytest.mark.long
def test_cascades_become_changes_of_the_same_transaction(site, stream):
    site.run("UPDATE customers SET code = 'bo' WHERE code = 'bob'")
    assert stream.changes() == [("update", order(2, "bo", 1))]
    site.run("UPDATE orders SET id = 3 WHERE id = 2")
    moved = [{"id": 2}, {"sale": 2, "line": 1}]
    assert [event.previous for event in stream.read()] == (moved[::-1] if site.logs_cascades else moved)
    site.run("DELETE FROM customers WHERE code = 'ann'")
    events = stream.read()
    assert sorted((event.type, event.resource, event.data.get("id")) for event in events) == [
        ("delete", "items", None),
        ("delete", "orders", 1),
        ("update", "orders", 3),
    ]
    assert site.logs_cascades or events[-1].data["id"] == 1
    assert len({event.transaction for event in events}) == 1
    assert not stream.gaps


def test_a_cascade_passes_through_tables_without_flows(site):
    site.run(TABLES)
    stream = site.follow(ITEMS)
    site.run("SET binlog_row_image = MINIMAL; UPDATE orders SET customer = 'ann'; DELETE FROM customers")
    assert sorted(event.data["sale"] for event in stream.read() if event.deleted) == [1, 2]
    assert not stream.gaps


def test_nothing_cascades_without_foreign_key_checks(site, stream):
    site.run("SET foreign_key_checks = 0; DELETE FROM customers")
    assert (stream.changes(), stream.gaps) == ([], [])


def test_what_cannot_be_worked_out_is_a_gap(site, stream, monkeypatch):
    site.run("INSERT INTO orders (id, customer) VALUES (3, 'BOB'); DELETE FROM customers WHERE code = 'bob'")
    if site.logs_cascades:
        assert sorted(event.data.get("id", 0) for event in stream.read() if event.deleted) == [0, 2, 3]
        assert not stream.gaps
        return
    assert (stream.changes(), stream.take_gaps()) == ([("insert", order(3, "BOB", None))], BOTH)
    monkeypatch.setattr(cascades, "CHANGES_MAX", 0)
    stream = site.follow(FLOWS)
    site.run("DELETE FROM customers")
    assert (stream.changes(), stream.take_gaps()) == ([], BOTH)


def test_rows_from_before_a_new_foreign_key_do_not_stop_the_stream(site, stream):
    stream.close()
    site.run("INSERT INTO items VALUES (1, 2)")
    site.run("ALTER TABLE items ADD gift int, ADD FOREIGN KEY (gift) REFERENCES orders (id) ON DELETE SET NULL")
    assert site.follow(FLOWS, stream.position).changes() == [("insert", {"sale": 1, "line": 2})]


@pytest.mark.long
def test_random_changes_leave_a_copy_equal(site, stream):
    chance, connector = random.Random(3), site.connector(FLOWS)

    def key(resource, data):
        return (resource, data["id"]) if resource == "orders" else (resource, data["sale"], data["line"])

    def rows():
        return {key(event.resource, event.data): event.data for n in (0, 1) for event in scan(connector, n)}

    statements = [
        *["INSERT INTO customers VALUES ('c{0}')", "INSERT INTO items VALUES ({0}, {1})"] * 3,
        *["INSERT INTO orders (id, customer) VALUES ({0}, 'c{1}')"] * 3,
        "UPDATE orders SET follows = {0} WHERE id = {1} AND id > {0}",
        "UPDATE orders SET customer = 'c{0}' WHERE id = {1}",
        "UPDATE orders SET id = {0} WHERE id = {1}",
        "UPDATE customers SET code = 'c{0}' WHERE code = 'c{1}'",
        "DELETE FROM orders WHERE id = {0}",
        "REPLACE INTO customers VALUES ('c{0}')",
    ]
    copy = rows()
    for _ in range(20):
        for statement in chance.choices(statements, k=15):
            with suppress(pymysql.IntegrityError), Ignoring(CASCADED_DUPLICATE):
                site.run(statement.format(chance.randrange(5), chance.randrange(5)))
        for event in stream.read():
            known = copy.pop(key(event.resource, event.previous or event.data), {})
            copy |= {} if event.deleted else {key(event.resource, event.data): known | event.data}
        assert copy == rows()
    assert not stream.gaps


@pytest.mark.long
def test_cascades_wait_for_nobody_even_if_the_hub_was_stopped(site, hub):
    site.run(f"{TABLES}; ALTER TABLE items ADD quantity int DEFAULT 1")
    text = hub_file(site.url, flow("items", key=["sale", "line"], more="deletes_max = 0"))
    running = hub(text)
    node = running.node
    until(lambda: len(list(node.keys("items:"))) == 2, SECONDS)
    site.run("DELETE FROM customers WHERE code = 'bob'")
    until(lambda: list(node.keys("items:")) == ["items:1/1"], SECONDS)
    running.stop()
    site.run("DELETE FROM customers")
    hub(text)
    until(lambda: not list(node.keys("items:")), SECONDS)
    assert not list(node.keys(state.OPEN_CONFLICTS))
