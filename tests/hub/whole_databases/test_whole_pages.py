"""A first copy takes the pages of a backfill whole, and ends as it would row by row when something gets in its way."""

from collections import Counter

import pytest

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.records.stored import load_published
from crdtsync.hub.schema.tables import awaited_keys
from crdtsync.hub.stages.commit import followers
from crdtsync.hub.stages.outbound import backlog
from crdtsync.hub.stages.outbound.delivery import Delivery
from crdtsync.hub.stages.outbound.loop import DeliveryLoop
from crdtsync.hub.stages.outbound.ordered import whole_pages
from crdtsync.hub.stages.outbound.page_creations import PageCreations
from crdtsync.hub.stages.outbound.two_way import TwoWay
from crdtsync.hub.stages.outbound.writer import Writer
from tests.hub.helpers import until
from tests.hub.whole_databases.copying import become_equal, cases, databases, is_in_step  # noqa: F401
from tests.hub.whole_databases.databases import has, status_of

ROWS = 300
SCHEMA = (
    "CREATE TABLE orders (id integer PRIMARY KEY, note varchar(60), total numeric(8, 2), extra json)",
    """CREATE TABLE order_lines (
        order_id integer, place integer, quantity integer NOT NULL, PRIMARY KEY (place, order_id),
        FOREIGN KEY (order_id) REFERENCES orders (id))""",
)
BOTH_WAYS = "postgres postgres one way", "postgres postgres two ways"


def fill(source):
    orders = (f"""({id}, 'Né\t{id}', {id}.50, '{{"a": ["b", {id}]}}')""" for id in range(1, ROWS + 1))
    lines = (f"({id}, 1, 1)" for id in range(1, ROWS + 1))
    source.run(
        *SCHEMA, f"INSERT INTO orders VALUES {', '.join(orders)}", f"INSERT INTO order_lines VALUES {', '.join(lines)}"
    )


@pytest.fixture
def pages(monkeypatch):
    """It counts the rows that are created page by page.  Its `before` is called once, before those of the orders."""
    send, created = Writer.send_new_rows, Counter()

    def counted(self, writes):
        if self._flow.resource == "orders" and (before := created.__dict__.pop("before", None)):
            before()
        is_created = send(self, writes)
        created[self._flow.resource] += len(writes) * is_created
        return is_created

    monkeypatch.setattr(Writer, "send_new_rows", counted)
    return created


@cases(*BOTH_WAYS, "mariadb postgres one way", "postgres sqlite one way", "postgres mariadb one way")
def test_all_rows_arrive_in_pages_and_later_changes_follow(databases, connect, options, pages):  # noqa: F811
    source, target = databases
    fill(source)
    running = connect(source, target, options=options)
    become_equal(source, target)
    assert pages == {"orders": ROWS, "order_lines": ROWS}
    source.run("UPDATE orders SET total = 1 WHERE id = 1", "DELETE FROM order_lines WHERE order_id = 2")
    if options:
        target.run("UPDATE orders SET total = 3 WHERE id = 3")
    until(lambda: source.run("SELECT count(*) FROM orders WHERE total IN (1, 3)") == [(2 if options else 1,)])
    become_equal(source, target)
    is_in_step(running)


@cases(*BOTH_WAYS)
@pytest.mark.parametrize(
    "statements",
    [
        ["UPDATE orders SET total = 0 WHERE id = 7"],
        ["DELETE FROM order_lines WHERE order_id = 8", "DELETE FROM orders WHERE id = 8"],
        ["DELETE FROM order_lines WHERE order_id = 9", "UPDATE orders SET id = 1009 WHERE id = 9"],
    ],
    ids=["update", "deletion", "new key"],
)
def test_a_record_changes_while_its_page_is_sent(databases, connect, options, pages, statements, monkeypatch):  # noqa: F811
    monkeypatch.setattr("crdtsync.hub.stages.inbound.backfills.SCAN_STEP", ROWS)  # a later page would not be whole
    source, target = databases
    fill(source)
    hubs = []

    def change():
        source.run(*statements, "UPDATE orders SET note = 'last' WHERE id = 1")
        until(lambda: hubs and hubs[0].node.get("orders:1")["note"] == "last")

    pages.before = change
    hubs.append(connect(source, target, options=options))
    has(target, "SELECT note FROM orders WHERE id = 1", [("last",)])
    become_equal(source, target)
    assert pages["orders"] == ROWS
    is_in_step(hubs[0])


@cases(*BOTH_WAYS)
def test_a_row_that_the_target_refuses_is_a_dead_letter_and_the_others_arrive(databases, connect, options, pages):  # noqa: F811
    source, target = databases
    fill(source)
    pages.before = lambda: target.run("ALTER TABLE orders ADD CHECK (id <> 5)")
    running = connect(source, target, options=options)
    has(target, "SELECT count(*) FROM orders", [(ROWS - 1,)])
    until(lambda: sum(flow["dead_letters"] for flow in status_of(running)["flows"] if flow["entity"] == "orders") == 1)
    assert pages["orders"] == 0
    assert source.run("SELECT count(*) FROM orders") == [(ROWS,)]


@cases("postgres postgres one way")
def test_a_row_that_somebody_has_put_into_the_target_is_not_overwritten(databases, connect, options, pages):  # noqa: F811
    source, target = databases
    fill(source)
    pages.before = lambda: target.run("INSERT INTO orders (id, note) VALUES (5, 'theirs')")
    connect(source, target, options=options)
    has(target, "SELECT count(*) FROM orders", [(ROWS,)])
    assert target.run("SELECT note FROM orders WHERE id = 5") == [("theirs",)]


@cases("postgres postgres two ways")
def test_a_record_that_has_left_its_page_arrives_after_an_outage(databases, connect, options, monkeypatch):  # noqa: F811
    """It was only read, so the change feed does not have it a second time."""
    source, target = databases
    fill(source)
    plan, plan_records, outages = PageCreations.plan, TwoWay.plan, []

    def plan_after_a_read(self, calls, records_max):
        if self._route.flow.resource == "order_lines":
            with self._pipeline.work() as work:
                work.record("order_lines", next(iter(calls[0][0])))
        return plan(self, calls, records_max)

    def fail_to_plan_once(self, keys, **arguments):
        if self._flow.resource == "order_lines" and not outages:
            outages.append(keys)
            raise Unavailable("It is down.")
        return plan_records(self, keys, **arguments)

    monkeypatch.setattr(PageCreations, "plan", plan_after_a_read)
    monkeypatch.setattr(TwoWay, "plan", fail_to_plan_once)
    connect(source, target, options=options)
    become_equal(source, target)
    assert outages


@cases("postgres postgres two ways")
def test_pages_whose_answer_is_lost_are_given_up_in_parts(databases, connect, options, pages, monkeypatch):  # noqa: F811
    monkeypatch.setattr(whole_pages, "UNIT_RECORDS_MAX", 100)
    source, target = databases
    fill(source)
    unanswered, sizes = TwoWay.unanswered, []

    def fail():
        raise Unavailable("It is down.")

    pages.before = fail
    monkeypatch.setattr(TwoWay, "unanswered", lambda self, items: (sizes.append(len(items)), unanswered(self, items)))
    running = connect(source, target, options=options)
    become_equal(source, target)
    assert sizes == [100] * 3
    is_in_step(running)


@cases("postgres postgres two ways")
def test_a_row_that_was_planned_but_not_sent_before_a_gap_is_not_missed(databases, connect, options, monkeypatch):  # noqa: F811
    """A changed row is planned at the start of a turn, and sent after the turn's pages."""
    source, target = databases
    fill(source)
    do_chores, deliver_pages, has_changed, gaps = Delivery.do_chores, DeliveryLoop._deliver_pages, [], []

    def wait_for_the_change(self):
        while self.flow.resource == "orders" and self.takes_whole_pages and self.flow.table_like and not has_changed:
            yield 0.05
        yield from do_chores(self)

    def deliver_after_a_gap(self, delivery, due, pages):
        if delivery.flow.resource == "orders" and not gaps:
            gaps.append(due.keys)
            delivery._parts.source.gaps.hold("orders", "lost", "A part of the log is gone.")
        return deliver_pages(self, delivery, due, pages)

    def note_of(key):
        return load_published(running.pipeline.state, "orders", [key])[0].values.get("note")

    monkeypatch.setattr(Delivery, "do_chores", wait_for_the_change)
    monkeypatch.setattr(DeliveryLoop, "_deliver_pages", deliver_after_a_gap)
    running = connect(source, target, options=options)
    until(lambda: note_of("5"))
    source.run("UPDATE orders SET note = 'changed' WHERE id = 5")
    until(lambda: note_of("5") == "changed")
    has_changed.append(True)
    become_equal(source, target)
    assert gaps == [["5"]]
    is_in_step(running)


@cases("postgres postgres two ways")
@pytest.mark.parametrize("limit", [(followers, "ALL_PAGES_MAX"), (backlog, "HANDED_MAX")], ids=["pages", "keys"])
def test_no_page_is_kept_while_there_is_no_room(databases, connect, options, pages, monkeypatch, limit):  # noqa: F811
    monkeypatch.setattr(*limit, 0)
    source, target = databases
    fill(source)
    connect(source, target, options=options)
    become_equal(source, target)
    assert not pages


FOREIGN_KEYS = "SELECT convalidated FROM pg_constraint WHERE contype = 'f' AND conrelid = to_regclass('order_lines')"


@cases("mariadb postgres one way")
@pytest.mark.parametrize("has_orphan", [False, True])
def test_a_large_table_gets_its_foreign_key_late(databases, connect, options, pages, monkeypatch, has_orphan):  # noqa: F811
    monkeypatch.setattr(awaited_keys, "ROWS_MIN", 1)
    source, target = databases
    fill(source)
    if has_orphan:
        source.run("SET foreign_key_checks = 0", "INSERT INTO order_lines VALUES (999, 1, 1)")
    early = []
    pages.before = lambda: early.append(target.run(FOREIGN_KEYS))
    running = connect(source, target, options=options)
    become_equal(source, target)
    if has_orphan:
        until(lambda: "cannot get its foreign key to orders" in str(status_of(running)["warnings"]))
        assert target.run(FOREIGN_KEYS) == [(False,)]
        source.run("DELETE FROM order_lines WHERE order_id = 999")
    has(target, FOREIGN_KEYS, [(True,)])
    assert early == [[]]
    assert target.run("SELECT count(*) FROM pg_indexes WHERE tablename = 'order_lines'") == [(2,)]
    is_in_step(running)


@cases("mariadb postgres one way")
def test_a_large_table_gets_both_foreign_keys_of_one_column(databases, connect, options, monkeypatch):  # noqa: F811
    monkeypatch.setattr(awaited_keys, "ROWS_MIN", 1)
    source, target = databases
    fill(source)
    source.run(
        "CREATE TABLE invoices (id integer PRIMARY KEY)",
        "INSERT INTO invoices SELECT id FROM orders",
        "ALTER TABLE order_lines ADD FOREIGN KEY (order_id) REFERENCES invoices (id)",
    )
    connect(source, target, options=options)
    become_equal(source, target)
    has(target, FOREIGN_KEYS, [(True,), (True,)])
