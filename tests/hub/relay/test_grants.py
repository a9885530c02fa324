"""The office keeps a row for a revoked grant only as long as it has to."""

from crdtsync.hub.relay.grants import GRANTS, REVOKED, revoke_all
from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.relay.test_own_rows import SALES, all_rows, long, move


def revocations(company):
    return list(company.store.bucket.keys(REVOKED))


@long
def test_a_deletion_ends_a_grant_without_a_revocation(company):
    company = company()
    company.erp.run("INSERT INTO sale VALUES ('x', 'c1', '')")
    company.has(1, SALES, [("x",)])
    rows = company.hubs[1].pipeline.state.rows
    (grant,) = rows.packed(GRANTS, ["sale/x"])
    company.erp.run("DELETE FROM sale")
    company.has(1, SALES, [])
    assert grant and revocations(company) == []

    company.erp.run("INSERT INTO sale VALUES ('x', 'c2', 'private note')")
    company.has(2, SALES, [("x",)])
    rows.put_packed({GRANTS + "sale/x": grant})
    for _ in range(20):
        clock.sleep(0.25)
        assert "private note" not in all_rows(company, 1)
    assert rows.packed(GRANTS, ["sale/x"]) == [None]


@long
def test_the_revocations_of_a_site_go_with_its_secret(company):
    company = company()
    move(company, "c1", 2)
    move(company, "c2", 1)
    until(lambda: len(revocations(company)) == 2, 30, every=1)
    revoke_all(company.store, "branch1")
    assert len(revocations(company)) == 1
