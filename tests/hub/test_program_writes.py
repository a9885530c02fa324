"""A program writes a record's field while the hub writes it too.  The field's merge policy decides."""

from contextvars import Context

import pytest

from crdtsync.hub.operations import actions, status, views
from crdtsync.hub.stages.commit.batches import Committer
from crdtsync.hub.stages.merge.races import RACES
from tests.hub.clock import clock
from tests.hub.helpers import flow, ready, system, until
from tests.node.test_edge import site
from tests.web.light.device import Device, now_ms, op
from tests.web.serving import served

__all__ = ["site"]

RANKED = '{ merge = "rank", order = ["store", "erp"] }'


def file(policy, nodes='nodes = ["node0"]'):
    entity = f'[entities.item]\nfields.n = {policy}\nfields.name = "lww"\n'
    return entity + system("erp", "Log", nodes) + flow("erp", "both")


def conflicts(running, state):
    return list(views.conflict_log(running.pipeline.state, status=state))


def ends_with(value, systems, *nodes):
    until(lambda: systems["erp"].get("1", "n") == value)
    until(lambda: all(node.get("item:1")["n"] == value and not list(node.keys(RACES)) for node in nodes))


@pytest.fixture
def race(virtual_cluster, hub, systems):
    """From 10, a program on a node that is cut off writes 8, and the ERP 7.  Returns the hub and the nodes."""

    def run(policy, *, is_program_first=True, meets_at="node0"):
        first, _, third = cluster = virtual_cluster(3)
        systems["erp"].put("1", n=10)
        running = ready(hub(file(policy), node=first))
        until(lambda: third.get("item:1") == {"n": 10})
        cluster.partition(["node2"])
        writes = [lambda: third.map("item:1").update({"n": 8}), lambda: systems["erp"].put("1", n=7)]
        for write in writes if is_program_first else reversed(writes):
            clock.sleep(3)
            write()
        clock.sleep(3)
        assert first.get("item:1") == {"n": 7}
        if meets_at != "node0":
            cluster.partition(["node0"])
            clock.sleep(20)
        cluster.heal()
        clock.sleep(20)
        return running, list(cluster)

    return run


@pytest.mark.parametrize("meets_at", ["node0", "other nodes"])
@pytest.mark.parametrize("is_program_first", [True, False])
@pytest.mark.parametrize(("policy", "value"), [('"max"', 8), ('"min"', 7), (RANKED, 8)], ids=["max", "min", "rank"])
def test_the_policy_decides_and_the_conflict_is_logged(race, systems, policy, value, is_program_first, meets_at):
    running, nodes = race(policy, is_program_first=is_program_first, meets_at=meets_at)
    ends_with(value, systems, *nodes)
    (logged,) = conflicts(running, "merged")
    assert {side["system"]: side["value"] for side in logged["sides"]} == {"store": 8, "erp": 7}


@pytest.mark.parametrize("is_deletion", [True, False])
def test_a_deletion_that_meets_a_later_edit_does_not_empty_the_other_fields(virtual_cluster, hub, systems, is_deletion):
    first, _, third = cluster = virtual_cluster(3)
    systems["erp"].put("1", n=10, name="Lamp")
    ready(hub(file('"lww"'), node=first))
    until(lambda: "item:1" in third)
    cluster.partition(["node2"])
    third.delete("item:1") if is_deletion else third.map("item:1").remove("n")
    clock.sleep(3)
    systems["erp"].put("1", n=10, name="Desk")
    clock.sleep(3)
    cluster.heal()
    clock.sleep(30)
    if is_deletion:
        assert systems["erp"].get("1") is None and not any("item:1" in node for node in cluster)
    else:
        assert (systems["erp"].get("1", "n"), systems["erp"].get("1", "name")) == (None, "Desk")


def test_the_later_edit_wins_although_the_hub_has_written_the_earlier_one_last(virtual_cluster, hub, systems):
    first, _, third = cluster = virtual_cluster(3)
    systems["erp"].put("1", n=10)
    ready(hub(file('"lww"'), node=first))
    until(lambda: "item:1" in third)
    cluster.partition(["node2"])
    systems["erp"].down = True
    clock.sleep(3)
    systems["erp"].put("1", n=7)
    clock.sleep(3)
    third.map("item:1").update({"n": 8})
    clock.sleep(3)
    systems["erp"].down = False
    until(lambda: first.get("item:1") == {"n": 7}, 90)
    cluster.heal()
    ends_with(8, systems, *cluster)


@pytest.mark.parametrize("is_program_first", [True, False])
def test_a_manual_field_waits_for_a_person(race, systems, is_program_first):
    running, nodes = race('"manual"', is_program_first=is_program_first)
    (asked,) = conflicts(running, "open")
    actions.resolve(running.pipeline.state, asked["id"], side="store", by="test", reason="known", wait=0)
    ends_with(8, systems, *nodes)


@pytest.mark.parametrize("is_program_first", [True, False])
@pytest.mark.parametrize(("answer", "total"), [({"value": 4}, 4), ({"side": "hub"}, 6)], ids=["value", "side"])
def test_a_counter_keeps_the_sales_and_asks_about_the_programs_change(race, systems, is_program_first, answer, total):
    running, nodes = race('"sum"', is_program_first=is_program_first, meets_at="other nodes")
    ends_with(7, systems, *nodes)
    systems["erp"].put("1", n=6)
    ends_with(6, systems, *nodes)
    (asked,) = conflicts(running, "open")
    assert [side["value"] for side in asked["sides"]] == [8, 7]
    actions.resolve(running.pipeline.state, asked["id"], **answer, by="test", reason="known", wait=0)
    until(lambda: not conflicts(running, "open"))
    ends_with(total, systems, *nodes)


def test_a_write_that_has_seen_the_hubs_value_is_no_conflict(virtual_cluster, hub, systems):
    first, _, third = cluster = virtual_cluster(3)
    systems["erp"].put("1", n=10)
    running = ready(hub(file('"sum"'), node=first))
    until(lambda: "item:1" in third)
    cluster.partition(["node2"])
    third.map("item:1").update({"n": 8})
    clock.sleep(30)
    cluster.heal()
    ends_with(8, systems, *cluster)
    assert not conflicts(running, "")


def before_next_commit(monkeypatch, write):
    commit, written = Committer.commit, []

    def commit_after_a_write(committer, work, **options):
        if "item" in work.entities and work.entities["item"].changes and not written:
            written.append(Context().run(write))
        commit(committer, work, **options)

    monkeypatch.setattr(Committer, "commit", commit_after_a_write)


@pytest.mark.parametrize("edits", [0, 1], ids=["settled", "expanded"])
def test_a_write_between_the_hubs_read_and_its_commit_is_not_lost(hub, systems, monkeypatch, edits):
    systems["erp"].put("1", n=10, name="Lamp")
    node = ready(hub(file('"max"' if edits else '"lww"', nodes=""))).node
    clock.sleep(5)
    before_next_commit(monkeypatch, lambda: node.map("item:1").update({"n": 12}))
    systems["erp"].put("1", n=11, name="Desk")
    ends_with(12, systems, node)
    assert node.get("item:1")["name"] == "Desk"


@pytest.mark.parametrize("name", [None, "Lamp"])
def test_a_deletion_between_the_hubs_read_and_its_commit_is_not_lost(hub, systems, monkeypatch, name):
    systems["erp"].put("1", n=10, name=name)
    node = ready(hub(file('"lww"', nodes=""))).node
    clock.sleep(5)
    before_next_commit(monkeypatch, lambda: node.delete("item:1"))
    systems["erp"].put("1", n=10, name="Desk")
    until(lambda: systems["erp"].get("1") is None and "item:1" not in node)


@pytest.mark.threads
def test_a_browsers_earlier_write_reaches_the_policy(hub, systems):
    systems["erp"].put("1", n=7)
    node = ready(hub(file('"max"', nodes=""))).node
    device = Device()
    device.write(op("map.update", "item:1", {"n": 8}), at=now_ms() - 60_000)
    with served(node) as api:
        device.upload(api)
    ends_with(8, systems, node)


@pytest.mark.threads
@pytest.mark.parametrize("lease", [3600, pytest.param(1, marks=pytest.mark.long)], ids=["in time", "after its lease"])
def test_a_devices_earlier_write_reaches_the_policy(site, hub, systems, lease):
    systems["erp"].put("1", n=10)
    with site.server() as server, site.edge(lease=lease) as till:
        running = ready(hub(file('"max"', nodes=""), node=server))
        until(lambda: "item:1" in till)
        running.stop()
    with site.edge(lease=lease) as till:
        till.map("item:1").update({"n": 12})
    ready(hub(file('"max"', nodes=""), node=(server := site.server())))
    systems["erp"].put("1", n=11)
    until(lambda: server.get("item:1") == {"n": 11})
    if lease == 1:
        server.lwwregister("other").set(1)
        collected = server.local.store.core.counters["rows_collected"]
        server.delete("other")
        until(lambda: server.local.store.core.counters["rows_collected"] > collected)
        until(lambda: not server.status()["edges"]["leased"])
    till = site.edge(lease=lease)
    ends_with(12, systems, server, till)
    assert till.local.store.core.counters["replays"] == (lease == 1)


@pytest.fixture
def unchecked(hub):
    """Writes records while the hub is stopped, so that their node does not know the rules.  Returns the next hub."""

    def write(running, text, records):
        running.stop()
        running.node.update_many(records)
        return ready(hub(text, node=running.node))

    return write


def test_a_write_that_breaks_a_rule_is_taken_back_and_reported(hub, systems, unchecked):
    systems["erp"].put("1", n=10)
    text = file('"lww"', nodes="").replace("fields.n", 'rules.positive = "n > `0`"\nfields.n', 1)
    running = unchecked(ready(hub(text)), text, {"item:1": {"n": -1}, "item:2": {"n": -2}, "item:3": {"n": 3}})
    node, store = running.node, running.pipeline.state
    until(lambda: systems["erp"].get("3", "n") == 3 and "item:2" not in node)
    assert (node.get("item:1")["n"], systems["erp"].get("1", "n"), systems["erp"].get("2")) == (10, 10, None)
    reasons = {letter["key"]: letter["reason"] for letter in views.dead_letters(store)}
    assert reasons.keys() == {"1", "2"} and "breaks the rule `positive`" in reasons["1"]
    assert "breaks the rule `positive`" in str(status.status(store)["warnings"])


POSITIVE = file('"lww"', nodes="").replace("fields.n", 'rules.positive = "n == `null` || n > `0`"\nfields.n', 1)


def test_a_write_may_refer_to_a_record_that_has_yet_to_arrive(hub, systems):
    node = ready(hub(file('{ references = "item" }', nodes=""))).node
    node.map("item:1").update({"n": "2", "name": "Lamp"})
    until(lambda: systems["erp"].get("1", "n") == "2")


def test_the_report_keeps_the_values_that_were_taken_back_until_an_erasure(hub, systems, unchecked):
    running = unchecked(ready(hub(POSITIVE)), POSITIVE, {"item:1": {"n": -2, "name": "Lamp"}})
    store = running.pipeline.state
    until(lambda: "item:1" not in running.node)
    assert [letter["payload"] for letter in views.dead_letters(store)] == [{"n": -2, "name": "Lamp"}]
    actions.forget(store, "item", "1")
    until(lambda: not list(views.dead_letters(store)))


def test_a_refused_new_field_does_not_spoil_later_writes(hub, systems, unchecked):
    running = ready(hub(POSITIVE))
    for values in {"name": "Lamp"}, {"n": -2}, {"name": "Desk"}:
        running = unchecked(running, POSITIVE, {"item:1": values})
        clock.sleep(5)
    assert (running.node.get("item:1"), systems["erp"].get("1", "name")) == ({"name": "Desk"}, "Desk")


def test_a_refused_record_with_a_personal_field_leaves_no_empty_one(hub, systems, unchecked):
    text = f'hub.pii_key = "{"A" * 43}="\n' + POSITIVE.replace('name = "lww"', "name = { pii = true }")
    node = unchecked(ready(hub(text)), text, {"item:1": {"n": -2, "name": "Ann"}}).node
    clock.sleep(10)
    assert "item:1" not in node and systems["erp"].get("1") is None


RANGE = POSITIVE.replace("fields.n", 'rules.range = "low < high"\nfields.low = "lww"\nfields.high = "lww"\nfields.n', 1)


def test_no_part_of_an_invalid_write_is_delivered(hub, systems, unchecked):
    systems["erp"].put("1", n=10, name="Lamp", low=1, high=9)
    values = {"name": "Desk", "low": 6, "high": 5}
    running = unchecked(ready(hub(RANGE)), RANGE, {"item:1": values})
    clock.sleep(10)
    assert running.node.get("item:1") == {"n": 10, "name": "Lamp", "low": 1, "high": 9}
    assert [letter["payload"] for letter in views.dead_letters(running.pipeline.state)] == [values]


def test_no_part_of_a_write_with_a_value_of_the_wrong_type_is_delivered(hub, systems, unchecked):
    systems["erp"].put("1", n=10, name="Lamp")
    text = file('{ type = "integer" }', nodes="")
    running = unchecked(ready(hub(text)), text, {"item:1": {"name": "Desk", "n": "many"}})
    clock.sleep(10)
    assert running.node.get("item:1") == {"n": 10, "name": "Lamp"} and systems["erp"].get("1", "name") == "Lamp"
    (letter,) = views.dead_letters(running.pipeline.state)
    assert letter["payload"] == {"name": "Desk"} and "'many' of `n` is not a whole number" in letter["reason"]


def test_an_invalid_step_of_a_programs_counter_is_taken_back(hub, systems):
    node = (running := ready(hub(POSITIVE))).node
    node.map("item:1").pncounter("n").increment(3)
    until(lambda: systems["erp"].get("1", "n") == 3)
    running.stop()
    node.map("item:1").pncounter("n").decrement(5)
    store = ready(hub(POSITIVE, node=node)).pipeline.state
    until(lambda: [letter["payload"] for letter in views.dead_letters(store)] == [{"n": -2}])
    assert node.get("item:1")["n"] == systems["erp"].get("1", "n") == 3


def test_the_feed_shows_only_the_fields_of_a_deleted_record(hub, systems):
    systems["erp"].put("1", n=10, name="Lamp")
    node = ready(hub(POSITIVE)).node
    with node.watch("item:") as watcher:
        node.delete("item:1")
        paths = {change.path for change in iter(lambda: watcher.next(timeout=0), None)}
    assert paths == {("n",), ("name",)}


@pytest.fixture
def apart(virtual_cluster, hub, systems):
    """Runs writes, one after the other, while the program's node is cut off.  Returns the hub and the nodes."""

    def run(policy, key, values, *writes, before=None, meets_at="node0", text=None):
        first, _, third = cluster = virtual_cluster(3)
        systems["erp"].put(key, **values)
        running = ready(hub(text or file(policy), node=first))
        name = running.pipeline.state.names.stored_name(f"item:{key}")
        until(lambda: name in third)
        if before:
            third.map(name).update(before)
            until(lambda: all(systems["erp"].get(key, field) == value for field, value in before.items()))
        clock.sleep(3)
        cluster.partition(["node2"])
        for write in writes:
            clock.sleep(3)
            write(third, name)
        clock.sleep(3)
        if meets_at != "node0":
            cluster.partition(["node0"])
            clock.sleep(20)
        cluster.heal()
        clock.sleep(30)
        assert not any(list(node.keys(RACES)) for node in cluster)
        return running, [node.get(name) for node in cluster]

    return run


@pytest.mark.parametrize("length", [245, 400])
@pytest.mark.parametrize("step", [1, -1], ids=["program first", "program last"])
def test_the_policy_decides_for_a_long_key(apart, systems, length, step):
    key, erp = "k" * length, systems["erp"]
    writes = [lambda node, name: node.map(name).update({"n": 8}), lambda *_: erp.put(key, n=7)]
    _, maps = apart('"max"' if step == 1 else '"min"', key, {"n": 10}, *writes[::step])
    assert maps == [{"n": 8 if step == 1 else 7}] * 3 and erp.get(key) and erp.get(key, "n") == maps[0]["n"]


@pytest.mark.parametrize("meets_at", ["node0", "other nodes"])
@pytest.mark.parametrize("step", [1, -1], ids=["program first", "program last"])
@pytest.mark.parametrize("winner", ["store", "erp"])
@pytest.mark.parametrize("was_nested", [False, True])
def test_the_policy_decides_for_a_nested_map(apart, systems, was_nested, winner, step, meets_at):
    erp, ours, theirs = systems["erp"], {"a": 8, "b": {"c": 2}}, {"a": 7, "d": 3}
    writes = [lambda node, name: node.map(name).update({"n": ours}), lambda *_: erp.put("1", n=theirs)]
    order = '["store", "erp"]' if winner == "store" else '["erp", "store"]'
    before = {"n": {"a": 5, "b": {"c": 2}}} if was_nested else None
    policy = '"lww"' if was_nested else f'{{ merge = "rank", order = {order} }}'
    _, maps = apart(policy, "1", {"n": {"a": 1}}, *writes[::step], before=before, meets_at=meets_at)
    value = ours if (step == -1 if was_nested else winner == "store") else theirs
    assert maps == [{"n": value}] * 3 and erp.get("1", "n") == value


@pytest.mark.parametrize("meets_at", ["node0", "other nodes"])
@pytest.mark.parametrize("step", [1, -1], ids=["program first", "program last"])
@pytest.mark.parametrize("is_cleared", [False, True], ids=["delete", "clear"])
def test_a_deletion_that_meets_a_new_field_deletes_the_record(apart, systems, is_cleared, step, meets_at):
    erp, values = systems["erp"], {"n": 10}
    writes = [
        lambda node, name: node.map(name).clear() if is_cleared else node.delete(name),
        lambda *_: erp.put("1", **values, name="Lamp"),
    ]
    _, maps = apart('"lww"', "1", values, *writes[::step], meets_at=meets_at)
    assert erp.get("1") is None and maps == [None] * 3


def test_a_record_that_is_deleted_and_written_again_stays(apart, systems):
    erp, values = systems["erp"], {"n": 10}
    writes = [
        lambda *_: erp.put("1", **values, name="Lamp"),
        lambda node, name: node.delete(name),
        lambda node, name: node.map(name).update(values),
    ]
    _, maps = apart('"lww"', "1", values, *writes)
    assert maps == [values | {"name": "Lamp"}] * 3 and erp.get("1", "n") == 10


@pytest.mark.parametrize("has_unsent_merge", [False, True])
def test_the_policy_decides_for_a_program_on_a_former_hubs_node(virtual_cluster, hub, systems, has_unsent_merge):
    first, second, _ = cluster = virtual_cluster(3)
    text, erp = file('"max"', nodes='nodes = ["node0", "node1", "node2"]'), systems["erp"]
    erp.put("1", n=10, name="Lamp")
    former = ready(hub(text, node=first))
    until(lambda: second.get("item:1") == {"n": 10, "name": "Lamp"})
    if has_unsent_merge:
        cluster.partition(["node0"])
        erp.put("1", n=10, name="Desk")
        until(lambda: first.get("item:1")["name"] == "Desk")
    former.stop()
    clock.sleep(3)
    cluster.partition(["node0"])
    first.map("item:1").update({"n": 8})
    running = hub(text, node=second)
    clock.sleep(3)
    erp.put("1", n=7, name="Sofa")
    until(lambda: second.get("item:1") == {"n": 7, "name": "Sofa"}, 200)
    cluster.heal()
    ends_with(8, systems, *cluster)
    assert running.pipeline.state.bucket.get("item:1") == {"n": 8, "name": "Sofa"}


def test_a_write_just_before_the_first_copy_stores_the_record_is_not_lost(hub, systems, monkeypatch):
    commit, written = Committer.commit, []

    def commit_after_a_write(committer, work, **options):
        if "item" in work.entities and work.entities["item"].created_batches and not written:
            written.append(Context().run(work.state.node.map("item:1").update, {"n": 12}))
        commit(committer, work, **options)

    monkeypatch.setattr(Committer, "commit", commit_after_a_write)
    for key in "12":
        systems["erp"].put(key, n=10, name="Lamp")
    node = ready(hub(file('"lww"', nodes=""))).node
    assert written
    ends_with(12, systems, node)
    assert [node.get(f"item:{key}") for key in "12"] == [{"n": 12, "name": "Lamp"}, {"n": 10, "name": "Lamp"}]


def test_the_fields_of_a_concurrent_write_are_validated_together(apart, systems):
    erp, text = systems["erp"], RANGE.replace("[systems.erp]\n", '[systems.erp]\nnodes = ["node0"]\n')
    for name in "low", "high":
        text = text.replace(f'{name} = "lww"', f'{name} = {{ merge = "rank", order = ["store", "erp"] }}')
    writes = [
        lambda node, name: node.map(name).update({"low": -6, "high": -5}),
        lambda *_: erp.put("1", n=1, low=0, high=3),
    ]
    running, maps = apart("", "1", {"n": 1, "low": 1, "high": 2}, *writes, text=text)
    assert maps == [{"n": 1, "low": -6, "high": -5}] * 3 and not list(views.dead_letters(running.pipeline.state))


RANKED_RANGE = (
    RANGE.replace("[systems.erp]\n", '[systems.erp]\nnodes = ["node0"]\n')
    .replace('low = "lww"', f"low = {RANKED}")
    .replace('name = "lww"', f"name = {RANKED}")
)


@pytest.mark.parametrize("meets_at", ["node0", "other nodes"])
@pytest.mark.parametrize(
    ("written", "is_valid"),
    [({"low": 5, "high": 6}, True), ({"low": 0, "n": -1}, False), ({"low": 7, "name": "Desk"}, False)],
    ids=["valid", "invalid elsewhere", "invalid in the contested field"],
)
def test_a_write_of_which_one_field_is_contested_counts_whole(apart, systems, written, is_valid, meets_at):
    erp, before = systems["erp"], {"n": 1, "name": "Lamp", "low": 1, "high": 3}
    writes = [lambda node, name: node.map(name).update(written), lambda *_: erp.put("1", **before | {"low": 2})]
    running, maps = apart("", "1", before, *writes, text=RANKED_RANGE, meets_at=meets_at)
    expected = before | (written if is_valid else {"low": 2})
    assert maps == [expected] * 3 and {name: erp.get("1", name) for name in before} == expected
    assert [letter["payload"] for letter in views.dead_letters(running.pipeline.state)] == [written] * (not is_valid)


def test_a_dict_with_the_names_of_two_types_is_an_ordinary_value(virtual_cluster, hub, systems):
    first, _, third = cluster = virtual_cluster(3)
    text, value = file('"lww"'), {"map": 1, "lwwregister": 2}
    systems["erp"].put("1", n=10)
    running = ready(hub(text, node=first))
    until(lambda: "item:1" in third)
    cluster.partition(["node2"])
    third.map("item:1").update({"n": 8})
    clock.sleep(3)
    systems["erp"].put("1", n=7)
    until(lambda: first.get("item:1") == {"n": 7})
    running.stop()
    cluster.heal()
    until(lambda: list(first.keys(RACES)))
    first.map("item:1").update({"n": value})
    ready(hub(text, node=first))
    ends_with(value, systems, *cluster)
