"""The brake lets a queue of jobs and a logout pass, and still holds the mistakes that look most like them."""

import pytest

from tests.hub.clock import clock
from tests.hub.gate.site import count, effects, insert
from tests.hub.gate.test_deletions import BRAKE, KINDS, TWO_WAY
from tests.hub.helpers import until

BOTH_BRAKED = {"erp": BRAKE, "shop": BRAKE, "directions": TWO_WAY}


def delete_one_by_one(database, ids):
    for id in ids:
        database.run(f"DELETE FROM item WHERE id = {id}")
        clock.sleep(0.002)  # SQLite's log tells statements apart by their millisecond


@pytest.mark.parametrize("kind", KINDS)
def test_workers_delete_the_jobs_of_another_site_in_batches(site, kind):
    site = site(kind).filled(1, **BOTH_BRAKED)
    for first in range(100, 300, 40):
        insert(site.shop, range(first, first + 40))
        until(lambda: count(site.erp) >= 40)
        site.erp.run("DELETE FROM item")
        until(lambda: count(site.shop) == 0)
    assert not site.conflicts()


@pytest.mark.parametrize("origin", ["shop", pytest.param("erp", marks=pytest.mark.long)])
@pytest.mark.parametrize("kind", KINDS)
def test_workers_drain_a_burst_of_jobs(site, kind, origin):
    site = site(kind).filled(1, **BOTH_BRAKED)
    insert(getattr(site, origin), range(100, 250))
    until(lambda: count(site.erp) == count(site.shop) == 151)
    delete_one_by_one(site.erp, range(100, 250))
    site.await_equal()
    assert not site.conflicts()


@pytest.mark.parametrize("brake", [BRAKE, pytest.param("explicit_deletes_max = 50", marks=pytest.mark.long)])
@pytest.mark.parametrize("kind", KINDS)
def test_a_logout_does_not_wait_behind_a_purge(site, kind, brake):
    site = site(kind).filled(200, **BOTH_BRAKED | {"erp": brake})
    delete_one_by_one(site.erp, [1])
    site.erp.run("DELETE FROM item WHERE id > 20")
    clock.sleep(0.002)
    delete_one_by_one(site.erp, [2])
    assert effects(site.question("deletions")) == [("item", "delete", 180)]
    delete_one_by_one(site.erp, [3])
    delete_one_by_one(site.shop, [4])
    until(lambda: (count(site.erp), count(site.shop)) == (16, 196))
    site.decide("deletions", "hub")
    until(lambda: count(site.erp) == count(site.shop) == 196)


def test_a_logout_does_not_tip_a_purge_that_has_passed(site):
    site = site().filled(220, erp=BRAKE)
    site.erp.run("DELETE FROM item WHERE id > 110")
    site.await_equal()
    delete_one_by_one(site.erp, [1, 2])
    site.await_equal()
    assert not site.conflicts()


@pytest.mark.parametrize("kind", KINDS)
def test_a_fresh_copy_that_is_deleted_row_by_row_is_held(site, kind):
    site = site(target=kind).filled(180, **BOTH_BRAKED)
    delete_one_by_one(site.shop, range(1, 171))
    site.question("deletions")
    assert count(site.erp) >= 80


@pytest.mark.parametrize("kind", KINDS)
def test_new_rows_that_one_statement_deletes_are_held(site, kind):
    site = site(kind).filled(10, **BOTH_BRAKED)
    insert(site.shop, range(100, 250))
    until(lambda: count(site.erp) == 160)
    site.erp.run("DELETE FROM item WHERE id >= 100")
    site.question("deletions")
    assert count(site.shop) == 160
