"""What becomes of a column's edits while the hub file leaves it out, in virtual time."""

import pytest

from tests.hub.clock import clock
from tests.hub.randomised import backups, commands
from tests.hub.randomised.events.file_changes import give_map
from tests.hub.randomised.test_findings import rows_of, start

__all__ = ["start"]
pytestmark = pytest.mark.long

WRITES = {
    "update": ["INSERT INTO item VALUES ('lamp', 1, 1)", "UPDATE item SET stock = 2"],
    "insert": ["INSERT INTO item VALUES ('lamp', 1, 2)"],
}


@pytest.mark.parametrize("added", [-1, 0, 10])
@pytest.mark.parametrize("is_counter", [False, True])
@pytest.mark.parametrize("incident", ["none", "altered table", "lost log"])
@pytest.mark.parametrize("write", WRITES)
def test_an_edit_follows_a_write_whose_column_was_left_out_before_its_echo(start, write, incident, is_counter, added):
    constraint = "NOT NULL DEFAULT 0" if incident == "altered table" else ""  # the hub drops it in the copy
    *earlier, statement = WRITES[write]
    trial = start(f"CREATE TABLE item (name text PRIMARY KEY, price int, stock int {constraint})", *earlier)
    (source, copy), document = trial.sites, commands.read_file(trial)
    if is_counter:
        document["entities"]["item"]["fields"] = {"stock": {"merge": "sum", "start": "shared"}}
        commands.write_file(trial, document)
        commands.reload(trial)
    trial.hub.settle()
    text = trial.hub.file.read_text()
    source.run(statement)
    clock.virtual.run_until(lambda: copy.run("SELECT stock FROM item") == [(2,)], 5)
    trial.hub.stop()
    copy.run(f"UPDATE item SET stock = stock + {added}")
    source.run("UPDATE item SET price = 2")
    if incident == "lost log":
        backups.remove_log(copy, "copy")
    give_map(document["flows"], "copy", "item", {"price": "price"})
    commands.write_file(trial, document)
    trial.start_hub()
    assert rows_of(trial, "SELECT * FROM item") == [[("lamp", 2, 2)], [("lamp", 2, 2 + added)]]
    trial.hub.file.write_text(text)
    commands.reload(trial)
    assert rows_of(trial, "SELECT * FROM item") == [[("lamp", 2, 2 + added)]] * 2
    assert not trial.hub.conflicts()
