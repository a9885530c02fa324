"""An undo puts back what only a branch had, and tells it nothing about other branches."""

import pytest

from crdtsync.hub.operations import undo
from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.kept.support import take_back
from tests.hub.kept.test_undo import moment
from tests.hub.relay.test_own_rows import CUSTOMERS, all_rows

pytestmark = pytest.mark.long

EMAILS = "SELECT email FROM customer ORDER BY code"


def test_an_undo_at_the_office_puts_back_the_rows_that_only_a_branch_had(company):
    company = company()
    company.tills[1].run(
        "CREATE TABLE visit (customer TEXT REFERENCES customer ON DELETE CASCADE, day TEXT)",
        "INSERT INTO visit VALUES ('c1', 'Monday')",
    )
    clock.sleep(10)
    since = moment()
    company.erp.run("DELETE FROM customer WHERE code = 'c1'")
    clock.sleep(1)
    company.has(1, "SELECT * FROM visit", [])
    clock.sleep(2)

    with undo.plan(company.store, undo.Selection(since=since)) as plan:
        id = undo.execute(company.store, plan, by="dana", reason="private reason", wait=0)["id"]
    company.has(1, "SELECT * FROM visit", [("c1", "Monday")])
    company.has(1, CUSTOMERS, [("c1", 0)])
    until(lambda: not undo.status(company.store, id)["rows_wait"], 30, every=1)
    assert "private reason" not in all_rows(company, 2)


def test_an_undo_at_a_branch_reports_its_end(company):
    company = company()
    since = moment()
    company.tills[1].run("UPDATE customer SET email = 'mistake'")
    company.has(0, EMAILS, [("mistake",), ("secret-2@",)])
    clock.sleep(2)
    assert take_back(company.hubs[1], since=since)["fields"] == 1
    company.has(0, EMAILS, [("secret-1@",), ("secret-2@",)])
