"""A two-way copy drops a column that its source keeps."""

import pytest

from crdtsync.hub.operations import letters, views
from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.kinds.conftest import database
from tests.hub.whole_databases.databases import status_of
from tests.hub.whole_databases.sites import TWO_WAY, has, site
from tests.hub.whole_databases.test_lossy_migrations import (
    MARIADB,
    POSTGRES,
    answer,
    ends_well,
    saved_tables,
    start_with,
)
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


MAPPED = """
[entities.customer]
[[flows]]
system = "branch"
entity = "customer"
resource = "customer"
direction = "in"
[entities.item]
[[flows]]
system = "main"
entity = "item"
resource = "item"
direction = "both"
map = { title = "name", volume = "size" }
[[flows]]
system = "branch"
entity = "item"
resource = "item"
direction = "both"
table_like = "main"
map = { title = "name", volume = "size" }
"""


def test_a_mapped_column_returns_with_the_sources_values(site, hub):
    source, target = site.prepare(SQLITE, TWO_WAY, "CREATE TABLE item (id int PRIMARY KEY, name text, size int)")
    source.run("INSERT INTO item VALUES (1, 'a', 1), (2, 'b', 2)")
    target.run("CREATE TABLE customer (id int PRIMARY KEY)")
    site.running = hub(site.file.read_text().partition("\n[[flows]]")[0] + MAPPED)
    has(target, ROWS, [(1, "a", 1), (2, "b", 2)])
    site.becomes_healthy()
    target.run("UPDATE item SET name = 'x' WHERE id = 1", "ALTER TABLE item DROP size")
    clock.sleep(20)
    for each in source, target:
        has(each, ROWS, [(1, "x", 1), (2, "b", 2)])
    ends_well(site)


@pytest.mark.parametrize("remedy", ["drop the column", "drop the table"])
def test_a_copy_without_a_key_waits_and_leaves_the_source_alone(site, remedy):
    source, target = start_with(site, SQLITE, "id int, name text, size int", "(1, 'a', 1), (2, 'b', 2)")
    target.run("ALTER TABLE item DROP size", "INSERT INTO item VALUES (3, 'c')", "DELETE FROM item WHERE id = 1")
    source.run("INSERT INTO item VALUES (4, 'd', 4)")
    clock.sleep(20)
    kept = [(1, "a", 1), (2, "b", 2), (4, "d", 4)]
    assert source.run(ROWS) == kept
    until(lambda: "Drop size in main too" in str(status_of(site.running)["problems"]), 2)
    if remedy == "drop the column":
        source.run("ALTER TABLE item DROP size")
        kept, store = [row[:2] for row in kept], site.running.pipeline.state
        until(lambda: list(views.dead_letters(store)), 90)
        (letter,), (saved,) = views.dead_letters(store), saved_tables(target)
        assert saved in letter["reason"] and target.run(f"SELECT * FROM {saved} ORDER BY id") == [(2, "b"), (3, "c")]
        letters.drop(store, [letter["id"]])
    else:
        target.run("DROP TABLE item")
        answer(site, "hub")
    clock.sleep(20)
    for each in source, target:
        has(each, "SELECT * FROM item ORDER BY id", kept)
    ends_well(site)
