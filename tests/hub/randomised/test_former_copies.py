"""A one-way copy becomes two-way, and its application changes a row before the hub has read that row there."""

import json

import pytest

from tests.hub.clock import clock
from tests.hub.randomised import commands, test_freed_ids
from tests.hub.randomised.test_findings import rows_of, start
from tests.hub.randomised.test_unread_copies import make_one_way, set_directions

__all__ = ["start"]
pytestmark = pytest.mark.long

KEYLESS = "CREATE TABLE item (name text, price int)"
KEYED = "CREATE TABLE item (name text PRIMARY KEY, price int)"
LAMP = "INSERT INTO item VALUES ('lamp', 1)"


def change_in_both(start, table, in_source, in_copy, *, is_delivered, earlier=()):
    trial = start(table, LAMP)
    source, copy = trial.sites
    for statement in earlier:
        source.run(statement)
        clock.sleep(3)
    make_one_way(trial, keeps_triggers=True)
    clock.sleep(3)
    if not is_delivered:
        clock.stall("out/copy.item.item", "out/copy")
    source.run(in_source)
    clock.sleep(3)
    assert (copy.run("SELECT * FROM item") == source.run("SELECT * FROM item")) == is_delivered
    clock.stall("stream/copy", "out/copy.item.item", "out/copy")
    set_directions(trial, "both", "both")
    copy.run(in_copy)
    clock.stall()
    return trial


def all_conflicts(trial):
    return json.loads(trial.hub.command("conflicts", "list", "--status", "all").out)


@pytest.mark.parametrize("earlier", [(), ("DELETE FROM item", LAMP)], ids=["first row", "reused key"])
@pytest.mark.parametrize(
    ("table", "in_source", "in_copy", "expected"),
    [
        (KEYLESS, LAMP, "UPDATE item SET price = 3", [("lamp", 3)] * 2),
        (KEYLESS, "UPDATE item SET price = 2", "UPDATE item SET price = 3", [("lamp", 3)]),
        (KEYLESS, LAMP, "DELETE FROM item", []),
        (KEYED, "UPDATE item SET price = 2", "DELETE FROM item", []),
    ],
    ids=["update of equal rows", "update of an updated row", "deletion of equal rows", "deletion under a key"],
)
def test_a_delivered_change_is_no_rival_of_the_copy(start, table, in_source, in_copy, expected, earlier):
    trial = change_in_both(start, table, in_source, in_copy, is_delivered=True, earlier=earlier)
    assert rows_of(trial, "SELECT * FROM item") == [expected] * 2
    assert all_conflicts(trial) == []


@pytest.mark.parametrize(
    ("table", "in_source", "field"), [(KEYLESS, LAMP, "crdtsync_copies"), (KEYED, "UPDATE item SET price = 2", "price")]
)
def test_a_change_that_the_copy_has_not_got_is_still_reported(start, table, in_source, field):
    trial = change_in_both(start, table, in_source, "DELETE FROM item", is_delivered=False)
    rows_of(trial, "SELECT * FROM item")
    assert {each["field"] for each in all_conflicts(trial)} == {field}


@pytest.mark.parametrize(
    ("statements", "expected"),
    [
        (["UPDATE item SET price = 3"], [("lamp", 3)]),
        (
            ["INSERT INTO item VALUES ('desk', 2)", "UPDATE item SET price = 3 WHERE price = 2"],
            [("desk", 3), ("lamp", 1)],
        ),
    ],
    ids=["copied row", "new row"],
)
def test_a_log_that_was_removed_from_a_copy_holds_no_table_without_a_key(start, statements, expected):
    trial = start(KEYLESS, LAMP)
    test_freed_ids.make_one_way(trial, keeps_triggers=False)
    clock.stall("verify/copy", "scan/copy")
    set_directions(trial, "both", "both")
    clock.sleep(3)
    for statement in statements:
        trial.sites[1].run(statement)
    clock.sleep(3)
    clock.stall()
    assert rows_of(trial, "SELECT * FROM item") == [expected] * 2
    assert all_conflicts(trial) == []


def stop_copying_the_schema(trial):
    document = commands.read_file(trial)
    flow = next(each for each in document["flows"] if each["system"] == "copy")
    for key in ("table_like", "schema", "follow_renames", "follow_drops"):
        flow.pop(key, None)
    commands.write_file(trial, document)


@pytest.mark.parametrize("is_by_hand", [False, True], ids=["added by the hub", "added by hand"])
@pytest.mark.parametrize("column", ["size int", "size int DEFAULT 5"])
@pytest.mark.parametrize(("edit", "expected"), [("price = 3", (3, 7)), ("size = 8", (1, 8))], ids=["beside", "in it"])
def test_what_a_copy_has_got_with_a_new_column_is_no_edit(start, column, edit, expected, is_by_hand):
    trial = start(KEYED, LAMP)
    source, copy = trial.sites
    if is_by_hand:
        stop_copying_the_schema(trial)
    make_one_way(trial, keeps_triggers=False)

    clock.stall("verify/source", "scan/source")  # so the lamp's record has no size yet
    for site in trial.sites if is_by_hand else [source]:
        site.run(f"ALTER TABLE item ADD {column}")
    source.run("INSERT INTO item (name) VALUES ('desk')")
    clock.sleep(3)
    clock.stall("verify/source", "scan/source", "out/copy.item.item", "out/copy")
    source.run("UPDATE item SET size = 7 WHERE name = 'lamp'")
    clock.sleep(3)
    assert copy.run("SELECT name FROM item WHERE size = 7") == []

    clock.stall("verify/copy", "scan/copy", "out/copy.item.item", "out/copy")
    set_directions(trial, "both", "both")
    clock.sleep(3)
    copy.run(f"UPDATE item SET {edit} WHERE name = 'lamp'")
    clock.sleep(3)
    clock.stall()
    assert rows_of(trial, "SELECT price, size FROM item WHERE name = 'lamp'") == [[expected]] * 2
    assert not trial.hub.conflicts()
