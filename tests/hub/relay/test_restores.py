"""A branch's database is restored from a backup that has a customer who has moved to another branch since."""

import sqlite3
from contextlib import closing

import pytest

from crdtsync.hub.operations import actions, views
from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.relay.test_own_rows import CUSTOMERS, SALES, all_rows, move
from tests.hub.whole_databases.databases import status_of

pytestmark = pytest.mark.long


def copy(source, target):
    with closing(sqlite3.connect(source)) as one, closing(sqlite3.connect(target)) as other:
        one.backup(other)


@pytest.fixture
def restored(company, tmp_path):
    """The customer has 2 points from the first branch, whose backup shows 1 of them, and 100 from the second."""
    company = company()
    company.sell(1, "x")
    company.has(0, SALES, [("x",)])
    clock.sleep(3)
    copy(company.tills[1].path, tmp_path / "backup.db")
    company.tills[1].run("UPDATE customer SET points = points + 1")
    move(company, "c1", 2)
    company.has(2, CUSTOMERS, [("c1", 2), ("c2", 0)])
    until(lambda: "secret-1@" not in all_rows(company, 1), 30, every=1)
    company.tills[2].run("UPDATE customer SET points = points + 100, email = 'private' WHERE code = 'c1'")
    company.hubs[1].stop()
    copy(tmp_path / "backup.db", company.tills[1].path)
    company.start(1)
    until(lambda: views.questions(company.store), 60, every=1)
    clock.sleep(5)
    return company


def answer(company, side):
    for question in views.questions(company.store):
        actions.resolve(company.store, question["id"], side=side, by="dana", reason="It was restored.")


def await_health(company):
    until(lambda: not (company.warnings() or views.questions(company.store)), 30, every=1, what=company.warnings)


def test_only_the_office_can_answer_since_that_changes_the_rows_of_others(restored):
    assert not views.questions(restored.hubs[1].pipeline.state)
    found = status_of(restored.hubs[1])
    assert found["state"] != "healthy" and "at the office" in " ".join(found["problems"] + found["warnings"])


def test_the_answer_removes_the_row_and_the_branch_never_sees_its_present_values(restored):
    seen = [all_rows(restored, 1)]
    answer(restored, "hub")
    until(lambda: seen.append(all_rows(restored, 1)) or "/c1'" not in seen[-1], 60, every=0.25)
    assert not any("private" in each for each in seen)
    assert restored.tills[1].rows(CUSTOMERS) == restored.tills[1].rows(SALES) == []
    await_health(restored)
    move(restored, "c1", 1)
    restored.has(1, CUSTOMERS, [("c1", 102)])
    assert restored.erp.rows(SALES) == [("x",)]


def test_the_counter_keeps_the_branchs_share_if_the_row_returns_before_the_answer(restored):
    move(restored, "c1", 1)
    clock.sleep(5)
    answer(restored, "hub")
    restored.has(1, CUSTOMERS, [("c1", 102)])
    restored.sell(1, "y")
    restored.has(0, CUSTOMERS, [("c1", 103), ("c2", 0)])
    await_health(restored)


@pytest.mark.parametrize(
    "statements",
    [["UPDATE customer SET email = 'stale'"], ["DELETE FROM sale", "DELETE FROM customer"]],
    ids=["edit", "deletion"],
)
def test_what_the_branch_does_to_that_row_reaches_no_other_database(restored, statements):
    restored.tills[1].run(*statements)
    clock.sleep(5)
    answer(restored, "hub")
    until(lambda: "/c1'" not in all_rows(restored, 1), 60, every=1)
    await_health(restored)
    assert restored.erp.rows("SELECT email, points FROM customer WHERE code = 'c1'") == [("private", 102)]
    assert restored.erp.rows(SALES) == [("x",)] and restored.tills[1].rows(CUSTOMERS) == []


def test_a_new_row_does_not_get_the_key_of_one_that_the_branch_entered_after_its_backup_and_gave_away(
    company, tmp_path
):
    company = company(statements=["CREATE TABLE visit (id INTEGER PRIMARY KEY, branch_id INTEGER, note TEXT)"])
    visits, till = "SELECT branch_id, note FROM visit ORDER BY note", company.tills[1]
    company.has(1, visits, [])
    clock.sleep(3)
    copy(till.path, tmp_path / "backup.db")
    till.run("INSERT INTO visit (branch_id, note) VALUES (1, 'given away')")
    company.has(0, visits, [(1, "given away")])
    company.erp.run("UPDATE visit SET branch_id = 2")
    until(lambda: "given away" not in all_rows(company, 1), 30, every=1)
    company.hubs[1].stop()
    copy(tmp_path / "backup.db", till.path)
    company.start(1)
    clock.sleep(20)

    till.run("INSERT INTO visit (branch_id, note) VALUES (1, 'new')")
    company.has(0, visits, [(2, "given away"), (1, "new")])
    assert till.rows(visits) == [(1, "new")] and not views.questions(company.store)


def test_a_one_way_branch_is_told_of_a_row_that_its_backup_has_brought_back(company, tmp_path):
    company = company(is_two_way=False)
    clock.sleep(20)
    copy(company.tills[1].path, tmp_path / "backup.db")
    move(company, "c1", 2)
    until(lambda: "secret-1@" not in all_rows(company, 1), 30, every=1)
    company.hubs[1].stop()
    copy(tmp_path / "backup.db", company.tills[1].path)
    company.start(1)
    until(lambda: views.questions(company.store), 60, every=1)
    (question,) = views.questions(company.store)
    assert "had left its subset" in question["reason"] and "such as c1." in question["reason"]
    assert f"`crdtsync hub verify {question['flow']}` at the office" in question["reason"]
    assert "reconcile" not in question["reason"]
    company.tills[1].run("DELETE FROM customer")
    answer(company, "hub")
    await_health(company)
    move(company, "c1", 1)
    company.has(1, CUSTOMERS, [("c1", 0)])
