"""A parent gets a new key, and the target's ON UPDATE CASCADE changes the keys of rows that still await a write."""

from contextlib import suppress

import pytest

from crdtsync.hub.store import state
from tests.hub.helpers import rows, until
from tests.hub.whole_databases.copying import become_equal, cases, databases  # noqa: F401
from tests.hub.whole_databases.databases import status_of

TABLES = (
    "CREATE TABLE shelf (id varchar(40) PRIMARY KEY)",
    "CREATE TABLE box (place int NOT NULL, shelf varchar(40) NOT NULL, label varchar(9), PRIMARY KEY (place, shelf), "
    "FOREIGN KEY (shelf) REFERENCES shelf (id) ON UPDATE CASCADE)",
    "CREATE TABLE part (shelf varchar(40) NOT NULL, place int NOT NULL, n int NOT NULL, PRIMARY KEY (shelf, place, n), "
    "FOREIGN KEY (place, shelf) REFERENCES box (place, shelf) ON UPDATE CASCADE)",
)
RENAME = "UPDATE shelf SET id = '{0}-new' WHERE id = '{0}'"
EMPTY = "DELETE FROM part WHERE shelf = '{0}' AND place = 2"
DELETE = "DELETE FROM box WHERE shelf = '{0}' AND place = 2"
# Each has a shelf of its own, with two boxes of two parts.
STORIES = {
    "deleted": [EMPTY, DELETE, RENAME],
    "grandchild": ["DELETE FROM part WHERE shelf = '{0}' AND n = 2", RENAME],
    "later": [RENAME, EMPTY.replace("{0}", "{0}-new"), DELETE.replace("{0}", "{0}-new")],
    "renumbered": ["UPDATE box SET place = 3 WHERE shelf = '{0}' AND place = 2", RENAME],
    "left": ["UPDATE box SET shelf = 'other' WHERE shelf = '{0}' AND place = 2", RENAME],
    "reused": [EMPTY, DELETE, RENAME, "INSERT INTO shelf VALUES ('{0}')", "INSERT INTO box VALUES (1, '{0}', 'new')"],
    "replaced": [
        EMPTY,
        DELETE,
        RENAME,
        "INSERT INTO box VALUES (2, '{0}-new', 'new')",
        "INSERT INTO part VALUES ('{0}-new', 2, 7)",
    ],
}
DATABASES = cases(
    "postgres postgres one way",
    "postgres postgres two ways",
    "mariadb mariadb one way",
    "mariadb mariadb two ways",
    "sqlite sqlite one way",
    quick=["sqlite sqlite two ways"],
)


def fill(source):
    source.run(*TABLES, "INSERT INTO shelf VALUES ('other')")
    for name in STORIES:
        source.run(
            f"INSERT INTO shelf VALUES ('{name}')",
            f"INSERT INTO box VALUES (1, '{name}', 'one'), (2, '{name}', 'two')",
            f"INSERT INTO part VALUES ('{name}', 1, 1), ('{name}', 1, 2), ('{name}', 2, 1), ('{name}', 2, 2)",
        )


def change(source):
    """Returns the rows that the source has then, and has to keep."""
    source.run(*(statement.format(name) for name, story in STORIES.items() for statement in story))
    return rows_of(source)


def rows_of(database):
    return {(table, *row) for table in ("shelf", "box", "part") for row in database.run(f"SELECT * FROM {table}")}


@pytest.mark.long
@DATABASES
@pytest.mark.parametrize("is_stopped", [True, False], ids=["stopped", "running"])
def test_carried_rows_get_their_writes(databases, connect, hub, first, second, options, is_stopped):  # noqa: F811
    source, target = databases
    fill(source)
    running = connect(source, target, options=options)
    become_equal(source, target)
    if is_stopped:
        running.stop()
    expected = change(source)
    if is_stopped:
        running = hub(running.pipeline.config)
    with suppress(AssertionError):  # the next line says more
        until(lambda: rows_of(target) == expected, 40)
    assert rows_of(target) ^ expected == set()
    until(lambda: not rows(running, state.PLACES) and not rows(running, state.DEAD_LETTERS), 40)
    assert status_of(running)["open_conflicts"] == 0
    assert rows_of(source) == rows_of(target) == expected
    running.stop()  # before the databases go
