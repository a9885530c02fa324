"""A hub goes on with the work that a stored state has left, and converts format 1 without reading or writing again.

`stored_state.py` wrote the archives: that of format 1 with version 0.2.0.  Never replace them.
"""

import tarfile
from contextlib import suppress

import pytest

import crdtsync
from crdtsync.hub.operations import actions
from crdtsync.hub.records.settled import Creation, Settled
from crdtsync.hub.records.stored import is_settled, read_version
from crdtsync.hub.runtime import upgrade
from crdtsync.hub.stages.commit.batches import Committer
from crdtsync.hub.store import state
from crdtsync.hub.store.logs import cursors
from tests.archives import unpack
from tests.hub.helpers import until
from tests.hub.idleness import settle
from tests.hub.stored_state import FILE
from tests.hub.test_contention import FILE as COUNTER_FILE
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


def test_a_hub_that_starts_from_an_earlier_copy_lowers_no_format(hub):
    store = hub(COUNTER_FILE).pipeline.state
    assert store.rows.get(state.FORMAT_KEY) == 4
    store.rows.put(state.FORMAT_KEY, 2)
    until(lambda: store.rows.get(state.FORMAT_KEY) == 4)


def test_the_first_copy_of_a_new_hub_is_not_converted(hub, systems, monkeypatch):
    sliced = []
    monkeypatch.setattr(upgrade, "_convert_slice", lambda pipeline, entity: sliced.append(entity))
    systems["crm"].put("P1", email="ada@example.org", age=36)
    running = hub(FILE)
    settle(running)
    assert settled_keys(running.pipeline.state, "person") == ["P1"]
    assert is_converted(running.pipeline.state, *ENTITIES) and not sliced
