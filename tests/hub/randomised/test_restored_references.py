"""A restore gives a row its earlier parent again, and that parent then gets another key."""

import pytest

from tests.hub.clock import clock
from tests.hub.randomised import backups
from tests.hub.randomised.test_findings import SETTLING_SECONDS, rows_of, start

__all__ = ["start"]
pytestmark = pytest.mark.long

TABLES = (
    "CREATE TABLE shelf (room int, place int, PRIMARY KEY (room, place))",
    "CREATE TABLE box (tag text PRIMARY KEY, room int, place int, size int, "
    "FOREIGN KEY (room, place) REFERENCES shelf (room, place) ON UPDATE CASCADE)",
    "INSERT INTO shelf VALUES (1, 5), (1, 6), (2, 5), (2, 6)",
    "INSERT INTO box VALUES ('moved', 1, 5, 0), ('left', 1, 5, 0)",
)


@pytest.mark.parametrize(
    ("shelf", "renamer", "answer"),
    [
        ((2, 6), "source", "hub"),
        ((1, 6), "source", "hub"),
        ((1, 6), "source", "copy"),
        ((1, 6), "copy", "hub"),
        ((2, 5), "copy", "hub"),
        ((2, 5), "source", "copy"),
    ],
)
def test_a_reverted_reference_that_follows_its_parent_is_no_edit(start, shelf, renamer, answer):
    trial = start(*TABLES)
    source, copy = trial.sites
    backup = backups.dump(copy)
    source.run(f"UPDATE box SET (room, place) = {shelf} WHERE tag = 'moved'")
    clock.sleep(3)
    trial.hub.stop()
    backups.restore(copy, backup, in_place=False)
    (source if renamer == "source" else copy).run("UPDATE shelf SET place = 3 WHERE (room, place) = (1, 5)")
    trial.start_hub()
    clock.sleep(SETTLING_SECONDS)
    copy.run("UPDATE box SET size = 1")
    clock.sleep(3)
    assert source.run("SELECT room, place FROM box WHERE tag = 'moved'") == [shelf]
    (question,) = trial.hub.conflicts()
    trial.hub.resolve(question, answer)
    moved = shelf if answer == "hub" else (1, 3)
    assert rows_of(trial, "SELECT * FROM box") == [[("left", 1, 3, 1), ("moved", *moved, 1)]] * 2
    assert not trial.hub.conflicts()
    assert trial.dead_letters() == []
