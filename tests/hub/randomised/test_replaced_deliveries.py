"""SQLite's REPLACE enters a row again after the echo of its last delivery was lost, in virtual time."""

import pytest

from tests.hub.clock import clock
from tests.hub.randomised import backups, commands
from tests.hub.randomised.test_findings import rows_of, start

__all__ = ["start"]
pytestmark = pytest.mark.long


def test_a_counter_moves_by_its_difference_from_the_delivered_total(start):
    trial = start("CREATE TABLE item (name text PRIMARY KEY, stock int)", "INSERT INTO item VALUES ('lamp', 10)")
    (source, copy), document = trial.sites, commands.read_file(trial)
    document["entities"]["item"].setdefault("fields", {})["stock"] = {"merge": "sum", "start": "shared"}
    commands.write_file(trial, document)
    commands.reload(trial)
    clock.sleep(3)
    clock.stall("stream/copy")
    source.run("UPDATE item SET stock = stock - 2")
    clock.sleep(1)
    assert copy.run("SELECT stock FROM item") == [(8,)]
    backups.remove_log(copy, "copy")
    clock.stall("verify/copy")
    clock.sleep(1)
    copy.run("REPLACE INTO item VALUES ('lamp', 10)")
    clock.sleep(1)
    clock.stall()
    assert rows_of(trial, "SELECT stock FROM item") == [[(10,)]] * 2
    assert not trial.hub.conflicts()
