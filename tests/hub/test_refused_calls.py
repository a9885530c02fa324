"""A node that runs the hub refuses a program's invalid write at the call, and delivers the valid ones around it."""

import dataclasses
import json

import msgspec
import pytest

import crdtsync
from crdtsync.errors import InvalidValue
from crdtsync.hub.operations import views
from crdtsync.redis import serve_redis
from tests.hub.clock import clock
from tests.hub.helpers import flow, ready, system, until
from tests.redis.wire import Wire
from tests.web.light.device import Device, op
from tests.web.serving import served

RULE = 'rules.positive = "price > `0`"\n'
OTHERS = "".join(f'fields.{name} = "lww"\n' for name in ("currency", "name", "cost", "visits", "tags"))
ENTITY = f'[entities.item]\n{RULE}fields.price = {{ type = "integer" }}\n{OTHERS}'
FILE = ENTITY + system("erp", "Log") + flow("erp", "both")
BEFORE, VALID = {"price": 10, "currency": "USD"}, {"price": 9, "currency": "EUR"}
INVALID = {"price": -1, "currency": "GBP"}


@pytest.fixture
def running(hub, systems):
    systems["erp"].put("1", **BEFORE)
    return ready(hub(FILE))


def ends_with(values, running, systems):
    until(lambda: all(systems["erp"].get("1", name) == value for name, value in values.items()))
    assert running.node.get("item:1") == values and not list(views.dead_letters(running.pipeline.state))


def in_a_batch(node):
    with node.batch():
        node.lwwregister("other").set(1)
        node.map("item:1").update(INVALID)


CALLS = {
    "update": lambda node: node.map("item:1").update(INVALID),
    "replace": lambda node: node.map("item:1").replace(INVALID),
    "item": lambda node: node.map("item:1").__setitem__("price", -1),
    "register": lambda node: node.map("item:1").lwwregister("price").set(-1),
    "removal": lambda node: node.map("item:1").remove("price"),
    "wrong type": lambda node: node.map("item:1").update({"price": "cheap", "currency": "GBP"}),
    "batch": in_a_batch,
    "many": lambda node: node.update_many({f"item:{key}": INVALID if key == 9 else VALID for key in range(2, 12)}),
    "encoded": lambda node: node.bucket("default").write_encoded(
        msgspec.msgpack.encode({"other": 1}), msgspec.msgpack.encode({"item:2": dict(sorted(INVALID.items()))})
    ),
}


@pytest.mark.parametrize("call", CALLS)
def test_an_invalid_write_changes_nothing_and_the_valid_ones_are_delivered(running, systems, call):
    node = running.node
    node.map("item:1").update(VALID)
    with pytest.raises(InvalidValue, match=r"The hub refuses this write to item:\d.*(`positive`|not a whole number)"):
        CALLS[call](node)
    node.map("item:1")["name"] = "Lamp"
    ends_with(VALID | {"name": "Lamp"}, running, systems)
    assert list(node.keys("item:")) == ["item:1"] and "other" not in node


def test_a_write_is_checked_together_with_those_that_are_not_merged_yet(hub, systems):
    systems["erp"].put("1", price=10, cost=8)
    running = ready(hub(FILE.replace("`0`", "cost")))
    item = running.node.map("item:1")
    item["cost"] = 2
    item["price"] = "3"
    with pytest.raises(InvalidValue):
        item["cost"] = 4
    ends_with({"price": 3, "cost": 2}, running, systems)


def test_each_step_of_a_counter_or_a_set_is_checked(hub, systems):
    rule = 'rules.few = "(visits || `0`) <= `5` && length(tags || `[]`) <= `1`"\n'
    systems["erp"].put("1", price=10)
    node = ready(hub(FILE.replace(RULE, rule))).node
    visits, tags, other = node.map("item:1").pncounter("visits"), node.map("item:1").orset("tags"), node.gcounter("c")
    tags.add("a")
    for _ in range(5):
        visits.increment()
    other.increment()
    for step in visits.increment, lambda: tags.add("b"):
        with pytest.raises(InvalidValue, match="`few`"):
            step()
    until(lambda: (systems["erp"].get("1", "visits"), systems["erp"].get("1", "tags")) == (5, ["a"]))


def test_a_deletion_and_other_keys_and_buckets_are_not_checked(running, systems):
    node = running.node
    node.bucket("other").map("item:1").update(INVALID)
    node.map("items:1").update(INVALID)
    node.delete("item:1")
    until(lambda: systems["erp"].get("1") is None)
    assert node.bucket("other").get("item:1") == node.get("items:1") == INVALID


@pytest.mark.threads
def test_a_record_that_is_too_large_for_one_batch_can_be_deleted(hub, systems):
    systems["erp"].put("1", **BEFORE)
    with crdtsync.open(None, cluster={"value_bytes_max": 16384, "batch_bytes_max": 65536}) as node:
        running = ready(hub(FILE, node=node))
        running.stop()
        for first in range(0, 6000, 500):
            node.map("item:1").orset("tags").update(range(first, first + 500))
        node.bucket("default").set_validators({"item:": running.pipeline.mergers["item"].write_checks.check_call})
        node.delete("item:1")
        assert "item:1" not in node


def test_the_error_does_not_show_the_record_to_a_caller_who_may_only_write(hub, systems, tmp_path):
    (schema := tmp_path / "item.json").write_text(json.dumps({"maxProperties": 2}))
    systems["erp"].put("1", **BEFORE)
    node = ready(hub(FILE.replace(RULE, f'schema = "{schema.as_posix()}"\n'))).node
    with pytest.raises(InvalidValue, match="maxProperties") as refused:
        node.map("item:1")["name"] = "Lamp"
    assert "USD" not in str(refused.value)


def test_a_node_that_does_not_merge_refuses_too(virtual_cluster, hub, systems):
    systems["erp"].put("1", **BEFORE)
    hubs = [hub(FILE, node=node) for node in virtual_cluster(3)]
    until(lambda: all(each.node.get("item:1") == BEFORE for each in hubs), 200)
    clock.sleep(30)
    standby = next(each for each in hubs if not each.pipeline.merging)
    standby.node.map("item:1").update(VALID)
    with pytest.raises(InvalidValue):
        standby.node.map("item:1").update(INVALID)
    ends_with(VALID, standby, systems)


@pytest.mark.threads
def test_a_reload_changes_the_rules(running, systems):
    entities = {"item": msgspec.structs.replace(running.config.entities["item"], rules={"cheap": "price < `10`"})}
    running.reload(dataclasses.replace(running.config, entities=entities))
    running.node.map("item:1").update(INVALID)
    with pytest.raises(InvalidValue, match="`cheap`"):
        running.node.map("item:1")["price"] = 11
    ends_with(INVALID, running, systems)


@pytest.mark.threads
def test_a_client_a_browser_and_a_redis_client_are_refused(running, systems):
    node, device = running.node, Device()
    with (
        crdtsync.serve(node, stop_grace=0.1) as server,
        crdtsync.connect(server.address) as client,
        pytest.raises(InvalidValue, match="`positive`"),
    ):
        client.map("item:1").update(INVALID)
    with serve_redis(node, "127.0.0.1:0") as listener, Wire(listener.address) as wire:
        assert "`positive`" in wire("HSET item:1 currency GBP price -1").text
    assert node.get("item:1") == BEFORE
    for written in VALID, INVALID, {"name": "Lamp"}:
        device.write(op("map.update", "item:1", written))
    with served(node) as api:
        assert device.upload(api) == ["applied", "refused", "applied"]
    ends_with(VALID | {"name": "Lamp"}, running, systems)
