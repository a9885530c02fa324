"""The simulated operator tells an incident's question from those that the sites' writes raise meanwhile."""

import json
from itertools import product

import pytest

from tests.hub.clock import clock
from tests.hub.randomised import backups, dialects
from tests.hub.randomised.column_types import AMOUNT, KEY_TYPES, TAG
from tests.hub.randomised.dice import Dice
from tests.hub.randomised.plan import Plan
from tests.hub.randomised.schema import Column, Reference, Table
from tests.hub.randomised.setups import MARIADB, SQLITE, Setup
from tests.hub.randomised.trial import trial_of
from tests.hub.randomised.virtual import hubs

pytestmark = pytest.mark.long

END_SESSION = "DELETE FROM sessions WHERE tag = 'hot1'"
SALE = "UPDATE accounts SET quantity = quantity - 20 WHERE tag = 'hot1'"
RIVAL_EDIT = "UPDATE accounts SET state = '{site}' WHERE tag = 'hot1'"


@pytest.fixture
def trial(tmp_path):
    setup = Setup((SQLITE, SQLITE), is_virtual=True, is_contended=True, has_incidents=True)
    with trial_of(Plan(1, setup, ()), tmp_path, None, 15) as trial:
        trial._prepare(Dice(1))
        trial.contention.create_tables(Dice(1))
        trial.agree()
        yield trial


def test_the_operator_awaits_the_question_of_a_hub_that_has_yet_to_notice_its_restore(trial, monkeypatch):
    trial.hub.back_up()
    for site in (trial.source, trial.oracle):
        site.run(SALE)
    trial.agree()
    trial.hub.restore()
    trial.incidents.begin(is_of_hub=True)
    monkeypatch.setattr(hubs, "READY_SECONDS_MAX", 0)  # the first look comes before the hub's first step
    trial.agree()
    assert "held" in [each["kind"] for each in trial.hub.conflicts("resolved")]


def lose_log_after_repeat(trial, statements, unlogged=()):
    """Both sites run the `statements` at once.  Then they run the `unlogged` ones, and lose their logs."""

    def run_in_both(some):
        trial.hub.stop()
        for site in trial.sites:
            for statement in some:
                site.run(statement.format(site=site.name))
                trial.oracle.run(statement.format(site=site.name))

    run_in_both(statements)
    trial.start_hub()
    trial.hub.settle()
    assert [each["kind"] for each in trial.hub.conflicts()] == ["repeat"]
    run_in_both(unlogged)
    for site in trial.sites:
        backups.remove_log(site, site.name)
    trial.incidents.begin()


@pytest.mark.parametrize("unlogged", [[], [RIVAL_EDIT]])
def test_a_chance_repeat_gets_its_usual_answer_during_an_incident(trial, unlogged):
    lose_log_after_repeat(trial, [END_SESSION, SALE], unlogged)
    trial.start_hub()
    assert trial.incidents.conflicts() == []
    trial.agree()
    closed = json.loads(trial.hub.command("conflicts", "list", "--status", "resolved").out)
    assert [each["winner"] for each in closed if each["kind"] == "repeat"] == ["both"]
    assert any(each.get("incident") for each in closed) == bool(unlogged)


def test_a_question_about_sales_alone_still_fails_an_incident(trial):
    lose_log_after_repeat(trial, [SALE])
    with pytest.raises(AssertionError, match="no part of the incident's question"):
        trial.agree()


@pytest.mark.parametrize("key", [("tag", "period"), ("period", "tag")])
def test_the_operator_finds_a_row_whose_tag_is_part_of_a_wider_key(trial, key):
    columns = [Column("tag", TAG, is_nullable=False), Column("period", AMOUNT, is_nullable=False), Column("state", TAG)]
    table = trial.schema["bookings"] = Table("bookings", {each.name: each for each in columns}, key)
    trial.migrate([dialects.create_table(table, trial.schema, SQLITE, Dice(1))])
    for site in (trial.source, trial.oracle):
        site.run("INSERT INTO bookings VALUES ('first', 1, 'new')")
    trial.agree()
    trial.hub.stop()
    for site in trial.sites:
        for each in (site, trial.oracle):
            each.run(f"UPDATE bookings SET state = '{site.name}'")
        backups.remove_log(site, site.name)
    trial.incidents.begin()
    trial.agree()
    closed = json.loads(trial.hub.command("conflicts", "list", "--status", "resolved").out)
    assert [(each["entity"], each["field"]) for each in closed] == [("bookings", "state")]


@pytest.mark.slow
def test_the_operator_keeps_the_new_rows_of_both_sites_in_a_table_without_a_key(mariadb_server, tmp_path):
    """Both sites delete one row and insert a new one.  The hub cannot tell that from two edits of the deleted row."""
    setup = Setup((MARIADB, MARIADB), has_incidents=True)
    with trial_of(Plan(1, setup, ()), tmp_path, lambda kind: mariadb_server, 120) as trial:
        trial._prepare(Dice(1))
        columns = [Column("tag", TAG, is_nullable=False), Column("marker", TAG)]
        references = [Reference(("marker",), "marker", on_delete="CASCADE", on_update="CASCADE")]
        table = trial.schema["notes"] = Table("notes", {each.name: each for each in columns}, references=references)
        trial.migrate([dialects.create_table(table, trial.schema, MARIADB, Dice(1))])
        for site in (trial.source, trial.oracle):
            site.run("INSERT INTO notes (tag) VALUES ('deleted'), ('first'), ('second'), ('third')")
        trial.agree()
        trial.hub.stop()
        for site in trial.sites:
            for each in (site, trial.oracle):
                each.run("DELETE FROM notes WHERE tag = 'deleted'")
                each.run(f"INSERT INTO notes (tag) VALUES ('{site.name}')")
        backups.remove_log(trial.source, "source")
        trial.incidents.begin()
        trial.agree()
        closed = json.loads(trial.hub.command("conflicts", "list", "--status", "resolved").out)
        assert {each["kind"] for each in closed} == {"held"}


def test_the_operator_frees_a_unique_value_that_its_answers_have_given_to_two_rows(trial):
    """The copy is nearer to the truth about the first row, but still has the code that has passed to the second."""
    columns = [Column("tag", TAG, is_nullable=False), Column("code", KEY_TYPES[0]), Column("owner", TAG)]
    references = [Reference(("owner",), "marker", on_delete="CASCADE", on_update="CASCADE")]
    table = Table("badges", {each.name: each for each in columns}, ("tag",), [("code",)], references)
    trial.schema["badges"] = table
    trial.migrate([dialects.create_table(table, trial.schema, SQLITE, Dice(1))])
    for site in (trial.source, trial.oracle):
        site.run("INSERT INTO badges VALUES ('first', 'a', 'source'), ('second', 'b', 'source')")
    trial.agree()
    trial.hub.back_up()
    trial.agree()
    trial.hub.restore()
    source, copy = trial.sites
    changes = (source, "code = 'c'", "first"), (source, "code = 'a'", "second"), (copy, "owner = 'copy'", "first")
    for site, change, tag in changes:
        for each in (site, trial.oracle):
            each.run(f"UPDATE badges SET {change} WHERE tag = '{tag}'")
    trial.incidents.begin()
    trial.agree()
    assert "UNIQUE constraint failed: badges.code" in trial.hub.log.read_text()
    assert sorted(copy.run("SELECT * FROM badges")) == [("first", "c", "copy"), ("second", "a", "source")]


def test_the_operator_reads_previews_that_have_the_last_sales(trial):
    (source, copy), backup = trial.sites, backups.dump(trial.source)
    for site in (copy, trial.oracle):
        site.run(SALE)
    trial.agree()
    backups.restore(source, backup, in_place=False)
    trial.ids.note_restore([source], trial.schema)
    trial.incidents.begin(restored=source)
    trial.await_none(lambda: [] if trial.incidents.conflicts() else ["the hub does not ask"])
    clock.stall("stream/source", "stream/copy")
    for site in (copy, trial.oracle):
        site.run(SALE)
    for _ in range(3):
        trial.incidents.attend()
        clock.sleep(0.2)
    clock.stall()
    trial.agree()
    assert not trial.hub.conflicts()


@pytest.fixture
def shelves(tmp_path, request):
    """Return a trial with a one-way copy, in which the shelves a and z each have a book."""
    one_way = {"is_two_way": False, "starts_two_way": False}
    setup = Setup((SQLITE, SQLITE), is_virtual=True, has_nodes=request.param, has_incidents=True, **one_way)
    with trial_of(Plan(1, setup, ()), tmp_path, None, 15) as trial:
        trial._prepare(Dice(1))
        tag, code = Column("tag", TAG, is_nullable=False), Column("code", TAG, is_nullable=False)
        reference = Reference(("code",), "shelves", on_delete="NO ACTION", on_update="CASCADE")
        for name, key, references in ("shelves", "code", []), ("books", "tag", [reference]):
            table = trial.schema[name] = Table(name, {"tag": tag, "code": code}, (key,), references=references)
            trial.migrate([dialects.create_table(table, trial.schema, SQLITE, Dice(1))])
            for site in (trial.source, trial.oracle):
                site.run(f"INSERT INTO {name} VALUES ('first', 'a'), ('second', 'z')")
        yield trial


def restore_hub_between(trial, forgotten, later):
    """Both are lists of the shelves' old and new codes."""
    for moves, incident in (forgotten, trial.hub.back_up), (later, trial.hub.restore):
        trial.agree()
        incident()
        for (old, new), site in product(moves, (trial.source, trial.oracle)):
            site.run(f"UPDATE shelves SET code = '{new}' WHERE code = '{old}'")
    trial.incidents.begin(is_of_hub=True)
    trial.agree()


@pytest.mark.parametrize("shelves", [True], indirect=True, ids=["sites"])
def test_the_operator_deletes_a_row_under_its_forgotten_key_and_leaves_the_one_that_has_the_children(shelves):
    restore_hub_between(shelves, ["ab"], ["bc"])
    assert "that no source has, such as b." in shelves.hub.logs[0].read_text()


@pytest.mark.parametrize("shelves", [False, True], indirect=True, ids=["one node", "sites"])
@pytest.mark.parametrize("is_mirror", [True, False], ids=["mirror", "in order"])
def test_the_operator_gives_up_a_forgotten_row_that_blocks_a_change_of_key(request, shelves, is_mirror):
    if not is_mirror:
        request.getfixturevalue("in_order")
    restore_hub_between(shelves, ["ab"], ["bc", "zb"])
