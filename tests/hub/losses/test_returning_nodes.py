"""A failed node's state arrives while its successor catches up on a new row that only that node knew of."""

from itertools import permutations

import pytest

from crdtsync.devtools.hub_sim.systems.replication import Replication
from crdtsync.hub import Unavailable
from tests.hub.losses.site import execute, flow, rows
from tests.hub.losses.test_forgotten_rows import COUNTED, LAMP, NUMBERED

pytestmark = pytest.mark.long

in_every_order = pytest.mark.parametrize("order", list(permutations(["original", "copy", "node"])), ids="-".join)


class Takeover:
    """Runs a node whose standby is down, and later lets that standby take over."""

    def __init__(self, site, *others):
        names = ["erp", "branch", *others]
        self.site, self.databases = site, [site.database(name, NUMBERED) for name in names]
        self.erp, self.branch = self.databases[:2]
        self.flows = "".join(flow(name, extra="verify_every = 0") for name in names)
        site.start(self.flows, entities=COUNTED, nodes="ab")
        site.kill("b")
        site.wait(22)  # until creations no longer wait for the standby

    def sync(self, database, *statements):
        for statement in statements:
            execute(database, statement)
        self.site.until(lambda: all(rows(each) == rows(database) for each in self.databases))
        self.site.wait(0.2)

    def fail(self):
        self.site.kill("a")
        for database in self.databases:
            database.go_down()
        self.site.cluster.start("b")
        self.site.start(self.flows, entities=COUNTED, nodes="b")
        self.site.until(lambda: self.site.hubs["b"].roles, 90)

    def catch_up(self, order):
        for step in order:
            if step == "node":
                self.site.cluster.start("a")
            for database in {"original": [self.erp], "copy": self.databases[1:]}.get(step, ()):
                database.come_up()
            self.site.wait(30)

    def check(self, price, key=1):
        """Check that all databases have the total, and that each can still add to it."""
        self.site.wait(5)
        for database in self.databases:
            assert rows(database) == [(key, "Lamp", price, "red")]
            self.sync(database, add(1))
            price += 1
        assert rows(self.erp) == [(key, "Lamp", price, "red")]
        assert all(change.after for each in self.databases for change in each.journal), "a row was deleted"
        assert not self.site.letters()
        assert not self.site.conflicts()


def add(amount):
    return f"UPDATE items SET price = price + {amount}"


@in_every_order
@pytest.mark.parametrize("behind", ["erp", "branch"])
def test_a_row_counts_once_if_the_failed_node_has_read_further_in_one_log(site, monkeypatch, behind, order):
    takeover, database = Takeover(site), site.network[behind]
    takeover.sync(takeover.erp, LAMP)
    end, has_arrived = len(database.lineage.log), Replication._has_arrived
    takeover.sync(database, add(100))
    takeover.fail()

    def is_readable(stream, commit):
        return has_arrived(stream, commit) and (stream._server is not database or commit < end)

    with monkeypatch.context() as patch:
        patch.setattr(Replication, "_has_arrived", is_readable)
        takeover.catch_up(order)
    takeover.check(110)


@in_every_order
def test_a_row_counts_once_if_the_successor_has_read_further_in_two_copies(site, order):
    takeover = Takeover(site, "depot")
    takeover.sync(takeover.erp, LAMP)
    for copy in takeover.databases[1:]:
        takeover.sync(copy, add(100))
    takeover.fail()
    for copy, amount in zip(takeover.databases[1:], (1000, 2000), strict=True):  # equal ones would raise a question
        execute(copy, add(amount))
    takeover.catch_up(order)
    takeover.check(3210)


@in_every_order
def test_a_row_counts_once_if_its_key_has_changed_before_it_was_copied(site, order):
    takeover = Takeover(site)
    takeover.sync(takeover.erp, LAMP, "UPDATE items SET id = 2")
    takeover.fail()
    execute(takeover.erp, add(100))
    execute(takeover.branch, add(1000))
    takeover.catch_up(order)
    takeover.check(1110, key=2)


@in_every_order
def test_a_row_counts_once_if_the_successor_has_changed_its_key_once_more(site, order):
    takeover = Takeover(site)
    takeover.sync(takeover.erp, LAMP, "UPDATE items SET id = 2")
    takeover.fail()
    execute(takeover.erp, "UPDATE items SET id = 3")
    execute(takeover.branch, add(1000))
    takeover.catch_up(order)
    takeover.check(1010, key=3)


@in_every_order
@pytest.mark.parametrize("lacks", ["request", "answer", "echo"])
def test_a_row_follows_the_successors_change_of_key_however_far_its_copying_had_got(site, lacks, order):
    takeover = Takeover(site)

    def break_off(call):
        if call.server is takeover.branch and call.commits:
            takeover.branch.go_down()
            if lacks != "echo":
                raise Unavailable("The connection was lost.")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(site.network, "before_call" if lacks == "request" else "after_call", break_off)
        execute(takeover.erp, LAMP)
        site.until(lambda: not takeover.branch.is_up)
        site.wait(1)
    takeover.fail()
    execute(takeover.erp, "UPDATE items SET id = 3")
    execute(takeover.branch, add(1000))
    takeover.catch_up(order)
    takeover.check(10 if lacks == "request" else 1010, key=3)


@pytest.mark.parametrize("order", [("original", "copy", "node"), ("original", "node", "copy")], ids="-".join)
def test_only_the_copy_of_a_keys_last_row_follows_the_successors_change_of_that_key(site, order):
    takeover = Takeover(site)
    for statement in ("INSERT INTO items VALUES (1, 'Desk', 90, 'oak')", "DELETE FROM items", LAMP):
        takeover.sync(takeover.erp, statement)
    takeover.fail()
    execute(takeover.erp, "UPDATE items SET id = 3")
    execute(takeover.branch, add(1000))
    takeover.catch_up(order)
    assert rows(takeover.erp) == rows(takeover.branch) == [(3, "Lamp", 1010, "red")]
    assert not site.conflicts()


def test_the_copy_of_an_earlier_row_under_the_new_key_adds_nothing_to_a_renamed_record(site):
    takeover = Takeover(site)
    takeover.sync(takeover.erp, LAMP)
    takeover.sync(takeover.erp, "INSERT INTO items VALUES (2, 'Desk', 90, 'oak')")
    takeover.sync(takeover.branch, f"{add(100)} WHERE id = 2")
    takeover.branch.go_down()
    execute(takeover.erp, "DELETE FROM items WHERE id = 2")
    execute(takeover.erp, "UPDATE items SET id = 2")
    site.until(lambda: not site.record(1))
    takeover.fail()
    takeover.catch_up(["copy", "node", "original"])
    assert rows(takeover.erp) == rows(takeover.branch) == [(2, "Lamp", 10, "red")]


def test_a_record_of_a_service_counts_once_if_the_successor_reads_its_copies_first(site):
    takeover = Takeover(site)
    site.store.bucket.map("items:1").update({"name": "Lamp", "price": 10, "colour": "red"})
    site.until(lambda: rows(takeover.erp))
    takeover.sync(takeover.erp)
    takeover.fail()
    takeover.catch_up(["original", "copy", "node"])
    takeover.check(10)
