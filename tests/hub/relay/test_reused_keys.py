"""A row that a branch has never had takes the key of a deleted one, to which that branch still has a link."""

import pytest

from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.relay.scanning import watch

PRICES, CUSTOMERS = "SELECT * FROM price", "SELECT code, points FROM customer ORDER BY code"
REUSE = "BEGIN", "INSERT INTO price VALUES ('new', 500)", "UPDATE price SET code = 'tea' WHERE code = 'new'", "COMMIT"
long = pytest.mark.long


def test_a_new_row_reaches_the_branch_that_has_deleted_its_later_key(company):
    company = company(1)
    company.tills[1].run("DELETE FROM price")
    company.has(0, PRICES, [])
    company.erp.run(*REUSE)
    company.has(1, PRICES, [("tea", 500)])


@long
def test_a_new_row_replaces_one_that_an_absent_branch_still_has(company):
    company = company(1)
    company.tills[1].run("UPDATE price SET cents = 310")
    company.has(0, PRICES, [("tea", 310)])
    company.cut_off(1)
    company.erp.run("DELETE FROM price", *REUSE)
    clock.sleep(2)
    company.office.stop()
    company.start_office()
    clock.sleep(2)
    company.cluster.heal()
    company.has(1, PRICES, [("tea", 500)])
    company.tills[1].run("UPDATE price SET cents = cents + 1")
    company.has(0, PRICES, [("tea", 501)])


@long
@pytest.mark.parametrize("has_left", [False, True])
def test_another_branchs_row_gets_no_edits_of_the_deleted_one(company, monkeypatch, has_left):
    company, traces = company(), watch(monkeypatch, "branch1", "private", "secret-2@")
    company.erp.run("INSERT INTO customer VALUES ('private', 2, 'secret-2@', 0)")
    company.tills[1].run("UPDATE customer SET points = 7")
    company.has(0, CUSTOMERS, [("c1", 7), ("c2", 0), ("private", 0)])
    if has_left:
        company.erp.run("UPDATE customer SET branch_id = 2 WHERE code = 'c1'")
        company.has(1, CUSTOMERS, [])
        clock.sleep(5)
    company.tills[2 if has_left else 1].run("DELETE FROM customer WHERE code = 'c1'")
    company.has(0, CUSTOMERS, [("c2", 0), ("private", 0)])
    company.erp.run("UPDATE customer SET code = 'c1' WHERE code = 'private'")
    company.has(2, CUSTOMERS, [("c1", 0), ("c2", 0)])
    clock.sleep(5)
    company.tills[2].run("UPDATE customer SET points = points + 1")
    company.has(0, CUSTOMERS, [("c1", 1), ("c2", 1)])
    assert company.tills[1].rows(CUSTOMERS) == [] and traces == {}

    company.erp.run("UPDATE customer SET branch_id = 1 WHERE code = 'c1'")
    company.has(1, CUSTOMERS, [("c1", 1)])
    company.tills[1].run("UPDATE customer SET points = points + 1")
    company.has(0, CUSTOMERS, [("c1", 2), ("c2", 1)])
    until(lambda: not company.warnings(), 30, every=1, what=company.warnings)
