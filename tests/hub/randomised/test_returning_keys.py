"""A table without a key gains a unique index, leaves the hub, is edited, and returns."""

import pytest

from tests.hub.clock import clock
from tests.hub.randomised import commands
from tests.hub.randomised.test_findings import rows_of, start

__all__ = ["start"]
pytestmark = pytest.mark.long

BEFORE, AFTER = [("bed", 3), ("desk", 2), ("lamp", 1)], [("bed", 3), ("lamp", None)]


@pytest.fixture
def trial(start):
    """The table is in the file again, which the hub has yet to load."""
    trial = start(
        "CREATE TABLE other (name text PRIMARY KEY)",
        "CREATE TABLE item (name text NOT NULL, price int)",
        "INSERT INTO item VALUES ('lamp', 1), ('desk', 2), ('bed', 3)",
    )
    trial.source.run("CREATE UNIQUE INDEX names ON item (name)")
    clock.sleep(10)
    trial.hub.stop()
    code, output = trial.runtime.remove(["--table", "item"])
    assert code == 0, output
    trial.start_hub()
    trial.source.run("DELETE FROM item WHERE name = 'desk'")
    trial.source.run("UPDATE item SET price = NULL WHERE name = 'lamp'")
    commands.edit_with_init(trial, "--tables", "item")
    return trial


def test_it_keeps_its_former_key_and_the_edits_count(trial):
    commands.reload(trial)
    assert (rows_of(trial, "SELECT * FROM item"), trial.hub.conflicts()) == ([AFTER, AFTER], [])


def test_the_hub_asks_if_it_returns_with_another_key(trial):
    document = commands.read_file(trial)
    document["entities"]["item"]["key"] = "name"
    commands.write_file(trial, document)
    commands.reload(trial)
    assert rows_of(trial, "SELECT * FROM item") == [AFTER, BEFORE]
    assert [each["kind"] for each in trial.hub.conflicts()] == ["changed"] * 2
