"""Consent and regions between databases, from the files that `hub init` writes."""

import pytest

from crdtsync.cli.commands.hub.records import _why_lines
from crdtsync.hub.operations import actions, views
from crdtsync.hub.operations.check import check_system
from crdtsync.hub.operations.reconcile import Reconciler
from crdtsync.hub.operations.why import why
from crdtsync.hub.runtime.plan import plan
from crdtsync.hub.stages.kept import pages
from tests.hub.helpers import until
from tests.hub.idleness import settle
from tests.hub.kept.support import reasons, take_back
from tests.hub.plan.planning import counted
from tests.hub.privacy.shop import CONSENT, REGIONS
from tests.hub.whole_databases.databases import has

TWO_WAY = "--two-way"
WAYS = pytest.mark.parametrize("options", [(), (TWO_WAY,)], ids=["one way", "two ways"])
LONG_WAYS = pytest.mark.parametrize(
    "options", [(), pytest.param((TWO_WAY,), marks=pytest.mark.long)], ids=["one way", "two ways"]
)
PEOPLE = "SELECT email, phone, address FROM customer JOIN invoice ON customer = customer.id ORDER BY total"


def person(n):
    return f"c{n}@example.com", f"555-{n}", f"{n} High Street"


@pytest.mark.long
@LONG_WAYS
def test_rows_and_their_children_follow_the_consent(shop, options):
    site = shop(*options).start(CONSENT)
    site.delivers(1, 3)
    site.erp.run("UPDATE customer SET agreed = (id = 2) WHERE id < 3")
    before = site.source()
    site.delivers(2, 3)
    assert site.repairs() == 0 and site.source() == before
    assert not list(views.dead_letters(site.store))

    line = next(row["key"] for row in views.sync_state(site.store, entity="line", status="withheld"))
    (withheld,) = why(site.store, f"line:{line}")["withheld"]
    assert withheld["system"] == "crm" and "no consent for marketing: its field `agreed` does not" in withheld["reason"]
    assert f"Withheld from crm: the record. {withheld['reason']}" in _why_lines(why(site.store, f"line:{line}"))

    site.stop()
    site.erp.run("UPDATE customer SET agreed = CASE id WHEN 1 THEN 1 END")
    site.start(CONSENT).delivers(1)
    site.erp.run("UPDATE invoice SET customer = 2 WHERE customer = 1")
    has(site.crm, "SELECT count(*) FROM line", [(0,)])


@pytest.mark.long
def test_a_removal_loses_no_edit_of_the_target_and_its_own_deletions_still_count(shop):
    site = shop(TWO_WAY, on_delete="CASCADE").start(CONSENT)
    site.delivers(1, 3)
    site.crm.run("UPDATE customer SET note = 'called', agreed = 0 WHERE email = 'c1@example.com'")
    site.delivers(3)
    site.erp.run("UPDATE customer SET agreed = 1 WHERE id = 1")
    site.delivers(1, 3)
    for each in (site.erp, site.crm):
        assert each.run("SELECT email FROM customer WHERE note = 'called'") == [("c1@example.com",)]

    site.crm.run("DELETE FROM customer WHERE email = 'c3@example.com'")
    has(site.erp, "SELECT id FROM line ORDER BY 1", [(100,), (200,)])
    site.crm.run("INSERT INTO customer (email) VALUES ('new@example.com')")
    has(site.erp, "SELECT count(*) FROM customer WHERE email = 'new@example.com'", [(1,)])
    site.delivers(1)
    assert site.repairs() == 0 and len(site.source()[0]) == 3


@pytest.mark.long
def test_a_cascade_into_a_table_that_is_read_holds_the_removal(shop):
    site = shop(TWO_WAY, on_delete="CASCADE").start({})
    site.delivers(1, 2, 3)
    before = site.source()
    site.start(CONSENT | {"entities.invoice": "consent = false"})
    until(lambda: list(views.dead_letters(site.store)))
    assert "would delete or change rows of invoice" in next(views.dead_letters(site.store))["reason"]
    assert site.source() == before
    site.start(CONSENT).delivers(1, 3)
    assert site.repairs() == 0 and site.source() == before


@pytest.mark.long
@pytest.mark.threads  # for `plan`
@WAYS
def test_a_new_rule_removes_many_rows_only_after_an_answer(shop, options):
    site = shop(*options, customers=14)
    site.text = site.text.replace("[[flows]]\n", "[[flows]]\nlatency_max = 0\n")
    site.start({})
    site.delivers(*range(1, 15))
    site.erp.run("UPDATE customer SET agreed = (id = 1)")
    has(site.crm, "SELECT sum(agreed) FROM customer", [(1,)])
    before = site.source()
    site.stop()
    planned = plan(site.config(CONSENT), site.running.node)
    assert counted(planned, waiting=True) == {("crm", table, "delete"): 13 for table in ("customer", "invoice", "line")}
    questions = site.start(CONSENT).questions(3)
    site.delivers(*range(1, 15))
    site.answer(questions, "hub")
    site.delivers(1)
    assert site.repairs() == 0 and site.source() == before

    kept = next(page.id for _, page in pages.load_all(site.store, list(pages.names(site.store))))
    assert all("is withheld from crm" in reason for reason in reasons(take_back(site.running, change=kept)).values())
    site.delivers(1)
    reconciler = Reconciler(site.store, site.config(CONSENT))
    rows = [*reconciler.with_store(fix=True), *reconciler.between("erp", "crm")]
    assert not [row for row in rows if row["differences"] or row["error"]]
    assert counted(plan(site.config(CONSENT), site.running.node)) == {}


@pytest.mark.long
def test_rows_that_a_person_has_kept_stay_in_a_two_way_target(shop):
    site = shop(TWO_WAY, customers=12).start({})
    site.delivers(*range(1, 13))
    site.is_healthy()
    site.answer(site.start(CONSENT | {"entities.customer": 'consent = "misspelled"'}).questions(3), "crm")
    site.questions(0)
    site.crm.run("UPDATE customer SET note = 'edited'")
    has(site.erp, "SELECT count(*) FROM customer WHERE note = 'edited'", [(12,)])
    settle(site.running)
    site.delivers(*range(1, 13))


@pytest.mark.long
@LONG_WAYS
def test_personal_fields_stay_in_their_region(shop, options):
    site = shop(*options).start(REGIONS)
    until(lambda: len(site.crm.rows(PEOPLE) or ()) == 3)
    first, (email, *others), third = site.crm.run(PEOPLE)
    assert (first, third, others) == (person(1), person(3), [None, None]) and email.endswith("@withheld.invalid")
    (withheld,) = why(site.store, f"customer:{email.partition('@')[0]}")["withheld"]
    assert withheld["fields"] == ["phone", "email"] and "may not go to the region us" in withheld["reason"]

    site.erp.run("UPDATE customer SET country = CASE id WHEN 2 THEN 'US' WHEN 3 THEN 'DE' END")
    before = site.source()
    until(lambda: [row[1:] for row in site.crm.run(PEOPLE)] == [(None, None), person(2)[1:], (None, None)])
    assert site.repairs() == 0 and site.source() == before
    if options:
        site.crm.run("UPDATE customer SET phone = NULL WHERE country = 'US'")
        has(site.erp, "SELECT id FROM customer WHERE phone IS NULL", [(2,)])


@pytest.mark.long
def test_verification_and_a_backfill_bring_nothing_back_and_remove_what_has_returned(shop):
    site = shop().start(CONSENT)
    site.delivers(1, 3)
    site.erp.run("UPDATE customer SET agreed = 0 WHERE id = 1")
    site.delivers(3)
    actions.deliver_again(site.store, "crm.customer.customer", ["1", "2", "3"])
    assert site.repairs() == 0
    site.crm.run("INSERT INTO customer (id, email) VALUES (1, 'c1@example.com')")
    assert site.repairs() == 1
    site.delivers(3)


def test_a_derived_entity_is_computed_only_from_records_with_consent(shop):
    site = shop()
    site.text = site.text.replace('entity = "*"\n', 'entity = "*"\nexcept = ["revenue"]\n')
    site.crm.run("CREATE TABLE revenue (kind text PRIMARY KEY, total integer)")
    revenue = """[entities.revenue]
        key = "kind"
        sql = "select case when total > 0 then 'sales' end as kind, sum(total) as total from invoice group by 1"
        [[flows]]
        system = "crm"
        entity = "revenue"
        resource = "revenue"
        direction = "out"
    """
    site.start(CONSENT | {"end": revenue.replace("system =", "system  =")})
    has(site.crm, "SELECT total FROM revenue", [(1 + 3,)])
    site.erp.run("UPDATE customer SET agreed = (id < 3)")
    has(site.crm, "SELECT total FROM revenue", [(1 + 2,)])
    assert site.repairs() == 0


@pytest.mark.long
@WAYS
def test_a_new_rule_for_regions_clears_columns_that_refuse_null(shop, options):
    site = shop(*options).start({})
    site.delivers(1, 2, 3)
    before = site.source()
    (error,) = (row for row in check_system(site.config(REGIONS), "crm") if row["level"] == "error")
    assert "invoice.address is NOT NULL" in error["message"]

    site.start(REGIONS | {"entities.invoice": 'fields.address = { pii = true, placeholder = "" }'})
    until(lambda: [row[1:] for row in site.crm.run(PEOPLE)] == [person(1)[1:], (None, ""), person(3)[1:]])
    assert site.repairs() == 0 and site.source() == before
    site.crm.run("UPDATE customer SET country = 'US'") if options else site.erp.run(
        "UPDATE customer SET country = 'US'"
    )
    has(site.crm, PEOPLE, [person(1), person(2), person(3)])
