"""Neither the status nor `hub verify` calls an invited branch right while the hub knows that it is not."""

import pytest

import crdtsync.hub
from crdtsync.hub.operations import views
from crdtsync.hub.operations.reconcile import Reconciler
from crdtsync.hub.operations.verify import verify_own
from crdtsync.hub.runtime.link_follower import LinkFollower
from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.relay.test_own_rows import move
from tests.hub.relay.test_restored_office import restored
from tests.hub.relay.test_restores import answer, await_health, copy
from tests.hub.whole_databases.databases import status_of

pytestmark = pytest.mark.long

PRICES = "SELECT * FROM price ORDER BY code"
CHANGES = {
    "insert": "INSERT INTO price VALUES ('jam', 500)",
    "update": "UPDATE price SET cents = 1",
    "delete": "DELETE FROM price",
}
each_change = pytest.mark.parametrize("change", CHANGES)


def unverified(store, name=""):
    """Return the states of the flows for which `hub verify` does not succeed."""
    rows = verify_own(store, name, wait=120)
    assert rows and all(row["done"] for row in rows)
    return {row["flow"]: row["state"] for row in rows if row["state"] != "verified"}


def skip_merges(monkeypatch):
    """Have the office read the changed links, and lose them."""
    monkeypatch.setattr(LinkFollower, "_merge", lambda follower, due: None)


@each_change
def test_an_edit_that_the_office_has_passed_over_is_merged_again(company, monkeypatch, change):
    company = company(1)
    company.has(1, PRICES, [("tea", 300)])
    with monkeypatch.context() as patches:
        skip_merges(patches)
        company.tills[1].run(CHANGES[change])
        clock.sleep(3)
    assert company.erp.rows(PRICES) == [("tea", 300)]
    company.has(0, PRICES, company.tills[1].rows(PRICES), 300)
    await_health(company)


@each_change
def test_an_edit_that_the_office_never_merges_is_drift(company, monkeypatch, change):
    company = company(1)
    company.has(1, PRICES, [("tea", 300)])
    with monkeypatch.context() as patches:
        skip_merges(patches)
        company.tills[1].run(CHANGES[change])
        until(company.warnings, 300, every=2)
        (warning,) = company.warnings()
        assert "has an edit in branch1 that the hub has not merged" in warning and "reconcile" not in warning
        assert status_of(company.hubs[1])["state"] == "degraded"
        assert unverified(company.store) == {"branch1.price.price": "drift"}
    company.has(0, PRICES, company.tills[1].rows(PRICES))
    await_health(company)


@pytest.mark.parametrize("outage", ["network", "hub"])
def test_an_edit_that_waits_for_the_office_is_no_drift(company, outage):
    company = company(1)
    company.has(1, PRICES, [("tea", 300)])
    site = company.hubs[1].pipeline.state
    company.cut_off(1) if outage == "network" else company.office.stop()
    company.sell(1, "x")
    clock.sleep(3)
    assert unverified(site, "branch1") == {}
    company.cluster.heal() if outage == "network" else company.start_office()
    assert {(row["state"], row["repaired"]) for row in verify_own(site, "branch1", wait=120)} == {("verified", 0)}
    company.has(0, "SELECT code FROM sale", [("x",)])
    assert all(row["verification"]["repaired"] == 0 for row in status_of(company.office)["flows"])


def test_an_edit_that_waits_with_a_restored_offices_question_is_no_drift(company):
    company = restored(company)
    company.tills[1].run("UPDATE customer SET points = points + 5 WHERE code = 'c2'")
    company.start_office()
    until(lambda: views.questions(company.store), 60, every=1)
    assert {(row["drift"], row["repaired"]) for row in verify_own(company.store, "branch1", wait=120)} == {(0, 0)}


def test_a_refused_row_has_one_warning_and_fails_the_verification(company):
    company = company()
    company.tills[1].run("INSERT INTO customer VALUES ('c2', 1, 'other', 0)")
    until(company.warnings, 30, every=1)
    assert "branch1.customer.customer" in unverified(company.store)
    (warning,) = company.warnings()
    assert "has refused" in warning and unverified(company.store, "branch2") == {}


@pytest.mark.parametrize("is_two_way", [True, False], ids=["two-way", "one-way"])
def test_the_verification_fails_until_a_restored_branchs_question_is_answered(company, tmp_path, is_two_way):
    company = company(1, is_two_way=is_two_way)
    clock.sleep(20)
    copy(company.tills[1].path, tmp_path / "backup.db")
    move(company, "c1", 2)
    company.has(1, "SELECT code FROM customer", [])
    clock.sleep(10)
    company.hubs[1].stop()
    copy(tmp_path / "backup.db", company.tills[1].path)
    company.start(1)
    until(lambda: views.questions(company.store), 60, every=1)
    assert unverified(company.store)["branch1.customer.customer"] == "decision"
    assert "branch1.customer.customer" in unverified(company.hubs[1].pipeline.state, "branch1")
    answer(company, "hub")
    await_health(company)
    assert unverified(company.store) == {}


def test_reconcile_says_what_to_run_for_an_invited_site(company, tmp_path):
    company, flow = company(1), "branch1.price.price"
    (result,) = Reconciler(company.store, crdtsync.hub.load(tmp_path / "hub.toml")).with_store(flow)
    assert result["skipped"].endswith(f"crdtsync hub verify {flow}") and unverified(company.store, flow) == {}
