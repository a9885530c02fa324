"""A table gains a unique index, is edited while the hub does not read it, and returns with the same key or another."""

import pytest

from tests.hub.clock import clock
from tests.hub.randomised import commands
from tests.hub.randomised.test_findings import rows_of, start

__all__ = ["start"]
pytestmark = pytest.mark.long

BEFORE, AFTER = [("bed", 3), ("desk", 2), ("lamp", 1)], [("bed", 3), ("lamp", None)]
CHANGES = [("*", "code"), ("name", "*"), ("name", "code")]
ROWS = "SELECT name, price FROM item"


def start_with(start, key, **features):
    trial = start(
        "CREATE TABLE other (name text PRIMARY KEY)",
        f"CREATE TABLE item (name text NOT NULL {'' if key == '*' else 'UNIQUE'}, code text NOT NULL, price int)",
        "INSERT INTO item VALUES ('lamp', 'l', 1), ('desk', 'd', 2), ('bed', 'b', 3)",
        **features,
    )
    trial.source.run("CREATE UNIQUE INDEX codes ON item (code)")
    clock.sleep(10)
    return trial


def edit_rows(site):
    site.run("DELETE FROM item WHERE name = 'desk'")
    site.run("UPDATE item SET price = NULL WHERE name = 'lamp'")


def remove_edit_and_add(trial):
    """Afterwards the table is in the file again, which the hub has yet to load."""
    trial.hub.stop()
    code, output = trial.runtime.remove(["--table", "item"])
    assert code == 0, output
    trial.start_hub()
    edit_rows(trial.source)
    commands.edit_with_init(trial, "--tables", "item")


def set_key(trial, key, name="item"):
    document = commands.read_file(trial)
    document["entities"][name] = document["entities"].pop("item") | {"key": key}
    commands.write_file(trial, document)


def reload_with(trial, key, name="item"):
    set_key(trial, key, name)
    commands.reload(trial)


def edit_flows(trial, flows, **settings):
    document = commands.read_file(trial)
    for flow in document["flows"][flows]:
        flow.update(settings)
    commands.write_file(trial, document)


def accept_key(trial, expected):
    """Answer for one database after the other.  No row changes, and nothing else is asked in between."""
    for left in (2, 1):
        assert rows_of(trial, ROWS) == expected
        questions = trial.hub.conflicts()
        assert [each["kind"] for each in questions] == ["changed"] * left
        trial.hub.resolve(questions[0], questions[0]["sides"][0]["system"])
    assert rows_of(trial, ROWS) == expected


def choose(trial, side):
    (question,) = trial.hub.conflicts()
    assert question["kind"] == "held"
    trial.hub.resolve(question, side)


def assert_refused(trial, copied):
    """The one-way copy keeps its rows, whichever answer the source's question gets."""
    for _ in range(2):
        assert rows_of(trial, ROWS)[-1] == copied
        questions = trial.hub.conflicts()
        assert questions and not trial.hub.strict_status()[0]
        for question in questions:
            assert "give the entity a new name" in question["reason"]
            assert [side["system"] for side in question["sides"]] == ["hub"]
            trial.hub.resolve(question, "hub")


def test_it_keeps_its_former_key_and_the_edits_count(start):
    trial = start_with(start, "*")
    remove_edit_and_add(trial)
    commands.reload(trial)
    assert (rows_of(trial, ROWS), trial.hub.conflicts()) == ([AFTER, AFTER], [])


@pytest.mark.parametrize(("old", "new"), CHANGES)
def test_the_rows_that_differ_are_held_if_it_returns_with_another_key(start, old, new):
    trial = start_with(start, old)
    remove_edit_and_add(trial)
    reload_with(trial, new)
    accept_key(trial, [AFTER, BEFORE])
    choose(trial, "source")
    assert (rows_of(trial, ROWS), trial.hub.conflicts()) == ([AFTER, AFTER], [])


def test_so_are_those_that_change_while_the_hub_asks_about_the_key(start):
    trial = start_with(start, "name")
    reload_with(trial, "code")
    edit_rows(trial.sites[1])
    accept_key(trial, [BEFORE, AFTER])
    choose(trial, "copy")
    assert (rows_of(trial, ROWS), trial.hub.conflicts()) == ([AFTER, AFTER], [])


def test_equal_rows_need_no_further_question(start):
    trial = start_with(start, "*")
    reload_with(trial, "code")
    accept_key(trial, [BEFORE, BEFORE])
    edit_rows(trial.source)
    assert (rows_of(trial, ROWS), trial.hub.conflicts()) == ([AFTER, AFTER], [])


def test_flows_without_verification_hold_the_differing_rows_too(start):
    trial = start_with(start, "name")
    remove_edit_and_add(trial)
    edit_flows(trial, slice(None), verify=False)
    reload_with(trial, "code")
    accept_key(trial, [AFTER, BEFORE])
    choose(trial, "source")
    assert (rows_of(trial, ROWS), trial.hub.conflicts()) == ([AFTER, AFTER], [])


@pytest.mark.parametrize(("old", "new"), CHANGES)
@pytest.mark.parametrize("sites", [2, 3], ids=["one-way", "beside a two-way copy"])
def test_another_key_is_refused_for_a_one_way_copy_and_the_advice_works(start, sites, old, new):
    trial = start_with(start, old, sites=sites, starts_two_way=sites > 2)
    edit_flows(trial, slice(-1, None), direction="out")
    commands.reload(trial)
    remove_edit_and_add(trial)
    reload_with(trial, new)
    assert_refused(trial, BEFORE)
    reload_with(trial, old)
    clock.sleep(15)
    (question,) = trial.hub.conflicts()  # about the row that was deleted while the table was not read
    trial.hub.resolve(question, "source")
    assert (rows_of(trial, ROWS), trial.hub.conflicts()) == ([AFTER] * sites, [])
    reload_with(trial, new)
    assert_refused(trial, AFTER)
    reload_with(trial, new, name="article")
    assert (rows_of(trial, ROWS), trial.hub.conflicts()) == ([AFTER] * sites, [])
    trial.source.run("DELETE FROM item WHERE name = 'bed'")
    trial.source.run("UPDATE item SET price = 5")
    assert (rows_of(trial, ROWS), trial.hub.conflicts()) == ([[("lamp", 5)]] * sites, [])
    assert trial.hub.strict_status()[0]


def test_it_is_refused_if_only_a_deleted_row_had_another_key(start):
    trial = start_with(start, "name", starts_two_way=False)
    trial.source.run("UPDATE item SET code = name WHERE name <> 'desk'")
    assert rows_of(trial, ROWS) == [BEFORE, BEFORE]
    trial.hub.stop()
    trial.source.run("DELETE FROM item WHERE name = 'desk'")
    set_key(trial, "code")
    trial.start_hub()
    assert_refused(trial, BEFORE)


def assert_in_sync(trial, query, expected):
    assert (rows_of(trial, query), trial.hub.conflicts()) == ([expected, expected], [])
    assert trial.hub.strict_status()[0]


def test_the_copy_goes_on_if_the_new_key_has_the_same_values(start):
    trial = start_with(start, "name", starts_two_way=False)
    trial.source.run("UPDATE item SET code = name")
    assert_in_sync(trial, ROWS, BEFORE)
    reload_with(trial, "code")
    assert_in_sync(trial, ROWS, BEFORE)
    edit_rows(trial.source)
    assert_in_sync(trial, ROWS, AFTER)


@pytest.mark.parametrize("is_edited", [False, True], ids=["unchanged rows", "edited meanwhile"])
def test_a_key_column_that_is_renamed_while_the_hub_is_stopped_needs_no_question(start, is_edited):
    trial = start(
        "CREATE TABLE item (name text PRIMARY KEY, price int)",
        "INSERT INTO item VALUES ('lamp', 1), ('desk', 2), ('bed', 3)",
        starts_two_way=False,
    )
    trial.hub.stop()
    if is_edited:
        edit_rows(trial.source)
    for site in trial.sites:
        site.run("ALTER TABLE item RENAME COLUMN name TO title")
    set_key(trial, "title")
    trial.start_hub()
    assert_in_sync(trial, "SELECT * FROM item", AFTER if is_edited else BEFORE)
    trial.hub.stop()
    trial.start_hub()
    trial.source.run("DELETE FROM item WHERE title <> 'bed'")
    assert_in_sync(trial, "SELECT * FROM item", [("bed", 3)])
