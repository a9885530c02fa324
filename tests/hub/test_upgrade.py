"""A hub goes on with the work that a stored state has left, and converts format 1 without reading or writing again.

`stored_state.py` wrote the archives: that of format 1 with version 0.2.0.  Never replace them.
"""

import tarfile
import time
from contextlib import suppress

import pytest

import crdtsync
from crdtsync.hub.kit import codec
from crdtsync.hub.operations import actions
from crdtsync.hub.operations.status import status
from crdtsync.hub.records.settled import Creation, Settled
from crdtsync.hub.records.stored import is_settled, read_version
from crdtsync.hub.runtime import upgrade
from crdtsync.hub.stages.commit.batches import Committer
from crdtsync.hub.store import state
from crdtsync.hub.store.logs import cursors
from tests.archives import unpack
from tests.hub.helpers import flow, ready, system, until
from tests.hub.idleness import settle
from tests.hub.stored_state import FILE
from tests.hub.test_format import GOLDEN

ENTITIES = ("person", "note")


@pytest.fixture
def restore(systems, tmp_path):
    """`restore(format)` returns the state of a node from that archive, with its paused flow resumed."""
    nodes = []

    def restored(format):
        with tarfile.open(GOLDEN / f"hub-directory-v{format}.tar.xz") as archive:
            unpack(archive, tmp_path / "node")
        nodes.append(crdtsync.open(tmp_path / "node"))
        store = state.State(nodes[0])
        assert store.rows.get(state.FORMAT_KEY) == format
        for name in ("crm", "erp", "branch"):  # their logs go on where they were
            systems[name].log = [None] * store.rows.get(f"{state.POSITIONS}{name}/stream")
        assert actions.resume(store, "cache") == ["cache.person"]
        return store

    yield restored
    for node in nodes:
        node.close()


def record_rows(store, entity):
    prefix = state.merged_prefix(entity)
    return {row.key.removeprefix(prefix): row.value for row in store.bucket.items(prefix)}


def settled_keys(store, entity):
    return [key for key, row in record_rows(store, entity).items() if is_settled(row)]


def versions(store):
    return {key: read_version(row) for entity in ENTITIES for key, row in record_rows(store, entity).items()}


def is_converted(store, *entities):
    return all(upgrade.Progress(*store.rows.get(state.CONVERTED + entity, ())).done for entity in entities)


def assert_goes_on(running, systems, versions_before):
    """Only the backlog is written.  Then the late echoes change nothing, and new edits arrive."""
    store, crm, cache, erp, branch = (
        running.pipeline.state,
        *map(systems.__getitem__, ("crm", "cache", "erp", "branch")),
    )
    until(lambda: is_converted(store, *ENTITIES))
    settle(running)
    assert sorted((write.key, write.data) for write in cache.writes) == [
        ("P2", {"email": "ada@example.org", "age": 38}),
        ("P3", {}),
        ("P6", {"email": "eve@example.org", "age": 20}),
    ]
    branch.put("N2", own=True, text="second", stars=1)
    branch.put("N6", own=True, text="new", stars=2)
    settle(running)
    assert (crm.calls, erp.calls, branch.calls, versions(store)) == ([], [], [], versions_before)
    assert settled_keys(store, "person") == ["P0", "P2", "P4", "P5", "P6"]
    assert settled_keys(store, "note") == ["N0", "N2", "N3", "N4", "N5", "N6"]
    assert store.rows.get(state.FORMAT_KEY) == 2
    assert [info.name for info in running.node.consumers() if "cache" in info.name] == []

    crm.put("P0", email="ada@example.org", age=40)
    branch.put("N2", stars=3)
    erp.put("N0", text="third", stars=5)
    settle(running)
    assert [(write.key, write.data["age"]) for write in cache.writes[3:]] == [("P0", 40)]
    assert [(write.key, write.changed) for write in erp.writes + branch.writes] == [
        ("N2", {"stars": 3}),
        ("N0", {"text": "third"}),
    ]
    assert not list(store.bucket.keys(state.CLOSED_CONFLICTS))


@pytest.mark.long
@pytest.mark.parametrize("format", [1, 2])
def test_a_hub_finishes_the_work_that_was_left(restore, hub, systems, format):
    store = restore(format)
    before = versions(store)
    assert_goes_on(hub(FILE, node=store.node), systems, before)


def test_format_2_has_writes_in_flight_a_change_log_and_a_cursor(restore, hub, systems):
    store = restore(2)
    notes = record_rows(store, "note")
    assert Settled.unpack(notes["N2"]).links[1].pending["text"].value == "second"
    assert Settled.unpack(notes["N6"]).links[1].creation is Creation.ANSWERED
    assert cursors.lag(store, cursors.load_all(store)["cache.person"]).changes == 3
    changes = list(hub(FILE, node=store.node).pipeline.change_log.changes("note"))
    assert [(each.key, each.kind, each.system, each.old, each.new) for each in changes if each.key == "N0"] == [
        ("N0", "create", "erp", {}, {"text": "first", "stars": 1}),
        ("N0", "update", "branch", {"stars": 1}, {"stars": 5}),
    ]


class Crash(Exception):
    pass


def has_progress(parts):
    return any(key.startswith(state.CONVERTED) for part in parts for key in part.rows)


# (class, method, which calls are the step, how many of them succeed)
STEPS = {
    "raising the format": (state.Rows, "put", lambda key, *_: key == state.FORMAT_KEY, 0),
    "writing the cursor": (state.Rows, "put", lambda key, *_: key.startswith(state.CURSORS), 0),
    "deleting the consumer": (crdtsync.Node, "delete_consumer", lambda name, **_: "cache" in name, 0),
    "the first slice": (Committer, "_write", lambda parts, *_: has_progress(parts), 0),
    "a later slice": (Committer, "_write", lambda parts, *_: has_progress(parts), 3),
}


@pytest.mark.long
@pytest.mark.parametrize("step", STEPS)
def test_the_conversion_goes_on_after_a_failure(restore, hub, systems, monkeypatch, step):
    store, (owner, name, is_step, successes), calls = restore(1), STEPS[step], []
    before, method = versions(store), getattr(owner, name)

    def failing(self, *arguments, **options):
        if is_step(*arguments, **options):
            calls.append(step)
            if len(calls) > successes:
                raise Crash
        return method(self, *arguments, **options)

    monkeypatch.setattr(upgrade, "SLICE", 2)
    with monkeypatch.context() as patch, suppress(Crash):
        patch.setattr(owner, name, failing)
        with hub(FILE, node=store.node):
            until(lambda: len(calls) > successes)
    assert len(calls) > successes
    assert_goes_on(hub(FILE, node=store.node), systems, before)


# -- beside a hub of format 1

MIXED = (
    '[hub]\nfailover_after = "500ms"\n[entities.item]'
    + "".join(system(name) for name in ("erp", "cache"))
    + flow("erp", "in")
    + flow("cache", "out")
)


def old_heartbeat(age=0):
    """As version 0.2.0 writes it when it stops."""
    moment = time.time() - age
    beat = {"time": moment, "started": moment, "stopped": True, "address": "", "failover_after": 5}
    return beat | {"systems": ["erp", "cache"], "roles": [], "workers": {}}


@pytest.fixture
def mixed(crdtsync_cluster, hub, systems):
    """(a running hub, its state, another member, which has had a hub of format 1)."""
    node, other = crdtsync_cluster(2)
    store = state.State(node)
    store.rows.put(state.FORMAT_KEY, 1)
    store.rows.put(state.HEARTBEATS + other.name, old_heartbeat())
    running = hub(MIXED, node=node)
    until(lambda: running.roles == ["cache", "erp"] and running.pipeline.merging)
    return ready(running), store, other


def test_the_format_stays_until_every_hub_announces_the_next(mixed, systems):
    (running, store, other), erp = mixed, systems["erp"]
    erp.put("K", x=1)
    erp.put("K", x=2)
    running.node.map("item:L").update({"x": 3})
    until(lambda: systems["cache"].get("K", "x") == 2 and systems["cache"].get("L"))
    settle(running)
    warning = f"The hub keeps its old format until these nodes run it with this version of crdtsync: {other.name}."
    until(lambda: status(store)["warnings"] == [warning])
    assert (store.rows.get(state.FORMAT_KEY), cursors.load_all(store)) == (1, {})
    rows = {row.key: codec.unpack(row.value) for row in store.bucket.items(state.entity_prefix("item"))}
    assert [type(row) for row in rows.values()] == [list] * 3  # two merged states and a link
    *_, exists, erased, values, provenance = rows[state.merged_prefix("item") + "K"]
    assert (exists, erased, values, codec.unpack(provenance)[0]["x"][0]) == (True, False, {"x": 2}, "erp")

    written = len(systems["cache"].writes)
    store.rows.put(state.HEARTBEATS + other.name, old_heartbeat() | {"format": 2})
    until(lambda: is_converted(store, "item") and not status(store)["warnings"])
    settle(running)
    assert (store.rows.get(state.FORMAT_KEY), len(systems["cache"].writes)) == (2, written)
    assert "K" in settled_keys(store, "item")


def test_the_change_log_has_no_values_that_an_old_hub_would_have_to_erase(mixed, systems):
    running, _, _ = mixed
    systems["erp"].put("K", name="Ada")
    settle(running)
    assert [(each.key, each.old, each.new) for each in running.pipeline.change_log.changes("item")] == [
        ("K", None, None)
    ]


def await_heartbeats(running):
    store, times = running.pipeline.state, set()
    until(lambda: times.add(store.rows.get(state.HEARTBEATS + running.node.name)["time"]) or len(times) > 3)


def test_a_member_that_has_long_had_no_hub_gets_time_to_start_one(mixed, monkeypatch):
    running, store, other = mixed
    store.rows.put(state.HEARTBEATS + other.name, old_heartbeat(age=upgrade.RETIRED_AFTER + 1))
    await_heartbeats(running)
    assert store.rows.get(state.FORMAT_KEY) == 1
    monkeypatch.setattr(upgrade, "STARTING_SECONDS", 0)
    until(lambda: store.rows.get(state.FORMAT_KEY) == 2)


def test_the_format_stays_while_an_upgraded_member_is_out_of_reach(mixed):
    """It may be on its way back to the old version, and its own copy of the state would let that start."""
    running, store, other = mixed
    other.close()
    until(lambda: running.node.status()["members"][other.name]["absent"] is not None)
    store.rows.put(state.HEARTBEATS + other.name, old_heartbeat() | {"format": 2})
    await_heartbeats(running)
    assert store.rows.get(state.FORMAT_KEY) == 1
    assert other.name in status(store)["warnings"][0]


def test_an_old_hub_that_starts_from_an_earlier_copy_is_reported_and_lowers_no_format(mixed):
    _, store, other = mixed
    store.rows.put(state.HEARTBEATS + other.name, old_heartbeat() | {"format": 2})
    until(lambda: is_converted(store, "item"))
    store.rows.put(state.HEARTBEATS + other.name, old_heartbeat() | {"stopped": False, "failover_after": 300})
    store.rows.put(state.FORMAT_KEY, 1)  # as it does at its start
    until(lambda: store.rows.get(state.FORMAT_KEY) == 2)
    problem = f"The hub on {other.name} is too old to read the state. Stop that node, and upgrade crdtsync there."
    assert problem in status(store)["problems"]


def test_the_first_copy_of_a_new_hub_is_not_converted(hub, systems, monkeypatch):
    sliced = []
    monkeypatch.setattr(upgrade, "_convert_slice", lambda pipeline, entity: sliced.append(entity))
    systems["crm"].put("P1", email="ada@example.org", age=36)
    running = hub(FILE)
    settle(running)
    assert settled_keys(running.pipeline.state, "person") == ["P1"]
    assert is_converted(running.pipeline.state, *ENTITIES) and not sliced
