"""A restored hub meets rows in a one-way copy that block a change of key, in virtual time."""

import re

import pytest

from tests.hub.clock import clock
from tests.hub.randomised.test_findings import rows_of, start

__all__ = ["start"]
pytestmark = pytest.mark.long

EVERYTHING = "SELECT * FROM item ORDER BY 1"
ROWS = "INSERT INTO item VALUES (1, 'lamp'), (5, 'desk')"


def move(key, to):
    return f"UPDATE item SET id = {to} WHERE id = {key}"


def backed_up(start, constraint="", *statements):
    table = f"CREATE TABLE item (id int PRIMARY KEY, name text {constraint})"
    trial = start(table, ROWS, *statements, is_two_way=False, starts_two_way=False)
    trial.hub.back_up()
    clock.sleep(3)
    return trial


def restore(trial, delivered, later):
    for statement in delivered:
        trial.source.run(statement)
    clock.sleep(3)
    trial.hub.restore()
    for statement in later:
        trial.source.run(statement)
    trial.start_hub()
    clock.sleep(60)


def give_up_rows_in_the_way(trial, *tables):
    """Nothing proves that such a row is the hub's.  A mirror asks about it, and any other copy has a dead letter.

    `tables` are the names of those that refer to the items.
    """
    for question in trial.hub.conflicts():
        assert question["kind"] == "existing" and not trial.hub.strict_status()[0]
        trial.hub.resolve(question, "hub")
        clock.sleep(30)
    for letter in (each for each in trial.dead_letters() if "Delete that row" in each["reason"]):
        assert not trial.hub.strict_status()[0]
        for table, column in *((name, "item") for name in tables), ("item", "id"):
            trial.sites[1].run(f"DELETE FROM {table} WHERE {column} = {letter['key']}")
        clock.sleep(60)
        trial.hub.command("verify")


@pytest.fixture(params=["mirror", "in order"])
def each_kind_of_copy(request):
    if request.param == "in order":
        request.getfixturevalue("in_order")


@pytest.mark.parametrize("constraint", ["", "UNIQUE"])
@pytest.mark.parametrize(
    ("delivered", "later"),
    [
        pytest.param([move(1, 2)], [move(2, 3), move(5, 2)], id="moved on"),
        pytest.param([move(1, 2)], ["DELETE FROM item WHERE id = 2", move(5, 2)], id="deleted"),
        pytest.param([move(1, 2), move(5, 1)], [], id="shifted"),
        pytest.param([move(1, 2), "INSERT INTO item VALUES (1, 'sofa')"], [], id="old key reused"),
        pytest.param([move(1, 2), move(5, 1)], [move(1, 7)], id="old key left twice"),
    ],
)
@pytest.mark.usefixtures("each_kind_of_copy")
def test_a_move_goes_on_once_a_person_has_given_up_the_forgotten_row(start, delivered, later, constraint):
    trial = backed_up(start, constraint)
    restore(trial, delivered, later)
    give_up_rows_in_the_way(trial)
    source, copy = rows_of(trial, EVERYTHING)
    assert copy == source
    assert trial.dead_letters() == [] and not trial.hub.conflicts()


def test_the_row_in_the_way_is_saved_before_it_is_overwritten(start):
    trial = backed_up(start)
    restore(trial, [move(1, 2)], [move(2, 3), move(5, 2)])
    give_up_rows_in_the_way(trial)
    log = (trial.hub.file.parent / "hub.log").read_text()
    for id in set(re.findall(r"hub undo (kept-\w+)", log)):
        assert trial.hub.command("undo", id, "--yes").code == 0
    assert (2, "lamp") in rows_of(trial, EVERYTHING)[1]


@pytest.mark.usefixtures("each_kind_of_copy")
@pytest.mark.parametrize("action", ["CASCADE", "RESTRICT"])
def test_the_children_of_both_rows_end_up_with_their_parents(start, action):
    reference = f"REFERENCES item (id) ON UPDATE CASCADE ON DELETE {action}"
    parts = f"CREATE TABLE part (name text PRIMARY KEY, item int {reference})"
    trial = backed_up(start, "", parts, "INSERT INTO part VALUES ('bulb', 1), ('leg', 5)")
    restore(trial, [move(1, 2)], [move(2, 3), move(5, 2)])
    give_up_rows_in_the_way(trial, "part")
    query = "SELECT item.*, part.name FROM item LEFT JOIN part ON item = id"
    assert rows_of(trial, query) == [[(2, "desk", "leg"), (3, "lamp", "bulb")]] * 2
    assert trial.dead_letters() == [] and not trial.hub.conflicts()


@pytest.mark.usefixtures("in_order")
def test_a_row_of_the_copy_stays_although_its_keys_have_been_reused(start):
    trial = backed_up(start)
    trial.sites[1].run("INSERT INTO item VALUES (2, 'own')")
    restore(trial, [], [move(5, 2), "INSERT INTO item VALUES (5, 'sofa')"])
    assert (2, "own") in rows_of(trial, EVERYTHING)[1]
    assert len(trial.dead_letters()) == 1


@pytest.mark.usefixtures("in_order")
def test_a_move_is_blocked_by_a_row_whose_removal_awaits_an_answer(start):
    fill = "INSERT INTO item VALUES " + ", ".join(f"({number}, 'old')" for number in range(10, 160))
    trial = backed_up(start, "", fill)
    trial.source.run("UPDATE item SET id = id + 1000 WHERE id >= 10")
    clock.sleep(10)
    trial.sites[1].run("UPDATE item SET id = id - 1000 WHERE id >= 10")
    clock.sleep(10)
    trial.hub.command("verify")
    clock.sleep(10)
    (question,) = trial.hub.conflicts()
    assert question["kind"] == "removals"
    trial.source.run(move(5, 10))
    clock.sleep(10)
    trial.hub.resolve(question, "hub")
    clock.sleep(30)
    give_up_rows_in_the_way(trial)
    source, copy = rows_of(trial, EVERYTHING)
    assert copy == source
    assert trial.dead_letters() == [] and not trial.hub.conflicts()


@pytest.mark.usefixtures("in_order")
def test_a_row_of_the_copy_stays(start):
    trial = backed_up(start)
    trial.sites[1].run("INSERT INTO item VALUES (2, 'own')")
    restore(trial, ["UPDATE item SET name = 'bulb' WHERE id = 1"], [move(5, 2)])
    assert rows_of(trial, EVERYTHING)[1] == [(1, "bulb"), (2, "own"), (5, "desk")]
    assert len(trial.dead_letters()) == 1
