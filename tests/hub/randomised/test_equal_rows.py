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
