"""What `hub init` does with a file that still has the entity of a dropped table, in virtual time."""

import pytest

from tests.cli.running import call
from tests.hub.clock import clock
from tests.hub.randomised import commands
from tests.hub.randomised.test_findings import ITEMS, make_two_way, rows_of, start

__all__ = ["start"]
pytestmark = pytest.mark.long

NOTES = "CREATE TABLE note (id INTEGER PRIMARY KEY, body text)"


def drop_notes(trial):
    trial.source.run("DROP TABLE note")
    clock.sleep(20)


def assert_inserts_of_all_sites_are_kept(trial, table):
    for site in trial.sites:
        site.run(f"INSERT INTO {table} (body) VALUES ('{site.name}')")
    assert rows_of(trial, f"SELECT body FROM {table}") == [sorted((site.name,) for site in trial.sites)] * 2


@pytest.mark.parametrize("asks", [False, True])
def test_another_table_can_be_added_and_the_dropped_one_can_still_return(start, asks):
    trial = start(ITEMS, NOTES, "CREATE TABLE shop (name text PRIMARY KEY)", asks_about_drops=asks)
    assert trial.runtime.remove(["--table", "item"])[0] == 0
    trial.source.run("INSERT INTO item VALUES ('a', 1)")
    drop_notes(trial)
    commands.edit_with_init(trial, "--tables", "item")
    commands.reload(trial)
    assert rows_of(trial, "SELECT * FROM item") == [[("a", 1)]] * 2
    trial.source.run(NOTES)
    clock.sleep(20)
    assert_inserts_of_all_sites_are_kept(trial, "note")


def test_a_copy_becomes_two_way_also_for_the_tables_that_come_before_and_after(start):
    trial = start(ITEMS, NOTES, starts_two_way=False)
    drop_notes(trial)
    trial.source.run(NOTES.replace("note", "memo"))
    clock.sleep(10)
    document = commands.read_file(trial)
    document["entities"]["note"]["ids"] = "interleaved"  # which a SQLite file that is read cannot keep to
    commands.write_file(trial, document)
    make_two_way(trial)
    trial.source.run(NOTES)
    clock.sleep(20)
    assert_inserts_of_all_sites_are_kept(trial, "memo")
    assert_inserts_of_all_sites_are_kept(trial, "note")


def test_a_table_that_has_taken_the_dropped_name_gets_the_ids_for_its_own_entity(start):
    trial = start(ITEMS, NOTES, NOTES.replace("note", "memo"), starts_two_way=False)
    drop_notes(trial)
    trial.source.run("ALTER TABLE memo RENAME TO note")
    clock.sleep(20)
    make_two_way(trial)
    trial.hub.settle()
    assert_inserts_of_all_sites_are_kept(trial, "note")


@pytest.mark.parametrize(("is_in_file", "answers"), [(True, True), (True, False), (False, True), (False, False)])
def test_no_copy_becomes_two_way_while_the_entity_could_go_on_with_its_ids(start, is_in_file, answers):
    trial = start(ITEMS, *[NOTES] * is_in_file, starts_two_way=False, asks_about_drops=True)
    if not is_in_file:
        trial.source.run(NOTES)
        clock.sleep(10)
    drop_notes(trial)
    assert "Answer the question" in call("hub", "init", str(trial.hub.file), "--two-way").err
    if answers:
        (question,) = trial.hub.conflicts()
        trial.hub.resolve(question, "source")
        trial.hub.settle()
    else:
        document = commands.read_file(trial)
        document["flows"][0]["known_tables"] = ["item", "marker", "note"]
        document["entities"].pop("note", None)
        commands.write_file(trial, document)
    make_two_way(trial)
    trial.sites[1].run("INSERT INTO item VALUES ('a', 1)")
    assert rows_of(trial, "SELECT * FROM item") == [[("a", 1)]] * 2


@pytest.mark.parametrize("is_kept_from_all", [False, True])
def test_an_added_database_is_to_get_a_later_table_only_if_the_others_are(start, tmp_path, is_kept_from_all):
    trial = start(ITEMS, NOTES)
    drop_notes(trial)
    document = commands.read_file(trial)
    document["flows"][1]["except"] = ["note"] * is_kept_from_all
    commands.write_file(trial, document)
    commands.edit_with_init(trial, "--to", f"sqlite:///{tmp_path}/depot.db", "--two-way")
    (flow,) = (each for each in commands.read_file(trial)["flows"] if each["system"] == "depot")
    assert flow.get("except", []) == ["note"] * is_kept_from_all


def test_a_table_is_missing_until_the_hub_has_seen_that_it_was_not_renamed(start):
    trial = start(ITEMS, NOTES)
    trial.hub.stop()
    trial.source.run("ALTER TABLE note RENAME TO memo")
    assert "may be one of them: note" in call("hub", "init", str(trial.hub.file), "--tables", "memo").err
