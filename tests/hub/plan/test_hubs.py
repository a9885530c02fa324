"""Plans for hubs of other shapes, with systems in memory, and how the command finds the hub."""

import base64
import json

import pytest

import crdtsync
import crdtsync.hub
from crdtsync.errors import ConfigError
from crdtsync.hub.runtime.plan import plan
from tests.cli.running import call, started
from tests.hub import fakes
from tests.hub.helpers import flow, ready, system, until
from tests.hub.idleness import settle
from tests.hub.partitions import test_one_node as partitions
from tests.hub.plan.planning import counted, kinds, rows_of
from tests.hub.whole_databases.databases import SQLite

pytestmark = pytest.mark.threads  # a plan copies the store to a node on the machine's clock

COPY = system("a") + system("b") + flow("a", "in") + flow("b", "out")


class Topic(fakes.Log):
    def lists_records(self, flow):
        return False


def planned(tmp_path, text, *nodes):
    found = plan(crdtsync.hub.parse(text, tmp_path / "hub.toml"), *nodes)
    assert found["complete"], found["systems"]
    return found


def stopped(hub, systems, text):
    """The node of a hub that has run."""
    settle(running := ready(hub(text)))
    running.stop()
    return running.node


def test_personal_data_is_masked(tmp_path, systems):
    text = (
        f'[hub]\npii_key = "{base64.b64encode(bytes(32)).decode()}"\n[entities.item.fields]\nname = {{ pii = true }}\n'
    )
    text += system("a") + system("b") + system("c") + flow("a", "in")
    text += flow("b", "out", "pii = true") + flow("c", "both", "pii = true")
    for name, value in {"a": "Ada", "b": "Bob", "c": "Cem"}.items():
        systems[name].put("1", name=value)
    found = planned(tmp_path, text)
    assert [each["examples"] for each in found["effects"]] == [["1: name changes"]] * 2
    assert not any(name in json.dumps(found) for name in ("Ada", "Bob", "Cem"))


def test_what_services_have_written_is_planned_and_the_store_stays_as_it_is(tmp_path, systems, hub):
    for key in "123":
        systems["a"].put(key, name="first", tags={"colour": "red"})
    node = stopped(hub, systems, "[entities.item]" + COPY)
    node.map("item:1").update({"name": "second"})
    node.map("item:4").update({"name": "new"})
    node.delete("item:2")
    clocks = {name: node.bucket(name).clock() for name in node.buckets()}
    found = planned(tmp_path, "[entities.item]" + COPY, node)
    assert counted(found) == {("b", "item", action): 1 for action in ("create", "change", "delete")}
    assert {name: node.bucket(name).clock() for name in node.buckets()} == clocks


def test_a_changed_map_and_a_new_flow(tmp_path, systems, hub):
    systems["a"].put("1", name="Kettle", code="K")
    text = (
        "[entities.item]" + system("a") + system("b") + flow("a", "in", 'map = { title = "name" }') + flow("b", "out")
    )
    node = stopped(hub, systems, text)
    text = text.replace('"name"', '"code"') + system("c") + flow("c", "out")
    found = planned(tmp_path, text, node)
    assert [each["examples"] for each in found["effects"]] == [["1: title 'Kettle' becomes 'K'"], ["1"]]


def test_a_target_that_cannot_be_listed_gets_what_changes(tmp_path, systems, hub):
    text = "[entities.item]" + COPY + f'[systems.topic]\ntype = "{__name__}:Topic"\n' + flow("topic", "out")
    for key in "123":
        systems["a"].put(key, name="first")
    assert counted(planned(tmp_path, text))["topic", "item", "create"] == 3
    node = stopped(hub, systems, text)
    systems["a"].delete("1")
    assert counted(planned(tmp_path, text, node)) == {("b", "item", "delete"): 1, ("topic", "item", "delete"): 1}


def test_a_changed_query_waits(tmp_path, systems, hub):
    text = (
        '[entities.item]\n[entities.cheap]\nkey = "id"\nsql = "select _key as id, price from item where price < 99"\n'
    )
    text += system("a") + system("b") + flow("a", "in") + flow("b", "out", entity="cheap")
    for number in range(20):
        systems["a"].put(str(number), price=number)
    assert counted(planned(tmp_path, text)) == {("b", "cheap", "create"): 20}
    running = hub(text)
    until(lambda: len(systems["b"].records) == 20)
    running.stop()
    found = planned(tmp_path, text.replace("< 99", "< 5"), running.node)
    assert kinds(found) == ["removals"] and counted(found, waiting=True) == {("b", "cheap", "delete"): 15}


def test_edits_that_collide_would_open_conflicts(tmp_path, systems, hub):
    text = (
        '[entities.item.fields]\nname = "manual"\n' + system("a") + system("b") + flow("a", "both") + flow("b", "both")
    )
    systems["a"].put("1", name="first")
    node = stopped(hub, systems, text)
    systems["a"].put("1", name="from a")
    systems["b"].put("1", name="from b")
    (question,) = planned(tmp_path, text, node)["questions"]
    assert question["kind"] == "fields" and "name of item:1" in question["reason"]


@pytest.mark.long
def test_the_records_of_all_partitions_are_planned(tmp_path, systems, hub):
    running = partitions.copied(systems, hub, partitions.file())
    until(lambda: not planned(tmp_path, partitions.file(), running.node)["effects"])
    running.stop()
    for number in range(3):
        systems["a"].put(partitions.keys_in(number)[0], "items", name="second")
        systems["a"].delete(partitions.keys_in(number)[1], "items")
    found = planned(tmp_path, partitions.file(), running.node)
    assert counted(found, waiting=False) == {("b", "items", "change"): 3, ("b", "items", "delete"): 3}
    with pytest.raises(ConfigError, match="has run with partitions = 3"):
        planned(tmp_path, partitions.file().replace("partitions = 3", "partitions = 2"), running.node)


@pytest.mark.long
def test_the_command_finds_a_running_hub_and_a_stopped_one(tmp_path, monkeypatch):
    file, data = str(tmp_path / "hub.toml"), tmp_path / "data"
    assert "crdtsync hub plan" in call("hub", "init", file).err
    done = call("hub", "plan", file)
    assert done.code == 0 and "Plan for a first start" in done.out and "3 rows to create" in done.out
    assert call("hub", "plan", file, "--node", str(data)).code == 2
    with started(data, "--hub", file) as process:
        until(lambda: len(rows_of(SQLite(tmp_path / "example-shop.db"))) == 3)
        monkeypatch.setattr("crdtsync.cli.options.DEFAULT_NODE", process.addresses["clients"])
        for options in ((), ("--node", str(data))):
            done = call("hub", "plan", file, *options)
            assert done.code == 0 and "from the state of the hub at" in done.out and "0 rows to create" in done.out
        assert "Plan for a first start" in call("hub", "plan", file, "--first-start").out
    SQLite(tmp_path / "example-erp.db").run("DELETE FROM products WHERE sku = 'A-1'")
    assert "1 to delete" in call("hub", "plan", file, "--node", str(data)).out
