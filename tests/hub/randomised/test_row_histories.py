"""What a row's past proves about the values that a recovery finds in it, in virtual time."""

import pytest

from tests.hub.clock import clock
from tests.hub.randomised import backups, commands
from tests.hub.randomised.test_findings import SETTLING_SECONDS, rows_of, start
from tests.hub.site_schemas.test_files import rebuilt

__all__ = ["start"]
pytestmark = pytest.mark.long

ITEMS = "CREATE TABLE item (id int PRIMARY KEY, colour text, price int)"
EVERYTHING = "SELECT * FROM item ORDER BY 1"
KEY_CHANGES = {
    "exchange": [
        "UPDATE item SET id = 9 WHERE id = 1",
        "UPDATE item SET id = 1 WHERE id = 2",
        "UPDATE item SET id = 2 WHERE id = 9",
    ],
    "chain": ["UPDATE item SET id = 3 WHERE id = 2", "UPDATE item SET id = 2 WHERE id = 1"],
    "deletion": ["DELETE FROM item WHERE id = 2", "UPDATE item SET id = 2 WHERE id = 1"],
}


@pytest.mark.parametrize("answer", ["source", "hub", "merge"])
@pytest.mark.parametrize("later", ["nothing", "update", "rename"])
@pytest.mark.parametrize("changes", KEY_CHANGES)
def test_the_values_of_the_row_that_had_a_key_in_the_backup_are_no_edits(start, changes, later, answer):
    trial = start(ITEMS, "INSERT INTO item VALUES (1, 'red', 10), (2, 'blue', 20)")
    source, copy = trial.sites
    backup = backups.dump(source)
    for statement in KEY_CHANGES[changes]:
        source.run(statement)
    clock.sleep(3)
    trial.hub.stop()
    backups.restore(source, backup, in_place=False)
    if later == "update":
        source.run("UPDATE item SET price = 5 WHERE id = 2")
    if later == "rename":
        copy.run("UPDATE item SET id = 7 WHERE id = 2")
    expected = {"source": source.run(EVERYTHING), "hub": copy.run(EVERYTHING)}
    if later == "rename":
        expected["source"] = [(1, "red", 10), (7, "blue", 20)]
    expected["merge"] = expected["hub"]  # no value is known to be new under a key that another row has had
    trial.start_hub()
    clock.sleep(SETTLING_SECONDS)
    assert copy.run(EVERYTHING) == expected["hub"]
    for question in trial.hub.conflicts():
        trial.hub.resolve(question, answer)
    assert rows_of(trial, EVERYTHING) == [expected[answer]] * 2
    assert not trial.hub.conflicts()


def test_a_restored_row_that_blocks_a_change_of_key_is_reported_and_does_not_spread(start):
    trial = start(ITEMS, "INSERT INTO item VALUES (1, 'red', 10), (2, 'blue', 20)")
    source, copy = trial.sites
    backup = backups.dump(source)
    source.run("DELETE FROM item WHERE id = 2")
    clock.sleep(3)
    trial.hub.stop()
    backups.restore(source, backup, in_place=False)
    copy.run("UPDATE item SET id = 2 WHERE id = 1")
    trial.start_hub()
    clock.sleep(SETTLING_SECONDS)
    assert source.run(EVERYTHING) == [(1, "red", 10), (2, "blue", 20)]
    assert copy.run(EVERYTHING) == [(2, "red", 10)]
    (letter,) = trial.dead_letters()
    assert "Delete that row" in letter["reason"]
    source.run("DELETE FROM item WHERE id = 2")
    assert rows_of(trial, EVERYTHING) == [[(2, "red", 10)]] * 2
    assert not trial.dead_letters()


@pytest.mark.parametrize("is_shown_later", [True, False])
def test_an_edit_in_a_lost_log_follows_the_value_that_both_databases_had_set(start, is_shown_later):
    """Only the source has left the base, whichever database set that value last."""
    trial = start(ITEMS, "INSERT INTO item VALUES (1, 'red', 10)")
    source, copy = trial.sites
    trial.hub.stop()
    statements = [(copy, "UPDATE item SET price = NULL"), (source, "UPDATE item SET colour = 'blue'")]
    for site, statement in [(source, "UPDATE item SET price = NULL"), *statements[:: 1 if is_shown_later else -1]]:
        site.run(statement)
        clock.sleep(1)
    trial.start_hub()
    trial.hub.settle()
    trial.hub.stop()
    source.run("UPDATE item SET price = 5")
    backups.remove_log(source, "source")
    trial.start_hub()
    assert rows_of(trial, EVERYTHING) == [[(1, "blue", 5)]] * 2
    assert not trial.hub.conflicts()


NOTES = "words text, size int, colour text"
OLD, NEW = ("old", 1, None), ("seen before", 1, None)
INSERT_NEW = "INSERT INTO note VALUES ('seen before', 1, NULL)"


def start_without_key(start):
    return start(f"CREATE TABLE note ({NOTES})", "INSERT INTO note VALUES ('old', 1, NULL)")


def insert_and_delete(site):
    site.run(INSERT_NEW)
    site.run("DELETE FROM note WHERE words = 'seen before'")


def insert_in_lost_log(trial, site):
    site.run(INSERT_NEW)
    backups.remove_log(site, commands.system_of(trial, site))


def insert_in_rebuilt_table(trial, site):
    for statement in [*rebuilt("note", NOTES, "*"), INSERT_NEW]:
        site.run(statement)


@pytest.mark.parametrize("is_stopped", [False, True])
@pytest.mark.parametrize("editor", [0, 1])
@pytest.mark.parametrize("insert", [insert_in_lost_log, insert_in_rebuilt_table])
def test_an_insert_in_a_gap_is_asked_about_if_another_site_has_deleted_an_equal_row(start, insert, editor, is_stopped):
    trial = start_without_key(start)
    trial.hub.stop()
    insert_and_delete(trial.sites[1 - editor])
    trial.start_hub()
    clock.sleep(SETTLING_SECONDS)
    if is_stopped:
        trial.hub.stop()
    insert(trial, trial.sites[editor])
    trial.start_hub()
    assert rows_of(trial, "SELECT * FROM note") == [[OLD, NEW] if place == editor else [OLD] for place in (0, 1)]
    (question,) = trial.hub.conflicts()
    trial.hub.resolve(question, commands.system_of(trial, trial.sites[editor]))
    assert rows_of(trial, "SELECT * FROM note") == [[OLD, NEW]] * 2
    assert not trial.hub.conflicts()


def test_an_insert_in_a_gap_does_not_undo_the_later_deletion_of_an_equal_row(start):
    trial = start_without_key(start)
    trial.hub.stop()
    insert_in_lost_log(trial, trial.source)
    clock.sleep(3)
    insert_and_delete(trial.sites[1])
    clock.sleep(3)
    trial.start_hub()
    assert rows_of(trial, "SELECT * FROM note") == [[OLD, NEW], [OLD]]
    (question,) = trial.hub.conflicts()
    trial.hub.resolve(question, "copy")
    assert rows_of(trial, "SELECT * FROM note") == [[OLD]] * 2
