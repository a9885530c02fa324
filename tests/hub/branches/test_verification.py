"""A change can take any time between two sites.  Verification tells it from drift."""

import sqlite3
from contextlib import closing

import pytest

from crdtsync.hub.operations.verify import verify_own
from crdtsync.hub.runtime.link_follower import LinkFollower
from crdtsync.hub.safety.verification.source_pass import SourcePass
from crdtsync.hub.safety.verification.target_pass import TargetPass
from crdtsync.hub.stages.outbound.loop import DeliveryLoop
from crdtsync.hub.tasks import budget
from tests.hub.branches.chain import OPENING, TABLES
from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.idleness import settle

pytestmark = pytest.mark.long

CHANGES = {
    "sale": "update products set stock = stock - 1 where id = 0",
    "edit": "update products set name = 'Chai' where id = 0",
    "insert": "insert into products values (7, 0, 'Chai')",
    "delete": "delete from products where id = 0",
    "key": "update products set id = 7 where id = 0",
}
each_change = pytest.mark.parametrize("change", CHANGES)


def verified(shops):
    """Return the state of the branch's products after a pass, and how many it has repaired."""
    (row,) = verify_own(shops.hubs["leeds"].pipeline.state, "leeds.products.products", wait=60)
    assert row["done"]
    return row["state"], row["repaired"]


def delay_deliveries(monkeypatch, delay):
    deliver, end = DeliveryLoop._deliver_due, clock.monotonic() + delay

    def deliver_late(loop, choose):
        yield max(end - clock.monotonic(), 0)
        return (yield from deliver(loop, choose))

    monkeypatch.setattr(DeliveryLoop, "_deliver_due", deliver_late)


def change_while_apart(shops, site, change):
    shops.cluster.partition(["leeds"])
    shops.run(site, CHANGES[change])
    clock.sleep(8)


@each_change
def test_an_edit_that_the_office_has_yet_to_merge_is_no_drift(chain, change):
    shops = chain("leeds")
    change_while_apart(shops, "leeds", change)
    assert verified(shops) == ("verified", 0)
    shops.cluster.heal()
    shops.agree()
    assert verified(shops) == ("verified", 0)


@pytest.mark.parametrize("change", ["edit", "insert", "delete"])
def test_an_edit_of_a_branch_that_is_only_read_is_drift_until_the_office_has_merged_it(chain, monkeypatch, change):
    shops = chain("leeds", only_read=["leeds"])
    with monkeypatch.context() as patches:
        patches.setattr(LinkFollower, "_merge", lambda follower, due: None)
        shops.run("leeds", CHANGES[change])
        clock.sleep(2)
        assert verified(shops) == ("drift", 0)
    assert verified(shops) == ("verified", 1)
    shops.agree()


@pytest.mark.parametrize("one_way", [(), ("leeds",)], ids=["two-way", "one-way"])
@pytest.mark.parametrize(("change", "delay"), [*((each, 8) for each in CHANGES), ("sale", 20)])
def test_an_old_change_that_has_only_just_arrived_is_no_drift(chain, monkeypatch, change, one_way, delay):
    shops = chain("leeds", one_way=one_way)
    change_while_apart(shops, "office", change)
    delay_deliveries(monkeypatch, delay)
    shops.cluster.heal()
    clock.sleep(6)
    assert verified(shops) == ("verified", 0)
    shops.agree()


@pytest.mark.parametrize("change", ["edit", "delete"])
def test_a_copy_is_repaired_without_the_office(chain, change):
    shops = chain("leeds", one_way=["leeds"])
    change_while_apart(shops, "leeds", change)
    assert verified(shops) == ("verified", 1)
    shops.agree()


def test_a_row_that_the_hub_has_deleted_since_it_was_read_is_no_drift(chain, monkeypatch):
    shops = chain("leeds")
    deliver, judge, confirm = DeliveryLoop._deliver, SourcePass._judge, DeliveryLoop._confirm
    passes = []

    def deliver_late(*arguments):
        yield 3
        yield from deliver(*arguments)

    def judge_before_the_echo(current, suspects):
        passes.append((current, suspects))
        yield 4

    def confirm_and_judge(*arguments):
        outcome = confirm(*arguments)
        for current, suspects in passes if arguments[0]._worker.system == "leeds" else ():
            assert list(judge(current, suspects)) == []
            current._take_deferred()
        return outcome

    monkeypatch.setattr(DeliveryLoop, "_deliver", deliver_late)
    monkeypatch.setattr(DeliveryLoop, "_confirm", confirm_and_judge)
    monkeypatch.setattr(SourcePass, "_judge", judge_before_the_echo)
    shops.run("office", CHANGES["delete"])
    settle(*shops.hubs.values())
    assert verified(shops) == ("verified", 0) and passes
    shops.agree()


def test_a_rename_that_arrives_during_a_pass_is_neither_an_insert_nor_a_deletion(chain, monkeypatch):
    shops = chain("leeds")
    change_while_apart(shops, "office", "key")
    delay_deliveries(monkeypatch, 12)
    judge = SourcePass._judge_listed

    def judge_late(current):
        shops.cluster.heal()
        yield 6
        yield from judge(current)

    monkeypatch.setattr(SourcePass, "_judge_listed", judge_late)
    assert verified(shops) == ("verified", 0)
    shops.agree()
    assert shops.run("office", "select id from products") == [(1,), (2,), (7,)]


def test_a_restore_deletes_no_offline_sale_without_a_question(chain, tmp_path):
    shops = chain("leeds")
    shops.check_out("leeds")
    shops.agree()
    with closing(sqlite3.connect(tmp_path / "leeds.db")) as database, closing(sqlite3.connect(":memory:")) as backup:
        database.backup(backup)
        shops.cluster.partition(["leeds"])
        order = shops.check_out("leeds")
        clock.sleep(3)
        backup.backup(database)
    clock.sleep(70)
    shops.cluster.heal()
    clock.sleep(45)
    assert shops.has("office", order)
    assert [each["held"].keys() for each in shops.conflicts()] == [TABLES.keys()]


def test_a_rebuilt_table_has_not_undone_the_changes_that_it_never_got(chain):
    shops = chain("leeds")
    shops.hubs["leeds"].stop()
    shops.run("office", "update products set name = 'Chai' where id = 0")
    copy = f"create table new ({TABLES['products']})", "insert into new select * from products"
    shops.run("leeds", *copy, "drop table products", "alter table new rename to products", CHANGES["sale"])
    clock.sleep(2)
    shops.start("leeds")
    clock.sleep(10)
    assert shops.conflicts() == []
    shops.agree()
    assert shops.run("office", "select stock, name from products where id = 0") == [(OPENING - 1, "Chai")]


def test_a_repair_is_confirmed_before_the_flows_that_are_overdue(chain, monkeypatch):
    shops = chain("leeds", one_way=["leeds"])
    run, entities = TargetPass.run, []

    def run_slowly(current):
        entities.append(current._flow.entity)
        yield 3
        yield from run(current)

    monkeypatch.setattr(TargetPass, "run", run_slowly)
    monkeypatch.setattr(budget, "SHARE", 1)
    shops.run("leeds", CHANGES["edit"])
    until(lambda: len(entities) >= 3, 60)
    assert entities[:3].count("products") == 2  # one other pass may begin while the repair is being written
