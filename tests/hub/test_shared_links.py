"""The records of a bulk creation share their links, so each one's row is written only once."""

from collections import Counter

import pytest

import crdtsync
from crdtsync.hub import parse
from crdtsync.hub.connector import Event, Result
from crdtsync.hub.mapping.pages import Origin
from crdtsync.hub.records import shared_links
from crdtsync.hub.records.shared_links import SHARED
from crdtsync.hub.records.work import EntityWork, Work
from crdtsync.hub.stages.core.layouts import Standing
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.inbound.intake import Intake
from crdtsync.hub.stages.outbound.two_way import TwoWay
from crdtsync.hub.store import state
from tests.hub.helpers import flow, system

FILE = "[entities.item]" + system("a") + system("b") + flow("a", "both") + flow("b", "both")
KEYS = [str(number) for number in range(1, 31)]


class Hub:
    """Another instance on the same node stands for the hub after a kill."""

    def __init__(self, node, file=FILE):
        self.node, self.pipeline = node, Pipeline(node, parse(file))
        self.writer = TwoWay(self.pipeline, self.pipeline.routes["b.item"])

    def read(self, system, version, keys, x, own=False, **more):
        more = {"own": own, "type": "insert" if version == 1 else "update", "transaction": str(version)} | more
        events = [Event("", {"id": key, "x": x}, x is None, "", 1000.0 + version, version, **more) for key in keys]
        Intake(self.pipeline, system).apply(events, Origin("stream", 2000))

    def deliver(self, keys, results=None):
        items = self.writer.plan(keys).items
        self.writer.confirm(items, [(results or {}).get(item.write.key, Result()) for item in items], Counter())
        return {item.write.key: None if item.write.deleted else item.write.changed for item in items}

    def rows(self):
        return self.pipeline.state.rows.packed(state.merged_prefix("item"), KEYS)

    def links(self):
        work = Work(self.pipeline.state, self.pipeline.layouts)
        return [work.link(record, self.pipeline.routes["b.item"].link_prefix) for record in work.records("item", KEYS)]


@pytest.fixture
def hub():
    with crdtsync.open(None) as node:
        hub = Hub(node)
        hub.read("a", 1, KEYS, 1)
        yield hub


def test_neither_the_write_nor_its_echo_changes_the_rows(hub):
    before = hub.rows()
    assert hub.deliver(KEYS) == {key: {"x": 1} for key in KEYS}
    assert all(link.exists and link.pending for link in hub.links())
    assert hub.deliver(KEYS) == {}
    hub.read("b", 1, KEYS, 1, own=True)
    assert hub.rows() == before
    assert len(list(hub.node.keys(SHARED))) == 1
    assert all(link.known == {"x": 1, "": True} and not (link.edits or link.pending) for link in hub.links())
    assert Hub(hub.node).deliver(KEYS) == {}


def test_later_edits_and_deletions_pass_both_ways(hub):
    hub.deliver(KEYS)
    hub.read("b", 1, KEYS, 1, own=True)
    hub.read("a", 2, ["1"], 2)
    hub.read("a", 3, ["2"], None)
    hub.read("b", 4, ["3"], 4)
    hub.read("b", 5, ["4"], None)
    assert hub.deliver(KEYS) == {"1": {"x": 2}, "2": None}
    assert [hub.node.get(f"item:{key}") for key in "12345"] == [{"x": 2}, None, {"x": 4}, None, {"x": 1}]


def test_a_record_that_was_not_planned_gets_no_link_from_the_others_of_its_page(hub):
    hub.deliver(KEYS[:25])
    hub.read("b", 1, KEYS[:25], 1, own=True)
    assert list(hub.deliver(KEYS)) == KEYS[25:]


def test_records_with_a_correlation_id_of_their_source_share_nothing():
    with crdtsync.open(None) as node:
        hub = Hub(node)
        hub.read("a", 1, KEYS, 1, correlation="order-1")
        hub.deliver(KEYS[:1])
        assert list(hub.deliver(KEYS)) == KEYS[1:]
        assert not list(node.keys(SHARED))


def test_each_transaction_of_echoes_keeps_its_version_also_beyond_the_room_for_states(hub, monkeypatch):
    monkeypatch.setattr(shared_links, "STATES_MAX", 5)
    hub.deliver(KEYS)
    for key in KEYS:
        hub.read("b", int(key), [key], 1, own=True)
    assert [(link.version, link.pending) for link in hub.links()] == [(int(key), {}) for key in KEYS]


def test_a_record_keeps_its_link_if_it_changes_while_the_flow_is_a_dry_run(hub):
    hub.deliver(KEYS)
    hub.read("b", 1, KEYS, 1, own=True)
    hub.pipeline.state.rows.put(state.LINKS + "item", hub.pipeline.layouts.links["item"])  # as a start does
    Hub(hub.node, FILE + "dry_run = true").read("a", 2, ["1"], 2)
    assert all(link.exists for link in hub.links())


@pytest.mark.parametrize("key", ["dry_run = true", "creates = false"])
def test_a_flow_that_creates_nothing_leaves_the_format_as_it_is(key):
    with crdtsync.open(None) as node:
        hub = Hub(node, FILE + key)
        hub.read("a", 1, KEYS, 1)
        assert (list(node.keys(SHARED)), hub.pipeline.state.rows.get(state.FORMAT_KEY)) == ([], None)


def test_the_state_gets_a_format_that_earlier_releases_refuse(hub):
    assert hub.pipeline.state.rows.get(state.FORMAT_KEY) == 3
    assert hub.pipeline.state.check_format()


def test_after_a_kill_an_echo_is_no_edit_and_a_deletion_still_arrives(hub):
    hub.writer.plan(KEYS)
    hub = Hub(hub.node)
    hub.read("a", 2, ["1"], 2)
    hub.read("a", 3, ["2"], None)
    hub.read("b", 9, KEYS[:20], 1, own=True)  # later than the edit and the deletion
    assert hub.deliver(KEYS) == {"1": {"x": 2}, "2": None} | {key: {"x": 1} for key in KEYS[20:]}
    assert hub.deliver(KEYS) == {}
    assert (hub.node.get("item:1"), hub.node.get("item:2")) == ({"x": 2}, None)


def test_the_records_that_have_failed_are_not_answered_with_the_others(hub):
    hub.deliver(KEYS, {"1": Result("retry"), "2": Result("stale"), "3": Result("rejected", "no")})
    assert [link.exists for link in hub.links()] == [False] * 3 + [True] * 27
    assert list(hub.deliver(KEYS)) == ["1", "2"]


def test_an_answer_reads_only_the_records_that_have_changed_since_the_plan(hub, monkeypatch):
    items, loaded, load = hub.writer.plan(KEYS).items, [], EntityWork.load
    hub.read("a", 2, ["1"], 2)
    hub.read("a", 3, ["2"], 1)  # which moves the link into the record's row, under the same version
    monkeypatch.setattr(EntityWork, "load", lambda records, keys: loaded.extend(keys) or load(records, keys))
    hub.writer.confirm(items, [Result()] * len(items), Counter())
    assert loaded == ["1", "2"]
    assert all(link.exists for link in hub.links())
    assert hub.deliver(KEYS) == {"1": {"x": 2}}


@pytest.mark.parametrize("echo_first", [False, True])
def test_records_that_their_page_also_updates_share_their_links_until_the_creation_ends(echo_first):
    with crdtsync.open(None) as node:
        hub = Hub(node)
        events = [Event("", {"id": key, "x": x}, time=1000.0 + x, version=x, type="t") for key in KEYS for x in (1, 2)]
        Intake(hub.pipeline, "a").apply(events, Origin("stream", 2000))
        before, items = hub.rows(), hub.writer.plan(KEYS).items
        steps = [
            lambda: hub.writer.confirm(items, [Result()] * len(items), Counter()),
            lambda: hub.read("b", 3, KEYS, 2, own=True),
        ]
        steps.pop(echo_first)()
        assert hub.rows() == before
        steps.pop()()
        assert all(link.written["x"].seen == 1002 and not link.pending for link in hub.links())
        assert Hub(node).deliver(KEYS) == {}


def test_the_results_of_a_part_of_a_batch_answer_only_that_part(hub):
    items = hub.writer.plan(KEYS).items[:25]
    hub.writer.confirm(items, [Result()] * 25, Counter())
    assert [link.exists for link in hub.links()] == [True] * 25 + [False] * 5


@pytest.mark.parametrize("merges", [True, False])
def test_once_a_second_hub_has_joined_the_shared_links_hold_and_no_longer_change(hub, merges):
    hub.deliver(KEYS)
    links, shared = hub.links(), list(hub.node.items(SHARED))
    hub.pipeline.layouts.take_standing(Standing(2, merging=merges, alone=False, systems=frozenset("ab")))
    assert hub.links() == links
    hub.read("b", 1, KEYS, 1, own=True)
    assert all(link.exists and not (link.edits or link.pending) for link in hub.links())
    assert list(hub.node.items(SHARED)) == shared


@pytest.mark.long
@pytest.mark.parametrize("system", ["a", "b"])
def test_a_record_that_changes_before_the_response_is_confirmed_by_itself(hub, system):
    items = hub.writer.plan(KEYS).items
    hub.read(system, 2, ["1"], 1 if system == "b" else 2, own=system == "b")  # an echo, or an edit in the source
    hub.writer.confirm(items, [Result()] * len(items), Counter())
    assert all(link.exists and link.intent is None for link in hub.links())
    assert hub.deliver(KEYS) == ({"1": {"x": 2}} if system == "a" else {})


def test_a_hub_in_a_cluster_shares_no_links():
    with crdtsync.open(None) as node:
        hub = Hub(node)
        hub.pipeline.layouts.take_standing(Standing(2, alone=False, systems=frozenset("ab")))
        hub.read("a", 1, KEYS, 1)
        assert len(hub.deliver(KEYS)) == len(KEYS)
        assert not list(node.keys(SHARED))


def test_a_flow_stops_asking_for_new_rows_until_one_comes_back_in_another_form(hub):
    def create(key, x, stored):
        hub.read("a", 1, [key], x)
        (item,) = hub.writer.plan([key]).items
        event = Event("", {"id": key, "x": stored}, version=1) if item.write.wants_event else None
        hub.writer.confirm([item], [Result(event=event)], Counter())
        hub.read("b", 2, [key], stored, own=True)
        return item.write.wants_event

    assert [create(key, "x", "x") for key in ("101", "102", "007", "A")] == [True, False, True, True]
    assert not create("103", "y", "Y")
    response = Result(event=Event("", {"id": "103", "x": "Y"}, version=3))
    assert hub.deliver(["103"], {"103": response}) == {"103": {"x": "y"}}
    assert (hub.deliver(["103"]), hub.node.get("item:103")) == ({}, {"x": "y"})
    assert create("104", "x", "x")


def test_an_update_is_written_once_if_the_echo_of_the_one_before_comes_during_its_write(hub):
    hub.deliver(["1"])
    hub.read("b", 1, ["1"], 1, own=True)
    hub.read("a", 2, ["1"], 2)
    hub.deliver(["1"])
    hub.read("a", 3, ["1"], 3)
    items = hub.writer.plan(["1"]).items
    hub.read("b", 2, ["1"], 2, own=True)
    hub.writer.confirm(items, [Result(event=Event("", {"id": "1", "x": 3}, version=3))], Counter())
    assert hub.deliver(["1"]) == {}
    assert list(hub.node.keys("~hub/e/item/l/")) == []
