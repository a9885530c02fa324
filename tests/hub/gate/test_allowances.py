"""An answer with `--always` holds for one flow as it was then, and for one kind of event."""

import pytest
from msgspec.structs import replace

from crdtsync.hub.spec import Flow
from crdtsync.hub.store.logs import allowances
from crdtsync.hub.store.logs.allowance import Allowance
from crdtsync.hub.store.state import State

FLOW = Flow("erp", "item", "in", "erp.item")
ANSWER = {"id": "c1", "by": "dana", "reason": "Checked.", "closed": 1.0}


@pytest.fixture
def store(stages):
    return State(stages.node)


def allow(store, *offers, fingerprint="first"):
    for offer in offers:
        allowances.allow(store, FLOW, fingerprint, offer, ANSWER)


def kinds(store, flow=FLOW, fingerprint="first"):
    return set(allowances.allowed(store, flow, fingerprint))


@pytest.mark.parametrize(
    "change", [{"name": "other"}, {"deletes_max": 5}, {"explicit_deletes_max": 5}, {"explicit_deletes_share": 0.8}]
)
def test_an_answer_covers_no_other_flow_and_no_other_limits(store, change):
    allow(store, Allowance("reload"))
    assert (kinds(store), kinds(store, replace(FLOW, **change))) == ({"reload"}, set())


@pytest.mark.parametrize(("first", "second", "rows_max"), [(5, 9, 9), (9, 5, 9), (None, 5, None), (5, None, None)])
def test_a_further_answer_widens_the_first(store, first, second, rows_max):
    allow(store, Allowance("reload", first, covers_rollback=first == 9), Allowance("reload", second, second == 9))
    found = allowances.allowed(store, FLOW, "first")["reload"]
    assert (found.rows_max, found.covers_rollback) == (rows_max, rows_max == 9)


def test_an_answer_that_has_lapsed_widens_nothing(store):
    allow(store, Allowance("reload", None, covers_rollback=True))
    allow(store, Allowance("reload", 5), fingerprint="second")
    found = allowances.allowed(store, FLOW, "second")["reload"]
    assert (found.rows_max, found.covers_rollback) == (5, False)


def test_an_answer_that_has_lapsed_does_not_return_with_the_former_file(store):
    allow(store, Allowance("event"))
    allow(store, Allowance("repair"), fingerprint="second")
    allowances.drop_lapsed(store, FLOW, "second")
    assert (kinds(store), kinds(store, fingerprint="second")) == (set(), {"repair"})


def test_answers_are_withdrawn_one_kind_at_a_time(store):
    allow(store, Allowance("event"), Allowance("repair"))
    allowances.withdraw(store, FLOW.name, ["event"])
    assert kinds(store) == {"repair"}
    allowances.withdraw(store, FLOW.name, ["repair"])
    assert not kinds(store)


def test_an_earlier_releases_answer_about_reloads_covers_swaps_too(store):
    allow(store, Allowance("reload", 5))
    (stored,) = allowances.stored(store, FLOW.name)
    store.rows.put(allowances.ALLOWED + FLOW.name, {"reload": stored.digest})
    assert kinds(store) == {"reload", "swap"}
