"""What a node knows about the triggers of a database that only another node reaches."""

import pytest

import crdtsync.hub
from crdtsync.hub.kit.triggers import Trigger
from crdtsync.hub.rules.descriptions.description import TriggerList
from crdtsync.hub.rules.descriptions.facts import Facts, Index, encode
from crdtsync.hub.rules.triggers.survey import Origin
from crdtsync.hub.store.state import State

TWIN = Trigger("lower_stock", "sale", frozenset(["INSERT"]))


@pytest.fixture
def store():
    with crdtsync.open(None) as node:
        found = State(node)
        found.hub_node = "leeds"
        yield found


@pytest.fixture
def office(store):
    config = crdtsync.hub.parse('[systems.office]\ntype = "sqlite"\npath = "office"\nnodes = ["office"]')
    return Origin(config, store, "office")


def describe(store):
    facts = Facts(store, "office")
    facts.put("triggers", encode(TriggerList([TWIN], "")))
    facts.put_index(Index({"triggers": facts.digest("triggers")}))


def test_the_triggers_count_as_hidden_until_their_first_description_has_been_read(store, office):
    office.refresh()
    describe(store)
    assert office.side(()).is_hidden and office.has_news
    office.refresh()
    assert (office.side(()).is_hidden, office.side(()).triggers) == (False, [TWIN])


def test_the_last_reading_counts_while_a_large_list_is_replaced(store, office):
    describe(store)
    office.refresh()
    Facts(store, "office").delete(["triggers"])  # the first step of storing a list in pieces
    office.refresh(in_any_case=True)
    assert (office.side(()).is_hidden, office.side(()).triggers) == (False, [TWIN])
