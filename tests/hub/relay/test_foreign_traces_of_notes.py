"""The office's notes about its own work must not quote another branch's rows."""

import pytest

from crdtsync.hub.kit.catalogue import Column
from crdtsync.hub.operations import views
from crdtsync.hub.records import flow_conflicts
from crdtsync.hub.recovery import held_rows
from crdtsync.hub.rules.descriptions.facts import Facts, encode, key_of
from crdtsync.hub.rules.ids.recorded import IdRequest
from crdtsync.hub.rules.migrations.column_notes import ColumnNote, load_notes
from crdtsync.hub.stages.core.worker import Worker
from crdtsync.hub.stages.inbound.renewals import ADAPTED
from crdtsync.hub.store import state
from crdtsync.hub.store.first_copies import REFUSED_KEYS
from crdtsync.hub.store.logs.counter_log import ACCEPTED
from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.relay.scanning import watch

pytestmark = pytest.mark.long

FLOW = "erp.customer.customer"


@pytest.fixture
def leaks(monkeypatch):
    return watch(monkeypatch, "branch1", "private")


def test_the_last_key_of_a_conversion_stays_at_the_office(company, leaks):
    company = company(1)
    link = company.office.pipeline.routes[FLOW].link_prefix
    company.store.rows.put(ADAPTED + state.digest(link), {"email": (clock.time(), "private")})
    clock.sleep(3)
    assert not leaks


def test_an_answer_about_equal_sales_stays_at_the_office(company, leaks):
    answer = {"conflict": "c", "by": "dana", "reason": "Both have sold to private.", "time": clock.time(), "units": 7}
    company(1).store.rows.put(ACCEPTED + "customer.points", answer)
    clock.sleep(3)
    assert not leaks


def test_a_note_about_a_new_column_comes_without_the_value_of_the_earlier_rows(company, leaks):
    company = company(1)
    note = ColumnNote("id", "added", "customer", "tier", clock.time(), Column("tier", "text"), fill="private")
    note.save(company.store, "erp")
    until(lambda: load_notes(company.hubs[1].pipeline.state, "erp"), 30, every=1)
    assert not leaks


@pytest.mark.parametrize(
    "details",
    [{"saga": {"oldest": [["private", "running", "pay", 0]]}}, {REFUSED_KEYS: {FLOW: "Duplicate entry 'private'."}}],
    ids=["the runs of a saga", "a refused unique key"],
)
def test_a_heartbeat_comes_without_what_a_task_says_about_rows(company, leaks, monkeypatch, details):
    company, status = company(1), Worker.status
    office, site = company.office.pipeline.state, company.hubs[1].pipeline.state
    monkeypatch.setattr(Worker, "status", lambda self: status(self) | (details if self.context.store is office else {}))
    since = clock.time()
    until(lambda: site.rows.get(state.HEARTBEATS + "office")["time"] > since, 600, every=1)
    assert not leaks


def test_a_held_row_comes_without_the_row_that_an_answer_would_join_with_it(company, leaks):
    company, id = company(1), held_rows.id_of("customer", "c1")
    flow = company.office.pipeline.routes[FLOW].flow
    row = flow_conflicts.new_row(company.store, flow, held_rows.KIND, "It is held.", {"merge": "kept"})
    row["sides"][0]["results"] = [flow_conflicts.result("customer:c1", "email", {}, "private")]
    row |= {"id": id, "key": "c1", "new_key": "private", "related": {"merge": [{"email": "private"}, {}]}}
    company.store.rows.put(held_rows.ROWS + id, row)
    site = company.hubs[1].pipeline.state
    until(lambda: [each["id"] for each in views.conflict_log(site, entity="customer")] == [id], 30, every=1)
    assert not leaks


def test_the_ids_of_the_records_go_only_to_the_system_that_has_asked(company, leaks):
    company = company(2)
    for asker in ("erp", "branch2", "removed"):
        Facts(company.store, "erp").put(key_of("local-ids", f"{asker}/customer"), encode({"private": 7}))
    request, site = IdRequest("erp", "branch2", "customer"), company.hubs[2].pipeline.state
    until(lambda: request.is_answered(site), 30, every=1)
    clock.sleep(3)
    assert request.ids(site) == {"private": 7} and not leaks
    request.send(site)
    request.withdraw(site)
    until(lambda: not request.is_answered(company.store), 30, every=1)
