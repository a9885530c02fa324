"""With local ids, one request reads pairs and draws ids, and a second one writes rows and pairs and commits."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import replace

import pytest

from crdtsync.hub import Event, Page, Write, config
from crdtsync.hub.connector import Unavailable
from crdtsync.hub.kit.row_locks import Locked, RowLocks, lock_behind
from crdtsync.hub.kit.single_requests import Call, SingleRequest
from crdtsync.hub.rules.ids.connecting import connect
from crdtsync.hub.rules.ids.translator import Translator
from crdtsync.hub.store.state import State
from tests.hub.helpers import until
from tests.hub.ids.databases import letters

KINDS = ["postgres", "mariadb", pytest.param("mysql", marks=pytest.mark.long)]
MYSQL_KINDS = KINDS[1:]
TABLES = {
    "customers": "name varchar(20), points integer",
    "orders": "name varchar(20) UNIQUE, customer integer, FOREIGN KEY (customer) REFERENCES customers (id)",
    "payments": "name varchar(20), order_id integer, FOREIGN KEY (order_id) REFERENCES orders (id)",
}
ENTITIES = """
    entities.customers = { ids = "local" }
    entities.orders = { ids = "local", foreign_keys = { customer = "customers" } }
    entities.payments = { ids = "local", foreign_keys = { order_id = "orders" } }
"""
PAID = "FROM payments p JOIN orders o ON o.id = order_id JOIN customers c ON c.id = customer"
PAIRS = "crdtsync_far_ids"


@pytest.fixture(params=KINDS)
def kind(request):
    return request.param


@pytest.fixture
def sites(kind, two_sites):
    sites, lines, flows = two_sites(kind), [ENTITIES], []
    id = "serial" if kind == "postgres" else "integer AUTO_INCREMENT"
    for name, db, url in ("near", sites.near, sites.near.url), ("far", sites.far, sites.line.through(sites.far.url)):
        db.run(*(f"CREATE TABLE {table} (id {id} PRIMARY KEY, {columns})" for table, columns in TABLES.items()))
        address = f'dsn = "{url}", slot = "{url.rpartition("/")[2]}"' if kind == "postgres" else f'url = "{url}"'
        lines.append(f'systems.{name} = {{ type = "{kind}", {address} }}')
        flows += [f'{{ system = "{name}", entity = "{t}", resource = "{t}", direction = "both" }}' for t in TABLES]
    sites.file.write_text("\n".join([*lines, f"flows = [{', '.join(flows)}]"]))
    return sites


def update(key, **data):
    return Write(str(key), {"id": str(key)}, data, data)


def insert(key, **data):
    return replace(update(key, **data), is_new=True)


class Far:
    """Writes to the far database as a hub does."""

    def __init__(self, sites, connector):
        self.db, self.line, self.connector = sites.far, sites.line, connector
        self.flows = {flow.entity: flow for flow in connector.flows}
        self.trips = 0  # of the last delivery

    def deliver(self, **writes):
        calls = [Call(self.flows[entity], some) for entity, some in writes.items()]
        locks = [RowLocks(flow, some, "update") for flow, some in calls if not some[0].is_new]
        with self.line.measure() as traffic:
            answers = self.connector.write_at_once(SingleRequest(calls, wanted=locks))
        self.trips = traffic.trips
        return answers and [result.event.data for results in answers for result in results if result.event]

    def check_out(self, *keys):
        return self.deliver(
            customers=[replace(update(1, points=0), increments={"points": 1})],
            orders=[insert(key, name=f"o{key}", customer=1) for key in keys],
            payments=[insert(key, name="it's \\ 100%? é", order_id=key) for key in keys],
        )

    def paid_orders(self):
        return dict(self.db.run(f"SELECT o.name, o.id {PAID}"))

    def own_order(self, name):
        return self.db.run(f"INSERT INTO orders (name) VALUES ('{name}')", "SELECT max(id) FROM orders")[0][0]

    def between_the_requests(self, *statements):
        def write_later(request):
            del inner.write_at_once
            self.db.run(*statements)
            return inner.write_at_once(request)

        inner = self.connector._inner
        inner.write_at_once = write_later


@pytest.fixture
def far(sites, crdtsync_node):
    parsed = config.parse(sites.file.read_text(), sites.file)
    with closing(connect(parsed, "far", State(crdtsync_node))) as connector:
        far = Far(sites, connector)
        assert far.deliver(customers=[insert(1, name="Ada", points=0)])
        assert far.check_out(1)
        yield far


def test_a_checkout_and_its_echo_take_three_round_trips(far):
    assert far.own_order("own") == 2
    with far.line.measure() as traffic:
        customer, order, payment = far.check_out(2)
        rows = {"customers": customer, "orders": order | {"id": 3}, "payments": payment | {"order_id": 3}}
        echo = far.connector._logged(Page([Event(table, row, own=True) for table, row in rows.items()]))
    assert traffic.trips == 3, str(traffic)
    assert (customer["points"], order["id"], payment["order_id"]) == (2, 2, 2)
    assert [event.data for event in echo] == [customer, order, payment]
    assert far.paid_orders() == {"o1": 1, "o2": 3}


def test_rows_keep_their_ids_in_any_order_and_no_id_is_wasted(far):
    batches = [2], [7, 5], [3], [4, 8], list(range(40, 160)), [6]
    for keys in batches:
        assert far.check_out(*keys) and far.trips == 2
    assert far.paid_orders() == {f"o{key}": key for keys in [[1], *batches] for key in keys}
    assert far.own_order("own") == 160
    assert far.deliver(orders=[update(77, name="new", customer=1)]) == [{"id": 77, "name": "new", "customer": 1}]
    assert far.trips == 2


def test_an_id_that_the_application_has_drawn_is_left_to_it(far):
    far.db.run("BEGIN", "INSERT INTO orders (name) VALUES ('undone')", "ROLLBACK")
    for keys in [2], [3], [4, 8], [6]:
        assert far.check_out(*keys) and far.trips == 2
    assert far.paid_orders() == {"o1": 1, "o2": 3, "o3": 4, "o4": 9, "o6": 6, "o8": 8}
    far.db.run("DELETE FROM payments WHERE order_id = 9", "DELETE FROM orders WHERE id = 9")
    assert far.check_out(9)
    assert far.paid_orders()["o9"] == 10


def test_no_lock_is_held_between_the_requests(far):
    locks = (f"SELECT * FROM {table} FOR UPDATE NOWAIT" for table in (*TABLES, PAIRS))
    far.between_the_requests(*locks, "INSERT INTO orders (name) VALUES ('own')")
    assert far.check_out(2)
    assert far.db.run("SELECT name, id FROM orders ORDER BY id") == [("o1", 1), ("o2", 2), ("own", 3)]


def test_nothing_is_written_if_a_pair_has_changed_between_the_requests(far):
    for pair in "'orders', 9, 0, '2'", "'orders', 2, 0, 'other'", "'customers', 1, 5, 'renamed'":
        far.between_the_requests(f"INSERT INTO {PAIRS} VALUES ({pair})")
        assert far.check_out(2) is None
        far.db.run(f"DELETE FROM {PAIRS} WHERE (resource, id, since, hub_key) = ({pair})")
    far.between_the_requests(f"DELETE FROM {PAIRS} WHERE resource = 'customers' AND id = 1")
    assert far.check_out(2) is None
    assert far.db.run(f"SELECT o.id, points {PAID}") == [(1, 1)]
    assert far.db.run(f"SELECT id FROM {PAIRS} WHERE id > 1") == []


def test_only_the_latest_key_of_a_row_reaches_it(far):
    far.db.run(f"INSERT INTO {PAIRS} VALUES ('customers', 1, 5, 'renamed')")
    assert far.deliver(customers=[update(1, points=7)]) is None
    assert far.deliver(customers=[update("renamed", name="Eve")]) == [{"id": "renamed", "name": "Eve", "points": 1}]


def test_the_steps_get_the_ids_of_a_refused_request(far):
    orders = [insert(2, name="o1", customer=1), insert(4, name="o4", customer=1)]
    assert far.deliver(orders=orders) is None
    assert [each.status for each in far.connector.write(far.flows["orders"], orders)] == ["rejected", "ok"]
    assert far.check_out(2)
    assert far.db.run("SELECT name, id FROM orders ORDER BY id") == [("o1", 1), ("o2", 2), ("o4", 4)]


def test_attempts_that_meet_a_lock_use_up_no_more_ids(far):
    far.own_order("own")
    with far.db.cursor() as application:
        application.execute("BEGIN")
        application.execute("UPDATE customers SET name = 'held'")
        for _ in range(2):
            with pytest.raises(Locked) as raised:
                far.check_out(2)
            assert list(raised.value.rows) == [(far.flows["customers"].name, "1")]
        application.execute("ROLLBACK")
    assert far.check_out(2)
    assert (far.paid_orders()["o2"], far.own_order("next")) == (3, 4)


def test_a_result_has_the_key_of_a_parent_that_the_application_has_set(far, monkeypatch):
    def meet_a_lock(_):
        raise Locked("The table is locked.")

    far.db.run(f"UPDATE payments SET order_id = {far.own_order('own')}")
    assert far.deliver(payments=[update(1, name="a")]) == [{"id": 1, "name": "a", "order_id": "far-2"}]
    monkeypatch.setattr(far.connector._tables.db, "look_up", meet_a_lock)
    with pytest.raises(Unavailable) as raised:
        far.deliver(payments=[update(1, name="b")])
    assert lock_behind(raised.value) is None  # the write is committed


@pytest.mark.parametrize("kind", MYSQL_KINDS)
def test_ids_are_given_up_if_their_counter_has_gone_back(far):
    far.between_the_requests("TRUNCATE payments")
    assert far.check_out(2) is None


@pytest.mark.parametrize("kind", MYSQL_KINDS)
def test_a_trial_leaves_nothing_behind(far):
    far.db.run(
        "CREATE TABLE audit (id serial, name text)",
        "CREATE TRIGGER noting AFTER INSERT ON orders FOR EACH ROW BEGIN INSERT INTO audit (name) VALUES (NEW.name); "
        "IF NEW.name = 'bad' THEN SIGNAL SQLSTATE '45000'; END IF; END",
    )
    assert far.check_out(6) and far.trips == 2
    assert far.deliver(orders=[insert(9, name="bad", customer=1)]) is None
    assert far.connector._tables.db.query("SELECT @@foreign_key_checks") == [(1,)]
    assert far.check_out(8)
    far.db.run("ALTER TABLE audit ENGINE = MyISAM")
    assert far.check_out(10) is None
    assert far.db.run("SELECT name FROM audit ORDER BY id") == [("o6",), ("o8",)]
    far.db.run("DROP TRIGGER noting")
    assert (far.paid_orders(), far.own_order("own")) == ({"o1": 1, "o6": 6, "o8": 8}, 10)
    far.db.run("DROP TABLE audit", "CREATE TRIGGER own_id BEFORE INSERT ON customers FOR EACH ROW SET new.`ID` = 70")
    assert far.deliver(customers=[insert(2, name="Ben")]) is None


def refuse_twin(far, *, at_once):
    """Write an order whose name the far database has already."""
    twin = insert("shop-1", name="o1", customer=1)
    assert not (at_once and far.deliver(orders=[twin]))
    (result,) = far.connector.write(far.flows["orders"], [twin])
    return result.status == "rejected"


@pytest.mark.parametrize("at_once", [True, False])
def test_the_retries_of_a_refused_row_use_the_id_that_it_has_drawn(far, at_once):
    assert refuse_twin(far, at_once=at_once)
    first = far.own_order("first")
    assert all(refuse_twin(far, at_once=at_once) for _ in range(3))
    assert far.own_order("second") == first + 1
    far.db.run("UPDATE orders SET name = 'old' WHERE name = 'o1'")
    assert not refuse_twin(far, at_once=False)
    assert far.db.run("SELECT id FROM orders WHERE name = 'o1'") == [(first - 1,)]
    assert first == 3 or not at_once


@pytest.mark.parametrize("mishap", ["taken", "set back"])
def test_a_refused_row_gives_up_an_id_that_is_no_longer_safe(far, kind, mishap):
    assert refuse_twin(far, at_once=True)
    back = "SELECT setval('orders_id_seq', 1)" if kind == "postgres" else "ALTER TABLE orders AUTO_INCREMENT = 2"
    far.db.run(back if mishap == "set back" else "INSERT INTO orders (id, name) VALUES (2, 'own')")
    far.db.run("UPDATE orders SET name = 'old' WHERE name = 'o1'")
    assert not refuse_twin(far, at_once=False)
    assert far.own_order("next") == far.db.run("SELECT count(*) FROM orders")[0][0]


def test_a_counter_may_count_in_tens(far, kind):
    tens = "ALTER SEQUENCE orders_id_seq INCREMENT 10" if kind == "postgres" else "SET auto_increment_increment = 10"
    far.connector._tables.db.query(tens)
    for keys in [12], [22, 42], [32], ["shop-1", "shop-2"]:
        assert far.check_out(*keys) and far.trips == 2
    assert list(map(far.paid_orders().get, ["o12", "o22", "o32", "o42"])) == [12, 22, 32, 42]
    assert far.paid_orders()["oshop-1"] % 10 == far.paid_orders()["oshop-2"] % 10 == 1


def rows_read(far, kind):
    query = far.connector._tables.db.query
    if kind != "postgres":
        return sum(int(count) for _, count in query("SHOW GLOBAL STATUS LIKE 'Handler_read%'"))
    query("SELECT pg_stat_force_next_flush()")
    return query(
        "SELECT sum(seq_tup_read) + (SELECT sum(idx_tup_read) FROM pg_stat_user_indexes) FROM pg_stat_user_tables"
    )[0][0]


@pytest.mark.long
def test_neither_request_scans_the_pairs(far, kind):
    ids = range(2, 10_000)
    far.db.run(
        "INSERT INTO orders (name) VALUES " + ", ".join(f"('o{id}')" for id in ids),
        f"INSERT INTO {PAIRS} VALUES " + ", ".join(f"('orders', {id}, 0, '{id}')" for id in ids),
    )
    before = rows_read(far, kind)
    assert far.deliver(orders=[update(77, name="new", customer=1), insert(10_000, name="last", customer=1)])
    assert 0 < rows_read(far, kind) - before < len(ids) / 2


def check_out_often(db, name, is_enough):
    count = 0
    with db.cursor() as cursor:
        cursor.execute(f"SELECT id FROM customers WHERE name = '{name}'")
        (customer,) = cursor.fetchone()
        while not is_enough():
            count += 1
            cursor.execute("BEGIN")
            cursor.execute(f"UPDATE customers SET points = points + 1 WHERE id = {customer}")
            cursor.execute(f"INSERT INTO orders (name, customer) VALUES ('{name}{count}', {customer})")
            cursor.execute(f"SELECT id FROM orders WHERE name = '{name}{count}'")
            cursor.execute(f"INSERT INTO payments (name, order_id) VALUES ('{name}{count}', {cursor.fetchone()[0]})")
            cursor.execute("COMMIT")
            time.sleep(0.01)
    return [(f"{name}{number}", f"{name}{number}", name, count) for number in range(1, count + 1)]


@pytest.mark.long
def test_both_sites_check_out_at_once(sites, monkeypatch):
    def counting(self, request):
        outcomes.append((answers := write_at_once(self, request)) is not None)
        return answers

    outcomes, write_at_once, both = [], Translator.write_at_once, {"Ada": sites.near, "Ben": sites.far}
    sites.near.run("INSERT INTO customers (name, points) VALUES ('Ada', 0), ('Ben', 0)")
    sites.start()
    sites.wait_for("customers")
    sites.line.round_trip, enough = 0.02, threading.Event()
    monkeypatch.setattr(Translator, "write_at_once", counting)
    with ThreadPoolExecutor(2) as pool, ExitStack() as stack:
        stack.callback(enough.set)
        tills = [pool.submit(check_out_often, db, name, enough.is_set) for name, db in both.items()]
        until(lambda: len(outcomes) >= 40)
    made = sorted(row for till in tills for row in till.result())
    until(lambda: all(sorted(db.run(f"SELECT p.name, o.name, c.name, points {PAID}")) == made for db in both.values()))
    assert all(outcomes[10:]), outcomes  # the first can meet the set-up of a table
    assert letters(sites.running) == []
