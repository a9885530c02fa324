"""What a branch costs does not depend on how many there are, and none waits for another."""

import pytest

from crdtsync.hub.rules.ids.equal_ids import drawn_prefix
from crdtsync.hub.runtime import merging
from crdtsync.hub.store import sites
from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.relay.company import OPENING, name_of

pytestmark = pytest.mark.long


def rows_of(company, number):
    """Return the rows of a site's bucket at the office, without the heartbeats."""
    copy = sites.copy_of(company.store, name_of(number))
    return {item.key: item.value for item in copy.bucket.items("~hub/") if not item.key.startswith("~hub/nodes/")}


def test_a_checkout_reaches_no_other_branch_and_absent_branches_hold_nobody_up(company):
    company = company(6)
    clock.sleep(15)
    before = rows_of(company, 2)
    company.sell(1, "first")
    company.has(0, "SELECT code FROM sale", [("first",)])
    clock.sleep(2)
    assert rows_of(company, 2) == before

    away, near = (5, 6), (1, 2, 3, 4)
    company.cut_off(*away)
    company.erp.run("UPDATE price SET cents = 310")
    for number in company.numbers:
        company.sell(number, f"at {number}")
    for number in near:
        company.has(number, "SELECT cents FROM price", [(310,)], seconds=5)
    company.has(0, "SELECT count(*) FROM sale", [(1 + len(near),)], seconds=5)
    company.cluster.heal()
    company.has(0, "SELECT quantity FROM stock ORDER BY code", [(OPENING - 2,), *[(OPENING - 1,)] * 5])
    for number in away:
        company.has(number, "SELECT cents FROM price", [(310,)])


def test_a_drawn_id_goes_where_its_record_goes(company):
    company, row = company(2), drawn_prefix("stock") + "s1"

    def ids():
        return [sites.copy_of(company.store, name_of(number)).rows.get(row) for number in company.numbers]

    company.store.rows.put(row, 7)
    until(lambda: ids() == [7, None], 10, what=ids)
    company.erp.run("UPDATE stock SET branch_id = 2 WHERE code = 's1'")
    until(lambda: ids() == [None, 7], 60, every=0.25, what=ids)


def test_branches_that_join_together_make_the_office_merge_no_record_again(company, monkeypatch):
    sliced, chunks = [], merging.chunks
    monkeypatch.setattr(merging, "chunks", lambda keys, size: sliced.append(size) or chunks(keys, size))
    company(3)
    assert merging.REMERGE_SLICE not in sliced


def test_a_branch_that_starts_with_unread_deletions_waits_for_no_other_branch(company):
    visits = "CREATE TABLE visit (code TEXT PRIMARY KEY, customer TEXT REFERENCES customer ON DELETE CASCADE)"
    company = company(statements=[visits])
    company.erp.run("INSERT INTO visit VALUES ('v', 'c1')")
    company.has(1, "SELECT code FROM visit", [("v",)])
    clock.sleep(20)
    company.hubs[1].stop()
    company.tills[1].run("DELETE FROM visit")
    company.start(1)
    company.has(0, "SELECT code FROM visit", [], seconds=8)
