"""A cascade that MariaDB does not log changes rows without a key, and the copy's foreign key does the same.

The application then changes those rows again, so a copy that is no mirror has them with values of no record.
"""

import re

import pytest

from crdtsync.hub.operations.actions import resolve
from crdtsync.hub.operations.verify import verify
from crdtsync.hub.records.flow_conflicts import open_conflicts
from tests.hub.helpers import until
from tests.hub.whole_databases.copying import become_equal
from tests.hub.whole_databases.databases import status_of

pytestmark = pytest.mark.long

SETUP = (
    "CREATE TABLE shelf (id varchar(9) PRIMARY KEY)",
    "CREATE TABLE note (shelf varchar(9), words varchar(9), "
    "FOREIGN KEY (shelf) REFERENCES shelf (id) ON UPDATE CASCADE ON DELETE SET NULL)",
    "INSERT INTO shelf VALUES ('a'), ('b'), ('c')",
    "INSERT INTO note VALUES ('a', 'old'), ('a', 'old'), ('a', 'doomed'), ('a', 'kept'), ('b', 'other')",
)
CASCADES = {"a new key": "UPDATE shelf SET id = 'd' WHERE id = 'a'", "set null": "DELETE FROM shelf WHERE id = 'a'"}
EDITS = ("UPDATE note SET words = 'new' WHERE words = 'old'", "DELETE FROM note WHERE words = 'doomed'")


def notes_of(database):
    return [tuple(row) for row in database.run("SELECT shelf, words FROM note ORDER BY words")]


def settle_conflict(running):
    """Answer the one conflict that degrades the hub, and return the rows that it has named."""
    store = running.pipeline.state
    until(lambda: open_conflicts(store, "gap"), 60)
    (conflict,) = open_conflicts(store, "gap")
    assert status_of(running)["state"] == "degraded"
    resolve(store, conflict["id"], by="ann", reason="The rows are checked.", side="hub")
    return sorted(re.findall(r"shelf=(\w+)&words=([\w ]+)#", conflict["reason"]))


@pytest.mark.usefixtures("in_order")
@pytest.mark.parametrize("cascade", CASCADES)
def test_the_copy_loses_the_rows_of_its_cascade_and_keeps_its_own(database, connect, hub, cascade):
    source, target = database("mariadb"), database("sqlite")
    source.run(*SETUP)
    running = connect(source, target)
    become_equal(source, target)
    until(lambda: status_of(running)["state"] == "healthy")
    running.stop()
    target.run("INSERT INTO note VALUES ('c', 'a guest')")
    source.run(CASCADES[cascade], *EDITS)

    running = hub(running.pipeline.config)
    until(lambda: notes_of(target) == [("c", "a guest"), *notes_of(source)], 60)
    assert sum(row["foreign"] for row in verify(running.pipeline.state, wait=60)) == 1
    assert settle_conflict(running) == [("c", "a guest")]
    until(lambda: status_of(running)["state"] == "healthy")
    running.stop()


@pytest.mark.usefixtures("in_order")
def test_a_conflict_names_the_rows_that_changed_between_two_cascades(database, connect, hub):
    source, target = database("mariadb"), database("sqlite")
    source.run(*SETUP)
    running = connect(source, target)
    become_equal(source, target)
    target.run("INSERT INTO note VALUES ('c', 'a guest')")
    assert sum(row["foreign"] for row in verify(running.pipeline.state, wait=60)) == 1
    until(lambda: status_of(running)["state"] == "healthy")
    running.stop()
    source.run(CASCADES["a new key"], *EDITS, "UPDATE shelf SET id = 'e' WHERE id = 'd'")

    running = hub(running.pipeline.config)
    assert settle_conflict(running) == [("e", "doomed"), ("e", "old")]
    assert sum(row["foreign"] for row in verify(running.pipeline.state, wait=60)) == 3  # it has deleted none
    target.run("DELETE FROM note WHERE words IN ('doomed', 'old')")

    source.run("UPDATE shelf SET id = 'f' WHERE id = 'e'")  # a cascade that leaves nothing behind asks nothing
    until(lambda: notes_of(target) == [("c", "a guest"), *notes_of(source)], 60)
    verify(running.pipeline.state, wait=60)
    until(lambda: status_of(running)["state"] == "healthy")
    running.stop()


def test_a_mirror_ends_equal_and_asks_nothing_about_its_own_row(database, connect, hub):
    source, target = database("mariadb"), database("sqlite")
    source.run(*SETUP)
    running = connect(source, target)
    become_equal(source, target)
    running.stop()
    target.run("INSERT INTO note VALUES ('c', 'a guest')")
    source.run(CASCADES["a new key"], *EDITS, "UPDATE shelf SET id = 'e' WHERE id = 'd'")

    running = hub(running.pipeline.config)
    until(lambda: notes_of(target) == [("c", "a guest"), *notes_of(source)], 60)
    assert sum(row["foreign"] for row in verify(running.pipeline.state, wait=60)) == 1
    assert not open_conflicts(running.pipeline.state, "gap")
    running.stop()
