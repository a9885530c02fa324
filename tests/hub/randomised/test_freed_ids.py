"""SQLite gives a new row the id of one that the hub has deleted while it did not read the table, in virtual time."""

import pytest

from tests.hub.clock import clock
from tests.hub.randomised import backups, commands
from tests.hub.randomised.test_findings import SETTLING_SECONDS, rows_of, start
from tests.hub.randomised.test_unread_copies import set_directions

__all__ = ["start"]
pytestmark = pytest.mark.long

TABLE = ("CREATE TABLE shelf (id integer PRIMARY KEY, name text)", "INSERT INTO shelf VALUES (1, 'top')")
NAMES = "SELECT name FROM shelf"


def add(site, name):
    site.run(f"INSERT INTO shelf (name) VALUES ('{name}')")


def make_one_way(trial, *, keeps_triggers):
    set_directions(trial, "in", "out")
    clock.sleep(3)
    if not keeps_triggers:
        code, output = trial.runtime.remove(["--unused"])
        assert code == 0, output


def write_two_way_file(trial):
    document = commands.read_file(trial)
    for flow in document["flows"]:
        flow["direction"] = "both"
    commands.write_file(trial, document)


@pytest.mark.parametrize("keeps_triggers", [False, True])
@pytest.mark.parametrize("is_read_first", [False, True])
def test_two_new_rows_stay_apart_under_an_id_that_a_restore_has_freed(start, is_read_first, keeps_triggers):
    trial = start(*TABLE)
    source, copy = trial.sites
    make_one_way(trial, keeps_triggers=keeps_triggers)
    backup = backups.dump(source)
    add(source, "lost")
    clock.sleep(3)
    backups.restore(source, backup, in_place=False)
    clock.sleep(SETTLING_SECONDS)
    for question in trial.hub.conflicts():
        trial.hub.resolve(question, "source")
    assert rows_of(trial, NAMES) == [[("top",)]] * 2
    if is_read_first:
        set_directions(trial, "both", "both")
        clock.sleep(SETTLING_SECONDS)
    trial.hub.stop()
    write_two_way_file(trial)
    add(source, "left")
    add(copy, "right")
    trial.start_hub()
    assert rows_of(trial, NAMES) == [[("left",), ("right",), ("top",)]] * 2
    assert not trial.hub.conflicts()


@pytest.mark.parametrize("keeps_triggers", [False, True])
@pytest.mark.parametrize("creator", [0, 1])
def test_a_row_that_a_copy_has_made_under_the_id_of_a_deleted_one_is_new(start, creator, keeps_triggers):
    trial = start(*TABLE)
    source, copy = trial.sites
    add(trial.sites[creator], "deleted")
    trial.hub.settle()
    make_one_way(trial, keeps_triggers=keeps_triggers)
    source.run("DELETE FROM shelf WHERE name = 'deleted'")
    clock.sleep(SETTLING_SECONDS)
    add(copy, "own")
    set_directions(trial, "both", "both")
    assert rows_of(trial, NAMES) == [[("own",), ("top",)]] * 2
    source.run("UPDATE shelf SET name = 'shared' WHERE name = 'own'")
    assert rows_of(trial, NAMES) == [[("shared",), ("top",)]] * 2


@pytest.mark.parametrize("is_refused", [False, True])
def test_an_edited_row_whose_deletion_has_not_reached_the_copy_is_not_new(start, is_refused):
    trial = start(*TABLE)
    source, copy = trial.sites
    add(source, "deleted")
    trial.hub.settle()
    make_one_way(trial, keeps_triggers=False)
    if is_refused:
        copy.run("CREATE TRIGGER keep BEFORE DELETE ON shelf BEGIN SELECT RAISE(ABORT, 'in use'); END")
    else:
        trial.hub.stop()
    source.run("DELETE FROM shelf WHERE name = 'deleted'")
    clock.sleep(SETTLING_SECONDS)
    if is_refused:
        trial.hub.stop()
    copy.run("DROP TRIGGER IF EXISTS keep")
    copy.run("UPDATE shelf SET name = 'edited' WHERE name = 'deleted'")
    write_two_way_file(trial)
    trial.start_hub()
    assert rows_of(trial, NAMES)[0] == [("top",)]
