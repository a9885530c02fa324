"""The hub gives a row a key in another partition, which PostgreSQL logs as a DELETE and an INSERT."""

import pytest

from crdtsync.hub.connectors.postgres import replication
from crdtsync.hub.store import state
from tests.hub.helpers import rows, until
from tests.hub.whole_databases.copying import become_equal, cases, databases  # noqa: F401

TABLES = (
    "CREATE TABLE shelf (id int PRIMARY KEY, label text)",
    "CREATE TABLE box (shelf int REFERENCES shelf ON UPDATE CASCADE, place int, label text, PRIMARY KEY (shelf, place))"
    " PARTITION BY LIST (shelf)",
    "CREATE TABLE near PARTITION OF box FOR VALUES IN (1)",
    "CREATE TABLE far PARTITION OF box DEFAULT",
    "INSERT INTO shelf VALUES (1, ''), (2, '')",
    "INSERT INTO box VALUES (1, 1, ''), (1, 2, 'two')",
)
MOVES = {
    "direct": ("UPDATE box SET shelf = 2", 2),
    "cascade": ("UPDATE shelf SET id = 3 WHERE id = 1", 3),
}
BOXES = "SELECT * FROM box ORDER BY place"


@cases("postgres sqlite two ways", "postgres postgres two ways")
@pytest.mark.parametrize("move", MOVES)
@pytest.mark.parametrize("page", [1, 1000])
def test_a_row_survives_its_move_to_another_partition(databases, connect, monkeypatch, options, move, page):  # noqa: F811
    monkeypatch.setattr(replication, "events_at_once", lambda *_: page)
    source, target = databases
    source.run(*TABLES)
    running = connect(source, target, options=options)
    become_equal(source, target)
    target.run("UPDATE box SET label = 'one' WHERE place = 1")  # the INSERT of this row will pass for a mere echo
    become_equal(source, target)
    statement, shelf = MOVES[move]
    target.run(statement)
    until(lambda: not source.run("SELECT * FROM near"))
    source.run("UPDATE shelf SET label = 'later'")  # it follows the move in the log
    until(lambda: target.run("SELECT DISTINCT label FROM shelf") == [("later",)])
    until(lambda: not rows(running, state.PLACES))
    assert source.run(BOXES) == target.run(BOXES) == [(shelf, 1, "one"), (shelf, 2, "two")]
    changes = list(running.pipeline.change_log.changes("box"))
    assert [each for each in changes if each.kind == "delete" and each.system == changes[0].system] == []
    source.run("DELETE FROM box WHERE place = 1", "UPDATE box SET label = 'new'")
    until(lambda: target.run(BOXES) == [(shelf, 2, "new")])
    assert not rows(running, state.DEAD_LETTERS)
    running.stop()  # before the databases go
