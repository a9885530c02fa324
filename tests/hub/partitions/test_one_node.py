"""Partitions that run in the process of the main hub, with systems in memory."""

import logging

import pytest

import crdtsync.hub
from crdtsync.hub.connector import Event, Gap, Page
from crdtsync.hub.kit import codec
from crdtsync.hub.kit.shares import partition_of
from crdtsync.hub.operations import actions, description, status, verify, why
from crdtsync.hub.operations.partitions import partition_state
from crdtsync.hub.stages.partitions.parcels import Parcel
from crdtsync.hub.store import state
from tests.hub.helpers import flow, packed, system, until

KEYS = [str(number) for number in range(1, 31)]


def file(source="in", target="out", extra=""):
    flows = flow("a", source, 'name = "a.items"\nresource = "items"')
    flows += flow("b", target, 'name = "b.items"\nresource = "items"')
    return "[entities.item]\npartitions = 3\n" + system("a") + system("b") + flows + extra


def names(memory):
    return {id: record["name"] for (resource, id), record in list(memory.records.items()) if resource == "items"}


def copied(systems, hub, text):
    """A hub that has copied the first records."""
    for key in KEYS:
        systems["a"].put(key, "items", name="first")
    running = hub(text)
    until(lambda: len(names(systems["b"])) == len(KEYS))
    return running


def keys_in(partition):
    return [key for key in KEYS if partition_of(key, 3) == partition]


@pytest.mark.long
def test_each_record_is_stored_and_delivered_by_one_partition(systems, hub):
    running = copied(systems, hub, file())
    systems["a"].put("31", "items", name="new")
    systems["a"].delete("1", "items")
    until(lambda: names(systems["b"]) == names(systems["a"]))
    assert sorted(write.key for write in systems["b"].writes) == sorted([*KEYS, "31", "1"])
    until(lambda: running.totals().outcomes["b.items", "out", "delivered"] == len(KEYS) + 2)
    for key in [*KEYS[1:], "31"]:
        buckets = [name for name in running.node.buckets() if f"item:{key}" in running.node.bucket(name)]
        assert buckets == [crdtsync.hub.bucket_of(running.config, "item", key)]


@pytest.mark.long
def test_edits_go_both_ways_and_do_not_echo(systems, hub):
    copied(systems, hub, file("both", "both"))
    for number, key in enumerate(KEYS):
        systems["ab"[number % 2]].put(key, "items", name=f"edit {key}")
    until(lambda: names(systems["a"]) == names(systems["b"]) == {key: f"edit {key}" for key in KEYS})
    assert sorted(write.key for write in systems["a"].writes) == sorted(KEYS[1::2])


@pytest.mark.long
def test_changes_of_one_record_keep_their_order(systems, hub):
    changes = system("c") + flow("c", "out", 'deliver = "changes"')
    copied(systems, hub, file(extra=changes))
    for step in range(20):
        for key in KEYS[:6]:
            systems["a"].put(key, "items", name=f"step {step}")
    until(lambda: all(systems["c"].get(key, "name") == "step 19" for key in KEYS[:6]))
    for key in KEYS[:6]:
        sent = [write.data["name"] for write in systems["c"].writes if write.key == key]
        assert sent[-20:] == [f"step {step}" for step in range(20)]


@pytest.mark.long
def test_whole_entities_run_beside_them_on_the_same_stream(systems, hub):
    extra = "[entities.note]\n" + flow("a", "in", 'resource = "notes"', "note")
    extra += "[entities.name]\n" + flow("a", "in", 'resource = "items"', "name")
    running = copied(systems, hub, file(extra=extra))
    systems["a"].put("n", "notes", text="hello")
    systems["a"].put("1", "items", name="second")
    until(lambda: running.node.get("note:n") and (running.node.get("name:1") or {}).get("name") == "second")
    until(lambda: names(systems["b"])["1"] == "second")


@pytest.mark.long
def test_a_change_of_key_moves_the_record_to_its_new_partition(systems, hub):
    copied(systems, hub, file())
    old, new = keys_in(0)[0], next(key for key in map(str, range(100, 200)) if partition_of(key, 3) == 1)
    del systems["a"].records["items", old]
    systems["a"].records["items", new] = {"id": new, "name": "first"}
    systems["a"].emit(Event("items", {"id": new, "name": "first"}, previous={"id": old}))
    until(lambda: names(systems["b"]) == names(systems["a"]))


@pytest.mark.long
def test_the_position_waits_for_a_partition_that_is_down(systems, hub):
    running = copied(systems, hub, file())
    rows, position = running.pipeline.state.rows, f"{state.POSITIONS}a/stream"
    until(lambda: rows.get(position) == len(systems["a"].log))
    running.partitions.hubs[1].stop()
    before = rows.get(position)
    for key in KEYS:
        systems["a"].put(key, "items", name="second")
    until(lambda: running.workers()["stream/a"]["failures"])
    assert rows.get(position) == before
    found = status.status(description.find(running.node))
    assert "Partition 1: No hub is running." in found["problems"]
    assert not found["healthy"]
    del running.partitions.hubs[1]  # so that it is started again
    until(lambda: names(systems["b"]) == dict.fromkeys(KEYS, "second"))


@pytest.mark.long
def test_a_partition_that_has_lost_parcels_is_verified(systems, hub, caplog):
    running = copied(systems, hub, file())
    key = keys_in(2)[0]
    systems["a"].put(key, "items", name="second")
    until(lambda: running.pipeline.state.rows.get(f"{state.POSITIONS}a/stream") == len(systems["a"].log))
    running.stop()
    systems["a"].records["items", key]["name"] = "in a lost parcel"
    store = running.pipeline.state
    stored = partition_state(store, 2).rows.get(state.DISPATCHED + "a")
    store.rows.put(state.DISPATCHED + "a", [0, 0, stored + 1])
    with caplog.at_level(logging.WARNING):
        hub(file())
        until(lambda: names(systems["b"])[key] == "in a lost parcel")
    assert [record.message for record in caplog.records if "has lost changes" in record.message] == [
        "a.items is verified at once. Partition 2 has lost changes, as after a failover or a restore."
    ]


@pytest.mark.long
def test_operations_cover_all_partitions(systems, hub):
    store = description.find(copied(systems, hub, file()).node)
    assert actions.pause(store, "a") == ["a.items"]
    until(lambda: status.status(store)["flows"][0]["state"] == "paused")
    assert actions.resume(store, "a") == ["a.items"]
    for key in KEYS:
        systems["b"].records["items", key]["name"] = "drifted"
    until(lambda: verify.verify(store, "b.items") and names(systems["b"]) == names(systems["a"]))
    rows = verify.verify(store, "b.items")
    assert [(row["flow"], row["done"], row["records"], row["agreed"]) for row in rows] == [("b.items", True, 30, 1)]
    found = status.status(store)
    assert [row["partition"] for row in found["partitions"]] == [0, 1, 2]
    assert found["flows"][0]["backfill"]["done"] == len(KEYS)
    assert why.why(store, "item:7")["state"] == "exists"
    assert [row["partition"] for row in actions.backfill(store, "b")] == [0, 1, 2]


def test_a_service_writes_to_the_bucket_of_the_record(systems, hub, caplog):
    running = copied(systems, hub, file())
    key = keys_in(0)[0]
    partition_state(running.pipeline.state, 1).bucket.map(f"item:{key}")["name"] = "misplaced"
    until(lambda: "in the wrong partition" in caplog.text)
    running.node.bucket(crdtsync.hub.bucket_of(running.config, "item", key)).map(f"item:{key}")["name"] = "edited"
    until(lambda: names(systems["b"])[key] == "edited")
    assert "misplaced" not in [write.data["name"] for write in systems["b"].writes]


@pytest.mark.parametrize("form", [lambda event: event, packed], ids=["decoded", "packed"])
def test_a_parcel_crosses_processes_whole(form):
    event = Event("items", {"id": 1, "name": b"\x00"}, version=2**70, time=1.5, own=True, aliases=[], transaction="t")
    page = Page([form(event)], {"lsn": 7}, gaps=[Gap("why", "restored")], blocked={"flow": "why"}, unfinished=True)
    parcel = Parcel.from_row(codec.unpack(codec.pack(Parcel(page, 9, None).as_row())))
    assert parcel == Parcel(page, 9, None)
    assert parcel.page.events == [event]
