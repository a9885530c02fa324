"""A copy that follows migrations while the hub only writes to it, and then becomes two-way again, in virtual time."""

import pytest

from tests.hub.clock import clock
from tests.hub.randomised import commands
from tests.hub.randomised.test_findings import SETTLING_SECONDS, rows_of, start

__all__ = ["start"]
pytestmark = pytest.mark.long

TABLE = ("CREATE TABLE item (name text PRIMARY KEY, price int, size int)", "INSERT INTO item VALUES ('lamp', 1, 2)")
RENAME, CHAIN = ["RENAME price TO cost"], ["RENAME size TO width", "RENAME price TO size"]


def set_directions(trial, source, copy):
    document = commands.read_file(trial)
    for flow in document["flows"]:
        flow["direction"] = source if flow["system"] == "source" else copy
    commands.write_file(trial, document)
    commands.reload(trial)


def make_one_way(trial, *, keeps_triggers):
    set_directions(trial, "in", "out")
    clock.sleep(3)
    if not keeps_triggers:
        for (name,) in trial.sites[1].run("SELECT name FROM sqlite_master WHERE type = 'trigger'"):
            trial.sites[1].run(f'DROP TRIGGER "{name}"')


def assert_edits_travel_both_ways(trial, first, second):
    source, copy = trial.sites
    clock.sleep(SETTLING_SECONDS)
    assert not trial.hub.conflicts()
    source.run(f"UPDATE item SET {first} = 3")
    copy.run(f"UPDATE item SET {second} = 4")
    assert rows_of(trial, f"SELECT {first}, {second} FROM item") == [[(3, 4)]] * 2


@pytest.mark.parametrize("keeps_triggers", [False, True])
@pytest.mark.parametrize(
    ("alterations", "columns"),
    [(RENAME, ("cost", "size")), (CHAIN, ("size", "width")), (["DROP size", "ADD weight int"], ("price", "weight"))],
    ids=["rename", "chain", "drop and add"],
)
def test_what_the_hub_has_altered_in_a_copy_is_no_migration_of_that_copy(start, alterations, columns, keeps_triggers):
    trial = start(*TABLE, reshapes=True)
    make_one_way(trial, keeps_triggers=keeps_triggers)
    for alteration in alterations:
        trial.source.run(f"ALTER TABLE item {alteration}")
        clock.sleep(SETTLING_SECONDS)
    set_directions(trial, "both", "both")
    assert_edits_travel_both_ways(trial, *columns)


@pytest.mark.parametrize("keeps_triggers", [False, True])
def test_renames_that_a_copy_has_repeated_itself_are_followed_once(start, keeps_triggers):
    trial = start(*TABLE)
    document = commands.read_file(trial)
    flow = next(each for each in document["flows"] if each["system"] == "copy")
    for key in ("table_like", "schema", "follow_renames", "follow_drops"):
        flow.pop(key, None)
    commands.write_file(trial, document)
    make_one_way(trial, keeps_triggers=keeps_triggers)
    for site in trial.sites:
        for alteration in CHAIN:
            site.run(f"ALTER TABLE item {alteration}")
        clock.sleep(SETTLING_SECONDS)
    set_directions(trial, "both", "both")
    assert_edits_travel_both_ways(trial, "size", "width")
