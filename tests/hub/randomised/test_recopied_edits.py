"""What becomes of a copy's edits when its table is copied again, in virtual time."""

import pytest

from tests.hub.clock import clock
from tests.hub.randomised.test_findings import ITEMS, rows_of, start

__all__ = ["start"]
pytestmark = pytest.mark.long


def widen_key(source):
    source.run("CREATE TABLE new (name text, price int, place int NOT NULL DEFAULT 1, PRIMARY KEY (name, place))")
    source.run("INSERT INTO new SELECT *, 1 FROM item UNION ALL VALUES ('lamp', 9, 2)")
    source.run("DROP TABLE item")
    source.run("ALTER TABLE new RENAME TO item")


@pytest.mark.parametrize("edits_again", [False, True])
def test_a_conflict_that_was_settled_earlier_is_no_lost_edit(start, edits_again):
    trial = start(ITEMS, "INSERT INTO item VALUES ('lamp', 1)")
    source, copy = trial.sites
    source.run("UPDATE item SET price = 2")
    copy.run("UPDATE item SET price = 3")
    trial.hub.settle()
    ((price,),) = source.run("SELECT price FROM item")
    widen_key(source)
    if edits_again:
        copy.run(f"UPDATE item SET price = {(price := 4)}")
    clock.sleep(5)
    assert rows_of(trial, "SELECT * FROM item") == [[("lamp", price, 1), ("lamp", 9, 2)]] * 2
    assert trial.dead_letters() == []


@pytest.mark.parametrize("is_delivered", [True, False])
@pytest.mark.parametrize("statement", ["DELETE FROM sale WHERE size = 1", "UPDATE sale SET size = 3 WHERE size = 1"])
def test_a_keyless_deletion_around_a_migration_is_no_lost_edit(start, statement, is_delivered):
    trial = start("CREATE TABLE sale (tag text, size int)", "INSERT INTO sale VALUES ('a', 1), ('a', 1), ('b', 2)")
    (source, copy), everything = trial.sites, "SELECT tag, size FROM sale ORDER BY 1"
    copy.run(statement)
    expected = copy.run(everything)
    if is_delivered:  # and the hub has yet to read the echo
        clock.virtual.run_until(lambda: source.run(everything) == expected, 5)
    source.run("ALTER TABLE sale ADD shop int DEFAULT 7")
    clock.sleep(5)
    assert rows_of(trial, "SELECT * FROM sale") == [[(*row, 7) for row in expected]] * 2
    assert trial.dead_letters() == []


@pytest.mark.parametrize("parent", ["room (name)", "shelf (room)"])
def test_a_busy_hub_lets_no_new_key_cascade_to_a_table_that_is_copied_again(start, parent):
    columns = f"room text REFERENCES {parent} ON UPDATE CASCADE, words text NOT NULL UNIQUE"
    trial = start(
        ITEMS,
        "CREATE TABLE room (name text PRIMARY KEY)",
        "CREATE TABLE shelf (room text PRIMARY KEY REFERENCES room (name) ON UPDATE CASCADE)",
        f"CREATE TABLE note ({columns})",
        "INSERT INTO room VALUES ('hall')",
        "INSERT INTO shelf VALUES ('hall')",
        "INSERT INTO note VALUES ('hall', 'kept'), ('hall', 'deleted')",
    )
    source, copy = trial.sites
    source.run("INSERT INTO item VALUES ('lamp', 1)")
    clock.virtual.run_until(lambda: copy.run("SELECT * FROM item"), 5)  # so the next turn comes without a review
    source.run("UPDATE room SET name = 'attic'")
    source.run(f"CREATE TABLE new ({columns}, id integer PRIMARY KEY)")
    source.run("INSERT INTO new SELECT *, NULL FROM note WHERE words = 'kept'")
    source.run("DROP TABLE note")
    source.run("ALTER TABLE new RENAME TO note")
    clock.sleep(5)
    assert rows_of(trial, "SELECT room, words FROM note") == [[("attic", "kept")]] * 2
    assert trial.dead_letters() == []


def rename_and_confirm(trial, table, column, name):
    """The hub cannot recognise a column that gets another name while its table is rebuilt."""
    source = trial.source
    ((definition,),) = source.run(f"SELECT sql FROM sqlite_master WHERE name = '{table}'")
    source.run(f"CREATE TABLE new ({definition.partition('(')[2].replace(column, name)}")
    source.run(f"INSERT INTO new SELECT * FROM {table}")
    source.run(f"DROP TABLE {table}")
    source.run(f"ALTER TABLE new RENAME TO {table}")
    clock.sleep(10)
    (question,) = trial.hub.conflicts()
    trial.hub.resolve(question, "source")
    clock.sleep(10)


def test_a_new_key_is_followed_after_a_question_about_a_later_rename(start):
    trial = start(ITEMS, "INSERT INTO item VALUES ('lamp', 1), ('desk', 2)")
    source, copy = trial.sites
    widen_key(source)
    clock.sleep(0.5)  # the hub holds the table, and has yet to copy it again
    copy.run("UPDATE item SET price = 3 WHERE name = 'desk'")
    rename_and_confirm(trial, "item", "price", "cost")
    expected = [("desk", 3, 1), ("lamp", 1, 1), ("lamp", 9, 2)]
    assert rows_of(trial, "SELECT name, cost, place FROM item") == [expected] * 2
    assert trial.hub.conflicts() == trial.dead_letters() == []


def test_a_keyless_table_is_copied_again_after_a_question_about_a_later_rename(start):
    trial = start("CREATE TABLE sale (tag text, size int)", "INSERT INTO sale VALUES ('a', 1), ('a', 1), ('b', 2)")
    source, copy = trial.sites
    source.run("ALTER TABLE sale ADD shop int DEFAULT 7")
    clock.sleep(0.5)
    copy.run("DELETE FROM sale WHERE tag = 'b'")
    rename_and_confirm(trial, "sale", "size", "width")
    assert rows_of(trial, "SELECT tag, width, shop FROM sale") == [[("a", 1, 7)] * 2] * 2
    assert trial.hub.conflicts() == trial.dead_letters() == []
