"""Derived entities in a running hub."""

import json
import random
import threading
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from pathlib import Path

import pytest

from crdtsync.cli.commands.hub.records import _why_lines
from crdtsync.errors import ConfigError
from crdtsync.hub import parse
from crdtsync.hub.operations.errors import Rejected
from crdtsync.hub.operations.records import edit
from crdtsync.hub.operations.selection import Selection
from crdtsync.hub.operations.status import status
from crdtsync.hub.operations.undo import plan
from crdtsync.hub.operations.why import why
from crdtsync.hub.stages.derived import records
from tests.hub.derived.queries import QUERIES, TABLES, entity, from_scratch, random_change
from tests.hub.helpers import flow, ready, system, until
from tests.test_docs import fenced

EXAMPLES = (Path(__file__).parents[3] / "examples/derived.md").read_text().partition("\n## For a shop\n")[2]
NAMES = "select p._key as id, p.name, c.name as category from product p join category c on c._key = p.category"


def hub_file(derived, tables=TABLES, nodes="", settings=""):
    """The tables are read from `erp`, and each derived entity is written to `out`."""
    text = f'[hub]\nfailover_after = "1.5s"\n{settings}\n' + system("erp", extra=nodes) + system("out", extra=nodes)
    for name in tables:
        text += f"[entities.{name}]" + flow("erp", "in", f'resource = "{name}"', name)
    for name, (key, sql) in derived.items():
        text += entity(name, key, sql) + flow("out", "out", f'resource = "{name}"\nkey = "id"', name)
    return text


def delivered(systems, name):
    stored = dict(systems["out"].records)
    return {key: without_id(values) for (resource, key), values in stored.items() if resource == name}


def without_id(values):
    return {name: value for name, value in values.items() if name != "id" and value is not None}


def said(running):
    found = status(running.pipeline.state)
    return " ".join(found["problems"] + found["warnings"])


@pytest.fixture
def names(hub, systems):
    """A hub that has delivered one record of NAMES."""
    systems["erp"].put("1", "category", name="Tea")
    systems["erp"].put("A", "product", name="Kettle", category=1)
    running = ready(hub(hub_file({"names": (["id"], NAMES)})))
    until(lambda: delivered(systems, "names") == {"A": {"name": "Kettle", "category": "Tea"}})
    return running


@pytest.mark.long
@pytest.mark.parametrize("seed", range(8))
@pytest.mark.threads
def test_targets_have_the_result_of_the_query_under_random_changes_and_restarts(hub, systems, seed):
    chance, erp, text = random.Random(seed), systems["erp"], hub_file(QUERIES)
    running = ready(hub(text))

    def has_read():
        source = {f"{table}:{key}": without_id(values) for (table, key), values in erp.records.items()}
        items = (item for table in TABLES for item in running.node.items(f"{table}:"))
        return source == {item.key: without_id(item.value) for item in items}

    def is_right(name):
        expected = from_scratch(running.node, *QUERIES[name])
        return delivered(systems, name) == {key: without_id(row) for key, row in expected.items()}

    for _ in range(12 if seed else 3):
        for _ in range(30):
            table, key, values = random_change(chance)
            erp.put(key, table, **values) if values else erp.delete(key, table)
            if chance.random() < 0.02:  # with changes that are stored, and not derived from yet
                running.stop()
                running = hub(text)
        until(has_read)
        until(lambda: all(map(is_right, QUERIES)))
    assert len(systems["out"].writes) > 20


def test_a_change_whose_recomputation_was_lost_is_made_up_for(hub, systems, names, monkeypatch):
    systems["erp"].put("B", "product", name="Mug", category=1)
    systems["erp"].put("C", "product", name="Pot", category=1)
    until(lambda: len(delivered(systems, "names")) == 3)
    unchanged = names.pipeline.state.rows.packed("~hub/e/names/m/", ["C"])
    with monkeypatch.context() as patch:
        lost = {}
        patch.setattr(records, "write", lambda pipeline, entity, rows, **_: lost.update(rows) or records.Written())
        systems["erp"].put("A", "product", name="Urn")
        systems["erp"].delete("B", "product")
        until(lambda: lost.keys() >= {"A", "B"})
        names.stop()
    running = hub(hub_file({"names": (["id"], NAMES)}))
    until(lambda: {key: row["name"] for key, row in delivered(systems, "names").items()} == {"A": "Urn", "C": "Pot"})
    assert running.pipeline.state.rows.packed("~hub/e/names/m/", ["C"]) == unchanged


@pytest.mark.long
def test_a_new_query_replaces_fields_and_keys_unless_it_names_an_unknown_field(hub, systems, names):
    names.stop()
    running = hub(hub_file({"names": (["id"], NAMES.replace("= p.category", "= p.catgory"))}))
    until(lambda: "not applied. No record of product has the field 'catgory'" in said(running))
    assert running.node.get("names:A") == {"id": "A", "name": "Kettle", "category": "Tea"}
    running.stop()
    running = hub(hub_file({"names": (["id"], "select _key as id, upper(name) as title from product")}))
    until(lambda: running.node.get("names:A") == {"id": "A", "title": "KETTLE"})
    running.stop()
    hub(hub_file({"names": (["id", "title"], "select _key as id, name as title from product")}))
    until(lambda: delivered(systems, "names") == {"A/Kettle": {"title": "Kettle"}})


def test_a_new_query_waits_for_its_new_sources(hub, systems, names):
    names.stop()
    systems["erp"].put("A", "brand", name="Acme")
    systems["erp"].down = True
    derived = {
        "names": (["id"], "select p._key as id, b.name from product p join brands b on b.id = p._key"),
        "brands": (["id"], "select _key as id, name from brand"),
    }
    running = hub(hub_file(derived, (*TABLES, "brand")))
    until(lambda: status(running.pipeline.state)["derived"][0]["waiting_for"])
    systems["erp"].down = False
    until(lambda: systems["out"].get("A", "name", "names") == "Acme")
    assert not any(write.deleted for write in systems["out"].writes)


@pytest.mark.long
def test_rows_that_cannot_be_records_hold_up_no_others(hub, systems):
    erp, sql = systems["erp"], "select code as id, tags ->> 0 as tag from product"
    erp.put("good", "product", code="G", tags="[1]")
    running = hub(hub_file({"tags": (["id"], sql)}))
    cases = {
        "no text, number or date in 'id'": {"code": None, "tags": "[2]"},
        "Several rows have the key 'G'": {"code": "G", "tags": "[2]"},
        "Malformed JSON": {"code": "B", "tags": "["},
        "at most 131,072 bytes": {"code": "B" * 140_000, "tags": "[2]"},
    }
    until(lambda: delivered(systems, "tags") == {"G": {"tag": 1}})
    for number, (reason, values) in enumerate(cases.items()):
        erp.put("bad", "product", **values)
        erp.put("other", "product", code="O", tags=f"[{number}]")
        until(lambda reason=reason: reason in said(running))
        until(lambda number=number: delivered(systems, "tags") == {"G": {"tag": 1}, "O": {"tag": number}})
    erp.delete("bad", "product")
    until(lambda: status(running.pipeline.state)["state"] == "healthy")


@pytest.mark.long
@pytest.mark.threads
def test_a_query_that_takes_long_degrades_the_status_and_can_be_stopped(hub, systems, monkeypatch):
    monkeypatch.setattr("crdtsync.hub.stages.derived.deriver.BEHIND_SECONDS", 0.1)
    lists = ", ".join(f"json_each(p.numbers) {name}" for name in "abcd")
    running = ready(
        hub(hub_file({"slow": (["id"], f"select p._key as id, count(*) as n from product p, {lists} group by 1")}))
    )
    until(lambda: running.context.progress.derived.has_reached("slow", 1))
    systems["erp"].put("A", "product", numbers=list(range(1000)))
    until(lambda: "slow has been behind its sources" in said(running))
    running.stop()
    until(lambda: "hub derived/slow" not in [thread.name for thread in threading.enumerate()])


@pytest.mark.long
@pytest.mark.threads
def test_why_names_the_records_behind_a_derived_one(hub, systems):
    erp = systems["erp"]
    erp.put("1", "category", name="Tea", parent=None)
    for number in range(22):
        erp.put(f"P{number:02}", "product", name="p", category=1, price=1)
    erp.put("other", "product", name="p", category=2, price=1)
    erp.put("s", "stock", sku="P03", place="x", quantity=4)
    running = hub(hub_file({name: QUERIES[name] for name in ("nested", "totals", "crossed")}))
    until(lambda: all(name in running.node for name in ("nested:1", "totals:X/Tea", "crossed:other/1")))

    def behind(name):
        found = why(running.pipeline.state, name)
        assert not any(each["error"] for each in found["derived_from"])
        return [(each["entity"], each["keys"][:2], each["more"]) for each in found["derived_from"]]

    assert behind("nested:1") == [
        ("category", ["1"], False),
        ("product", ["P00", "P01"], True),
        ("stock", ["s"], False),
    ]
    assert behind("totals:X/Tea") == [("stock", ["s"], False), ("product", ["P03"], False), ("category", ["1"], False)]
    assert behind("crossed:other/1") == [
        ("product", ["other"], False),
        ("category", ["1"], False),
        ("category", [], False),
    ]
    assert "  stock: s" in list(_why_lines(why(running.pipeline.state, "nested:1")))
    assert "derived_from" not in why(running.pipeline.state, "stock:s")


def test_undo_leaves_a_derived_record_to_follow_its_sources(systems, names):
    with (
        pytest.raises(Rejected, match="names is derived"),
        plan(names.pipeline.state, Selection(entity="names", since=1)),
    ):
        pass
    with plan(names.pipeline.state, Selection(since=1)) as made:
        assert {line["entity"] for skipped in (False, True) for line in made.lines(skipped=skipped)} <= set(TABLES)


def test_a_write_through_the_api_is_taken_back(systems, names):
    right = names.node.get("names:A")
    with pytest.raises(Rejected, match="derived from a query"):
        edit(names.pipeline.state, "names", "A", {"name": "Typed in the console"})
    names.node.map("names:A").update({"name": "Other", "extra": 1})
    names.node.map("names:Z").update({"name": "Invented"})
    until(lambda: names.node.get("names:A") == right and "names:Z" not in names.node)
    names.node.delete("names:A")
    until(lambda: names.node.get("names:A") == right)
    assert len(systems["out"].writes) == 1


def test_an_entity_with_data_cannot_become_derived(hub, names):
    names.stop()
    with pytest.raises(ConfigError, match="category has data"):
        hub(hub_file({"category": (["id"], "select _key as id from product")}, ["product"]))


def test_large_values_are_read_and_written_whole(hub, systems):
    systems["erp"].put("A", "product", text="x" * 200_000)
    hub(hub_file({"loud": (["id"], "select _key as id, upper(text) as text from product")}))
    until(lambda: delivered(systems, "loud") == {"A": {"text": "X" * 200_000}})


@pytest.mark.long
def test_another_node_takes_over_and_hands_back(crdtsync_cluster, hub, systems):
    cluster, erp = crdtsync_cluster(3), systems["erp"]
    nodes = list(cluster)
    text = hub_file({"names": (["id"], NAMES)}, nodes=f"nodes = {[node.name for node in nodes]}")
    first, second = hub(text, node=nodes[0]), hub(text, node=nodes[1])

    def rename(name):
        erp.put("1", "category", name=name)
        expected = {"id": "A", "name": "Kettle", "category": name}
        until(lambda: delivered(systems, "names") == {"A": without_id(expected)})
        return expected

    erp.put("A", "product", name="Kettle", category=1)
    until(lambda: (first.roles, second.roles) == (["erp", "out"], []))
    rename("Tea")
    cluster.partition([nodes[0]], nodes[1:])
    until(lambda: (first.roles, second.roles) == ([], ["erp", "out"]))
    rename("Teas")
    cluster.heal()
    until(lambda: (first.roles, second.roles) == (["erp", "out"], []))
    expected = rename("Pots")
    until(lambda: all(node.get("names:A") == expected for node in nodes))


@pytest.mark.long
def test_the_examples_of_the_reference(hub, systems):
    first, *others = fenced(EXAMPLES, "toml")
    assert parse(first).flows[0].key == "sku"
    text = first.partition("[systems")[0] + "[entities.order]\n[entities.order_line]\n[entities.channel]\n"
    text += "".join(others) + system("out") + flow("out", "out", 'deletes = false\ndeliver = "changes"', "reorder")
    node, day = hub(text).node, datetime(2026, 3, 1, 9, tzinfo=UTC)
    node.update_many({
        "category:1": {"name": "Tea"},
        "product:A-1": {"name": "Kettle", "category_id": 1, "price": Decimal("29.90"), "reorder_point": 6},
        "stock:1": {"sku": "A-1", "warehouse": "berlin", "quantity": 4},
        "stock:2": {"sku": "A-1", "warehouse": "paris", "quantity": 3},
        "order:7": {"shop": "web", "created_at": day},
        "order_line:1": {"order_id": 7, "sku": "B-2", "quantity": 1, "price": Decimal("4.10")},
        "order_line:2": {"order_id": 7, "sku": "A-1", "quantity": 2, "price": Decimal("29.90")},
        "order:6": {"shop": "web", "created_at": day - timedelta(days=9)},
        "order_line:3": {"order_id": 6, "sku": "B-2", "quantity": 56, "price": Decimal("4.10")},
        "order_line:4": {"order_id": 6, "sku": "A-1", "quantity": 14, "price": Decimal("29.90")},
        "calendar:today": {"day": day.date()},
        "channel:outlet": {"factor": Decimal("0.85")},
    })  # fmt: skip
    lines = [{"sku": "A-1", "quantity": 2}, {"sku": "B-2", "quantity": 1}]
    expected = {
        "product_page:A-1": json.loads(fenced(EXAMPLES, "json")[0]),
        "order_view:7": {"id": "7", "shop": "web", "lines": lines},
        "daily_sales:2026-03-01/web": {"day": "2026-03-01", "shop": "web", "orders": 1, "revenue": Decimal("63.90")},
        "units_by_day:B-2/2026-02-20": {"sku": "B-2", "day": "2026-02-20", "units": 56},
        "unusual_sales:A-1": {"sku": "A-1", "today": 2, "usual": 0.5},
        "channel_price:A-1/outlet": {"sku": "A-1", "channel": "outlet", "price": Decimal("25.42")},
    }
    until(lambda: {key: node.get(key) for key in expected} == expected)
    until(lambda: "unusual_sales:B-2" not in node)
    for quantity, requests in ((2, 1), (1, 1), (9, 1), (0, 2)):
        node.map("stock:1").update({"quantity": quantity})
        until(lambda quantity=quantity: node.get("product_page:A-1")["stock"] == quantity + 3)
        until(lambda quantity=quantity: ("reorder:A-1" in node) == (quantity < 3))
        until(lambda requests=requests: len(systems["out"].writes) == requests)


def test_renaming_a_category_reaches_its_products(hub):
    join = """
[entities.category]

[entities.product_page]
key = "sku"
sql = "select p._key as sku, p.title, c.name as category from product p join category c on c._key = p.category_id"
"""
    node = hub(f"[entities.product]\n{join}").node
    node.map("product:A-1").update({"title": "Kettle", "category_id": 1})
    for name in ("Tea", "Teas"):
        node.map("category:1").update({"name": name})
        until(lambda name=name: node.get("product_page:A-1") == {"sku": "A-1", "title": "Kettle", "category": name})
