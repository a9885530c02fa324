"""A two-way copy drops a column that its source keeps."""

import pytest

from tests.hub.kinds.conftest import database
from tests.hub.whole_databases.sites import TWO_WAY, has, site
from tests.hub.whole_databases.test_lossy_migrations import MARIADB, POSTGRES, ends_well, start_with
from tests.hub.whole_databases.test_migrations import SQLITE, rebuild

pytestmark = pytest.mark.long

__all__ = ["database", "site"]

ROWS = "SELECT id, name, size FROM item ORDER BY id"
COUNTER = [*TWO_WAY, "--counters", "item.size"]


@pytest.mark.parametrize(
    ("kinds", "rule", "options"),
    [
        (SQLITE, "", TWO_WAY),
        (SQLITE, "NOT NULL DEFAULT 7", TWO_WAY),
        (SQLITE, "", COUNTER),
        (SQLITE, "NOT NULL DEFAULT 7", COUNTER),
        (POSTGRES, "NOT NULL DEFAULT 7", TWO_WAY),
        (MARIADB, "NOT NULL", TWO_WAY),
    ],
)
@pytest.mark.parametrize("restarts", [False, True])
def test_the_column_returns_with_the_sources_values(site, kinds, rule, options, restarts):
    kept = "id int PRIMARY KEY, name varchar(9)"
    source, target = start_with(site, kinds, f"{kept}, size int {rule}", "(1, 'a', 1), (2, 'b', 2)", options)
    target.run("INSERT INTO item VALUES (3, 'c', 3)", "UPDATE item SET size = 4 WHERE id = 2")
    has(source, ROWS, [(1, "a", 1), (2, "b", 4), (3, "c", 3)])
    if restarts:
        site.stop()
    target.run("UPDATE item SET name = 'x' WHERE id = 1")
    rebuild(target, "item", kept, "id, name") if kinds == SQLITE else target.run("ALTER TABLE item DROP size")
    if restarts:
        site.start()
    has(target, ROWS, [(1, "x", 1), (2, "b", 4), (3, "c", 3)])
    ends_well(site)
    target.run("UPDATE item SET size = 7 WHERE id = 1")
    has(source, ROWS, [(1, "x", 7), (2, "b", 4), (3, "c", 3)])
