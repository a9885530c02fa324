"""A table becomes two-way again, and no log has the time in which it was a one-way copy, in virtual time."""

import pytest

from tests.hub.clock import clock
from tests.hub.randomised import commands
from tests.hub.randomised.events.file_changes import give_map
from tests.hub.randomised.test_findings import SETTLING_SECONDS, rows_of, start
from tests.hub.randomised.test_freed_ids import make_one_way
from tests.hub.randomised.test_unread_copies import set_directions

__all__ = ["start"]
pytestmark = pytest.mark.long

TABLES = (
    "CREATE TABLE visit (page text, seconds int)",
    "CREATE TABLE item (name text PRIMARY KEY, price int)",
    "INSERT INTO visit VALUES ('home', 1), ('cart', 1), ('help', 1)",
    "INSERT INTO item VALUES ('lamp', 1)",
)


def test_the_return_opens_no_gap_while_the_source_is_written(start):
    trial = start(*TABLES)
    source, copy = trial.sites
    make_one_way(trial, keeps_triggers=False)
    source.run("UPDATE visit SET seconds = 2 WHERE page = 'home'")
    clock.sleep(3)
    clock.stall("out/copy.visit.visit", "out/copy", "writer/copy/visit.visit")
    source.run("DELETE FROM visit WHERE page = 'help'")
    source.run("UPDATE visit SET seconds = 3 WHERE page = 'cart'")
    clock.sleep(3)
    set_directions(trial, "both", "both")
    source.run("INSERT INTO visit VALUES ('shop', 4)")
    clock.stall()
    assert rows_of(trial, "SELECT * FROM visit") == [[("cart", 3), ("home", 2), ("shop", 4)]] * 2
    assert not trial.hub.conflicts()
    assert "verified at once" not in trial.hub.log.read_text()

    copy.run("UPDATE item SET price = 2")  # its version has to be above those of the removed log
    assert rows_of(trial, "SELECT price FROM item") == [[(2,)]] * 2


def test_the_return_of_a_single_table_opens_no_gap(start):
    trial = start(*TABLES)
    document = commands.read_file(trial)
    for system, direction in ("source", "in"), ("copy", "out"):
        give_map(document["flows"], system, "item", {"name": "name", "price": "price"})
        document["flows"][-1]["direction"] = direction
    commands.write_file(trial, document)
    commands.reload(trial)
    clock.sleep(3)
    trial.source.run("UPDATE item SET price = 2")
    set_directions(trial, "both", "both")
    assert rows_of(trial, "SELECT price FROM item") == [[(2,)]] * 2
    log = trial.hub.log.read_text()
    assert "has been a copy for item." in log and "verified at once" not in log


def test_a_log_that_is_lost_after_the_return_leaves_a_gap(start):
    trial = start(*TABLES)
    make_one_way(trial, keeps_triggers=False)
    set_directions(trial, "both", "both")
    clock.sleep(SETTLING_SECONDS)
    trial.hub.stop()
    trial.sites[1].run("UPDATE item SET price = 2")
    trial.sites[1].run("DELETE FROM crdtsync_copy_changes")
    trial.start_hub()
    assert rows_of(trial, "SELECT price FROM item") == [[(2,)]] * 2
