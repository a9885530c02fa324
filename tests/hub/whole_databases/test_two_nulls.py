"""Verification tells JSON's null from SQL's NULL in a one-way copy, wherever the copy's column can have both."""

import pytest

from crdtsync.hub.operations.verify import verify
from tests.hub.clock import clock
from tests.hub.kinds.conftest import database
from tests.hub.whole_databases.sites import has, site

__all__ = ["database", "site"]
pytestmark = pytest.mark.long

NULLS = "SELECT id FROM item WHERE about IS NULL ORDER BY id"
PAIRS = [("sqlite", "sqlite"), ("postgres", "postgres"), ("postgres", "mariadb"), ("sqlite", "mysql")]


def repaired(site):
    clock.sleep(3)  # a pass leaves out the rows whose delivery may be under way
    rows = verify(site.running.pipeline.state, wait=60)
    assert {row["state"] for row in rows} <= {"verified", "repaired"}
    return sum(row["repaired"] for row in rows)


@pytest.mark.parametrize("kinds", PAIRS, ids="-".join)
def test_the_other_null_is_repaired_once(site, kinds):
    source, target = site.prepare(kinds, [], "CREATE TABLE item (id int PRIMARY KEY, about json)")
    source.run("INSERT INTO item VALUES (1, NULL), (2, 'null'), (3, NULL), (4, 'null'), (5, '[1]')")
    site.start()
    has(target, NULLS, [(1,), (3,)])
    assert repaired(site) == 0
    target.run("UPDATE item SET about = 'null' WHERE id = 1", "UPDATE item SET about = NULL WHERE id = 2")
    assert repaired(site) == 2
    has(target, NULLS, [(1,), (3,)])
    assert repaired(site) == 0


@pytest.mark.parametrize(("kind", "column"), [("postgres", "json NOT NULL"), ("postgres", "text"), ("sqlite", "text")])
def test_a_column_that_has_only_one_null_needs_no_repair(site, kind, column):
    source, target = site.prepare((kind, kind), [], "CREATE TABLE item (id int PRIMARY KEY, about json)")
    target.run(f"CREATE TABLE item (id int PRIMARY KEY, about {column})")
    source.run("INSERT INTO item VALUES (1, NULL), (2, 'null')")
    site.start()
    has(target, "SELECT count(*) FROM item", [(2,)])
    assert repaired(site) == 0


def test_a_table_without_a_key_needs_no_repair(site):
    source, target = site.prepare(PAIRS[0], [], "CREATE TABLE item (id int, about json)")
    source.run("INSERT INTO item VALUES (1, NULL), (2, 'null'), (2, 'null')")
    site.start()
    has(target, "SELECT count(*), count(about) FROM item", [(3, 2)])
    assert repaired(site) == 0
