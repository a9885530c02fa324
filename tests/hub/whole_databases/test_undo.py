"""An undo cannot change a source that the hub only reads, so the status warns for as long as the copies differ."""

import re

import pytest

from crdtsync.hub.operations.reconcile import Reconciler
from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.kept.support import preview, take_back
from tests.hub.kept.test_undo import moment
from tests.hub.whole_databases.databases import SQLite, has, init, status_of

pytestmark = pytest.mark.long

ITEMS = "SELECT * FROM item ORDER BY id"
BEFORE = [(1, "a"), (2, "b")]
MISTAKES = {  # each with its correction, and with how `reconcile` lists the source's row after the undo
    "insert": ("INSERT INTO item VALUES (3, 'c')", "DELETE FROM item WHERE id = 3", "extra"),
    "update": ("UPDATE item SET name = 'x' WHERE id = 1", "UPDATE item SET name = 'a' WHERE id = 1", "differing"),
    "delete": ("DELETE FROM item WHERE id = 1", "INSERT INTO item VALUES (1, 'a')", "missing"),
}


class Undone:
    """A mistake in the source has reached the copies, and has been undone there."""

    def __init__(self, hub, folder, mistake, count, settings=""):
        self.erp, self.copies = SQLite(folder / "erp.db"), [SQLite(folder / f"copy{n}.db") for n in range(count)]
        self.erp.run(
            "CREATE TABLE item (id INTEGER PRIMARY KEY, name TEXT)", "INSERT INTO item VALUES (1, 'a'), (2, 'b')"
        )
        assert init(folder, self.erp, *self.copies).code == 0
        text = (folder / "hub.toml").read_text()
        self.running = hub(text.replace('direction = "in"', f'direction = "in"\n{settings}'))
        self.copies_have(BEFORE)
        clock.sleep(5)
        since = moment()
        self.erp.run(MISTAKES[mistake][0])
        self.copies_have(self.erp.rows(ITEMS))
        clock.sleep(3)
        self.notes = " ".join(preview(self.running, since=since)["notes"])
        take_back(self.running, since=since)
        self.copies_have(BEFORE)
        clock.sleep(3)

    def copies_have(self, rows):
        for copy in self.copies:
            has(copy, ITEMS, rows)

    def await_health(self):
        self.copies_have(self.erp.rows(ITEMS))
        until(lambda: status_of(self.running)["state"] == "healthy", 60, every=1)


@pytest.mark.parametrize("count", [1, 2])
@pytest.mark.parametrize("mistake", MISTAKES)
def test_the_status_warns_until_the_source_is_corrected(hub, tmp_path, mistake, count):
    undone = Undone(hub, tmp_path, mistake, count)
    assert "correct erp yourself" in undone.notes and ("erp keeps the rows" in undone.notes) == (mistake == "insert")
    for _ in range(3):  # a later pass skips what has not changed
        (warning,) = status_of(undone.running)["warnings"]
        assert "An undo has changed its record, and the hub does not write that to erp" in warning
        clock.sleep(35)
    (result,) = Reconciler(undone.running.pipeline.state, undone.running.config).with_store("erp", fix=True)
    assert [each["kind"] for each in result["differences"]] == [MISTAKES[mistake][2]] and not result["queued"]
    undone.copies_have(BEFORE)
    undone.erp.run(MISTAKES[mistake][1])
    undone.await_health()


@pytest.mark.parametrize("mistake", MISTAKES)
def test_taking_the_undo_back_gives_the_copies_the_sources_present_rows(hub, tmp_path, mistake):
    undone = Undone(hub, tmp_path, mistake, 1)
    undone.erp.run("UPDATE item SET name = 'later' WHERE id > 1")
    clock.sleep(2)
    (warning,) = status_of(undone.running)["warnings"]
    take_back(undone.running, change=re.search(r"`crdtsync hub undo (\S+)`", warning)[1])
    undone.await_health()


@pytest.mark.parametrize("mistake", MISTAKES)
def test_may_differ_accepts_the_difference(hub, tmp_path, mistake):
    undone = Undone(hub, tmp_path, mistake, 1, "may_differ = true")
    assert status_of(undone.running)["state"] == "healthy"
