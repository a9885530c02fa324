"""Tables that need each other: each shop has a manager, and each employee has a shop."""

import pytest

from crdtsync.hub.connectors.sql.connector import SqlConnector
from crdtsync.hub.kit.cycles import cycles_in_need, cycles_of
from crdtsync.hub.store import state
from tests.hub.helpers import until
from tests.hub.whole_databases.databases import MariaDB, Postgres, has, status_of

long = pytest.mark.long
MANAGERS = """
    SELECT s.name, e.name FROM shops s JOIN employees e ON e.id = s.manager_id AND e.shop_id = s.id ORDER BY s.name
"""
PAIRS = [
    pytest.param("mariadb", "postgres", marks=long),
    pytest.param("postgres", "mariadb", marks=long),
    pytest.param("mariadb", "sqlite", marks=long),
    pytest.param("sqlite", "mysql", marks=long),
    ("sqlite", "sqlite"),
]


def create(db):
    key = "serial" if isinstance(db, Postgres) else "int AUTO_INCREMENT" if isinstance(db, MariaDB) else "integer"
    to_manager = "FOREIGN KEY (manager_id) REFERENCES employees (id)"
    shops = f"CREATE TABLE shops (id {key} PRIMARY KEY, name varchar(9), manager_id int NOT NULL UNIQUE"
    employees = f"CREATE TABLE employees (id {key} PRIMARY KEY, name varchar(9), shop_id int NOT NULL"
    employees += ", FOREIGN KEY (shop_id) REFERENCES shops (id) ON DELETE RESTRICT)"
    if isinstance(db, Postgres):
        deferred = f"ALTER TABLE shops ADD {to_manager} DEFERRABLE INITIALLY DEFERRED"
        db.run(f"{shops})", employees.replace("ON DELETE RESTRICT", "DEFERRABLE INITIALLY DEFERRED"), deferred)
    else:
        together(db, f"{shops}, {to_manager})", employees)


def together(db, *statements):
    """As an application has to do it in each database."""
    if isinstance(db, MariaDB):
        db.run("SET foreign_key_checks = 0", "BEGIN", *statements, "COMMIT")
    else:
        db.run(
            "BEGIN", *(() if isinstance(db, Postgres) else ["PRAGMA defer_foreign_keys = ON"]), *statements, "COMMIT"
        )


def open_shops(db, *pairs):
    statements = []
    for shop, manager in pairs:
        statements += [
            f"INSERT INTO shops (name, manager_id) VALUES ('{shop}', 0)",
            f"INSERT INTO employees (name, shop_id) SELECT '{manager}', id FROM shops WHERE name = '{shop}'",
            f"UPDATE shops SET manager_id = (SELECT id FROM employees WHERE name = '{manager}') WHERE name = '{shop}'",
        ]
    together(db, *statements)


def letters(running):
    return sorted(letter["key"] for _, letter in running.pipeline.state.rows.items(state.DEAD_LETTERS))


def test_the_groups_of_a_graph_come_parents_first():
    parents = {"a": ["b", "c"], "b": ["a"], "c": ["d", "unknown"], "d": ["c"], "e": ["e", "a"], "f": ["a"]}
    assert [sorted(group) for group in cycles_of(parents)] == [["c", "d"], ["a", "b"], ["e"]]
    assert cycles_in_need({"a": [("b", True)], "b": [("a", False)]}) == []


@long
@pytest.mark.parametrize("options", [[], ["--two-way"]], ids=["shared ids", "local ids"])
@pytest.mark.parametrize(("first", "second"), PAIRS)
def test_rows_that_need_each_other_arrive_and_go(database, connect, first, second, options):
    source, target = database(first), database(second)
    create(source)
    open_shops(source, ("A", "Ida"), ("B", "Tom"))
    source.run("INSERT INTO employees (name, shop_id) VALUES ('Eve', 1)")
    running = connect(source, target, options=options)
    expected = [("A", "Ida"), ("B", "Tom")]
    has(target, "SELECT id, name, shop_id FROM employees ORDER BY id", [(1, "Ida", 1), (2, "Tom", 2), (3, "Eve", 1)])
    has(target, MANAGERS, expected)

    open_shops(source, ("C", "Ann"), ("D", "Bob"))
    expected += [("C", "Ann"), ("D", "Bob")]
    if options:
        open_shops(target, ("E", "Uma"), ("F", "Max"))
        expected += [("E", "Uma"), ("F", "Max")]
    for db in (source, target):
        has(db, MANAGERS, expected)

    together(source, "DELETE FROM shops WHERE name = 'C'", "DELETE FROM employees WHERE name = 'Ann'")
    expected.remove(("C", "Ann"))
    if options:
        together(target, "DELETE FROM shops WHERE name = 'B'", "DELETE FROM employees WHERE name = 'Tom'")
        expected.remove(("B", "Tom"))
    for db in (source, target):
        has(db, MANAGERS, expected)
        has(db, "SELECT count(*) FROM employees", [(len(expected) + 1,)])
    until(lambda: status_of(running)["state"] == "healthy" and not letters(running))


@long
@pytest.mark.parametrize("kind", ["sqlite", "postgres", "mariadb"])
def test_a_pair_that_is_refused_leaves_no_half_and_holds_up_no_other(database, connect, kind, monkeypatch):
    """A mirror would write the employee, whose shop alone is refused."""
    monkeypatch.setattr(
        SqlConnector, "mirror_obstacle", lambda _, flows, **__: "A table keeps them on." if flows else ""
    )
    source, target = database("sqlite"), database(kind)
    create(source)
    open_shops(source, ("A", "Ida"))
    running = connect(source, target)
    has(target, MANAGERS, [("A", "Ida")])
    target.run(f"CREATE UNIQUE INDEX once ON shops ({'name(9)' if kind == 'mariadb' else 'name'})")
    together(
        source,
        "INSERT INTO shops VALUES (2, 'A', 2), (3, 'C', 3)",
        "INSERT INTO employees VALUES (2, 'Tom', 2), (3, 'Ann', 3)",
    )
    has(target, MANAGERS, [("A", "Ida"), ("C", "Ann")])
    until(lambda: letters(running) == ["2", "2"])
    assert target.run("SELECT id FROM employees ORDER BY id") == [(1,), (3,)]
    source.run("UPDATE shops SET name = 'B' WHERE id = 2")
    has(target, MANAGERS, [("A", "Ida"), ("B", "Tom"), ("C", "Ann")])
    until(lambda: not letters(running))


@long
def test_mariadb_keeps_a_pair_to_which_a_row_of_its_own_refers(database, connect):
    source, target = database("sqlite"), database("mariadb")
    create(source)
    open_shops(source, ("A", "Ida"))
    running = connect(source, target)
    has(target, MANAGERS, [("A", "Ida")])
    target.run(
        "CREATE TABLE tills (shop bigint, FOREIGN KEY (shop) REFERENCES shops (id))", "INSERT INTO tills VALUES (1)"
    )
    together(source, "DELETE FROM shops", "DELETE FROM employees")
    until(lambda: letters(running) == ["1", "1"])
    assert target.run(MANAGERS) == [("A", "Ida")]
    target.run("DELETE FROM tills")
    has(target, "SELECT count(*) FROM shops", [(0,)])


@long
@pytest.mark.parametrize("options", [[], ["--two-way"]], ids=["one way", "two-way"])
@pytest.mark.parametrize("key", ["int", "serial"])
def test_rows_arrive_and_go_although_their_keys_cannot_be_deferred(database, connect, key, options):
    source, target = database("postgres"), database("postgres")
    source.run(
        f"CREATE TABLE shops (id {key} PRIMARY KEY, name text, manager_id int NOT NULL)",
        f"CREATE TABLE employees (id {key} PRIMARY KEY, name text, shop_id int NOT NULL REFERENCES shops)",
        "ALTER TABLE shops ADD FOREIGN KEY (manager_id) REFERENCES employees ON DELETE RESTRICT",
    )
    opening = "WITH s AS (INSERT INTO shops VALUES ({0}, '{1}', {0})) INSERT INTO employees VALUES ({0}, '{2}', {0})"
    source.run(opening.format(1, "A", "Ida"))
    running = connect(source, target, options=options)
    has(target, "SELECT count(*) FROM pg_constraint WHERE contype = 'f' AND NOT condeferrable", [(2,)])
    source.run("BEGIN", opening.format(2, "B", "Tom"), opening.format(3, "C", "Ann"), "COMMIT")
    has(target, MANAGERS, [("A", "Ida"), ("B", "Tom"), ("C", "Ann")])
    source.run("WITH s AS (DELETE FROM shops WHERE id = 2) DELETE FROM employees WHERE id = 2")
    for db in (target, source):
        has(db, MANAGERS, [("A", "Ida"), ("C", "Ann")])
    until(lambda: status_of(running)["state"] == "healthy" and not letters(running))
