"""The hub writes to a key that the application has just given to another row."""

import pytest

from crdtsync.hub.stages.outbound.two_way import TwoWay
from tests.hub.clock import clock
from tests.hub.idleness import settle
from tests.hub.losses.site import execute, flow, rows
from tests.hub.whole_databases.databases import SQLite, has

TABLE = "CREATE TABLE items (id INTEGER PRIMARY KEY, name TEXT, price INTEGER)"
FLOWS = "".join(flow(system, extra="verify = false") for system in ("erp", "branch"))
RENUMBERINGS = {  # with the keys that the lamp and the desk have afterwards
    "swapped": (["SET id = 9 WHERE id = 1", "SET id = 1 WHERE id = 2", "SET id = 2 WHERE id = 9"], 2, 1),
    "shifted": (["SET id = 0 WHERE id = 1", "SET id = 1 WHERE id = 2"], 0, 1),
}
either_origin = pytest.mark.parametrize("origin", ["erp", "branch"])
either_merge = pytest.mark.parametrize("merge", ["lww", "sum"])
either_way = pytest.mark.parametrize("way", RENUMBERINGS)


def start(site, origin, merge="lww"):
    """The rows have one price, so the value that an update expects does not tell them apart."""
    erp, branch = site.database("erp", TABLE), site.database("branch", TABLE)
    site.start(FLOWS, entities=f'[entities.items]\nfields.name = {{}}\nfields.price = {{ merge = "{merge}" }}\n')
    execute(site.network[origin], "INSERT INTO items VALUES (1, 'Lamp', 10), (2, 'Desk', 10)")
    site.wait(2)
    assert rows(branch) == rows(erp)
    return erp, branch


def deliver_after_unread(site, statements, statement):
    site.time.may_step = lambda task: not task.name.startswith("stream/branch")
    for each in statements:
        execute(site.network["branch"], each)
    execute(site.network["erp"], statement)
    site.wait(2)
    site.time.may_step = lambda task: True
    site.wait(8)


def renumbering(way):
    return [f"UPDATE items {each}" for each in RENUMBERINGS[way][0]]


@either_origin
@either_merge
@either_way
def test_an_edit_follows_its_row(site, way, merge, origin):
    erp, branch = start(site, origin, merge)
    deliver_after_unread(site, renumbering(way), "UPDATE items SET price = 11 WHERE name = 'Lamp'")
    _, lamp, desk = RENUMBERINGS[way]
    assert rows(erp) == rows(branch) == sorted([(lamp, "Lamp", 11), (desk, "Desk", 10)])
    assert not site.status()


@either_origin
@either_merge
def test_a_new_row_under_the_former_key_gets_no_edit(site, merge, origin):
    erp, branch = start(site, origin, merge)
    statements = ["UPDATE items SET id = 3 WHERE id = 1", "INSERT INTO items VALUES (1, 'Rug', 10)"]
    deliver_after_unread(site, statements, "UPDATE items SET price = 11 WHERE name = 'Lamp'")
    assert rows(erp) == rows(branch) == [(1, "Rug", 10), (2, "Desk", 10), (3, "Lamp", 11)]


@either_origin
@either_way
def test_a_deletion_follows_its_row(site, way, origin):
    erp, branch = start(site, origin)
    deliver_after_unread(site, renumbering(way), "DELETE FROM items WHERE name = 'Lamp'")
    assert rows(erp) == rows(branch) == [(1, "Desk", 10)]
    assert [each.before["name"] for each in branch.journal if each.table == "items" and not each.after] == ["Lamp"]


@either_origin
@either_merge
def test_no_row_is_lost_if_a_deletion_meets_an_equal_one(site, merge, origin):
    erp, branch = start(site, origin, merge)
    execute(site.network[origin], "UPDATE items SET name = 'Lamp'")
    site.wait(2)
    deliver_after_unread(site, renumbering("shifted"), "DELETE FROM items WHERE id = 1")
    assert rows(erp) == rows(branch) == [(1, "Lamp", 10)]
    execute(branch, "UPDATE items SET price = price + 1")
    site.until(lambda: rows(erp) == rows(branch) == [(1, "Lamp", 11)])


@either_merge
def test_the_change_of_key_is_read_before_the_update_is_answered(site, merge, monkeypatch):
    erp, branch = start(site, "branch", merge)

    def confirm_late(planner, items, results, attempts):
        monkeypatch.undo()
        site.time.may_step = lambda task: task.name.startswith("stream/")
        site.hubs["a"].pipeline.clock.sleep(0.5)
        site.time.may_step = lambda task: True
        assert site.record(0)
        planner.confirm(items, results, attempts)

    monkeypatch.setattr(TwoWay, "confirm", confirm_late)
    deliver_after_unread(site, renumbering("shifted"), "UPDATE items SET price = 11 WHERE name = 'Lamp'")
    assert rows(erp) == rows(branch) == [(0, "Lamp", 11), (1, "Desk", 10)]


@either_origin
@either_way
def test_a_new_key_follows_its_row(site, way, origin):
    erp, branch = start(site, origin)
    deliver_after_unread(site, renumbering(way), "UPDATE items SET id = 7 WHERE name = 'Lamp'")
    assert rows(erp) == rows(branch) == [(1, "Desk", 10), (7, "Lamp", 10)]


UNSYNCED = {  # how to add it, and how to read it
    "column": (["ALTER TABLE items ADD shelf", "UPDATE items SET shelf = 'S' || id"], "SELECT id, shelf FROM items"),
    "children": (
        [
            "CREATE TABLE shelves (item INTEGER REFERENCES items ON DELETE CASCADE ON UPDATE CASCADE, name TEXT)",
            "INSERT INTO shelves SELECT id, 'S' || id FROM items",
        ],
        "SELECT * FROM shelves",
    ),
}


@either_way
@pytest.mark.parametrize("unsynced", UNSYNCED)
def test_an_equal_row_keeps_what_is_not_synced(tmp_path, hub, way, unsynced):
    erp, branch = SQLite(tmp_path / "erp.db"), SQLite(tmp_path / "branch.db")
    erp.run(TABLE, "INSERT INTO items VALUES (1, 'Lamp', 10), (2, 'Lamp', 10)")
    branch.run(TABLE)
    text = "[entities.items]\n"
    for name in "erp", "branch":
        text += f'[systems.{name}]\ntype = "sqlite"\npath = "{tmp_path / name}.db"\n'
        text += flow(name, extra='map = { name = "name", price = "price" }')
    running, (statements, query) = hub(text), UNSYNCED[unsynced]
    has(branch, "SELECT count(*) FROM items", [(2,)])
    branch.run(*statements)
    settle(running)
    clock.stall("stream/branch")
    branch.run("PRAGMA foreign_keys = ON", *renumbering(way))
    erp.run("DELETE FROM items WHERE id = 1")
    clock.sleep(2)
    clock.stall()
    clock.sleep(10)
    assert branch.run(query) == [(1, "S2")]
    assert erp.run("SELECT * FROM items") == [(1, "Lamp", 10)]


def test_an_answer_does_not_adopt_a_write_that_has_met_the_held_row(site):
    erp, branch = site.database("erp", TABLE), site.database("branch", TABLE)
    execute(erp, "INSERT INTO items VALUES (1, 'Lamp', 10), (2, 'Desk', 10)")
    site.start(flows := flow("erp") + flow("branch"))
    backup = site.cluster.backup("a")
    execute(erp, "INSERT INTO items VALUES (3, 'Rug', 5)")  # its delivery shows the hub that it was restored
    site.wait(3)
    site.kill("a")
    execute(erp, "UPDATE items SET name = 'Table' WHERE id = 2")
    site.cluster.restore("a", backup)
    site.start(flows)
    assert site.question()["held"] == {"items": 1}
    deliver_after_unread(site, renumbering("swapped"), "UPDATE items SET price = 11 WHERE id = 1")
    site.answer("branch")
    site.wait(8)
    assert rows(erp) == rows(branch) == [(1, "Desk", 10), (2, "Lamp", 11), (3, "Rug", 5)]
