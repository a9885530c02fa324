"""A branch's changes of a counter outlast what happens to the counter's column and row."""

from tests.hub.clock import clock
from tests.hub.relay.test_own_rows import CUSTOMERS, long


@long
def test_the_office_keeps_the_changes_of_a_branch_that_has_added_the_column_again_before_it(company):
    company = company()
    company.sell(1, "x")
    company.sell(2, "y")
    company.has(0, CUSTOMERS, [("c1", 1), ("c2", 1)])
    for database in company.tills[1], company.erp:
        database.run("ALTER TABLE customer DROP COLUMN points")
    clock.sleep(8)
    for database in company.tills[1], company.erp:
        database.run("ALTER TABLE customer ADD COLUMN points INTEGER DEFAULT 7")
        clock.sleep(8)
        database.run("UPDATE customer SET points = points - 1 WHERE code = 'c1'")
        clock.sleep(8)
    assert company.erp.rows(CUSTOMERS) == [("c1", 5), ("c2", 7)]
    assert [till.rows(CUSTOMERS) for till in company.tills.values()] == [[("c1", 5)], [("c2", 7)]]
