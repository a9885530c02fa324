"""A parent gets a new key while a gap hides the changes of its children, whose table has no key."""

import pytest

from tests.hub.clock import clock
from tests.hub.randomised import backups, commands
from tests.hub.randomised.test_findings import rows_of, start

__all__ = ["start"]
pytestmark = pytest.mark.long

SHOP = (
    "CREATE TABLE item (name text PRIMARY KEY, title text UNIQUE)",
    "CREATE TABLE remark (item text REFERENCES item (name) ON UPDATE CASCADE, words text)",
    "INSERT INTO item VALUES ('lamp', 'A lamp'), ('desk', 'A desk')",
    "INSERT INTO remark VALUES ('lamp', 'deleted'), ('lamp', 'old'), ('lamp', 'kept'), ('desk', 'kept')",
)


@pytest.mark.parametrize("loses_all_logs", [False, True])
@pytest.mark.parametrize("editor", [0, 1])
def test_the_cascade_of_a_recovered_key_does_not_bring_former_rows_back(start, editor, loses_all_logs):
    trial = start(*SHOP)
    site = trial.sites[editor]
    trial.hub.stop()
    site.run("DELETE FROM remark WHERE words = 'deleted'")
    site.run("UPDATE remark SET words = 'new' WHERE words = 'old'")
    site.run("UPDATE item SET name = 'light' WHERE name = 'lamp'")
    for each in trial.sites if loses_all_logs else [site]:
        backups.remove_log(each, commands.system_of(trial, each))
    trial.start_hub()
    clock.sleep(3)
    assert rows_of(trial, "SELECT * FROM remark") == [[("desk", "kept"), ("light", "kept"), ("light", "new")]] * 2
    assert not trial.hub.conflicts()
