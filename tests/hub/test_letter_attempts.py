"""What a dead letter and its record say after retries and replays."""

import pytest

from crdtsync.hub.connector import Result
from crdtsync.hub.operations import letters, views
from crdtsync.hub.operations.why import why
from tests.hub.helpers import until
from tests.hub.test_operations import FILE, running, store  # noqa: F401
from tests.hub.whole_databases.databases import SQLite, has, init


@pytest.mark.long
def test_retries_and_replays_are_attempts_and_no_sync(hub, tmp_path):
    office, branch = SQLite(tmp_path / "office.db"), SQLite(tmp_path / "branch.db")
    office.run("CREATE TABLE item (sku text PRIMARY KEY, name text)", "INSERT INTO item VALUES ('A', 'Lamp')")
    branch.run("CREATE TABLE item (sku text PRIMARY KEY, name text UNIQUE)")
    assert init(tmp_path, office, branch, options=["--two-way"]).code == 0
    state = hub((tmp_path / "hub.toml").read_text()).pipeline.state
    has(branch, "SELECT sku FROM item", [("A",)])
    office.run("INSERT INTO item VALUES ('B', 'Lamp')")
    until(lambda: any(letter["attempts"] > 3 for letter in views.dead_letters(state)))
    (letter,) = views.dead_letters(state)
    assert letters.replay(state, [letter["id"]])[0]["status"] == "failed"
    assert views.dead_letter(state, letter["id"])["attempts"] > letter["attempts"]
    synced = {row["system"]: row["last_sync"] for row in why(state, "item:B")["systems"]}
    assert synced["office"] and synced["branch"] is None


def test_each_replay_of_a_refused_write_is_one_more_attempt(store, systems):  # noqa: F811
    systems["cache"].answer = lambda write: Result("rejected", "No room.")
    systems["erp"].put("A", name="Kettle")
    until(lambda: any(views.dead_letters(store)))
    for attempts in (1, 2, 3):
        (letter,) = views.dead_letters(store)
        assert letter["attempts"] == attempts
        letters.replay(store, [letter["id"]])
