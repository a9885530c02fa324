"""A row that leaves an inbound filter leaves the systems that are only written to."""

import pytest

from crdtsync.hub import Event
from tests.hub import fakes
from tests.hub.helpers import flow, ready, system, until
from tests.hub.idleness import settle
from tests.hub.renaming import Postgres, SQLite
from tests.hub.test_renames import rename

ACTIVE = "where = \"status == 'active'\"\n"


def only_active(fields, data):
    return fields if data["status"] == "active" else None


class Topic(fakes.Log):
    def lists_records(self, flow):
        return False


@pytest.fixture
def start(hub, systems):
    """An active item in an ERP, a cache, and a branch that is also read."""

    def start(erp=ACTIVE, cache="", branch="", kind="tests.hub.fakes:Log"):
        systems["erp"].put("A", status="active", price=1)
        text = f'[entities.item]\n[systems.erp]\ntype = "{kind}"\n' + system("cache") + system("branch")
        text += flow("erp", "in", erp) + flow("cache", "out", cache) + flow("branch", "both", branch)
        running = ready(hub(text))
        until(lambda: systems["cache"].get("A") and systems["branch"].get("A"))
        settle(running)
        return running

    return start


@pytest.mark.parametrize("erp", [ACTIVE, f"transform = '{__name__}:only_active'"])
@pytest.mark.parametrize("cache", ["", "map = { price = 'price' }"])
def test_it_leaves_the_cache_and_comes_back(start, systems, erp, cache):
    running = start(erp, cache)
    systems["erp"].put("A", status="withdrawn")
    until(lambda: not systems["cache"].records)
    systems["branch"].put("A", price=2)
    settle(running)
    assert (systems["cache"].records, running.node.map("item:A")["price"]) == ({}, 2)
    systems["erp"].put("A", status="active")
    until(lambda: systems["cache"].get("A", "price") == 2)
    kinds = [change.kind for change in running.pipeline.change_log.changes("item")]
    assert kinds == ["create", "withdraw", "update", "restore"]
    assert not any(write.deleted for write in systems["branch"].writes)


@pytest.mark.parametrize(
    "options",
    [
        {"erp": ACTIVE + "deletes = false"},
        {"cache": "deletes = false"},
        {"branch": "where = 'price'"},
        {"kind": f"{__name__}:Topic"},
    ],
    ids=str,
)
def test_it_stays(start, systems, options):
    running = start(**options)
    systems["erp"].put("A", status="withdrawn")
    settle(running)
    assert systems["cache"].get("A", "status") == "active"


def test_late_events_and_unsent_columns_do_not_count(start, systems):
    running, erp = start(), systems["erp"]
    erp.put("A", price=2)
    erp.emit(Event("", {"id": "A", "status": "draft"}, version=1))
    erp.emit(Event("", {"id": "A", "price": 3}))
    settle(running)
    assert systems["cache"].get("A", "price") == 2
    left = erp.put("A", status="withdrawn")
    erp.emit(Event("", {"id": "A", "status": "active"}, version=left.version - 1))
    settle(running)
    assert not systems["cache"].records


def test_a_row_that_is_outside_can_be_renamed_and_deleted(start, systems):
    running, erp = start(), systems["erp"]
    rename(erp, ("A", "B"), status="withdrawn")
    until(lambda: systems["branch"].get("B") and not systems["branch"].get("A"))
    settle(running)
    assert not systems["cache"].records
    erp.delete("B")
    until(lambda: not systems["branch"].records)
    erp.put("B", status="active")
    until(lambda: systems["cache"].get("B"))


@pytest.mark.long
@pytest.mark.parametrize("kind", ["sqlite", "postgres", "postgres with whole rows"])
def test_another_row_with_the_same_key_changes_nothing(hub, systems, tmp_path, request, kind):
    erp = SQLite("erp", tmp_path) if kind == "sqlite" else Postgres("erp", request.getfixturevalue("postgres_dsn"))
    erp.run("CREATE TABLE products (number int PRIMARY KEY, id text, status text)")
    if kind.endswith("rows"):
        erp.run("ALTER TABLE products REPLICA IDENTITY FULL")
    erp.run("INSERT INTO products VALUES (1, 'A', 'active'), (2, 'A', 'old')")
    ready(hub('[entities.item]\nkey_clash = "merge"' + erp.flow("in", ACTIVE) + system("cache") + flow("cache", "out")))
    erp.run("INSERT INTO products VALUES (3, 'A', 'draft')")
    erp.run("UPDATE products SET id = 'B' WHERE number = 3")
    erp.run("INSERT INTO products VALUES (4, 'C', 'active')")
    until(lambda: systems["cache"].get("C"))
    assert {id for _, id in systems["cache"].records} == {"A", "C"}


def test_a_condition_on_a_column_that_the_rows_lack_withdraws_nothing(start, systems):
    running = start()
    systems["erp"].emit(Event("", {"id": "A", "state": "active", "price": 1}, current=True))
    settle(running)
    assert systems["cache"].get("A")
