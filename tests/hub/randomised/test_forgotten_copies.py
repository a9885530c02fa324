"""A restored hub reads the echoes of its writes to a table without a key, and has lost the numbers that it wrote."""

from collections import Counter
from itertools import product

import pytest

from crdtsync.hub.connectors.sqlite.follower import Follower
from tests.hub.clock import clock
from tests.hub.randomised.test_findings import rows_of, start

__all__ = ["start"]
pytestmark = pytest.mark.long

EVERYTHING = "SELECT name FROM visit"
# A row is named after its numbers of copies: at first, in the backup, before the restore, and after it.
ROWS = ["".join(numbers) for numbers in product("02", "012", "012", "012")]


def set_copies(site, stage):
    had = Counter(name for (name,) in site.run(EVERYTHING))
    for name in ROWS:
        for _ in range(int(name[stage]) - had[name]):
            site.run(f"INSERT INTO visit VALUES ('{name}')")
        for _ in range(had[name] - int(name[stage])):
            site.run(f"DELETE FROM visit WHERE rowid = (SELECT min(rowid) FROM visit WHERE name = '{name}')")


@pytest.mark.parametrize("last_writer", [0, 1], ids=["source", "copy"])
@pytest.mark.parametrize("backup", ["at rest", "before the echoes", "with a pruned log"])
def test_every_row_keeps_its_number_of_copies(start, backup, last_writer):
    is_pruned = backup == "with a pruned log"
    first = ", ".join(f"('{name}')" for name in ROWS for _ in range(int(name[0])))
    trial = start("CREATE TABLE visit (name text)", f"INSERT INTO visit VALUES {first}")
    set_copies(trial.source, 1)
    if backup == "before the echoes":
        expected = sorted(trial.source.run(EVERYTHING))
        clock.virtual.run_until(lambda: sorted(trial.sites[1].run(EVERYTHING)) == expected, 5)
        trial.hub.kill()
    else:
        clock.sleep(3)
    trial.hub.back_up()
    trial.start_hub()
    set_copies(trial.source, 2)
    clock.sleep(15 if is_pruned else 3)
    trial.hub.restore()
    set_copies(trial.sites[last_writer], 3)
    trial.start_hub()
    clock.sleep(25)  # until after the next ordinary verification
    tables = rows_of(trial, EVERYTHING)
    conflicts = trial.hub.conflicts()
    asked = {name for name in ROWS for each in conflicts if each["key"].startswith(f"name={name}#")}
    for rows in tables:
        assert {name for name in ROWS if rows.count((name,)) != int(name[3])} <= asked
    assert is_pruned or not conflicts  # without the echoes, only a person can tell which number is the later one


@pytest.mark.parametrize("late", ["source", "copy"])
def test_a_deletion_beats_the_forgotten_second_copy_of_a_row_whose_first_had_no_echo(start, monkeypatch, late):
    monkeypatch.setattr(Follower, "_prune", lambda *_: None)  # so that the copy's log keeps both echoes
    trial = start("CREATE TABLE visit (name text)")

    def add_copy():
        """Kill the hub between the delivery and its echo."""
        trial.source.run("INSERT INTO visit VALUES ('ann')")
        assert clock.virtual.run_until(lambda: trial.sites[1].run(EVERYTHING) == trial.source.run(EVERYTHING), 5)
        trial.hub.kill()

    add_copy()
    trial.hub.back_up()
    trial.start_hub()
    add_copy()
    clock.sleep(1)
    trial.hub.restore()
    trial.source.run("DELETE FROM visit WHERE rowid = 1")
    clock.stall(f"stream/{late}")
    trial.start_hub()
    clock.sleep(1)
    clock.stall()
    assert rows_of(trial, EVERYTHING) == [[("ann",)]] * 2
    assert not trial.hub.conflicts()
