"""Under test, each commit checks the rules of what it stores.  These tests break each rule on purpose."""

import subprocess
import sys
from pathlib import Path

import pytest
from msgspec.structs import replace

import crdtsync
from crdtsync.devtools.hub_sim import runner
from crdtsync.hub import parse
from crdtsync.hub.connector import Event
from crdtsync.hub.kit import codec
from crdtsync.hub.mapping.pages import Origin
from crdtsync.hub.records import invariants
from crdtsync.hub.records.merged import ConflictMark, Winner
from crdtsync.hub.records.settled import COUNTERS_FORMAT, Creation, Pending, Settled
from crdtsync.hub.records.shared_links import FIRST_STATE, SHARED, LinkState, SharedLink
from crdtsync.hub.stages.commit import batches, checks
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.inbound.intake import Intake
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import AS_IT_IS, EXISTS, NEVER, Edit
from crdtsync.hub.store.links.intent import Intent
from crdtsync.hub.store.links.snapshots import History, Moment
from crdtsync.hub.store.logs.change_log import Change
from tests.hub.helpers import flow, system

ENTITY = '[entities.item.fields]\nx = "lww"\ny = "lww"\nn = "sum"\n'
FILE = ENTITY + system("a") + system("b") + flow("a", "both") + flow("b", "both")
LATER = 2**62  # than any version of a record
ROW = {EXISTS: True}


class Hub:
    """It has one record, K, which system a has created and then changed."""

    def __init__(self, node):
        state.State(node).rows.put(state.FORMAT_KEY, COUNTERS_FORMAT)
        self.pipeline = Pipeline(node, parse(FILE))
        self.prefix = self.pipeline.routes["a.item"].link_prefix
        self.read(1, x="first", y="kept", n=1)
        self.read(2, x="second", y="kept", n=3)

    def read(self, version, **values):
        event = Event("", {"id": "K", **values}, False, "", 1000.0 + version, version)
        Intake(self.pipeline, "a").apply([event], Origin("stream", 2000))

    def store_link(self, **fields):
        with self.pipeline.work() as work:
            record = work.record("item", "K")
            record.links[self.prefix] = replace(work.link(record, self.prefix), **fields)
            record.dirty[self.prefix] = AS_IT_IS

    def store_record(self, *, changes=(), updates=(), rows=(), **fields):
        with self.pipeline.work() as work:
            record = work.record("item", "K")
            for prefix in work.entity("item").layout.links:
                work.link(record, prefix)
            record.merged, record.merged_changed = replace(record.merged, **fields), True
            record.updates, record.rows = dict(updates), dict(rows)
            work.entity("item").changes += changes


@pytest.fixture
def hub(broken_rules):
    with crdtsync.open(None) as node:
        hub = Hub(node)
        assert node.map("item:K").value == VALUES
        assert not broken_rules.take()
        yield hub


def moment(version, *seen):
    return Moment(version, 0, False, list(seen))


def change(version, **new):
    return Change("K", version, "update", 0, "a", "", "", {}, new)


BROKEN_LINKS = {
    "a link's version never falls": {"version": 1},
    "no field has a later version": {"versions": {"x": 3}},
    "a row exists or does not": {"known": {EXISTS: None}},
    "a deleted row keeps only its totals, but it has values of ['x']": {"known": {EXISTS: False, "n": 3, "x": "a"}},
    "an edit is not dated before": {"edits": {"x": Edit(5, "a", None, 6)}},
    "a stored write has the time of each value": {"intent": Intent("id", {"x": 1}, {}, {}, 2)},
    "a history is in the order": {"history": History(moments=[moment(3, ROW), moment(2, ROW)])},
    "a link has the version of its newest snapshot": {"history": History(moments=[moment(1, ROW)])},
    "a version has a last snapshot": {"history": History(moments=[moment(2)])},
    "only an exact log has pending values": {"history": History(), "pending": {"x": 1}},
}
VALUES = {"x": "second", "y": "kept", "n": 3}
DELETED = {"version": LATER, "exists": False, "values": {}}
OPEN = {"x": ConflictMark("id", "manual")}
BROKEN_RECORDS = {
    "a record that exists has a version": {"version": 0},
    "a deleted record has no values": {"exists": False},
    "an erased record stays deleted": {"erased": True, "conflicts": OPEN},
    "a winner names the edit of each value": {"winners": {EXISTS: Winner("a", 1001.0)}},
    "no edit up to the record's deletion counts": {"deleted_at": 1001.5},
    "a record's version never falls": {"version": 1},
    "a record's version grows with every change": {"values": VALUES | {"x": "third"}},
    "a counter is the total of its edits": {"values": VALUES | {"n": 4}},
    "the change log has a record's versions in order": {"changes": [change(LATER)]},
    "the change log ends with a record's values": {"version": LATER, "changes": [change(LATER, x="third")]},
    "the change log has every creation and deletion": DELETED,
    "the change log has every new value": {"version": LATER, "values": VALUES | {"x": "third"}},
    "the map gets only the record's values": {"updates": {"x": "third"}},
    "a record's map is deleted with it": DELETED,
    "a conflict gets its row": {"conflicts": OPEN},
}
WAITING = {"conflicts": OPEN, "rows": {state.OPEN_CONFLICTS + "id": {}}}
BROKEN_STEPS = {
    "a field that waits for a person keeps its value": (WAITING, {"values": VALUES | {"x": "third"}}),
    "a conflict loses its row": (WAITING, {"conflicts": {}}),
    "an erasure is final": (DELETED | {"erased": True}, {"erased": False}),
}


@pytest.mark.parametrize("rule", BROKEN_LINKS)
def test_a_broken_link_is_reported(hub, broken_rules, rule):
    hub.store_link(**BROKEN_LINKS[rule])
    assert f"The link of item:K to a breaks a rule: {rule}" in broken_rules.take()


@pytest.mark.parametrize("rule", BROKEN_RECORDS)
def test_a_broken_record_is_reported(hub, broken_rules, rule):
    hub.store_record(**BROKEN_RECORDS[rule])
    assert f"The record item:K breaks a rule: {rule}" in broken_rules.take()


@pytest.mark.parametrize("rule", BROKEN_STEPS)
def test_a_broken_step_is_reported(hub, broken_rules, rule):
    first, second = BROKEN_STEPS[rule]
    hub.store_record(**first)
    assert rule not in broken_rules.take()
    hub.store_record(**second)
    assert f"The record item:K breaks a rule: {rule}" in broken_rules.take()


def with_link(row, **fields):
    return replace(row, links=[replace(row.links[0], **fields)])


def with_later_edit(row):
    rival = replace(row.links[0], name="b", created=None, edits={"x": Edit(1e9, "later", None, NEVER)})
    return replace(row, links=[*row.links, rival])


BROKEN_SETTLED_ROWS = {
    "a settled record exists, and has its creator's link first": lambda row: with_link(row, created=None),
    "a settled record has no open conflict": lambda row: replace(row, conflicts=OPEN),
    "a pending value has a note of its write": lambda row: with_link(row, pending={"x": Pending("a", 1)}),
    "an original field has no edit": lambda row: replace(row, winners={}),
    "a winner names the edit of each value": lambda row: replace(row, winners=row.winners | {"y": 0}),
    "the last edit of a field wins": with_later_edit,
    "a counter is the total of its edits": lambda row: with_link(
        row, edits=row.links[0].edits | {"n": Edit(1003.0, 99, 3, NEVER)}
    ),
    "a link's version never falls": lambda row: with_link(row, version=1),
}


@pytest.mark.parametrize("rule", BROKEN_SETTLED_ROWS)
def test_a_broken_row_of_the_compiled_routines_is_reported(hub, broken_rules, monkeypatch, rule):
    parts_of, name = batches.parts_of, state.merged_prefix("item") + "K"

    def broken_parts(work, **options):
        assert not work.entity("item").expanded
        for part in parts_of(work, **options):
            if name in part.rows:
                part.rows[name] = BROKEN_SETTLED_ROWS[rule](Settled.unpack(part.rows[name])).pack()
            yield part

    monkeypatch.setattr(batches, "parts_of", broken_parts)
    hub.read(3, x="third", y="kept", n=4)
    assert f"breaks a rule: {rule}" in broken_rules.take()


def test_a_sample_of_a_first_copy_is_checked(broken_rules, monkeypatch):
    monkeypatch.setattr(invariants, "broken_by_settled", lambda *_: ["none is kept"])
    monkeypatch.delattr(batches.Committer, "_logged")  # only other batches need it
    file = "[entities.item]" + system("a") + flow("a", "in")
    events = [Event("", {"id": f"{number:03}", "x": 1}, False, "", 1000.0, 1) for number in range(100)]
    with crdtsync.open(None) as node:
        Intake(Pipeline(node, parse(file)), "a").apply(
            events, Origin("scan", 2000, "a.item", baseline=True, filling=frozenset(["a.item"]))
        )
    reports = broken_rules.take().splitlines()
    assert len(reports) == checks.RECORDS_MAX
    assert "item:000" in reports[0]
    assert "item:099" in reports[-1]


@pytest.mark.parametrize(
    ("rule", "shared"),
    [
        ("each record chooses one of", SharedLink(bytearray([FIRST_STATE]))),
        ("only the hub's creations share", SharedLink(bytearray(), [LinkState(Creation.NONE, codec.pack(1), 0)])),
    ],
)
def test_a_broken_shared_link_is_reported(hub, broken_rules, rule, shared):
    with hub.pipeline.work() as work:
        work.late[SHARED + "item/page"] = {"b": shared}
    assert f"The link to b in {SHARED}item/page breaks a rule: {rule}" in broken_rules.take()


def test_a_row_that_cannot_be_read_is_reported(hub, broken_rules):
    hub.store_link(edits={"x": "no edit"})
    assert "A batch has a row that cannot be read" in broken_rules.take()


def test_without_the_variable_nothing_is_checked(broken_rules):
    with broken_rules.unchecked(), crdtsync.open(None) as node:
        Hub(node).store_link(version=1)
    assert not broken_rules.take()


@pytest.mark.slow
def test_a_broken_rule_fails_a_run_of_the_simulator(monkeypatch):
    monkeypatch.setattr("crdtsync.hub.store.links.invariants.broken_rules", lambda *_: ["none is kept"])
    assert "breaks a rule: none is kept" in runner.run(runner.draw(0)).problem


@pytest.mark.slow
def test_another_process_reports_to_the_test_that_has_started_it(broken_rules):
    program = f"import crdtsync, {__name__} as tests; tests.Hub(crdtsync.open(None)).store_link(version=1)"
    subprocess.run([sys.executable, "-c", program], cwd=Path(__file__).parents[2], check=True)
    assert "a link's version never falls" in broken_rules.take()
