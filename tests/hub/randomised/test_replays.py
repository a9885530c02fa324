"""A seed in virtual time takes the same course in every run, and a failure comes with a short plan that repeats it."""

import re
import sqlite3

import pytest

from tests.hub.clock import clock
from tests.hub.randomised import verdicts
from tests.hub.randomised.events.registry import EVENTS
from tests.hub.randomised.plan import Plan
from tests.hub.randomised.setups import SQLITE, Setup
from tests.hub.randomised.trial import trial_of

pytestmark = pytest.mark.long

PLAIN = Setup((SQLITE, SQLITE), is_virtual=True)
PLANS = {
    "one hub": (
        PLAIN._replace(reshapes=True),
        "create_tables_for_migrations start_hub agree alter_keyless_table write_steadily agree back_up_hub work "
        "kill_and_start_hub work agree remove_table_and_add_it_again",
    ),
    "a node at each site": (
        PLAIN._replace(has_nodes=True, has_subsets=True, is_contended=True),
        "create_contended_tables create_divided_tables start_hub agree delay_lines start_readers work cut_line work "
        "kill_and_start_node work mend_lines work",
    ),
}


def course_of(plan, folder):
    """Return the statements and the hub's log with their times, the number of steps, and all that the files hold."""
    folder.mkdir()
    with trial_of(plan, folder, None, verdicts.PATIENCE) as trial:
        trial.run()
        # `hub init` checks a file on a scratch store, which has a random name.
        log = [line for line in (folder / "hub.log").read_text().splitlines() if "store opened" not in line]
        course = [trial.journal.entries, log, clock.virtual.steps, clock.virtual.now]
        for site in trial.sites:
            with site.database.cursor() as cursor:
                course.append(list(sqlite3.Connection.iterdump(cursor.connection)))
    return course


@pytest.mark.parametrize("name", PLANS)
def test_a_plan_takes_the_same_course_twice(name, tmp_path):
    setup, events = PLANS[name]
    plan = Plan.with_events(1, setup, events.split())
    first = course_of(plan, tmp_path / "run")
    (tmp_path / "run").rename(tmp_path / "first")
    assert course_of(plan, tmp_path / "run") == first


def test_a_failure_shrinks_and_its_command_replays_it(tmp_path, monkeypatch):
    def damage_oracle(trial, dice):
        trial.oracle.run("INSERT INTO marker VALUES ('stray', 0)")

    monkeypatch.setitem(EVENTS, "damage_oracle", EVENTS["write"]._replace(run=damage_oracle))
    monkeypatch.setattr(verdicts, "PATIENCE", 3)
    plan = Plan.with_events(1, PLAIN, ["create_table", "fill", "start_hub", "damage_oracle", "write"])

    def failure(folder, seconds):
        folder.mkdir()
        with pytest.raises(AssertionError, match="marker has 0 rows with the tag stray") as raised:
            verdicts.require_success(plan, folder, "pytest", shrink_for=seconds)
        return raised.value

    found = failure(tmp_path / "shrinking", 200)
    monkeypatch.setenv("RANDOMISED_STEPS", steps := re.search(r"RANDOMISED_STEPS=(\S+) pytest", found.__notes__[-1])[1])
    assert steps == "4"
    assert str(failure(tmp_path / "replay", 0)) == str(found)
