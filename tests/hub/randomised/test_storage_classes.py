"""A one-way SQLite copy gets a value that reads like the right one, but is of another storage class."""

import pytest

from tests.cli.running import call
from tests.hub.clock import clock
from tests.hub.randomised.test_findings import rows_of, start
from tests.hub.whole_databases.databases import SQLite, init

__all__ = ["start"]
pytestmark = pytest.mark.long

ALIKE = ("7", "'7'", "X'37'")
PAIRS = [(right, wrong) for right in ALIKE for wrong in ALIKE if right != wrong]
EVERYTHING = "SELECT id, quote(untyped), quote(data), quote(word), quote(number) FROM item"


def test_verification_repairs_it_in_each_kind_of_column(start):
    rows = ", ".join(f"({id}, {right}, {right}, {right}, {right})" for id, (right, _) in enumerate(PAIRS * 4))
    trial = start(
        "CREATE TABLE item (id int PRIMARY KEY, untyped, data blob, word text, number int)",
        f"INSERT INTO item VALUES {rows}",
        is_two_way=False,
        starts_two_way=False,
    )
    source, copy = trial.sites
    damages = [(column, wrong) for column in ("untyped", "data", "word", "number") for _, wrong in PAIRS]
    for id, (column, wrong) in enumerate(damages):  # one in each row, since a repair writes the whole row
        copy.run(f"UPDATE item SET {column} = {wrong} WHERE id = {id}")
    expected = sorted(source.run(EVERYTHING))
    assert len(set(copy.run(EVERYTHING)) - set(expected)) == 20  # the last two columns convert 7 and '7'
    clock.sleep(5)
    trial.hub.command("verify")
    assert rows_of(trial, EVERYTHING) == [expected] * 2


@pytest.mark.threads
def test_a_plan_asks_nothing_about_such_a_row(tmp_path):
    source, copy = SQLite(tmp_path / "source.db"), SQLite(tmp_path / "copy.db")
    for database, value in (source, "7"), (copy, "'7'"):
        database.run("CREATE TABLE item (id int PRIMARY KEY, untyped)", f"INSERT INTO item VALUES (1, {value})")
    assert init(tmp_path, source, copy).code == 0
    planned = call("hub", "plan", str(tmp_path / "hub.toml"), "--first-start")
    assert planned.code == 0, planned.err
    assert "0 rows to create, 0 to change, 0 to delete" in planned.out
