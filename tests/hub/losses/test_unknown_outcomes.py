"""A delivery without an answer adds to a counter once.  The database's journal shows every value that it has had."""

import pytest

from crdtsync.hub import Unavailable
from crdtsync.hub.connectors.sqlite.delivery_numbers import SQLiteNumbers
from tests.hub.losses.site import ITEMS, execute, flow

FLOWS, COUNTER = flow("erp") + flow("branch"), '[entities.items]\nfields.price = { merge = "sum" }\n'
ADD_FIVE = "UPDATE items SET price = price + 5"


def start(site, flows=FLOWS, entities=COUNTER):
    erp, branch = (site.database(name, f"{ITEMS}; {ITEMS.replace('items', 'notes')}") for name in ("erp", "branch"))
    execute(erp, "INSERT INTO items VALUES ('1', 'Lamp', 10)")
    site.start(flows, entities=entities)
    return erp, branch


def prices(database):
    return [change.after["price"] for change in database.journal if change.table == "items"]


def break_next_commit(monkeypatch, *, is_applied, then=lambda: None):
    """The connection breaks after the hub has sent COMMIT, and so has taken a number."""
    commit = SQLiteNumbers.commit

    def broken(numbers, db):
        monkeypatch.setattr(SQLiteNumbers, "commit", commit)
        send = db.commit

        def lose_connection():
            if is_applied:
                send()
            then()
            raise Unavailable("The connection was lost.")

        monkeypatch.setattr(db, "commit", lose_connection)
        commit(numbers, db)

    monkeypatch.setattr(SQLiteNumbers, "commit", broken)


@pytest.mark.parametrize("has_numbers", [True, False])
@pytest.mark.parametrize("failure", ["before the commit", "in the commit", "after the commit"])
def test_an_increment_is_applied_once_although_its_echo_is_late(site, monkeypatch, failure, has_numbers):
    if not has_numbers:
        monkeypatch.setattr(SQLiteNumbers, "fence", lambda *_: None)
    erp, branch = start(site)
    branch.log_delay = 4
    if failure == "after the commit":
        branch.lose_next_response()
    else:
        break_next_commit(monkeypatch, is_applied=failure == "in the commit")
    execute(erp, ADD_FIVE)
    site.wait(6)
    assert prices(branch) == prices(erp) == [10, 15]
    execute(erp, ADD_FIVE)
    site.until(lambda: prices(branch) == [10, 15, 20])


@pytest.mark.parametrize("is_applied", [True, False])
def test_an_increment_counts_once_although_the_log_is_lost_with_the_answer(site, monkeypatch, is_applied):
    erp, branch = start(site)
    branch.log_delay = 4
    break_next_commit(monkeypatch, is_applied=is_applied)
    execute(erp, ADD_FIVE)
    site.wait(3)
    branch.log_delay = 0
    branch.lose_log()
    site.wait(6)
    assert prices(branch) == prices(erp) == [10, 15]


def test_an_increment_is_applied_once_although_its_result_is_lost_in_a_kill(site):
    erp, branch = start(site)
    branch.log_delay = 4

    def kill(call):
        if call.server is branch and call.commits and 15 in prices(branch):
            site.network.after_call = lambda call: None
            site.kill("a")

    site.network.after_call = kill
    execute(erp, ADD_FIVE)
    site.until(lambda: not site.hubs)
    site.cluster.start("a")
    site.start(FLOWS, entities=COUNTER)
    site.wait(3)
    assert prices(branch) == prices(erp) == [10, 15]


def test_a_flow_waits_while_another_loop_finds_out_the_outcome_of_its_delivery(site, monkeypatch):
    notes = flow("erp", table="notes") + flow("branch", extra="rate = 1000", table="notes")  # a rate has its own loop
    erp, branch = start(site, FLOWS + notes, COUNTER + "[entities.notes]\n")
    branch.log_delay, fence, slow_fences = 4, SQLiteNumbers.fence, []

    def leave_the_fence_to_the_notes():
        site.time.may_step = lambda task: task.name != "out/branch.items.items"
        execute(erp, "INSERT INTO notes VALUES ('1', 'Sold', 0)")

    def slow_fence(*arguments):
        slow_fences.append(arguments)
        site.time.may_step = lambda task: True
        site.time.run_until(lambda: False, 2)  # within a step, `wait` would let no other task work
        return fence(*arguments)

    monkeypatch.setattr(SQLiteNumbers, "fence", slow_fence)
    break_next_commit(monkeypatch, is_applied=True, then=leave_the_fence_to_the_notes)
    execute(erp, ADD_FIVE)
    site.wait(8)
    assert slow_fences and prices(branch) == [10, 15]
