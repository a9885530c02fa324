"""A branch judges its triggers without those of the other branches."""

from tests.hub.clock import clock
from tests.hub.relay.test_own_rows import CUSTOMERS, long

REWARD = """CREATE TRIGGER reward AFTER INSERT ON sale
    BEGIN UPDATE customer SET points = points + 10 WHERE code = NEW.customer; END"""


@long
def test_a_trigger_that_all_sites_have_runs_once_and_raises_no_warning(company):
    company = company(statements=[REWARD])
    for database, code in (company.erp, "x"), (company.tills[1], "y"):
        database.run(f"INSERT INTO sale VALUES ('{code}', 'c1', '')")
    clock.sleep(10)
    assert company.tills[1].rows(CUSTOMERS) == [("c1", 20)] and company.warnings() == []
