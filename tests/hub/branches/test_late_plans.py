"""A checkout that arrives while a delivery is under way is not mixed into it, and no wait for its rest ends early."""

import math

import pytest

from crdtsync.hub.connector import Result, Unavailable
from crdtsync.hub.stages.outbound import flows
from crdtsync.hub.stages.outbound.checked.grouping import CheckedGrouping
from crdtsync.hub.stages.outbound.delivery import Delivery, FlowUnavailable
from crdtsync.hub.stages.outbound.loop import DeliveryLoop
from crdtsync.hub.store.logs.boundaries import OPEN, OPEN_SECONDS
from tests.hub.branches.chain import TABLES
from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.idleness import settle

pytestmark = pytest.mark.long

either_way = pytest.mark.parametrize(("source", "target"), [("office", "leeds"), ("leeds", "office")])


@pytest.fixture
def shops(chain, monkeypatch):
    monkeypatch.setitem(TABLES, "lines", TABLES["lines"] + " on update cascade")
    return chain("leeds")


@pytest.fixture
def moving_apart(monkeypatch):
    """Rows get their new keys before the rest of their transaction, as they do after a failed check."""
    monkeypatch.setattr(CheckedGrouping, "_ordered_until", math.inf)


@pytest.fixture
def before_writes(monkeypatch):
    """`before_writes(site, action)` runs the action between the plan and the write of a site's next batches."""

    def arrange(site, action, times=1):
        write, left = DeliveryLoop._write_until_answered, [action] * times

        def act_and_write(loop, dues, batch):
            if left and loop._worker.system == site and any(part.items for part in batch.parts.values()):
                left.pop()()
                yield 1
            yield from write(loop, dues, batch)

        monkeypatch.setattr(DeliveryLoop, "_write_until_answered", act_and_write)
        return left

    return arrange


def rename(shops, site):
    shops.run(site, "pragma foreign_keys = on", "update products set id = 7 where id = 2")


@either_way
def test_a_checkout_that_arrives_during_a_transaction_with_a_new_key_stays_whole(shops, before_writes, source, target):
    left = before_writes(target, lambda: shops.check_out(source, [0, 7]), times=3)
    rename(shops, source)
    shops.check_out(source, [0, 7])
    shops.assert_right()
    assert not left


@either_way
@pytest.mark.usefixtures("moving_apart")
def test_a_checkout_that_arrives_while_another_row_changes_its_key_stays_whole(shops, monkeypatch, source, target):
    move, orders = Delivery.move_rows, []

    def sell_and_move(delivery, due, **options):
        if delivery.flow.system == target and len(orders) < 3:
            orders.append(shops.check_out(source))
            yield 1
        yield from move(delivery, due, **options)

    monkeypatch.setattr(Delivery, "move_rows", sell_and_move)
    rename(shops, source)
    shops.check_out(source)
    shops.assert_right()
    assert orders


@either_way
@pytest.mark.usefixtures("moving_apart")
def test_a_checkout_of_a_renamed_product_waits_for_the_echo_of_the_move(shops, source, target):
    clock.stall(f"stream/{target}")
    rename(shops, source)
    order = shops.check_out(source, [0, 7])
    clock.sleep(2)
    assert not shops.has(target, order)
    clock.stall()
    shops.assert_right()


@pytest.mark.usefixtures("moving_apart")
def test_a_move_without_an_echo_holds_up_other_rows_only_for_a_while(shops):
    clock.stall("stream/leeds")
    rename(shops, "office")
    order = shops.check_out("office")
    clock.until(lambda: shops.has("leeds", order), 10)
    clock.stall()
    shops.assert_right()


@either_way
def test_an_update_that_is_repeated_after_an_unread_edit_brings_no_later_sale(shops, before_writes, source, target):
    def edit_and_sell():
        shops.run(target, "update products set name = 'Black tea' where id = 0")
        shops.check_out(source)

    left = before_writes(target, edit_and_sell)
    shops.run(source, "update products set name = 'Green tea' where id = 0")
    shops.agree()
    assert left == shops.torn == []


def test_a_dead_letter_that_is_tried_again_brings_no_later_sale(shops, before_writes):
    shops.run("leeds", "create unique index names on products (name) where name <> 'Tea'")
    shops.run("office", "update products set name = 'Mate' where id = 2")
    shops.agree()
    shops.run("office", "update products set name = 'Mate' where id = 0")
    settle(*shops.hubs.values())

    def free_name_and_sell():
        shops.run("leeds", "update products set name = 'Tea' where id = 2")
        shops.check_out("office")

    left = before_writes("leeds", free_name_and_sell, times=3)
    shops.check_out("office", [1])
    shops.assert_right()
    assert not left


def test_the_parent_of_a_refused_row_brings_no_later_sale(chain, monkeypatch, before_writes):
    monkeypatch.setitem(TABLES, "labels", "id integer primary key, product integer references products, code text")
    shops = chain("leeds")
    shops.is_watched = True
    shops.run("leeds", "create unique index codes on labels (code)")
    left = before_writes("leeds", lambda: shops.check_out("office"))
    shops.run("office", "insert into labels values (1, 0, 'A'), (2, 0, 'A')")
    settle(*shops.hubs.values())
    shops.run("office", "delete from labels where id = 2")
    shops.assert_right()
    assert not left


def test_a_row_that_needs_another_attempt_takes_its_transaction_along(shops, monkeypatch):
    send, results = Delivery.send, [Result("retry", "Another row has taken the id 1.")]

    def fail_once(delivery, items):
        return [results.pop()] if results and delivery.flow.entity == "lines" else send(delivery, items)

    monkeypatch.setattr(Delivery, "send", fail_once)
    shops.check_out("office", [0])
    shops.assert_right()
    assert not results


def test_one_connection_that_hangs_sets_no_table_apart(shops, monkeypatch, before_writes):
    monkeypatch.setattr(flows, "SLOW_SECONDS", 0.5)
    send, errors = Delivery.send, [FlowUnavailable("leeds.lines.lines", Unavailable("The connection has timed out."))]

    def fail_once(delivery, items):
        if errors and delivery.flow.name == errors[0].flow:
            raise errors.pop()
        return send(delivery, items)

    monkeypatch.setattr(Delivery, "send", fail_once)
    before_writes("leeds", lambda: None)
    order = shops.check_out("office")
    until(lambda: shops.has("leeds", order))
    shops.assert_right()
    assert not errors


def begin_checkout(shops):
    """Have the office's node store the first part of a checkout.  Returns a function that stores the rest."""
    rows = shops.hubs["office"].pipeline.state.rows
    rows.put(OPEN + "office", [clock.time(), None])
    shops.run("office", "insert into orders values ('long', 1, 'new')")
    clock.sleep(1)

    def finish():
        line = "insert into lines values ('long-0', 'long', 0)"
        shops.run("office", line, "update products set stock = stock - 1 where id = 0")
        shops.sold += 1
        clock.sleep(1)
        rows.delete(OPEN + "office")

    return finish


def test_a_line_that_is_cut_inside_a_transaction_does_not_end_the_wait_for_its_rest(shops):
    finish = begin_checkout(shops)
    shops.cluster.partition(["leeds"])
    clock.sleep(1.5 * OPEN_SECONDS)
    assert not shops.has("leeds", "long")
    finish()
    shops.cluster.heal()
    shops.assert_right()


def test_a_writer_that_has_had_no_turn_for_long_still_awaits_the_rest_of_a_transaction(shops):
    clock.stall("writer/leeds/leeds.products.products")
    clock.sleep(OPEN_SECONDS + 1)
    finish = begin_checkout(shops)
    clock.stall()
    clock.sleep(2)
    assert not shops.has("leeds", "long")
    finish()
    shops.assert_right()
