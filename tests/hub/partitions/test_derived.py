"""Derived entities that read entities with partitions, in one process and on two nodes."""

import threading
from contextlib import ExitStack

import pytest

import crdtsync
import crdtsync.hub
from crdtsync.hub.connector import Event, Page
from crdtsync.hub.kit.shares import partition_of
from crdtsync.hub.operations import actions, status, verify, why
from crdtsync.hub.operations.partitions import partition_state
from crdtsync.hub.operations.reconcile import Reconciler
from crdtsync.hub.runtime.runner import run_partitions
from crdtsync.hub.stages.derived import holds, outlet
from crdtsync.hub.stages.inbound.partitioned import ParcelReader
from crdtsync.hub.stages.partitions.layout import buckets_by_partition
from crdtsync.hub.store import state
from tests.hub.derived.queries import entity
from tests.hub.derived.test_hub import said
from tests.hub.derived.warehouse import QUERIES, Warehouse
from tests.hub.fakes import Log
from tests.hub.helpers import flow, system
from tests.system.integration.waiting import until

LONG = pytest.mark.long
KEYS = [str(number) for number in range(1, 13)]
STOCKED = "select s.sku as id, sum(s.quantity) as units from stock s group by s.sku"


def file(extra="", nodes=""):
    text = "[entities.stock]\npartitions = 3\n" + system("erp", extra=nodes) + flow("erp", "in", extra, "stock")
    return text + entity("stocked", '"id"', STOCKED)


def key_in(partition):
    return next(key for key in KEYS if partition_of(key, 3) == partition)


def new_key_in(partition):
    return next(key for key in map(str, range(100, 200)) if partition_of(key, 3) == partition)


def changes(running, name="stocked"):
    return [(change.kind, change.key) for change in running.pipeline.change_log.changes(name)]


def units(running):
    return {item.value["id"]: item.value["units"] for item in running.node.items("stocked:")}


@pytest.fixture
def erp(systems):
    for key in KEYS:
        systems["erp"].put(key, sku=key, quantity=1)
    return systems["erp"]


def computed(hub, text):
    running = hub(text)
    until(lambda: units(running) == dict.fromkeys(KEYS, 1), 60)
    return running


@pytest.mark.parametrize("kind", ["sqlite", pytest.param("postgres", marks=LONG)])
@pytest.mark.long
def test_results_equal_those_of_the_source_database(database, hub, monkeypatch, kind):
    monkeypatch.setattr("crdtsync.hub.stages.derived.sources.RECORDS_AT_ONCE", 3)
    monkeypatch.setattr("crdtsync.hub.stages.derived.outlet.RECORDS_AT_ONCE", 3)
    warehouse = Warehouse(database(kind), database(kind))
    for _ in range(1 if kind == "sqlite" else 3):
        running = hub(warehouse.file)
        until(warehouse.is_right, 60)
        for _ in range(10 if kind == "sqlite" else 40):
            warehouse.transact()
        until(warehouse.is_right, 60)
        store = running.pipeline.state
        for name in QUERIES:
            assert [(row["done"], row["repaired"]) for row in verify.verify(store, name, wait=60)] == [(True, 0)]
        (compared,) = Reconciler(store, running.config).with_store("page")
        assert (compared["read"], compared["different"]) == (len(warehouse.target.rows("SELECT * FROM page")), 0)
        assert "stock has partitions" in why.why(store, "kept:kept")["derived_from"][0]["error"]
        assert changes(running, "kept") == [("create", "kept")]
        warehouse.transact()
        running.stop()


def test_a_partition_that_is_down_deletes_nothing(erp, hub):
    running = computed(hub, file())
    running.partitions.hubs[1].stop()
    until(lambda: "stocked is not kept current, since it waits for partition 1 of stock" in said(running), 60)
    erp.put(key_in(1), quantity=2)
    del running.partitions.hubs[1]  # so that it is started again
    until(lambda: units(running)[key_in(1)] == 2 and not said(running), 60)
    assert changes(running)[len(KEYS) :] == [("update", key_in(1))]


@LONG
@pytest.mark.parametrize("nodes", [1, 2], ids=["one node", "another node reads"])
def test_a_partition_that_is_slow_with_its_page_deletes_nothing(crdtsync_cluster, erp, hub, monkeypatch, nodes):
    first, *others = crdtsync_cluster(nodes)
    text = system("web", extra=f'nodes = ["{first.name}"]') + flow("web", "out", entity="stocked")
    text = 'hub.failover_after = "3s"\n' + text + file(nodes=f'nodes = ["{[first, *others][-1].name}"]')
    running, *_ = [hub(text, node=node) for node in (first, *others)]
    until(lambda: units(running) == dict.fromkeys(KEYS, 1) and not said(running), 60)
    assert running.pipeline.merging and ("erp" in running.roles) == (nodes == 1)
    new, take, may_take = new_key_in(2), ParcelReader._take, threading.Event()
    fast, slow = (partition_state(running.pipeline.state, number).bucket for number in (0, 2))

    def take_late(self, parcel, *others):
        assert not any(event.data["id"] == new for event in parcel.page.events) or may_take.wait(60)
        return take(self, parcel, *others)

    monkeypatch.setattr(ParcelReader, "_take", take_late)
    monkeypatch.setattr("crdtsync.hub.stages.derived.deriver.BEHIND_SECONDS", 0.5)
    created = Event("", {"id": new, "sku": key_in(0), "quantity": 1}, version=100)
    erp.log += [created, Event("", {"id": key_in(0)}, deleted=True, version=101)]  # in one page
    until(lambda: f"stock:{key_in(0)}" not in fast, 60)
    until(lambda: "has been behind" in said(running) or len(changes(running)) > len(KEYS), 60)
    may_take.set()
    until(lambda: f"stock:{new}" in slow and not said(running), 60)
    assert len(changes(running)) == len(KEYS)


@LONG
def test_a_hold_that_nobody_ends_lets_the_stream_go_on(erp, hub, monkeypatch):
    running = computed(hub, file())
    monkeypatch.setattr(holds, "HOLD_SECONDS", 0.5)
    hold = holds.Hold(running.pipeline.state, running.pipeline.layouts, "erp")
    assert hold.begin() is not None
    erp.put("1", quantity=2)
    until(lambda: units(running)["1"] == 2, 60)
    assert not hold.end()


@LONG
def test_the_status_names_partitions_that_answer_only_after_the_hold(erp, hub, monkeypatch):
    running, end, is_slow = computed(hub, file()), holds.Hold.end, threading.Event()
    monkeypatch.setattr(holds.Hold, "end", lambda self: end(self) and not is_slow.is_set())
    is_slow.set()
    erp.put("1", quantity=2)
    until(lambda: "it waits for the partitions to answer while the streams are held" in said(running), 60)
    assert units(running)["1"] == 1
    is_slow.clear()
    until(lambda: units(running)["1"] == 2 and not said(running), 60)


@LONG
def test_the_first_start_waits_for_the_backfill_of_every_partition(erp, hub, monkeypatch):
    scan, may_scan, first = Log.scan, threading.Event(), threading.Lock()

    def scan_late(self, flow, position):
        if first.acquire(blocking=False):
            while not may_scan.wait(0.01):
                yield Page()
        yield from scan(self, flow, position)

    monkeypatch.setattr(Log, "scan", scan_late)
    running = hub(file())
    until(lambda: "has not finished reading the existing records" in said(running) or changes(running), 60)
    assert not changes(running)
    may_scan.set()
    until(lambda: units(running) == dict.fromkeys(KEYS, 1), 60)


@LONG
@pytest.mark.parametrize("is_verified", [True, False])
def test_a_successor_that_is_behind_deletes_nothing(erp, hub, monkeypatch, is_verified):
    text = file("" if is_verified else "verify = false")
    running = computed(hub, text)
    store, partition = running.pipeline.state, partition_state(running.pipeline.state, 2)
    until(lambda: not said(running), 60)
    running.partitions.give_up(2)
    earlier = {item.key: item.value for item in partition.bucket.items(state.ROOT)}
    running.partitions._given_up.clear()
    new = new_key_in(2)
    erp.put(new, sku="new", quantity=5)
    until(lambda: "new" in units(running) and store.rows.get(f"{state.POSITIONS}erp/stream") == len(erp.log), 60)

    running.partitions.give_up(2)
    for key in [f"stock:{new}", *(key for key in partition.bucket.keys(state.ROOT) if key not in earlier)]:
        partition.bucket.delete(key)
    for key, value in earlier.items():
        partition.bucket.lwwregister(key).set(value)
    scan, may_scan = Log.scan, threading.Event()
    monkeypatch.setattr(Log, "scan", lambda *arguments: may_scan.wait(60) and scan(*arguments))
    running.partitions._given_up.clear()
    until(lambda: "A gap in the log of erp.stock" in said(running) or "new" not in units(running), 60)
    may_scan.set()
    if not is_verified:
        erp.put(new, quantity=5)
        until(lambda: f"stock:{new}" in partition.bucket, 60)
        ((id, _),) = partition.rows.items(state.OPEN_CONFLICTS)
        actions.resolve(partition, id, by="test", reason="It was sent again.", side="hub")
    erp.put(key_in(0), quantity=2)
    until(lambda: units(running)[key_in(0)] == 2 and not said(running), 60)
    assert changes(running)[len(KEYS) :] == [("create", "new"), ("update", key_in(0))]


@LONG
def test_verification_repairs_a_copy_that_has_missed_a_change(erp, hub, monkeypatch):
    running, read, missed = computed(hub, file()), outlet.Feed.read, []

    def read_without_changes(self, *arguments, **options):
        answer = read(self, *arguments, **options)
        missed.extend(answer.changed)
        return answer._replace(changed={})

    monkeypatch.setattr(outlet.Feed, "read", read_without_changes)
    erp.put("1", quantity=2)
    erp.delete("2")
    until(lambda: {"1", "2"} <= set(missed), 60)
    assert [row["repaired"] for row in verify.verify(running.pipeline.state, "stocked", wait=60)] == [2]
    assert units(running) == {key: 2 if key == "1" else 1 for key in KEYS if key != "2"}


@LONG
def test_services_write_the_source_and_another_query_reads_the_result(hub):
    text = "[entities.stock]\npartitions = 3\n" + entity("stocked", '"id"', STOCKED)
    running = hub(text + entity("plenty", '"id"', "select s._key as id from stocked s where s.units > 11"))
    for key in KEYS:
        bucket = running.node.bucket(crdtsync.hub.bucket_of(running.config, "stock", key))
        bucket.map(f"stock:{key}").update({"sku": "A", "quantity": 1})
    until(lambda: "plenty:A" in running.node, 60)


@LONG
def test_partitions_move_between_nodes_under_load(database, tmp_path):
    warehouse = Warehouse(database("postgres"), database("postgres"))
    config = crdtsync.hub.parse(warehouse.file, tmp_path / "hub.toml")
    buckets = [bucket for both in buckets_by_partition(config) for bucket in both]
    with ExitStack() as stack:
        main = stack.enter_context(crdtsync.open(tmp_path / "main", name="main", listen="127.0.0.1:0"))
        running = stack.enter_context(crdtsync.hub.run(main, config))
        other = crdtsync.open(tmp_path / "other", name="other", listen="127.0.0.1:0", join=main.address, buckets=["x"])
        stack.enter_context(other)
        stack.enter_context(run_partitions(other, config))
        until(warehouse.is_right, 60)

        def transact_until_run_by(*nodes):
            def is_reached():
                warehouse.transact()
                found = status.status(running.pipeline.state)
                return found["healthy"] and tuple(row["node"] for row in found["partitions"]) == nodes

            until(is_reached, 60)
            for _ in range(30):
                warehouse.transact()
            until(warehouse.is_right, 60)

        other.set_buckets(["x", *buckets])
        transact_until_run_by("main", "other", "main", "other")
        for number in range(4):
            running.partitions.give_up(number)
        main.set_buckets(["*"])
        transact_until_run_by("other", "other", "other", "other")
        assert changes(running, "kept") == [("create", "kept")]
        until(lambda: not said(running), 60)
