"""What a person has hung on a copy in MySQL or SQLite is still there after the table was copied again."""

import pytest

from tests.hub.kinds.conftest import database
from tests.hub.kinds.test_other_products import definition
from tests.hub.servers import mysql
from tests.hub.whole_databases.sites import has, site
from tests.hub.whole_databases.test_lossy_migrations import start_with, widen_key
from tests.hub.whole_databases.test_migrations import is_refused, long, pairs
from tests.hub.whole_databases.test_new_copies import ends_with

__all__ = ["database", "site"]

COLUMNS, ROWS = "id int PRIMARY KEY, n int", "(1, 7), (2, 2)"
WIDENED = "SELECT id, place, n FROM item ORDER BY 1, 2", [(1, 1, 7), (1, 2, 50), (2, 1, 2)]


@pairs("mariadb mariadb", "sqlite mariadb", "mariadb sqlite")
def test_indexes_triggers_and_views_stay(site, kinds):
    source, target = start_with(site, kinds, COLUMNS, ROWS)
    logging = "INSERT INTO seen VALUES (NEW.n)"
    target.run(
        "CREATE TABLE seen (n int)",
        f"CREATE TRIGGER noting AFTER UPDATE ON item FOR EACH ROW BEGIN {logging}; END",
        "CREATE VIEW large AS SELECT n FROM item WHERE n > 5",
        "CREATE UNIQUE INDEX one_of_each ON item (n)",
    )
    widen_key(source)
    ends_with(site, *WIDENED)
    source.run("UPDATE item SET n = 8 WHERE id = 2")
    has(target, "SELECT n FROM large ORDER BY 1", [(7,), (8,), (50,)])
    assert target.run("SELECT n FROM seen") == [(8,)]
    assert is_refused(target, "INSERT INTO item (id, n) VALUES (3, 7)")


@long
@pytest.mark.parametrize("kind", ["postgres", "mariadb"])
def test_a_unique_key_of_a_person_stays_and_one_that_the_model_has_lost_does_not(site, kind):
    source, target = start_with(site, ("sqlite", kind), f"{COLUMNS} UNIQUE", ROWS)
    target.run("CREATE UNIQUE INDEX own ON item (id, n)")
    widen_key(source)
    ends_with(site, *WIDENED)
    source.run("INSERT INTO item VALUES (3, 7, 1)")
    has(target, "SELECT id FROM item WHERE n = 7 ORDER BY 1", [(1,), (3,)])
    assert is_refused(target, "INSERT INTO item (id, n, place) VALUES (3, 7, 9)")


@long
def test_comments_and_grants_stay(site, mariadb_server):
    source, target = start_with(site, ("mariadb", "mariadb"), COLUMNS, ROWS)
    name = target.url.rpartition("/")[2]
    target.run("ALTER TABLE item COMMENT 'Ann''s stock', MODIFY n int COMMENT 'in boxes'")
    mysql.execute(mariadb_server.url(name), f"CREATE USER clerk_{name}; GRANT SELECT (n) ON item TO clerk_{name}")
    widen_key(source)
    ends_with(site, *WIDENED)
    assert "COMMENT 'in boxes'" in definition(target, "item") and "COMMENT='Ann''s stock'" in definition(target, "item")
    assert mysql.execute(mariadb_server.url(name, f"clerk_{name}"), "SELECT max(n) FROM item") == [(50,)]
