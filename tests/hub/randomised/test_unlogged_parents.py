"""A parent's change of key is in no log, while that of its children is."""

import pytest

from tests.hub.clock import clock
from tests.hub.randomised.test_findings import rows_of, start

__all__ = ["start"]
pytestmark = pytest.mark.long


def test_a_child_moves_to_a_parent_that_awaits_the_deletion_of_its_former_one(start):
    """Without its triggers, the parent's change of key looks like a deletion, and a new row with its unique value."""
    trial = start(
        "CREATE TABLE parent (code text PRIMARY KEY, number int NOT NULL UNIQUE, note text)",
        "CREATE TABLE child (code text REFERENCES parent ON UPDATE CASCADE ON DELETE CASCADE, line int,"
        " PRIMARY KEY (code, line))",
        "INSERT INTO parent VALUES ('a', 1, 'old'), ('b', 2, 'old')",
        "INSERT INTO child VALUES ('a', 1)",
    )
    source = trial.sites[0]
    trial.hub.stop()
    for (trigger,) in source.run("SELECT name FROM sqlite_master WHERE type = 'trigger' AND tbl_name = 'parent'"):
        source.run(f'DROP TRIGGER "{trigger}"')
    source.run("UPDATE parent SET code = 'x', note = 'new' WHERE code = 'a'")
    trial.start_hub()
    clock.sleep(10)
    for question in trial.hub.conflicts():
        trial.hub.resolve(question, question["sides"][0]["system"])
    clock.sleep(60)
    assert rows_of(trial, "SELECT * FROM parent NATURAL JOIN child") == [[("x", 1, "new", 1)]] * 2
    assert not trial.dead_letters()
