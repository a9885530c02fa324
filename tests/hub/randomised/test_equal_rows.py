"""The hub counts the copies of a keyless row through a migration."""

import pytest

from tests.hub.clock import clock
from tests.hub.randomised.test_findings import rows_of, start

__all__ = ["start"]
pytestmark = pytest.mark.long

LOG = "CREATE TABLE log (line text, level int)"


def test_the_echo_of_two_copies_counts_both_after_the_table_is_renamed(start):
    trial = start(LOG, "INSERT INTO log VALUES ('b', 1)")
    office, branch = trial.sites
    clock.stall("stream/source")
    branch.run("INSERT INTO log VALUES ('a', 1), ('a', 1)")
    clock.sleep(3)
    office.run("DELETE FROM log WHERE rowid = (SELECT max(rowid) FROM log WHERE line = 'a')")
    office.run("ALTER TABLE log RENAME TO journal")
    clock.stall()
    assert rows_of(trial, "SELECT * FROM journal") == [[("a", 1), ("b", 1)]] * 2
    assert not trial.hub.conflicts()


@pytest.mark.parametrize(
    ("write", "expected"),
    [
        ("INSERT INTO log VALUES ('c', 3), ('c', 3), ('c', 3)", [("a", 1), ("b", 2), ("c", 3), ("c", 3), ("c", 3)]),
        ("INSERT INTO log VALUES ('A', 3)", [("A", 3), ("a", 1), ("b", 2)]),
        ("UPDATE log SET line = 'a' WHERE level = 2", [("a", 1), ("a", 2)]),
    ],
)
def test_a_row_stays_that_only_a_dropped_unique_index_would_have_replaced(start, write, expected):
    index = "CREATE UNIQUE INDEX once ON log (line COLLATE NOCASE)"
    trial = start(LOG, index, "INSERT INTO log VALUES ('a', 1), ('b', 2)")
    trial.source.run("DROP INDEX once")
    trial.source.run(write)
    assert rows_of(trial, "SELECT * FROM log") == [expected] * 2
    assert not trial.hub.conflicts()


@pytest.mark.parametrize(("line", "level"), [("a", 1), ("b", 1)])
def test_a_remaining_unique_index_still_replaces_its_row(start, line, level):
    indexes = (f"CREATE UNIQUE INDEX one_{name} ON log ({name})" for name in ("line", "level"))
    trial = start(LOG, *indexes, "INSERT INTO log VALUES ('a', 1), ('b', 2)")
    trial.source.run("DROP INDEX one_line")
    trial.source.run(f"REPLACE INTO log VALUES ('{line}', {level})")
    assert rows_of(trial, "SELECT * FROM log") == [[(line, level), ("b", 2)]] * 2


@pytest.mark.parametrize("table", [LOG, "CREATE TABLE log (line text PRIMARY KEY, level integer)"])
def test_a_row_goes_that_a_new_unique_index_has_replaced_before_the_triggers_knew_it(start, table):
    trial = start(table, "INSERT INTO log VALUES ('a', 1), ('b', 2)")
    trial.source.run("CREATE UNIQUE INDEX once ON log (level)")
    trial.source.run("REPLACE INTO log VALUES ('c', 1)")
    assert rows_of(trial, "SELECT * FROM log") == [[("b", 2), ("c", 1)]] * 2
    assert not trial.hub.conflicts()
