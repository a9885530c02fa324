"""A SQLite copy has a value that reads like the right one, but is of another storage class."""

import pytest

from crdtsync.hub.stages.inbound.backfills import Backfills
from tests.cli.running import call
from tests.hub.clock import clock
from tests.hub.randomised.plan import Plan
from tests.hub.randomised.setups import SQLITE, Setup
from tests.hub.randomised.test_findings import SETTLING_SECONDS, make_two_way, rows_of, start
from tests.hub.randomised.trial import trial_of
from tests.hub.whole_databases.databases import SQLite, init

__all__ = ["start"]
pytestmark = pytest.mark.long

ALIKE = ("7", "'7'", "X'37'")
PAIRS = [(right, wrong) for right in ALIKE for wrong in ALIKE if right != wrong]
EVERYTHING = "SELECT id, quote(untyped), quote(data), quote(word), quote(number) FROM item"


def start_one_way(start, **features):
    rows = ", ".join(f"({id}, {right}, {right}, {right}, {right})" for id, (right, _) in enumerate(PAIRS * 4))
    return start(
        "CREATE TABLE item (id int PRIMARY KEY, untyped, data blob, word text, number int)",
        f"INSERT INTO item VALUES {rows}",
        starts_two_way=False,
        **features,
    )


def edit_copy(trial):
    """Give each kind of column each other class."""
    source, copy = trial.sites
    damages = [(column, wrong) for column in ("untyped", "data", "word", "number") for _, wrong in PAIRS]
    for id, (column, wrong) in enumerate(damages):  # one in each row, since a repair writes the whole row
        copy.run(f"UPDATE item SET {column} = {wrong} WHERE id = {id}")
    assert len(set(copy.run(EVERYTHING)) - set(source.run(EVERYTHING))) == 20  # the last two convert 7 and '7'


def test_verification_repairs_it_in_each_kind_of_column(start):
    trial = start_one_way(start, is_two_way=False)
    expected = sorted(trial.source.run(EVERYTHING))
    edit_copy(trial)
    clock.sleep(5)
    trial.hub.command("verify")
    assert rows_of(trial, EVERYTHING) == [expected] * 2


def test_it_is_overwritten_when_the_copy_becomes_two_way(start):
    trial = start_one_way(start)
    expected = sorted(trial.source.run(EVERYTHING))
    edit_copy(trial)
    make_two_way(trial)
    assert rows_of(trial, EVERYTHING) == [expected] * 2


def test_it_is_an_edit_if_the_log_shows_it_before_the_row_is_read(start, monkeypatch):
    trial = start_one_way(start)
    with monkeypatch.context() as patch:
        patch.setattr(Backfills, "_in_turn", lambda self: iter(()))  # as while other tables are being read
        make_two_way(trial)
        clock.sleep(3)
        edit_copy(trial)
        expected = sorted(trial.sites[1].run(EVERYTHING))
        clock.sleep(3)
    assert rows_of(trial, EVERYTHING) == [expected] * 2


def test_two_tables_that_differ_in_it_at_the_first_start_come_to_agree(tmp_path):
    with trial_of(Plan(1, Setup((SQLITE, SQLITE), is_virtual=True), ()), tmp_path, None, SETTLING_SECONDS) as trial:
        for site, values in zip(trial.sites, zip(*PAIRS, strict=True), strict=True):
            site.run("CREATE TABLE item (name text PRIMARY KEY, untyped)")
            site.run("INSERT INTO item VALUES " + ", ".join(f"('k{id}', {each})" for id, each in enumerate(values)))
        trial.start_hub()
        expected = [(f"k{id}", right) for id, (right, _) in enumerate(PAIRS)]
        assert rows_of(trial, "SELECT name, quote(untyped) FROM item") == [expected] * 2


@pytest.mark.parametrize(("right", "wrong"), PAIRS)
def test_the_first_copy_asks_before_it_overwrites_such_a_value(tmp_path, right, wrong):
    plan = Plan(1, Setup((SQLITE, SQLITE), is_virtual=True, is_two_way=False, starts_two_way=False), ())
    query = "SELECT quote(a) FROM item"
    with trial_of(plan, tmp_path, None, SETTLING_SECONDS) as trial:
        for site, value in zip(trial.sites, (right, wrong), strict=True):
            site.run("CREATE TABLE item (name text PRIMARY KEY, a, word text)")
            site.run(f"INSERT INTO item VALUES ('k', {value}, 7)")
        trial.start_hub()
        assert rows_of(trial, query) == [[(right,)], [(wrong,)]]
        (question,) = trial.hub.conflicts()
        trial.hub.resolve(question, "hub")
        assert rows_of(trial, query) == [[(right,)]] * 2


@pytest.mark.threads
def test_a_plan_foresees_the_question_about_such_a_row(tmp_path):
    source, copy = SQLite(tmp_path / "source.db"), SQLite(tmp_path / "copy.db")
    for database, value in (source, "7"), (copy, "'7'"):
        database.run("CREATE TABLE item (id int PRIMARY KEY, untyped)", f"INSERT INTO item VALUES (1, {value})")
    assert init(tmp_path, source, copy).code == 0
    planned = call("hub", "plan", str(tmp_path / "hub.toml"), "--first-start")
    assert planned.code == 3, planned.err
    assert "0 rows to create, 1 to change, 0 to delete" in planned.out


def test_a_restored_hub_asks_about_a_value_that_has_changed_only_its_class(start):
    trial = start("CREATE TABLE item (id int PRIMARY KEY, untyped)", "INSERT INTO item VALUES (1, X'37')")
    trial.hub.back_up()
    trial.start_hub()
    trial.source.run("INSERT INTO item VALUES (2, 'later')")
    clock.sleep(5)
    trial.hub.restore()
    trial.sites[1].run("UPDATE item SET untyped = '7' WHERE id = 1")
    trial.start_hub()
    query = "SELECT quote(untyped) FROM item WHERE id = 1"
    assert rows_of(trial, query) == [[("X'37'",)], [("'7'",)]]
    (question,) = trial.hub.conflicts()
    trial.hub.resolve(question, "copy")
    assert rows_of(trial, query) == [[("'7'",)]] * 2
