"""A restored hub must not repeat the deletions and changes of keys that it has delivered long ago."""

import pytest

from crdtsync.hub.operations import actions, views
from tests.hub.losses.site import execute, flow, rows
from tests.lengths import first_rows

SCHEMA = """
CREATE TABLE items (id TEXT PRIMARY KEY, name TEXT, note TEXT, quantity INTEGER);
CREATE TABLE parts (id TEXT PRIMARY KEY, item TEXT REFERENCES items (id) ON DELETE CASCADE ON UPDATE CASCADE);
"""
ENTITIES = '[entities.items]\nfields = { name = "lww", note = "lww", quantity = { merge = "sum", type = "integer" } }\n'
ENTITIES += "[entities.parts]\n"
FLOWS = "".join(flow(system, table=table) for system in ("erp", "branch") for table in ("items", "parts"))

LAMP = "INSERT INTO items VALUES ('1', 'Lamp', 'new', 50)"
# What has happened since the backup, as steps of the ERP (0) and of the branch (1).  The hub has delivered them all.
HISTORIES = {
    "key changed": [(0, "UPDATE items SET id = '3' WHERE id = '1'"), (1, "UPDATE items SET note = 'b' WHERE id = '3'")],
    "created again elsewhere": [
        (0, "DELETE FROM items WHERE id = '1'"),
        (1, LAMP),
        (1, "INSERT INTO parts VALUES ('c', '1')"),
    ],
    "created again": [(0, "DELETE FROM items WHERE id = '1'"), (0, LAMP), (0, "INSERT INTO parts VALUES ('c', '1')")],
    "created again and moved": [
        (0, "DELETE FROM items WHERE id = '1'"),
        (0, LAMP),
        (0, "INSERT INTO parts VALUES ('c', '1')"),
        (1, "UPDATE items SET id = '3' WHERE id = '1'"),
    ],
    "key changed twice": [
        (0, "UPDATE items SET id = '3' WHERE id = '1'"),
        (1, "UPDATE items SET id = '4' WHERE id = '3'"),
    ],
    "key changed back": [
        (0, "UPDATE items SET id = '3' WHERE id = '1'"),
        (1, "UPDATE items SET id = '1' WHERE id = '3'"),
    ],
    "key used again": [
        (0, "UPDATE items SET id = '3' WHERE id = '1'"),
        (0, "INSERT INTO items VALUES ('1', 'Rug', 'new', 7)"),
        (1, "INSERT INTO parts VALUES ('c', '1')"),
    ],
    "key of a deleted row": [(0, "DELETE FROM items WHERE id = '2'"), (0, "UPDATE items SET id = '2' WHERE id = '1'")],
    "keys exchanged": [
        (0, "UPDATE items SET id = '9' WHERE id = '1'"),
        (0, "UPDATE items SET id = '1' WHERE id = '2'"),
        (0, "UPDATE items SET id = '2' WHERE id = '9'"),
    ],
    "moved and deleted": [(0, "UPDATE items SET id = '3' WHERE id = '2'"), (1, "DELETE FROM items WHERE id = '3'")],
}


def contents(database):
    return rows(database), rows(database, "parts")


@pytest.mark.parametrize(("kept", "late", "writer"), first_rows([([1], 1, None), ([0, 1], 0, 1), ([], 1, 0)]), ids=str)
@pytest.mark.parametrize("history", HISTORIES)
def test_a_restored_hub_keeps_what_the_databases_agree_on(site, history, kept, late, writer):
    """The databases `kept` still have their old logs.  The `writer` sells a lamp while the hub is down."""
    pair = site.database("erp", SCHEMA), site.database("branch", SCHEMA)
    execute(pair[0], "INSERT INTO items VALUES ('1', 'Lamp', 'old', 50), ('2', 'Desk', 'old', 50)")
    execute(pair[0], "INSERT INTO parts VALUES ('a', '1'), ('b', '2')")
    site.start(FLOWS, entities=ENTITIES)
    site.wait(3)
    backup, slots = site.cluster.backup("a"), [dict(each.lineage.slots) for each in pair]
    for number, statement in HISTORIES[history]:
        execute(pair[number], statement)
        site.wait(3)
    assert contents(pair[0]) == contents(pair[1])
    site.kill("a")
    if writer is not None:
        execute(pair[writer], "UPDATE items SET quantity = quantity - 1 WHERE name = 'Lamp'")
    right, written = contents(pair[writer or 0]), [len(each.journal) for each in pair]
    for number in kept:
        pair[number].lineage.slots |= slots[number]
    site.cluster.restore("a", backup)
    pair[late].go_down()
    site.start(FLOWS, entities=ENTITIES)
    pair[late].come_up()
    site.wait(20)
    if question := views.incident(site.store) or next(iter(site.conflicts()), None):
        assert writer is not None or history == "key used again", question  # a counter differs from its record
        side = ("erp", "branch")[writer or 0]
        actions.resolve(site.store, question["id"], side=side, by="test", reason="Checked.")
        site.wait(10)
    assert [contents(each) for each in pair] == [right] * 2
    assert not site.status()
    if writer is None:
        assert [len(each.journal) for each in pair] == written


@pytest.mark.parametrize(("side", "left"), [("merge", 47), ("erp", 50)])
def test_only_an_answer_makes_a_new_row_in_a_lost_log_a_missing_one(site, side, left):
    """The branch's sale follows a change of key, but must not be taken from a new row that is only alike."""
    erp, branch = site.database("erp", SCHEMA), site.database("branch", SCHEMA)
    desks = "".join(f", ('d{number}', 'Desk {number}', 'old', 1)" for number in range(10))
    execute(erp, f"INSERT INTO items VALUES ('1', 'Lamp', 'old', 50){desks}")
    site.start(FLOWS, entities=ENTITIES)
    erp.go_down()
    execute(erp, "UPDATE items SET id = '3' WHERE id = '1'")
    erp.lose_log()
    site.wait(1)
    execute(branch, "UPDATE items SET quantity = 47 WHERE id = '1'")
    site.wait(1)
    erp.come_up()
    site.wait(25)
    site.answer(side)
    site.wait(10)
    assert [[row for row in rows(each) if "Lamp" in row] for each in (erp, branch)] == [
        [("3", "Lamp", "old", left)]
    ] * 2
