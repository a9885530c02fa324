"""Nothing that a branch writes to its database gets it a row that it has not had."""

import pytest

from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.relay.test_own_rows import CUSTOMERS, SALES, all_rows, long, move

TABLES = (
    "CREATE TABLE visit (code TEXT PRIMARY KEY, branch_id INTEGER, customer TEXT REFERENCES customer)",
    "CREATE TABLE remark (code TEXT PRIMARY KEY, sale TEXT REFERENCES sale)",
)
UNCHECKED = "PRAGMA foreign_keys = OFF"
VISITS, REMARKS = "SELECT code, customer FROM visit ORDER BY code", "SELECT code FROM remark"


@pytest.fixture
def company(company):
    return company(statements=TABLES)


def refusal(company):
    until(company.warnings, 30, every=1)
    clock.sleep(2)
    return " ".join(company.warnings())


def await_health(company):
    until(lambda: not company.warnings(), 30, every=1, what=company.warnings)


def test_a_row_that_refers_to_another_branchs_row_is_refused_until_it_is_corrected(company):
    company.tills[1].run(UNCHECKED, "INSERT INTO visit VALUES ('v', 1, 'c2')")
    assert "refused a change that branch1 has made to visit:v" in refusal(company)
    assert "secret-2@" not in all_rows(company, 1) and company.erp.rows(VISITS) == []
    company.tills[1].run("UPDATE visit SET customer = 'c1'")
    company.has(0, VISITS, [("v", "c1")])
    await_health(company)


@long
def test_a_branchs_changes_wait_while_its_condition_does_not_fit_the_tables(company):
    company.give_condition(1, "shop_id = 1")
    assert "shop_id" in refusal(company)
    company.tills[1].run(UNCHECKED, "INSERT INTO visit VALUES ('v', 1, 'c2')")
    company.sell(1, "x")
    clock.sleep(30)
    assert "The changes of branch1 wait" in refusal(company) and "silent" not in refusal(company)
    company.give_condition(1, "branch_id = 1")
    company.has(0, "SELECT code FROM sale", [("x",)])
    assert "visit:v" in refusal(company) and "secret-2@" not in all_rows(company, 1)


@long
def test_a_refused_row_waits_through_a_restart_until_its_parent_moves_to_the_branch(company):
    company.tills[1].run(UNCHECKED, "INSERT INTO visit VALUES ('v', 1, 'c2')")
    refusal(company)
    company.office.stop()
    company.start_office()
    clock.sleep(3)
    move(company, "c2", 1)
    company.has(0, VISITS, [("v", "c2")])
    await_health(company)


@long
def test_an_edited_reference_is_refused_and_the_deletion_of_that_row_is_taken(company):
    company.erp.run("INSERT INTO visit VALUES ('v', 1, 'c1')")
    company.has(1, VISITS, [("v", "c1")])
    company.tills[1].run(UNCHECKED, "UPDATE visit SET customer = 'c2'")
    assert "visit:v" in refusal(company) and company.erp.rows(VISITS) == [("v", "c1")]
    company.tills[1].run("DELETE FROM visit")
    company.has(0, VISITS, [])
    await_health(company)
    assert "secret-2@" not in all_rows(company, 1)


@long
def test_the_children_of_a_refused_row_wait_with_it(company):
    rows = "customer VALUES ('c2', 1, 'other', 5)", "sale VALUES ('x', 'c2', '')", "remark VALUES ('r', 'x')"
    company.tills[1].run("BEGIN", *(f"INSERT INTO {each}" for each in rows), "COMMIT")
    assert "refused 2 more" in refusal(company)
    assert company.erp.rows(SALES) == company.tills[2].rows(SALES) == [] and company.tills[1].rows(SALES) == [("x",)]

    copy = "INSERT INTO customer SELECT 'c3', branch_id, email, points FROM customer WHERE code = 'c2'"
    company.tills[1].run(copy, "UPDATE sale SET customer = 'c3'", "DELETE FROM customer WHERE code = 'c2'")
    company.has(0, REMARKS, [("r",)])
    await_health(company)
    assert company.erp.rows(CUSTOMERS) == [("c1", 0), ("c2", 0), ("c3", 5)]


@long
def test_a_branch_does_not_get_the_children_of_a_row_by_making_it_its_own(company):
    company.erp.run("INSERT INTO sale VALUES ('x', 'c2', 'private note')", "INSERT INTO visit VALUES ('v', 1, 'c2')")
    company.has(1, VISITS, [("v", "c2")])
    company.tills[1].run("UPDATE customer SET branch_id = 1")
    assert "customer:c2" in refusal(company) and "private note" not in all_rows(company, 1)
    move(company, "c2", 1)
    company.has(1, SALES, [("x",)])
    await_health(company)


@long
def test_a_reference_to_a_missing_row_does_not_fetch_the_row_that_takes_the_key_later(company):
    company.tills[1].run(UNCHECKED, "INSERT INTO visit VALUES ('v', 1, 'c9')")
    clock.sleep(3)
    company.office.stop()
    company.start_office()
    company.erp.run("INSERT INTO customer VALUES ('c9', 2, 'secret-9@', 0)")
    company.has(0, VISITS, [("v", "c9")])
    clock.sleep(3)
    assert "secret-9@" not in all_rows(company, 1)
    company.erp.run("INSERT INTO visit VALUES ('w', 1, 'c9')")
    company.has(1, CUSTOMERS, [("c1", 0), ("c9", 0)])


@long
@pytest.mark.parametrize("child", ["visit VALUES ('x', 1, 'c9')", "sale VALUES ('x', 'c9', '')"])
def test_another_branch_cannot_take_the_key_of_a_missing_parent_until_the_reference_is_corrected(company, child):
    company.tills[1].run(UNCHECKED, f"INSERT INTO {child}")
    clock.sleep(3)
    company.tills[2].run("INSERT INTO customer VALUES ('c9', 2, '', 0)")
    assert "branch2 has made to customer:c9" in refusal(company)
    assert company.erp.rows(CUSTOMERS) == [("c1", 0), ("c2", 0)]
    company.tills[1].run(f"UPDATE {child.split()[0]} SET customer = 'c1'")
    company.has(0, CUSTOMERS, [("c1", 0), ("c2", 0), ("c9", 0)], seconds=120)
    await_health(company)


@long
@pytest.mark.parametrize("is_right", [False, True])
def test_a_row_does_not_follow_a_parent_that_the_office_enters_later_for_another_branch(company, is_right):
    company.tills[1].run(UNCHECKED, "INSERT INTO sale VALUES ('x', 'c9', 'private note')")
    clock.sleep(3)
    company.erp.run("INSERT INTO customer VALUES ('c9', 2, 'secret-9@', 0)")
    until(lambda: "branch1 has made sale:x refer to a row" in " ".join(company.warnings()), 120, every=5)
    assert company.tills[1].rows(SALES) == [("x",)] and "private note" not in all_rows(company, 2)
    if is_right:
        company.erp.run("DELETE FROM sale", "INSERT INTO sale VALUES ('x', 'c9', 'private note')")
    else:
        company.tills[1].run("UPDATE sale SET customer = 'c1'")
    until(lambda: not company.warnings(), 120, every=5, what=company.warnings)
    assert [till.rows(SALES) for till in company.tills.values()] == ([[], [("x",)]] if is_right else [[("x",)], []])
    assert "secret-9@" not in all_rows(company, 1)


@long
def test_a_row_follows_a_parent_that_its_own_branch_enters_later_for_another(company):
    company.tills[1].run(UNCHECKED, "INSERT INTO sale VALUES ('x', 'c9', '')")
    clock.sleep(3)
    company.tills[1].run("INSERT INTO customer VALUES ('c9', 2, '', 0)")
    company.has(2, SALES, [("x",)])
    company.has(1, SALES, [])


@long
def test_a_branch_keeps_a_parent_that_it_has_entered_after_the_child(company):
    company.tills[1].run(UNCHECKED, "INSERT INTO visit VALUES ('v', 1, 'c9')")
    clock.sleep(3)
    company.tills[1].run("INSERT INTO customer VALUES ('c9', 2, '', 0)")
    company.has(2, CUSTOMERS, [("c2", 0), ("c9", 0)])
    company.erp.run("UPDATE customer SET points = 1 WHERE code = 'c9'")
    company.has(1, CUSTOMERS, [("c1", 0), ("c9", 1)])
    await_health(company)


@long
def test_a_branch_that_is_away_may_refer_to_a_row_that_has_moved_meanwhile(company):
    company.cut_off(1)
    company.tills[1].run("INSERT INTO visit VALUES ('v', 1, 'c1')")
    move(company, "c1", 2)
    company.has(2, CUSTOMERS, [("c1", 0), ("c2", 0)])
    company.cluster.heal()
    company.has(0, VISITS, [("v", "c1")])
    await_health(company)
    assert company.tills[1].rows(CUSTOMERS) == [("c1", 0)]


@long
def test_a_refused_edit_does_not_count_once_its_row_has_left_the_branch(company):
    company.erp.run("INSERT INTO sale VALUES ('x', 'c2', 'private note')", "INSERT INTO visit VALUES ('v', 1, 'c2')")
    company.has(1, VISITS, [("v", "c2")])
    company.tills[1].run("UPDATE customer SET branch_id = 1, points = points + 5 WHERE code = 'c2'")
    refusal(company)
    company.tills[1].run("DELETE FROM visit")
    company.has(0, CUSTOMERS, [("c1", 0), ("c2", 5)], seconds=120)
    await_health(company)
    assert company.erp.rows("SELECT branch_id FROM customer WHERE code = 'c2'") == [(2,)]
    assert company.tills[1].rows(CUSTOMERS) == [("c1", 0)] and "private note" not in all_rows(company, 1)
