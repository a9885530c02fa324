"""What the office answers a branch, or asks a person, must not quote another branch's rows."""

import pytest

from crdtsync.hub.kit import codec
from crdtsync.hub.records import flow_conflicts
from crdtsync.hub.rules.ids.equal_ids import drawn_prefix
from crdtsync.hub.rules.ids.recorded import IdRequest
from crdtsync.hub.spec import Field
from crdtsync.hub.stages.merge import level_conflicts
from crdtsync.hub.store import state
from crdtsync.hub.store.logs.undo_log import OUTCOMES, Counts, Outcome, Skipped, outcome
from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.relay.scanning import watch

pytestmark = pytest.mark.long

TICKETS = (
    "CREATE TABLE ticket (id INTEGER PRIMARY KEY, branch_id INTEGER, note TEXT)",
    "INSERT INTO ticket VALUES (1, 1, 'first')",
)


@pytest.fixture
def leaks(monkeypatch):
    return watch(monkeypatch, "branch1", "private")


def test_a_branch_learns_the_offices_ids_of_only_its_own_records(company, monkeypatch):
    company, leaks = company(statements=TICKETS), watch(monkeypatch, "branch1", "branch2-")
    for number in company.numbers:
        company.tills[number].run(f"INSERT INTO ticket (branch_id, note) VALUES ({number}, 'of {number}')")
    company.has(0, "SELECT count(*) FROM ticket", [(3,)])
    clock.sleep(3)
    request, site = IdRequest("erp", "branch1", "ticket"), company.hubs[1].pipeline.state
    request.send(site)
    until(lambda: request.is_answered(site), 60, every=1)
    assert [(id,) for id in request.ids(site).values()] == company.erp.rows("SELECT id FROM ticket WHERE note = 'of 1'")
    assert not leaks


def test_a_branch_learns_that_the_office_has_given_its_records_id_to_another(company):
    class Pairs:
        def ids(self, keys):
            return {key: 1 for key in keys if key == "2"}, {}

    company = company(1, statements=(*TICKETS, "INSERT INTO ticket VALUES (2, 2, 'second')"))
    company.has(1, "SELECT note FROM ticket", [("first",)])
    request = IdRequest("erp", "branch1", "ticket")
    request.answer(company.store, Pairs())
    assert request.ids(company.store) == {"1": None}


def test_a_wrong_drawn_id_is_corrected_only_for_a_record_that_the_branch_holds(company):
    company, prefix = company(), drawn_prefix("customer")
    office, site = company.store, company.hubs[1].pipeline.state
    keys = [prefix + key for key in ("c1", "c2", "branch1-moved")]
    for store, id in ((office, 4711), (site, 1)):
        store.rows.put_packed(dict.fromkeys(keys, codec.pack(id)))
        clock.sleep(3)
    assert [site.rows.get(key) for key in keys] == [4711, None, None]
    assert [office.rows.get(key) for key in keys] == [4711] * 3


def test_an_undos_outcome_comes_without_the_old_value_that_does_not_fit(company, leaks):
    company, reason = company(1), "the old value does not fit the field any more"
    skipped = Skipped("customer", "c1", "points", f"{reason}. 'private. Very' is no number.")
    company.store.rows.put(OUTCOMES + "undo-1", Outcome(clock.time(), Counts(skipped=1), [skipped]))
    site = company.hubs[1].pipeline.state
    until(lambda: outcome(site, "undo-1").skipped, 30, every=1)
    assert outcome(site, "undo-1").skipped[0].reason == reason and not leaks


def test_a_question_about_duplicates_stays_at_the_office_whichever_flow_it_names(company, leaks):
    company = company(1)
    flow = company.office.pipeline.routes["branch1.customer.customer"].flow
    row = flow_conflicts.new_row(company.store, flow, "duplicates", "It is about customer:private.", {"same": "Merge."})
    company.store.rows.put(state.CLOSED_CONFLICTS + row["id"], row | {"status": "resolved", "closed": row["time"]})
    company.store.rows.put(state.OPEN_CONFLICTS + row["id"], row)
    clock.sleep(3)
    assert not leaks


def ask(company, id, entity, key, **details):
    with company.office.pipeline.work() as work:
        row = level_conflicts.new_row(work.record(entity, key), "erp", "email", Field(), 1, 2, "", id)
    company.store.rows.put(state.OPEN_CONFLICTS + id, row | {"kind": "manual"} | details)


def test_a_branch_gets_only_the_conflicts_that_quote_no_other_branch(company, leaks):
    company = company()
    theirs = {"system": "branch2", "value": "private", "time": clock.time()}
    result = flow_conflicts.result("customer:c1", "email", {"branch2": "private"}, "new")
    ask(company, "side", "customer", "c1", sides=[theirs])
    ask(company, "result", "customer", "c1", sides=[theirs | {"system": "erp", "value": "new", "results": [result]}])
    ask(company, "creation", "customer", "c1", kind="creation", sides=[theirs | {"system": "erp"}])
    ask(company, "parts", "customer", "c1", parts=True, reason="The office has edited sale:private.")
    ask(company, "repeat", "price", "tea", kind="repeat", cause="Both have inserted sale:private.")
    ask(company, "own", "customer", "c1")
    ask(company, "shared", "price", "tea", sides=[theirs | {"value": 350}])
    clock.sleep(3)
    site = company.hubs[1].pipeline.state
    assert {row["id"] for _, row in site.rows.items(state.OPEN_CONFLICTS)} == {"own", "shared"} and not leaks
