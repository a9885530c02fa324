"""Exact copies on a server of the other product, or of an older version, which lacks something that the source has."""

import re
import struct

import pytest

from crdtsync.hub.connectors.mysql.catalogue import MySQLDialect
from crdtsync.hub.connectors.mysql.exact.collations import nearest
from crdtsync.hub.connectors.mysql.exact.listing import Listing
from crdtsync.hub.connectors.mysql.tables import Tables
from crdtsync.hub.kit.catalogue import Column, TableDefinition
from crdtsync.hub.schema.tables.recopying.progress import load_recopies
from tests.hub.helpers import until
from tests.hub.kinds.test_closest import is_healthy
from tests.hub.servers import mysql
from tests.hub.whole_databases.copying import is_in_step
from tests.hub.whole_databases.databases import ERRORS, has, status_of
from tests.hub.whole_databases.test_lossy_migrations import widen_key

OF_MYSQL_9 = """
    CREATE TABLE item (
        id int PRIMARY KEY, stock int COMMENT '/*!80023 INVISIBLE */', cost int NOT NULL DEFAULT 5 INVISIBLE,
        look vector(2), name varchar(20) COLLATE utf8mb4_de_pb_0900_ai_ci,
        CONSTRAINT in_stock CHECK (stock >= 0) NOT ENFORCED, KEY by_name (name) INVISIBLE);
    INSERT INTO item VALUES (1, -3, string_to_vector('[1, 2]'), 'Tea');
    CREATE TABLE visit (my_row_id bigint unsigned NOT NULL AUTO_INCREMENT INVISIBLE PRIMARY KEY, page text);
    INSERT INTO visit VALUES ('/')"""
# MariaDB 10.6, MariaDB 10.11 and MySQL 8.4 list these, among others.
COMMON = {"utf8mb4_unicode_520_ci", "utf8mb3_unicode_520_ci", "utf8mb4_bin", "utf8mb3_bin", "latin1_swedish_ci"}
OLD_MARIADB = COMMON | {"utf8mb4_unicode_520_nopad_ci", "utf8mb4_nopad_bin"}
MARIADB = OLD_MARIADB | {"utf8mb4_uca1400_ai_ci", "utf8mb4_uca1400_nopad_ai_ci", "utf8mb4_uca1400_nopad_as_cs"}
MYSQL = COMMON | {"utf8mb4_0900_ai_ci", "utf8mb4_0900_as_cs", "utf8mb4_0900_bin"}


def vector(*numbers):
    return struct.pack(f"<{len(numbers)}f", *numbers)


def definition(db, table):
    return mysql.execute(db.url, f"SHOW CREATE TABLE {table}")[0][1]


@pytest.mark.long
def test_mariadb_gets_what_mysql_puts_into_comments_and_the_bytes_of_vectors(database, connect):
    source, target = database("mysql9"), database("mariadb")
    mysql.execute(source.url, OF_MYSQL_9)
    running = connect(source, target, options=["--two-way"])
    has(target, "SELECT *, cost FROM item WHERE name = 'tea'", [(1, -3, vector(1, 2), "Tea", 5)])
    has(target, "SELECT * FROM visit", [("/",)])
    assert "COMMENT '/*!80023 INVISIBLE */'" in definition(target, "item")
    assert "KEY `by_name` (`name`) IGNORED" in definition(target, "item")

    until(lambda: "in_stock" in definition(target, "item"))
    target.run(f"INSERT INTO item VALUES (2, -1, X'{vector(3, 4).hex()}', 'Mate')", "INSERT INTO visit VALUES ('/tea')")
    has(source, "SELECT stock, CAST(look AS BINARY) FROM item WHERE id = 2", [(-1, vector(3, 4))])
    has(source, "SELECT * FROM visit ORDER BY page", [("/",), ("/tea",)])

    target.run(f"UPDATE item SET look = IF(id = 1, X'{vector(5, 6).hex()}', NULL)")
    has(source, "SELECT CAST(look AS BINARY) FROM item ORDER BY id", [(vector(5, 6),), (None,)])

    source.run("ALTER TABLE item ADD taste vector(1) INVISIBLE, MODIFY look vector(3)")
    source.run("UPDATE item SET stock = 0, taste = string_to_vector('[7]')")
    has(target, "SELECT DISTINCT stock, taste FROM item", [(0, vector(7))])
    source.run("ALTER TABLE item ALTER CHECK in_stock ENFORCED")
    until(lambda: "`stock` >= 0" in definition(target, "item"))
    with pytest.raises(ERRORS, match="in_stock"):
        target.run("INSERT INTO item VALUES (3, -1, NULL, NULL)")
    source.run("ALTER TABLE item ALTER CHECK in_stock NOT ENFORCED")
    until(lambda: "CHECK (1)" in definition(target, "item"))
    until(lambda: is_healthy(running))

    target.run("UPDATE item SET look = 'odd' WHERE id = 1", "UPDATE item SET name = 'Cola' WHERE id = 2")
    has(source, "SELECT name FROM item WHERE id = 2", [("Cola",)])
    until(lambda: status_of(running)["dead_letters"] == 1)
    target.run("DELETE FROM item WHERE id = 2")
    has(source, "SELECT id FROM item", [(1,)])


@pytest.mark.long
def test_mysql_gets_what_mariadb_hides_and_the_nearest_collations(database, connect):
    source, target = database("mariadb"), database("mysql9")
    source.run(
        """CREATE TABLE item (
            id int PRIMARY KEY, name varchar(9), code char(2) COLLATE latin1_swedish_nopad_ci, cost int INVISIBLE,
            KEY by_name (name) IGNORED) COLLATE utf8mb4_uca1400_ai_ci""",
        "INSERT INTO item VALUES (1, 'Tea', 'DE')",
    )
    running = connect(source, target)
    has(target, "SELECT * FROM item WHERE name = 'tea' AND code = 'de'", [(1, "Tea", "DE")])
    assert "KEY `by_name` (`name`) /*!80000 INVISIBLE */" in definition(target, "item")
    until(lambda: is_healthy(running))


@pytest.mark.parametrize(
    ("name", "known", "found"),
    [
        ("utf8mb4_uca1400_ai_ci", MARIADB, "utf8mb4_uca1400_ai_ci"),
        ("utf8mb4_uca1400_ai_ci", OLD_MARIADB, "utf8mb4_unicode_520_ci"),
        ("utf8mb4_uca1400_swedish_nopad_as_cs", OLD_MARIADB, "utf8mb4_nopad_bin"),
        ("utf8mb4_uca1400_ai_cs", MYSQL, "utf8mb4_0900_as_cs"),
        ("utf8mb3_uca1400_ai_ci", MYSQL, "utf8mb3_unicode_520_ci"),
        ("utf8mb3_uca1400_ai_ci", {"utf8_unicode_520_ci"}, "utf8mb3_unicode_520_ci"),
        ("utf8mb4_general_nopad_ci", MYSQL, "utf8mb4_0900_ai_ci"),
        ("utf8mb4_nopad_bin", MYSQL, "utf8mb4_0900_bin"),
        ("utf8mb4_0900_ai_ci", MARIADB, "utf8mb4_uca1400_nopad_ai_ci"),
        ("utf8mb4_0900_ai_ci", OLD_MARIADB, "utf8mb4_unicode_520_nopad_ci"),
        ("utf8mb4_ja_0900_as_cs_ks", MARIADB, "utf8mb4_uca1400_nopad_as_cs"),
        ("utf8mb4_0900_bin", MARIADB, "utf8mb4_nopad_bin"),
        ("gb18030_chinese_ci", MARIADB, "gb18030_chinese_ci"),
    ],
)
def test_the_nearest_collation_keeps_whether_case_counts(name, known, found):
    assert nearest(name, known) == found


@pytest.mark.parametrize(
    ("is_mariadb", "version", "type_"),
    [(True, (11, 4), "blob"), (True, (11, 8), "vector(2)"), (False, (8, 4), "blob"), (False, (9, 0), "vector(2)")],
)
def test_a_table_that_is_no_exact_copy_has_a_vector_where_the_server_does(is_mariadb, version, type_):
    column = Column("look", "bytes", "vector(2)", dialect="mysql")
    dialect = MySQLDialect(is_mariadb=is_mariadb, version=version)
    assert dialect.type_of(column, TableDefinition("item", (column,))) == type_


@pytest.mark.long
@pytest.mark.parametrize(("sane", "one"), [("sane", "1"), ("s" * 64, "1" * 47)], ids=["short", "long"])
def test_constraints_whose_names_other_tables_have_are_copied_and_follow_their_model(database, connect, sane, one):
    """MariaDB lets two tables have a check of one name, and from 12.1 on a foreign key too."""
    source, target = database("mariadb"), database("mysql9")
    key = f'CONSTRAINT "{one}" FOREIGN KEY (a) REFERENCES'
    target.run(f"CREATE TABLE own (id int PRIMARY KEY, a int, {key} own (id))")
    source.run(f"CREATE TABLE a (id int PRIMARY KEY, n int, CONSTRAINT {sane} CHECK (n > 0))")
    source.run(f"CREATE TABLE b (id int PRIMARY KEY, n int, a int, CONSTRAINT {sane} CHECK (n > 1), {key} a (id))")
    running = connect(source, target)
    until(lambda: "`n` > 0" in definition(target, "a") if target.rows("SELECT 1 FROM b") == [] else False)
    until(lambda: "`n` > 1" in definition(target, "b") and "REFERENCES `a`" in definition(target, "b"))
    until(lambda: is_healthy(running))

    for table in "ab":
        source.run(f"ALTER TABLE {table} DROP CONSTRAINT {sane}, ADD CONSTRAINT {sane} CHECK (n > 5)")
    until(lambda: all("`n` > 5" in definition(target, table) for table in "ab"))
    source.run(f'ALTER TABLE b DROP FOREIGN KEY "{one}", DROP CONSTRAINT {sane}')
    until(lambda: "CONSTRAINT" not in definition(target, "b"))
    until(lambda: is_healthy(running))


@pytest.mark.long
def test_a_table_that_is_copied_again_keeps_one_check_with_a_shortened_name(database, connect):
    source, target = database("mariadb"), database("mysql9")
    for table in "a", "item":
        source.run(f"CREATE TABLE {table} (id int PRIMARY KEY, n int, CONSTRAINT {'s' * 51} CHECK (n > 0))")
    source.run("INSERT INTO item VALUES (1, 7)")
    running = connect(source, target)
    has(target, "SELECT id FROM item", [(1,)])
    until(lambda: "_crdtsync_" in definition(target, "item"))
    widen_key(source)
    has(target, "SELECT place FROM item ORDER BY 1", [(1,), (2,)])
    until(lambda: not load_recopies(running.pipeline.state) and "CHECK" in definition(target, "item"), 60)
    assert is_in_step(running) and definition(target, "item").count("CHECK") == 1


@pytest.mark.long
def test_the_unnamed_checks_of_a_table_with_a_long_name_are_copied(database, connect):
    source, target, table = database("mariadb"), database("mysql9"), "t" * 62
    source.run(f"CREATE TABLE {table} (id int PRIMARY KEY, n int, CHECK (n > 0), CHECK (n < 9))")
    running = connect(source, target)
    has(target, f"SELECT id FROM {table}", [])
    until(lambda: definition(target, table).count("CHECK") == 2)
    source.run(f"ALTER TABLE {table} DROP CONSTRAINT CONSTRAINT_2")
    until(lambda: "`n` < 9" not in definition(target, table))
    assert "`n` > 0" in definition(target, table) and is_in_step(running)


@pytest.mark.long
def test_a_copy_stays_exact_when_one_listing_misses_its_model(database, connect, monkeypatch):
    """A listing can miss a table that is being altered."""
    read, missed = Listing._read, []

    def miss_the_table_once(*args):
        objects = read(*args)
        if missed or not any(each.id.name == "sane" for each in objects):
            return objects
        missed.extend(objects)
        return [each for each in objects if "b" not in (each.id.table, each.id.name)]

    monkeypatch.setattr(Listing, "_read", miss_the_table_once)
    source, target = database("mariadb"), database("mysql9")
    source.run("CREATE TABLE a (id int PRIMARY KEY)", "CREATE TABLE b (id int PRIMARY KEY, n int)")
    running = connect(source, target)
    has(target, "SELECT id FROM b", [])
    until(lambda: is_healthy(running))
    source.run("ALTER TABLE b ADD CONSTRAINT sane CHECK (n > 1)")
    until(lambda: "CONSTRAINT `sane`" in definition(target, "b"))
    assert missed and definition(target, "b").count("CONSTRAINT") == 1


@pytest.mark.long
@pytest.mark.parametrize("kind", ["mariadb", "mysql9"])
def test_foreign_keys_that_are_numbered_in_each_table_are_all_copied(database, connect, monkeypatch, kind):
    """The source describes its tables as MariaDB 12.1 does, which no registry of the tests has."""
    described = Tables._definition
    monkeypatch.setattr(
        Tables, "_definition", lambda *args: (text := described(*args)) and re.sub(r"`\w+_as_(\d)`", r"`\1`", text)
    )
    source, target, children = database("mariadb"), database(kind), ("b", "c", "d")
    source.run("CREATE TABLE a (id int PRIMARY KEY)")
    for name in children:
        keys = (f"CONSTRAINT {name}_as_{n} FOREIGN KEY (a{n}) REFERENCES a (id)" for n in (1, 2))
        source.run(f"CREATE TABLE {name} (id int PRIMARY KEY, a1 int, a2 int, KEY (a1), KEY (a2), {', '.join(keys)})")
    running = connect(source, target)
    names = """SELECT table_name, left(constraint_name, 1) FROM information_schema.referential_constraints
        WHERE constraint_schema = database() ORDER BY 1, 2"""
    has(target, names, [(name, number) for name in children for number in "12"])
    until(lambda: is_healthy(running))

    source.run("ALTER TABLE b DROP FOREIGN KEY b_as_1", "ALTER TABLE d DROP FOREIGN KEY d_as_2")
    has(target, names, [("b", "2"), ("c", "1"), ("c", "2"), ("d", "1")])
    until(lambda: is_healthy(running))


@pytest.mark.long
@pytest.mark.parametrize("kind", ["sqlite", "mysql9"])
def test_the_cascades_that_mysql_9_logs_reach_a_copy(database, connect, kind):
    source, target = database("mysql9"), database(kind)
    source.run(
        "CREATE TABLE shelf (code varchar(9) PRIMARY KEY)",
        """CREATE TABLE box (shelf varchar(9), n int, spare varchar(9), PRIMARY KEY (shelf, n),
            FOREIGN KEY (shelf) REFERENCES shelf (code) ON UPDATE CASCADE ON DELETE CASCADE,
            FOREIGN KEY (spare) REFERENCES shelf (code) ON UPDATE CASCADE ON DELETE SET NULL)""",
        "INSERT INTO shelf VALUES ('a'), ('b'), ('c')",
        "INSERT INTO box VALUES ('a', 1, 'b'), ('b', 2, 'a'), ('c', 3, 'b')",
    )
    running, boxes = connect(source, target, options=["--two-way"]), "SELECT * FROM box ORDER BY n"
    until(lambda: status_of(running)["ready"] and is_healthy(running))
    source.run("UPDATE shelf SET code = 'x' WHERE code = 'a'")
    has(target, boxes, [("x", 1, "b"), ("b", 2, "x"), ("c", 3, "b")])
    target.run("UPDATE shelf SET code = 'y' WHERE code = 'b'")
    has(source, boxes, [("x", 1, "y"), ("y", 2, "x"), ("c", 3, "y")])
    source.run("DELETE FROM shelf WHERE code = 'x'")
    has(target, boxes, [("y", 2, None), ("c", 3, "y")])
    target.run("DELETE FROM shelf WHERE code = 'y'")
    has(source, boxes, [("c", 3, None)])
    assert is_in_step(running) and target.run(boxes) == source.run(boxes)
