"""Dead letters of the node that ran a flow before, which arrive after this node has taken it over."""

import pytest

from crdtsync.hub.operations import views
from crdtsync.hub.store import state
from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.whole_databases.databases import SQLite, has, init

pytestmark = pytest.mark.long

WATCHED_MAX = 20


@pytest.fixture
def node():
    with clock.made_virtual(), clock.open_node(watch_pending_max=WATCHED_MAX) as opened:
        yield opened


@pytest.mark.parametrize("count", [1, 2 * WATCHED_MAX], ids=["one", "more than a watcher holds"])
def test_they_end_if_their_cause_has_passed(node, hub, tmp_path, count, caplog):
    office, branch = SQLite(tmp_path / "office.db"), SQLite(tmp_path / "branch.db")
    office.run("CREATE TABLE item (sku text PRIMARY KEY, name text)", "INSERT INTO item VALUES ('A', 'Lamp')")
    branch.run("CREATE TABLE item (sku text PRIMARY KEY, name text UNIQUE)")
    assert init(tmp_path, office, branch, options=["--two-way"]).code == 0
    running = hub((tmp_path / "hub.toml").read_text(), node=node)
    store = running.pipeline.state
    has(branch, "SELECT sku FROM item", [("A",)])
    office.run(*(f"INSERT INTO item VALUES ('B{number}', 'Lamp')" for number in range(count)))
    until(lambda: len(list(views.dead_letters(store))) == count)
    letters = dict(store.rows.items(state.DEAD_LETTERS))
    office.run("UPDATE item SET name = sku")
    until(lambda: not any(views.dead_letters(store)))
    running.stop()

    store = hub(running.config, node=node).pipeline.state
    office.run("INSERT INTO item VALUES ('C', 'Chair')")
    has(branch, "SELECT count(*) FROM item", [(count + 2,)])
    caplog.clear()
    for id, letter in letters.items():
        store.rows.put(state.DEAD_LETTERS + id, letter)
    assert len(list(views.dead_letters(store))) == count
    until(lambda: not any(views.dead_letters(store)))
    assert [each.message for each in caplog.records if (each.name, each.levelname) == ("crdtsync.hub", "WARNING")] == []
