"""An application undoes a delivery whose echo is lost, so its row looks as if nothing had happened."""

import pytest

from crdtsync.devtools.hub_sim.systems.database_connector import DatabaseConnector
from crdtsync.hub import Unavailable
from crdtsync.hub.connectors.sqlite.delivery_numbers import SQLiteNumbers
from crdtsync.hub.safety.verification.source_pass import SourcePass
from tests.hub.losses.site import execute, rows
from tests.hub.losses.test_recovery import ENTITIES, FLOWS, pair, rename, sell, until_quantity
from tests.lengths import first_few

__all__ = ["pair"]


def deliver_without_echo(site, pair, statement):
    """Run a statement in the first database, and stop the hub once the second has answered its delivery."""
    erp, branch = pair
    branch.log_delay = 60
    execute(erp, statement)
    site.wait(1)
    assert rows(branch) == rows(erp)
    site.stop()
    branch.log_delay = 0


@pytest.mark.parametrize("later", first_few([0, -1, 5]))
def test_a_return_that_cancels_an_answered_increment_counts(site, pair, later):
    erp, branch = pair
    deliver_without_echo(site, pair, "UPDATE items SET quantity = 99 WHERE id = '1'")
    sell(branch, -1)
    sell(erp, later)
    branch.lose_log()
    site.start(FLOWS, entities=ENTITIES)
    until_quantity(site, pair, 100 - later)


@pytest.mark.parametrize("is_failover", first_few([False, True]))
def test_a_return_just_before_an_increment_is_not_taken_for_rounding(site, pair, is_failover):
    erp, branch = pair
    branch.log_delay = 60
    sell(branch, -1)
    sell(erp, 1)
    site.wait(1)
    assert rows(branch)[0][2] == 100
    site.stop()
    branch.log_delay = 0
    if is_failover:
        branch.fail_over(lost=2)
    else:
        branch.lose_log()
    site.start(FLOWS, entities=ENTITIES)
    if is_failover:
        site.answer("hub")
    until_quantity(site, pair, 99 if is_failover else 100)


@pytest.mark.long
def test_an_increment_that_a_failover_has_lost_is_not_taken_back(site, pair):
    erp, branch = pair
    deliver_without_echo(site, pair, "UPDATE items SET quantity = 99 WHERE id = '1'")
    branch.fail_over(lost=1)
    sell(erp, -1)
    site.start(FLOWS, entities=ENTITIES)
    site.answer("merge")
    until_quantity(site, pair, 100)


def test_a_field_that_is_set_back_after_an_answered_delivery_is_an_edit(site, pair):
    _, branch = pair
    deliver_without_echo(site, pair, "UPDATE items SET name = 'Torch'")
    rename(branch, "Lamp")
    branch.lose_log()
    site.start(FLOWS, entities=ENTITIES)
    until_quantity(site, pair, 100)
    assert [[row[1] for row in rows(each)] for each in pair] == [["Lamp", "Torch"]] * 2


@pytest.mark.parametrize("name", first_few(["Desk", "Bench"]))
@pytest.mark.parametrize("pause", first_few([0, 1]))
def test_an_edit_follows_the_answered_deliveries_of_a_new_row(site, pair, pause, name):
    """Without a pause, the hub's insert already has the second name."""
    erp, branch = pair
    branch.log_delay = 60
    execute(erp, "INSERT INTO items (id, name, quantity) VALUES ('3', 'Desk', 5)")
    if pause:
        site.wait(pause)
    deliver_without_echo(site, pair, "UPDATE items SET name = 'Table' WHERE id = '3'")
    rename(branch, name, "3")
    branch.lose_log()
    site.start(FLOWS, entities=ENTITIES)
    until_quantity(site, pair, 100)
    assert [rows(each)[-1][1] for each in pair] == [name, name]


@pytest.mark.parametrize("row", first_few([("1", "Lamp", 100), ("1", "Rug", 7)]))
def test_a_row_that_is_inserted_after_an_answered_deletion_is_a_new_one(site, pair, row):
    erp, branch = pair
    deliver_without_echo(site, pair, "DELETE FROM items WHERE id = '1'")
    execute(branch, f"INSERT INTO items VALUES {row}")
    branch.lose_log()
    site.start(FLOWS, entities=ENTITIES)
    site.until(lambda: rows(erp) == rows(branch) == [row, ("2", "Desk", 100)] and not site.status())


def test_a_deleted_row_does_not_return_from_a_database_without_delivery_numbers(site, pair, monkeypatch):
    monkeypatch.setattr(DatabaseConnector, "postpones_mark", lambda *_, **__: True)
    monkeypatch.setattr(SQLiteNumbers, "read", lambda *_: None)
    erp, branch = pair
    backup = branch.back_up()
    deliver_without_echo(site, pair, "DELETE FROM items WHERE id = '1'")
    branch.restore(backup)
    branch.lose_log()
    site.start(FLOWS, entities=ENTITIES)
    assert "cannot tell whether it still has them all" in site.question()["reason"]
    assert rows(erp) == [("2", "Desk", 100)]


@pytest.mark.long
def test_a_delivery_that_a_failover_has_lost_is_no_edit(site, pair):
    erp, branch = pair
    deliver_without_echo(site, pair, "UPDATE items SET name = 'Torch', quantity = 99 WHERE id = '1'")
    branch.fail_over(lost=1)
    site.start(FLOWS, entities=ENTITIES)
    site.answer("merge")
    until_quantity(site, pair, 99)
    assert rows(erp)[0][1] == rows(branch)[0][1] == "Torch"


def test_a_return_that_may_have_cancelled_an_unanswered_increment_is_asked_about(site, pair):
    erp, branch = pair

    def lose(call):
        if call.server is branch and call.commits and rows(branch)[0][2] == 99:
            site.network.after_call = lambda call: None
            sell(branch, -1)
            execute(erp, "UPDATE items SET quantity = 50 WHERE id = '2'")
            branch.lose_log()
            raise Unavailable("The connection was lost.")

    site.network.after_call = lose
    sell(erp, 1)
    assert site.question()["held"] == {"items": 2}
    site.answer_row("items:1", "branch")
    site.wait(2)
    site.answer("merge")
    until_quantity(site, pair, 100)
    assert rows(branch)[1][2] == 50


@pytest.mark.long
def test_a_logged_insert_after_a_deletion_without_an_echo_creates_the_record_again(site, pair, monkeypatch):
    erp, branch = pair
    deliver_without_echo(site, pair, "DELETE FROM items WHERE id = '1'")
    branch.lose_log()
    run = SourcePass.run

    def insert_before_the_pass(source_pass):
        monkeypatch.setattr(SourcePass, "run", run)
        execute(branch, "INSERT INTO items VALUES ('1', 'Lamp', 100)")
        yield 1
        return (yield from run(source_pass))

    monkeypatch.setattr(SourcePass, "run", insert_before_the_pass)
    site.start(FLOWS, entities=ENTITIES)
    until_quantity(site, pair, 100)
    assert rows(erp) == rows(branch) == [("1", "Lamp", 100), ("2", "Desk", 100)]


@pytest.mark.parametrize(
    "statement", first_few(["UPDATE items SET name = 'Torch', quantity = 99", "DELETE FROM items WHERE id = '2'"])
)
@pytest.mark.parametrize("is_running", first_few([False, True]))
def test_a_restore_that_looks_like_a_lost_log_reverts_nothing(site, pair, statement, is_running, monkeypatch):
    monkeypatch.setattr(DatabaseConnector, "postpones_mark", lambda *_, **__: True)  # a newer mark would show it
    erp, branch = pair
    backup, branch.log_delay = branch.back_up(), 60
    execute(erp, statement)
    site.wait(1)
    assert rows(branch) == (expected := rows(erp))
    if not is_running:
        site.stop()
    branch.restore(backup)
    branch.lose_log()
    branch.log_delay = 0
    if not is_running:
        site.start(FLOWS, entities=ENTITIES)
    site.question()
    assert rows(erp) == expected
    site.answer("merge")
    site.wait(10)
    assert rows(erp) == rows(branch) == expected
    assert not site.status()
