"""The office converts a column after its hub was restored, and has forgotten that it delivered a branch's edit."""

import pytest

from tests.hub.clock import clock
from tests.hub.randomised.test_findings import SETTLING_SECONDS, rows_of, start
from tests.hub.site_schemas.test_files import rebuilt

__all__ = ["start"]
pytestmark = pytest.mark.long

SIZES = "SELECT name, size FROM item ORDER BY name"


def test_only_the_edit_that_has_not_arrived_is_listed(start):
    trial = start(
        "CREATE TABLE item (name text PRIMARY KEY, price int, size text)",
        "INSERT INTO item VALUES ('bed', 1, 'wide'), ('desk', 1, 'low'), ('lamp', 1, 'tall'), ('rug', 1, 'long')",
        has_nodes=True,
    )
    source, copy = trial.sites
    clock.sleep(5)
    trial.hub.back_up()
    copy.run("INSERT INTO item VALUES ('chair', 1, 'small')")
    copy.run("UPDATE item SET size = 'medium' WHERE name = 'desk'")
    copy.run("UPDATE item SET size = NULL WHERE name = 'rug'")
    assert clock.virtual.run_until(lambda: source.run(SIZES) == copy.run(SIZES), 10)
    trial.hub.restore()  # while the office's log still has the echoes
    trial.start_hub()
    clock.sleep(SETTLING_SECONDS)

    trial.hub.stop()
    copy.run("UPDATE item SET size = 'enormous' WHERE name = 'lamp'")
    clock.sleep(1)
    source.run("UPDATE item SET price = 2")  # so the hub believes the log's next change of each row
    source.run("UPDATE item SET size = coalesce(length(size), 0)")
    for statement in rebuilt("item", "name text PRIMARY KEY, price int, size int", "*"):
        source.run(statement)
    trial.start_hub()
    clock.sleep(SETTLING_SECONDS)
    sizes = [("bed", 4), ("chair", 5), ("desk", 6), ("lamp", 4), ("rug", 0)]
    assert rows_of(trial, SIZES) == [sizes] * 2
    assert [(each["key"], each["payload"]) for each in trial.dead_letters()] == [("lamp", {"size": "enormous"})]
