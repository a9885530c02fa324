"""After a gap in its log, a row is the only trace of an edit.  So the hub writes nothing until it has read the rows."""

import pytest

from crdtsync.devtools.hub_sim.systems.database_connector import DatabaseConnector
from crdtsync.hub import Unavailable
from tests.hub.losses.site import execute, flow, rows

FLOWS = flow("erp") + flow("branch", extra="explicit_deletes_max = 1")


@pytest.fixture
def pair(site):
    erp, branch = site.database("erp"), site.database("branch")
    execute(erp, "INSERT INTO items VALUES ('1', 'Lamp', 10), ('2', 'Desk', 90), ('3', 'Mat', 5)")
    return erp, branch


def stall_verification(site):
    site.time.may_step = lambda task: task.name != "verify/branch"


def verified(site, branch):
    site.start(FLOWS)
    stall_verification(site)


def with_held_deletions(site, branch):
    verified(site, branch)
    execute(branch, "DELETE FROM items WHERE id > '1'")
    site.wait(1)


def with_an_open_question(site, branch):
    site.start(FLOWS)
    execute(branch, "DELETE FROM items WHERE id > '1'")
    site.question()
    stall_verification(site)


def edit_in_a_gap_and_then_elsewhere(site, erp, branch):
    execute(branch, "UPDATE items SET name = 'In the gap' WHERE id = '1'")
    branch.lose_log()
    site.wait(1)
    execute(erp, "UPDATE items SET name = 'Later' WHERE id = '1'")
    site.wait(5)


def await_question_about_the_edit(site):
    site.until(lambda: any("In the gap" in str(conflict["sides"]) for conflict in site.conflicts()))


@pytest.mark.parametrize("prepare", [verified, with_held_deletions, with_an_open_question])
def test_writes_wait_for_a_slow_verification_however_long_it_takes(site, pair, prepare):
    erp, branch = pair
    prepare(site, branch)
    edit_in_a_gap_and_then_elsewhere(site, erp, branch)
    assert rows(branch)[0] == ("1", "In the gap", 10)
    site.time.may_step = lambda task: True
    await_question_about_the_edit(site)


def test_writes_wait_for_a_verification_however_long_it_fails(site, pair, monkeypatch):
    def refuse(*_):
        raise Unavailable("The table is locked.")

    erp, branch = pair
    site.start(FLOWS)
    with monkeypatch.context() as patch:
        patch.setattr(DatabaseConnector, "read_range", refuse)
        edit_in_a_gap_and_then_elsewhere(site, erp, branch)
        site.wait(100)
        assert rows(branch)[0] == ("1", "In the gap", 10) and "The table is locked." in " ".join(site.status())
    await_question_about_the_edit(site)
