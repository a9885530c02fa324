"""A parent's change of key is in no log, while that of its children is."""

import pytest

from tests.hub.clock import clock
from tests.hub.randomised.test_findings import rows_of, start

__all__ = ["start"]
pytestmark = pytest.mark.long

PARENT = "(code text PRIMARY KEY, number int NOT NULL UNIQUE, note text)"
REBUILD = (
    "PRAGMA foreign_keys = OFF",
    f"CREATE TABLE new {PARENT}",
    "INSERT INTO new SELECT * FROM parent",
    "DROP TABLE parent",
    "ALTER TABLE new RENAME TO parent",
    "PRAGMA foreign_keys = ON",
)


def test_a_child_moves_to_a_parent_that_awaits_the_deletion_of_its_former_one(start):
    """Without its triggers, the parent's change of key looks like a deletion, and a new row with its unique value."""
    trial = start(
        f"CREATE TABLE parent {PARENT}",
        "CREATE TABLE child (code text REFERENCES parent ON UPDATE CASCADE ON DELETE CASCADE, line int,"
        " PRIMARY KEY (code, line))",
        "INSERT INTO parent VALUES ('a', 1, 'old'), ('b', 2, 'old')",
        "INSERT INTO child VALUES ('a', 1)",
    )
    source = trial.sites[0]
    for statement in REBUILD:
        source.run(statement)
    source.run("UPDATE parent SET code = 'x', note = 'new' WHERE code = 'a'")
    clock.sleep(10)
    (question,) = trial.hub.conflicts()
    trial.hub.resolve(question, question["sides"][0]["system"])
    clock.sleep(60)
    assert rows_of(trial, "SELECT * FROM parent NATURAL JOIN child") == [[("x", 1, "new", 1)]] * 2
    assert not trial.dead_letters()
