"""The office's node is restored from a backup, after which the second branch's customer had moved to the first."""

import pytest

from crdtsync.hub.operations import views
from crdtsync.hub.relay.grants import GRANTS
from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.relay.test_own_rows import CUSTOMERS, SALES, all_rows, long, move
from tests.hub.relay.test_restores import answer, await_health


def restored(company, **options):
    company = company(**options)
    company.erp.run("INSERT INTO sale VALUES ('x', 'c2', '')")
    company.has(2, SALES, [("x",)])
    clock.sleep(3)
    backup = company.cluster.backup("office")
    move(company, "c2", 1)
    company.has(1, SALES, [("x",)])
    until(lambda: "secret-2@" not in all_rows(company, 2), 30, every=1)
    company.restore_office(backup)
    return company


@pytest.mark.parametrize("is_two_way", [True, pytest.param(False, marks=long)])
def test_the_row_leaves_the_branch_if_it_has_moved_back_before_the_office_hears_of_that_branch(company, is_two_way):
    company = restored(company, is_two_way=is_two_way)
    move(company, "c2", 2)
    company.start_office()
    clock.sleep(20)
    answer(company, "erp")
    company.has(1, CUSTOMERS, [("c1", 0)])
    company.has(2, SALES, [("x",)])
    until(lambda: not any(text in all_rows(company, 1) for text in ("secret-2@", "/c2'")), 30, every=1)
    await_health(company)
    assert company.erp.rows(SALES) == [("x",)] and company.tills[1].rows(SALES) == []


@long
def test_the_branch_keeps_the_row_with_its_children_until_the_only_question_is_answered(company):
    company, seen = restored(company), []
    company.tills[1].run("UPDATE customer SET points = points + 5 WHERE code = 'c2'")
    company.start_office()
    until(lambda: seen.append(company.tills[1].rows(SALES)) or views.questions(company.store), 60, every=0.25)
    company.office.stop()
    company.start_office()
    clock.sleep(20)
    assert all(each == [("x",)] for each in [*seen, company.tills[1].rows(SALES)])
    assert not any("refused" in each for each in company.warnings())
    assert company.tills[1].rows(CUSTOMERS) == [("c1", 0), ("c2", 5)]
    answer(company, "merge")
    company.has(0, CUSTOMERS, [("c1", 0), ("c2", 5)])
    await_health(company)
    assert company.tills[1].rows(SALES) == [("x",)] and company.tills[2].rows(CUSTOMERS) == []


@long
def test_a_row_that_a_branch_enters_under_a_foreign_key_is_refused_by_a_restored_office_too(company):
    company = restored(company)
    company.tills[2].run("INSERT INTO customer VALUES ('c1', 2, 'claimed', 0)")
    company.start_office()
    until(lambda: any("branch2 has made to customer:c1" in each for each in company.warnings()), 60, every=1)
    answer(company, "merge")
    clock.sleep(10)
    assert "secret-1@" not in all_rows(company, 2)
    assert company.erp.rows("SELECT branch_id, email FROM customer WHERE code = 'c1'") == [(1, "secret-1@")]


@long
def test_a_grant_opens_neither_another_row_nor_one_that_has_left(company):
    company = company()
    rows = company.hubs[1].pipeline.state.rows
    (grant,) = rows.packed(GRANTS, ["customer/c1"])
    move(company, "c1", 2)
    until(lambda: "secret-1@" not in all_rows(company, 1), 30, every=1)
    rows.put_packed({GRANTS + "customer/c1": grant, GRANTS + "customer/c2": grant, GRANTS + "stock/s2": b"garbled"})
    company.tills[1].run("INSERT INTO customer VALUES ('c2', 1, 'claimed', 0)")
    for _ in range(40):
        clock.sleep(0.25)
        assert "secret-" not in all_rows(company, 1)
    assert "branch1 has made to customer:c2" in " ".join(company.warnings())
    assert rows.packed(GRANTS, ["customer/c1", "customer/c2", "stock/s2"]) == [None] * 3


@long
@pytest.mark.parametrize("away", [(), (3,)], ids=["the question is open", "a third branch is away"])
def test_the_branch_gets_no_later_values_of_the_row_while_it_is_undecided(company, away):
    company = restored(company, count=2 + len(away))
    company.cut_off(*away)
    move(company, "c2", 2)
    company.start_office()
    clock.sleep(30)
    assert bool(views.questions(company.store)) == (not away)
    company.erp.run("UPDATE customer SET email = 'later-secret' WHERE code = 'c2'")
    clock.sleep(5)
    company.tills[1].run("UPDATE customer SET points = points + 1 WHERE code = 'c2'")
    clock.sleep(10)
    assert company.tills[1].rows(SALES) == [("x",)] and "later-secret" not in all_rows(company, 1)
    company.cluster.heal()
    until(lambda: views.questions(company.store), 120, every=1)
    answer(company, "erp")
    company.has(1, SALES, [])
    await_health(company)


@long
@pytest.mark.parametrize("is_two_way", [True, False])
def test_a_branch_that_returns_to_a_restored_office_never_sees_what_its_row_has_become(company, is_two_way):
    company, seen = restored(company, is_two_way=is_two_way), []
    emails = "SELECT email FROM customer WHERE code = 'c2'"

    def look():
        seen.append(all_rows(company, 1))
        assert company.tills[1].rows(emails) in ([], [("secret-2@",)])
        return True

    company.cut_off(1)
    company.erp.run("UPDATE customer SET branch_id = 2, email = 'later-secret' WHERE code = 'c2'")
    company.start_office()
    clock.sleep(30)
    company.cluster.heal()
    until(lambda: look() and (views.questions(company.store) or not company.tills[1].rows(emails)), 120, every=0.1)
    if is_two_way:
        answer(company, "erp")
    until(lambda: look() and "secret-2@" not in seen[-1], 60, every=0.1)
    company.has(2, emails, [("later-secret",)])
    await_health(company)
    assert company.tills[1].rows(emails) == [] and not any("later-secret" in each for each in seen)
