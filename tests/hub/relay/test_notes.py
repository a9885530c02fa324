"""A branch cannot change what all nodes note about an entity."""

from crdtsync.hub.config.counters import REFERRING
from crdtsync.hub.records.joining import JOINS
from crdtsync.hub.store import state
from crdtsync.hub.store.inventory import decisions
from crdtsync.hub.store.logs.heartbeats import NEWS_WANTED
from tests.hub.clock import clock
from tests.hub.relay.test_own_rows import SALES, long


@long
def test_wrong_notes_are_put_back_and_a_prepared_table_is_taken(company):
    company = company()
    office, store = company.store, company.hubs[1].pipeline.state
    office.rows.put(state.LARGE + "sale", True)
    clock.sleep(3)
    expected, decided = decisions.load(office, "customer"), decisions.load(store, "customer")
    expected.holders["branch1.customer"].is_prepared = True
    for holder in decided.holders.values():
        holder.is_prepared, holder.was_ever_read = True, False
    decisions.save(store, "customer", decided)
    wrong = {
        JOINS + "stock": [0, ["nobody"]],
        JOINS + "customer": "garbled",
        state.LARGE + "sale": None,
        REFERRING + "customer": ["points"],
        NEWS_WANTED + "erp": "garbled",
        NEWS_WANTED + "branch2": 1e18,
        state.IDS + "customer/highest": 2**62,
        state.IDS + "customer/drawn/c2": 1,
        state.IDS + "customer/assigned/branch2": 2**62,
        decisions.DECISIONS + "sale": {},
    }
    before = {key: office.rows.get(key) for key in wrong}
    for key, value in wrong.items():
        store.rows.put(key, value)
    clock.sleep(3)
    for each in office, store:
        assert {key: each.rows.get(key) for key in wrong} == before
        assert decisions.load(each, "customer") == expected
    company.sell(1, "x")
    company.has(0, SALES, [("x",)])
