"""After a lost log, an updated row of a two-way table without a key looks like a missing row and a new one."""

import pytest

from tests.hub.clock import clock
from tests.hub.losses.test_unproven_rows import all_end_with, answer, lose_log
from tests.hub.randomised.test_findings import rows_of, start

__all__ = ["start"]
pytestmark = pytest.mark.long

NOTE = ("CREATE TABLE note (words text)", "INSERT INTO note VALUES ('old'), ('twin'), ('twin')")
NOTES = "SELECT * FROM note"
UPDATE = "UPDATE note SET words = '{}' WHERE words = '{}'"


def notes(words):
    return sorted((each,) for each in words.split())


def run_in_lost_log(trial, site, *statements):
    trial.hub.stop()
    for statement in statements:
        site.run(statement)
    lose_log(trial, site)


@pytest.mark.parametrize(
    ("side", "outcome"), [("source", "mine"), ("copy", "theirs"), ("hub", "theirs"), ("merge", "mine theirs")]
)
def test_a_row_that_two_databases_have_updated_gets_the_form_that_a_person_chooses(start, side, outcome):
    trial = start(*NOTE)
    source, copy = trial.sites
    run_in_lost_log(trial, source, UPDATE.format("mine", "old"))
    copy.run(UPDATE.format("theirs", "old"))
    clock.stall("verify/source")  # so that the hub has the copy's update as an edit
    trial.start_hub()
    clock.sleep(5)
    clock.stall()
    assert rows_of(trial, NOTES) == [notes("mine twin twin"), notes("theirs twin twin")]
    answer(trial, side)
    all_end_with(trial, NOTES, notes(f"{outcome} twin twin"))


@pytest.mark.parametrize("has_nodes", [False, True])
@pytest.mark.parametrize(
    ("statement", "outcome"),
    [
        (UPDATE.format("new", "old"), "new twin twin"),
        (UPDATE.format("twin", "old"), "twin twin twin"),
        (
            "UPDATE note SET words = 'new' WHERE rowid = (SELECT max(rowid) FROM note WHERE words = 'twin')",
            "new old twin",
        ),
    ],
    ids=["update", "further copy", "one of two copies"],
)
def test_a_merge_gives_the_rows_of_the_only_database_that_has_changed_them(start, statement, outcome, has_nodes):
    trial = start(*NOTE, has_nodes=has_nodes)
    clock.sleep(10)
    _, copy = trial.sites
    run_in_lost_log(trial, copy, statement)
    trial.start_hub()
    assert rows_of(trial, NOTES) == [notes("old twin twin"), notes(outcome)]
    answer(trial, "merge")
    all_end_with(trial, NOTES, notes(outcome))


def test_a_row_that_is_updated_again_before_the_comparison_waits_too(start):
    trial = start(*NOTE)
    run_in_lost_log(trial, trial.source, UPDATE.format("new", "old"))
    clock.stall("verify/source")
    trial.start_hub()
    clock.sleep(5)
    trial.source.run(UPDATE.format("newer", "new"))
    clock.sleep(5)
    clock.stall()
    assert rows_of(trial, NOTES) == [notes("newer twin twin"), notes("old twin twin")]
    answer(trial, "hub")
    all_end_with(trial, NOTES, notes("old twin twin"))


@pytest.mark.parametrize(
    ("unlogged", "in_copy", "outcome"),
    [
        ("SELECT 1", UPDATE.format("new", "old"), "new twin twin"),
        ("INSERT INTO note VALUES ('mine'), ('twin')", UPDATE.format("new", "old"), "mine new twin twin twin"),
        (UPDATE.format("new", "old"), UPDATE.format("new", "old"), "new twin twin"),
    ],
    ids=["unchanged", "only added", "same update"],
)
def test_no_question_is_asked_if_no_row_is_missing_or_all_databases_agree(start, unlogged, in_copy, outcome):
    trial = start(*NOTE)
    source, copy = trial.sites
    run_in_lost_log(
        trial, source, "INSERT INTO note VALUES ('brief')", "DELETE FROM note WHERE words = 'brief'", unlogged
    )
    copy.run(in_copy)
    trial.start_hub()
    all_end_with(trial, NOTES, notes(outcome))


@pytest.mark.parametrize(
    ("in_copy", "held", "outcome"),
    [
        ("INSERT INTO note VALUES ('theirs')", 3, "mine theirs twin twin"),
        (UPDATE.format("theirs", "twin"), 4, "mine theirs theirs"),
    ],
    ids=["only added", "updated"],
)
def test_the_question_waits_until_each_database_that_has_lost_its_log_is_compared(start, in_copy, held, outcome):
    """An answer covers the whole table, so it would delete the rows that a later comparison finds."""
    trial = start(*NOTE)
    source, copy = trial.sites
    run_in_lost_log(trial, source, UPDATE.format("mine", "old"))
    copy.run(in_copy)
    lose_log(trial, copy)
    clock.stall("verify/copy")
    trial.start_hub()
    clock.sleep(10)
    assert not trial.hub.conflicts()
    clock.stall()
    clock.sleep(10)
    assert [each["held"] for each in trial.hub.conflicts()] == [{"note": held}]
    answer(trial, "merge")
    all_end_with(trial, NOTES, notes(outcome))


def test_a_row_can_be_deleted_after_its_echo_was_lost(start):
    trial = start(*NOTE)
    source, copy = trial.sites
    clock.stall("stream/copy")
    source.run("INSERT INTO note VALUES ('new')")
    assert rows_of(trial, NOTES) == [notes("new old twin twin")] * 2
    run_in_lost_log(trial, copy)
    clock.stall()
    copy.run("DELETE FROM note WHERE words = 'new'")
    trial.start_hub()
    all_end_with(trial, NOTES, notes("old twin twin"))
