"""On a node that runs no hub, an invalid call is taken back whole, and the valid ones around it are delivered."""

from contextlib import suppress
from contextvars import Context
from random import Random

import pytest

import crdtsync
from crdtsync.errors import InvalidValue
from crdtsync.hub.mapping.values import plain
from crdtsync.hub.operations import views
from crdtsync.hub.records.work import EntityWork
from crdtsync.hub.stages.merge.calls import CALLS
from crdtsync.hub.store.inventory import retirement
from crdtsync.node import call_notes
from crdtsync.redis import serve_redis
from tests.hub import test_refused_calls as refused
from tests.hub.clock import clock
from tests.hub.helpers import flow, ready, system, until
from tests.node.test_edge import site
from tests.redis.wire import Wire
from tests.web.light.device import Device, op
from tests.web.serving import served

__all__ = ["site"]

BEFORE, VALID, INVALID = refused.BEFORE, refused.VALID, refused.INVALID
RULES = """
rules.margin = "price > (cost || `0`)"
rules.few = "(visits || `0`) <= `5`"
rules.polite = "!contains(tags || `[]`, 'rude')"
"""
ENTITY = refused.ENTITY + 'fields.size = "lww"' + RULES
FILE = ENTITY + system("erp", "Log", 'nodes = ["node0"]') + flow("erp", "both")
ALONE = ENTITY + system("erp", "Log") + flow("erp", "both")


def payloads(running):
    return [letter["payload"] for letter in views.dead_letters(running.pipeline.state)]


def has(values, systems, *nodes, key="1"):
    erp, name = systems["erp"], f"item:{key}"
    is_delivered = erp.get(key) is None if values is None else all(erp.get(key, k) == v for k, v in values.items())
    return is_delivered and all(node.get(name) == values and not list(node.keys(CALLS)) for node in nodes)


@pytest.fixture
def unchecked(hub, systems):
    """Runs a program while the hub is stopped.  Returns the next hub."""

    def run(program):
        systems["erp"].put("1", **BEFORE)
        (running := ready(hub(ALONE))).stop()
        program(running.node)
        running = ready(hub(ALONE, node=running.node))
        clock.sleep(10)
        return running

    return run


# The updates, what they leave of the record, and the dead letter's values.
UPDATES = {
    "before and after": ([{"name": "Lamp"}, INVALID, {"cost": 3}], {"name": "Lamp", "cost": 3}, INVALID),
    "overwritten": ([VALID, INVALID], VALID, INVALID),
    "half overwritten": ([VALID, {"price": -1}], VALID, {"price": -1}),
    "invalid twice": ([INVALID, {"price": -2}], {}, INVALID | {"price": -2}),
    "rule over two fields": ([{"cost": 8}, {"price": 7, "name": "Lamp"}], {"cost": 8}, {"price": 7, "name": "Lamp"}),
    "wrong type": ([{"name": "Lamp"}, {"price": "low", "cost": 1}], {"name": "Lamp"}, {"cost": 1}),
    "invalid value repeated": ([INVALID, {"price": -1, "currency": "EUR"}], {}, {"price": -1, "currency": "EUR"}),
    "valid value repeated": (
        [INVALID, {"price": 5, "currency": "GBP"}, {"cost": 99}],
        {"price": 5, "currency": "GBP"},
        INVALID | {"cost": 99},
    ),
    "nested": (
        [{"size": {"w": 1}}, {"size": {"h": 2}, "price": -1}, {"size": {"d": 3}}],
        {"size": {"w": 1, "d": 3}},
        {"size": {"w": 1, "h": 2}, "price": -1},
    ),
}


@pytest.mark.parametrize("case", UPDATES)
def test_only_the_invalid_calls_are_taken_back(unchecked, systems, case):
    updates, kept, taken_back = UPDATES[case]
    running = unchecked(lambda node: [node.map("item:1").update(each) for each in updates])
    assert has(BEFORE | kept, systems, running.node) and payloads(running) == [taken_back]


@pytest.mark.parametrize("call", refused.CALLS)
def test_each_kind_of_call_is_told_apart(unchecked, systems, call):
    def program(node):
        for key in 1, 2, 9:
            node.map(f"item:{key}").update(VALID | {"cost": 1})
        refused.CALLS[call](node)
        node.map("item:1")["name"] = "Lamp"

    running = unchecked(program)
    assert has(VALID | {"cost": 1, "name": "Lamp"}, systems, running.node) and len(payloads(running)) == 1
    assert all(has(VALID | {"cost": 1}, systems, running.node, key=key) for key in "29")


def test_the_valid_steps_of_a_counter_and_a_set_are_kept(unchecked, systems):
    def program(node):
        visits, tags = node.map("item:1").pncounter("visits"), node.map("item:1").orset("tags")
        for amount in 2, 9, 1:
            visits.increment(amount)
        for tag in "a", "rude", "b", "c":
            tags.add(tag)
        tags.remove("b")

    running = unchecked(program)
    assert has(BEFORE | {"visits": 3, "tags": ["a", "c"]}, systems, running.node)
    assert payloads(running) == [{"visits": 11, "tags": ["a", "rude"]}]


def random_calls(node, key, seed):
    random, item = Random(seed), node.map(f"item:{key}")
    writes = [
        lambda: item.update({"price": random.randint(-1, 6), "currency": random.choice("AB")}),
        lambda: item.update({"price": random.randint(-1, 6)}),
        lambda: item.update({"cost": random.randint(0, 5)}),
        lambda: item.update({"size": {random.choice("whd"): random.randint(0, 2)}}),
        lambda: item.pncounter("visits").increment(random.randint(1, 4)),
        lambda: item.orset("tags").add(random.choice(["a", "b", "rude"])),
    ]
    for number in range(8):
        with suppress(InvalidValue), node.batch():
            item["name"] = number
            for write in random.sample(writes, 2):
                write()
    with suppress(InvalidValue):
        item["price"] = -9


def test_the_outcome_is_that_of_a_node_that_runs_the_hub(unchecked, systems):
    seeds = range(40)
    node = unchecked(lambda node: [random_calls(node, f"unchecked{seed}", seed) for seed in seeds]).node
    for seed in seeds:
        random_calls(node, f"checked{seed}", seed)
    clock.sleep(10)
    for seed in seeds:
        expected = node.get(f"item:checked{seed}")
        assert has(plain(expected), systems, key=f"unchecked{seed}")
        assert plain(node.get(f"item:unchecked{seed}")) == plain(expected)


def test_a_deletion_stands_if_the_next_creation_is_invalid(unchecked, systems):
    running = unchecked(lambda node: (node.delete("item:1"), node.map("item:1").update(INVALID)))
    assert has(None, systems, running.node) and payloads(running) == [INVALID]


def test_a_record_may_become_valid_over_several_calls(unchecked, systems):
    running = unchecked(lambda node: [node.map("item:2").update({name: VALID[name]}) for name in ("currency", "price")])
    assert has(VALID, systems, running.node, key="2") and not payloads(running)


def test_calls_that_cancel_out_leave_no_notes(unchecked, systems):
    def program(node):
        for key, values in ("1", VALID), ("1", BEFORE), ("2", VALID):
            node.map(f"item:{key}").update(values)
        node.delete("item:2")

    assert has(BEFORE, systems, unchecked(program).node)


@pytest.mark.parametrize(("last", "visits"), [(1, 4), (9, 2)], ids=["valid", "invalid"])
def test_the_calls_beyond_the_limit_count_as_one(unchecked, systems, monkeypatch, last, visits):
    monkeypatch.setattr(call_notes, "NOTES_MAX", 3)

    def program(node):
        node.map("item:1").update(INVALID)
        for amount in 1, 1, 1, last:
            node.map("item:1").pncounter("visits").increment(amount)
        assert len(list(node.keys(CALLS))) == 3

    assert has(BEFORE | {"visits": visits}, systems, unchecked(program).node)


@pytest.mark.threads
def test_a_note_never_makes_a_write_too_large(hub):
    with crdtsync.open(None, cluster={"value_bytes_max": 16384, "batch_bytes_max": 65536}) as node:
        ready(hub(ALONE, node=node)).stop()
        node.map("item:1").update({"name": "n" * 16000, "currency": "c" * 16000})
        node.update_many({f"item:{key}": {"name": "n" * 15000} for key in range(2, 6)})
        assert len(list(node.keys("item:"))) == 5


def test_nothing_is_noted_beside_a_hub_or_for_an_entity_without_checks(hub):
    node = (running := ready(hub(ALONE))).node
    node.map("item:1").update(VALID)
    assert not list(node.keys(CALLS))
    running.stop()
    ready(hub('[entities.item]\nfields.price = "lww"\n' + system("erp", "Log") + flow("erp", "both"), node=node)).stop()
    node.map("item:1").update(INVALID)
    assert not list(node.keys(CALLS))


def test_nothing_is_noted_once_the_hub_is_removed(hub):
    running = ready(hub(ALONE))
    retirement.retire(running.pipeline.state)
    running.stop()
    running.node.map("item:1").update(INVALID)
    assert not list(running.node.keys(CALLS))


def test_a_call_that_arrives_during_a_merge_is_told_apart(unchecked, systems, monkeypatch):
    map_of, late = EntityWork.map_of, [{"cost": 3}, {"visits": 9}]

    def read_and_write(records, key):
        stored, node = map_of(records, key), records.state.node
        if late and stored.get("price") == -1:
            node.bucket("default").set_validators({})
            for values in late:
                Context().run(node.map("item:1").update, values)
            late.clear()
        return stored

    monkeypatch.setattr(EntityWork, "map_of", read_and_write)
    running = unchecked(lambda node: node.map("item:1").update(INVALID))
    assert not late and has(BEFORE | {"cost": 3}, systems, running.node)


@pytest.mark.parametrize("meets_at", ["node0", "other nodes"])
def test_the_calls_of_nodes_that_were_cut_off_meet_an_edit_of_the_erp(virtual_cluster, hub, systems, meets_at):
    first, second, third = cluster = virtual_cluster(3)
    systems["erp"].put("1", **BEFORE)
    running = ready(hub(FILE, node=first))
    until(lambda: has(BEFORE, systems, *cluster))
    cluster.partition(["node2"] if meets_at == "node0" else ["node0"])
    systems["erp"].put("1", price=12, currency="USD", name="Desk")
    clock.sleep(3)
    third.map("item:1").update({"price": 10, "name": "Lamp"})
    second.map("item:1")["cost"] = 3
    third.map("item:1").update(INVALID)
    clock.sleep(20)
    cluster.heal()
    clock.sleep(30)
    assert has({"price": 12, "currency": "USD", "name": "Lamp", "cost": 3}, systems, *cluster)
    assert payloads(running) == [INVALID]


@pytest.mark.threads
@pytest.mark.parametrize("case", ["open", "reopened", pytest.param("after its lease", marks=pytest.mark.long)])
def test_a_devices_valid_call_is_delivered(site, hub, systems, case):
    lease = 1 if case == "after its lease" else 3600
    systems["erp"].put("1", **BEFORE)
    with site.server() as server:
        ready(hub(ALONE, node=server)).stop()
        till = site.edge(lease=lease)
        until(lambda: "item:1" in till)
    if case == "reopened":
        till.close()
        till = site.edge()
    for values in VALID, INVALID:
        till.map("item:1").update(values)
    if lease == 1:
        till.close()
    running = ready(hub(ALONE, node=(server := site.server())))
    if lease == 1:
        server.lwwregister("other").set(1)
        collected = server.local.store.core.counters["rows_collected"]
        server.delete("other")
        until(lambda: server.local.store.core.counters["rows_collected"] > collected)
        till = site.edge(lease=lease)
    until(lambda: has(VALID, systems, running.node, till) and payloads(running) == [INVALID])
    assert till.local.store.core.counters["replays"] == (lease == 1)


@pytest.mark.threads
def test_the_calls_of_a_client_a_browser_and_a_redis_client_are_told_apart(hub, systems):
    systems["erp"].put("1", **BEFORE)
    (running := ready(hub(ALONE))).stop()
    node, device = running.node, Device()
    with crdtsync.serve(node, stop_grace=0.1) as server, crdtsync.connect(server.address) as client:
        for values in VALID, INVALID:
            client.map("item:1").update(values)
    with serve_redis(node, "127.0.0.1:0") as listener, Wire(listener.address) as wire:
        wire("HSET item:1 name Lamp")
        wire("HSET item:1 name Desk price -2")
    for values in {"cost": 3}, {"cost": 4, "price": -3}:
        device.write(op("map.update", "item:1", values))
    with served(node) as api:
        assert device.upload(api) == ["applied", "applied"]
    ready(hub(ALONE, node=node))
    until(lambda: has(VALID | {"name": "Lamp", "cost": 3}, systems, node))
