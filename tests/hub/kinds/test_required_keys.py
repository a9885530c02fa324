"""Hosted servers refuse a table without a primary key, or give it the invisible column `my_row_id`."""

import pytest

from crdtsync.hub.schema.tables.recopying.progress import load_recopies
from tests.hub.helpers import until
from tests.hub.kinds.test_other_products import definition
from tests.hub.servers import mysql
from tests.hub.whole_databases.copying import is_in_step
from tests.hub.whole_databases.databases import status_of
from tests.hub.whole_databases.sites import TWO_WAY, has
from tests.hub.whole_databases.test_lossy_migrations import saved_tables, widen_key

pytestmark = pytest.mark.long

TAGS = "CREATE TABLE tag (post int NOT NULL, word varchar(9) NOT NULL)"
CODES = "CREATE TABLE code (name varchar(9) NOT NULL UNIQUE, n int)"


@pytest.fixture
def only_rule(hosted_mysql_server):
    """`only_rule(name)` turns the server's other rule about keys off, for the test."""
    server = hosted_mysql_server

    def keep(*names):
        for name in server.key_rules:
            mysql.execute(server.url(), f"SET GLOBAL {name} = {name in names}")

    yield keep
    keep(*server.key_rules)


def exchange_rows(source, target):
    has(target, "SELECT * FROM tag ORDER BY 1", [(1, "a"), (1, "a"), (2, "b")])
    has(target, "SELECT * FROM code", [("x", 1)])
    target.run("INSERT INTO tag VALUES (2, 'b'), (3, 'c')", "DELETE FROM tag WHERE post = 1 LIMIT 1")
    target.run("INSERT INTO code VALUES ('y', 2)", "UPDATE code SET n = 7 WHERE name = 'x'")
    has(source, "SELECT * FROM tag ORDER BY 1", [(1, "a"), (2, "b"), (2, "b"), (3, "c")])
    has(source, "SELECT * FROM code ORDER BY 1", [("x", 7), ("y", 2)])
    source.run("DELETE FROM tag WHERE post = 2", "UPDATE tag SET word = 'd' WHERE post = 3")
    has(target, "SELECT * FROM tag ORDER BY 1", [(1, "a"), (3, "d")])


def with_rows(source):
    source.run(TAGS, CODES, "INSERT INTO tag VALUES (1, 'a'), (1, 'a'), (2, 'b')", "INSERT INTO code VALUES ('x', 1)")
    return source


@pytest.mark.parametrize(
    ("first", "second", "rule"),
    [
        ("sqlite", "hosted_mysql", "sql_generate_invisible_primary_key"),
        ("mariadb", "hosted_mysql", "sql_require_primary_key"),
        ("mariadb", "hosted_mariadb", ""),
    ],
)
def test_a_new_table_without_a_primary_key_looks_like_its_model(request, database, connect, first, second, rule):
    if rule:
        request.getfixturevalue("only_rule")(rule)
    source, target = with_rows(database(first)), database(second)
    running = connect(source, target, options=TWO_WAY)
    exchange_rows(source, target)
    assert "PRIMARY KEY (`crdtsync_row`)" in definition(target, "tag")
    if first == "mariadb":
        source.run("CREATE TABLE ticket (n serial, note text)", "INSERT INTO ticket (note) VALUES ('a'), ('b')")
        has(target, "SELECT note FROM ticket ORDER BY 1", [("a",), ("b",)])
        target.run("INSERT INTO ticket VALUES (NULL, 'c'), (NULL, 'd')")  # without column names
        has(source, "SELECT note FROM ticket ORDER BY 1", [("a",), ("b",), ("c",), ("d",)])
        source.run("ALTER TABLE code ADD PRIMARY KEY (name)", "ALTER TABLE ticket ADD PRIMARY KEY (n)")
        until(lambda: "PRIMARY KEY (`name`)" in definition(target, "code"), 60)
        until(lambda: "PRIMARY KEY (`n`)" in definition(target, "ticket"), 60)
    assert is_in_step(running)


@pytest.mark.parametrize("kind", ["hosted_mysql", "hosted_mariadb"])
def test_the_key_of_a_partitioned_table_has_the_columns_of_its_partitioning(database, connect, kind):
    source, target = database("mariadb"), database(kind)
    source.run(
        f"{TAGS} PARTITION BY HASH (post) PARTITIONS 2",
        CODES,
        """CREATE TABLE visit (n int NOT NULL AUTO_INCREMENT, day date NOT NULL, year int, KEY (n))
            PARTITION BY RANGE (year(day)) SUBPARTITION BY KEY (n) (PARTITION year VALUES LESS THAN (3000))""",
        "INSERT INTO tag VALUES (1, 'a'), (1, 'a'), (2, 'b')",
        "INSERT INTO code VALUES ('x', 1)",
    )
    running = connect(source, target, options=TWO_WAY)
    exchange_rows(source, target)
    until(lambda: "BY HASH" in definition(target, "tag") and "SUBPARTITION" in definition(target, "visit"), 60)
    source.run("ALTER TABLE tag PARTITION BY KEY (word) PARTITIONS 3", "INSERT INTO tag VALUES (4, 'e')")
    until(lambda: "PRIMARY KEY (`crdtsync_row`,`word`)" in definition(target, "tag"), 60)
    has(target, "SELECT * FROM tag ORDER BY 1", [(1, "a"), (3, "d"), (4, "e")])
    assert is_in_step(running)


def test_a_table_is_not_partitioned_by_a_column_that_the_key_would_make_not_null(database, connect):
    source, target = database("mariadb"), database("hosted_mariadb")
    source.run("CREATE TABLE log (n int) PARTITION BY HASH (n) PARTITIONS 2", "INSERT INTO log VALUES (NULL), (1)")
    running = connect(source, target)
    has(target, "SELECT n FROM log ORDER BY 1", [(None,), (1,)])
    until(lambda: "NOT NULL, unlike n" in str(status_of(running)["warnings"]), 60)
    source.run("DELETE FROM log WHERE n IS NULL", "ALTER TABLE log MODIFY n int NOT NULL")
    until(lambda: "BY HASH" in definition(target, "log"), 90)
    assert is_in_step(running)


def test_mariadb_s_invisible_key_leaves_the_application_s_last_insert_id_alone(database, connect):
    source, target = with_rows(database("sqlite")), database("hosted_mariadb")
    connect(source, target, options=TWO_WAY)
    has(target, "SELECT count(*) FROM tag", [(3,)])
    tagging = (f"INSERT INTO tag VALUES (LAST_INSERT_ID(), '{word}')" for word in "yz")
    target.run("DO LAST_INSERT_ID(70)", *tagging)  # as after the insertion of a post
    has(source, "SELECT * FROM tag WHERE word > 'x' ORDER BY 2", [(70, "y"), (70, "z")])


def test_the_server_s_own_key_in_an_existing_table_is_no_part_of_a_row(database, connect):
    source, target = with_rows(database("sqlite")), database("hosted_mysql")
    target.run(TAGS, CODES)
    running = connect(source, target, options=TWO_WAY)
    exchange_rows(source, target)
    assert "my_row_id" in definition(target, "tag") and is_in_step(running)


@pytest.mark.parametrize("kind", ["hosted_mysql", "hosted_mariadb"])
def test_a_two_way_table_is_copied_again_with_its_invisible_columns(request, database, connect, kind):
    if kind == "hosted_mysql":
        request.getfixturevalue("only_rule")("sql_require_primary_key")
    source, target = database(kind), database(kind)
    source.run("CREATE TABLE item (id int PRIMARY KEY, n int, cost int INVISIBLE)")
    source.run("INSERT INTO item (id, n, cost) VALUES (1, 7, 3), (2, 2, 4)")
    running = connect(source, target, options=TWO_WAY)
    has(target, "SELECT count(*) FROM item", [(2,)])
    widen_key(source)
    target.run("UPDATE item SET cost = 5 WHERE id = 2")
    for each in (target, source):
        has(each, "SELECT id, place, cost FROM item ORDER BY 1, 2", [(1, 1, 3), (1, 2, None), (2, 1, 5)])
    until(lambda: not load_recopies(running.pipeline.state))
    assert not saved_tables(target) and is_in_step(running)


def test_a_table_with_the_server_s_key_is_saved_before_it_is_dropped(only_rule, database, connect):
    only_rule("sql_generate_invisible_primary_key")
    source, target = database("hosted_mysql"), database("hosted_mysql")
    source.run(TAGS, "CREATE TABLE post (id int PRIMARY KEY)", "INSERT INTO tag VALUES (1, 'a')")
    running = connect(source, target, options=TWO_WAY)
    has(target, "SELECT my_row_id, word FROM tag", [(1, "a")])
    source.run("DROP TABLE tag")
    until(lambda: saved_tables(target) and target.rows("SELECT 1 FROM tag") is None, 90)
    has(target, f"SELECT my_row_id, post, word FROM {saved_tables(target)[0]}", [(1, 1, "a")])
    assert is_in_step(running)
