"""Keys that are neither a number nor ordinary text, and the references to them."""

import pytest

from tests.hub.whole_databases.copying import become_equal, cases, databases, is_in_step  # noqa: F401
from tests.hub.whole_databases.databases import has

BINARY = {"postgres": "bytea", "mariadb": "binary(16)", "mysql": "binary(16)", "sqlite": "BLOB"}
MOMENT = {"postgres": "timestamptz", "mariadb": "datetime(6)", "mysql": "datetime(6)", "sqlite": "DATETIME"}


def binary(kind, digits):
    digits = digits.ljust(32, "0")
    return f"'\\x{digits}'" if kind == "postgres" else f"x'{digits}'"


@cases(
    "mariadb sqlite one way",
    "mariadb postgres two ways",
    "postgres mariadb one way",
    "postgres postgres two ways",
    "sqlite mysql two ways",
    quick=["sqlite sqlite two ways"],
)
def test_binary_keys(databases, connect, first, second, options):  # noqa: F811
    source, target = databases
    ida, tom, new = "0190a1ff00aa275c", "2f2500", "00ff"
    source.run(
        f"CREATE TABLE customer (id {BINARY[first]} PRIMARY KEY, name varchar(40), "
        f"boss {BINARY[first]}, FOREIGN KEY (boss) REFERENCES customer (id))",
        f"CREATE TABLE line (customer {BINARY[first]} NOT NULL, place int NOT NULL, PRIMARY KEY (customer, place), "
        "FOREIGN KEY (customer) REFERENCES customer (id) ON UPDATE CASCADE)",
        f"INSERT INTO customer VALUES ({binary(first, tom)}, 'Tom', NULL)",
        f"INSERT INTO customer VALUES ({binary(first, ida)}, 'Ida', {binary(first, tom)})",
        f"INSERT INTO line VALUES ({binary(first, ida)}, 1), ({binary(first, ida)}, 2)",
    )
    running = connect(source, target, options=options)
    become_equal(source, target)
    source.run(
        "UPDATE customer SET name = 'Ida Lund' WHERE name = 'Ida'",
        "DELETE FROM line WHERE place = 2",
    )
    become_equal(source, target)
    source.run(f"UPDATE customer SET id = {binary(first, 'abcd')} WHERE name = 'Ida Lund'")
    has(target, "SELECT name, place FROM line JOIN customer ON id = customer", [("Ida Lund", 1)])
    become_equal(source, target)
    if options:
        target.run(
            f"INSERT INTO customer VALUES ({binary(second, new)}, 'Eva', NULL)",
            f"INSERT INTO line VALUES ({binary(second, new)}, 7)",
            "DELETE FROM line WHERE place = 1",
        )
        has(source, "SELECT name, place FROM line JOIN customer ON id = customer", [("Eva", 7)])
    assert is_in_step(running)
    become_equal(source, target)


@pytest.mark.long
@cases(
    "postgres mariadb one way",
    "postgres mariadb two ways",
    "mariadb postgres two ways",
    "sqlite postgres one way",
    quick=["postgres sqlite one way"],
)
def test_keys_that_are_true_or_false_empty_a_time_or_a_fraction(databases, connect, first, second, options):  # noqa: F811
    source, target = databases
    source.run(
        "CREATE TABLE switch (is_on boolean PRIMARY KEY, n int)",
        "CREATE TABLE word (spelled varchar(9) PRIMARY KEY, n int)",
        "CREATE TABLE setting (part varchar(9), name char(5), n int, PRIMARY KEY (part, name))",
        f"CREATE TABLE payment (at {MOMENT[first]}, price numeric(5, 2), n int, PRIMARY KEY (at, price))",
        "INSERT INTO switch VALUES (true, 1), (false, 2)",
        "INSERT INTO word VALUES ('', 1), ('a', 2)",
        "INSERT INTO setting VALUES ('', 'ab', 1), ('a', '', 2)",
        "INSERT INTO payment VALUES ('2022-01-02 03:04:05.123', 1.5, 1), ('2022-01-02 03:04:06', 2, 2)",
    )
    tables = ("switch", "word", "setting", "payment")
    running = connect(source, target, options=options)
    for table in tables:
        has(target, f"SELECT n FROM {table} ORDER BY n", [(1,), (2,)])
    for step, (edited, other) in enumerate([(source, target), (target, source)][: 1 + len(options)]):
        edited.run(*(f"UPDATE {table} SET n = n + 10" for table in tables))
        for table in tables:
            has(other, f"SELECT n FROM {table} ORDER BY n", [(11 + 10 * step,), (12 + 10 * step,)])
    assert target.run("SELECT spelled FROM word ORDER BY n") == [("",), ("a",)]
    assert is_in_step(running)
    source.run(*(f"DELETE FROM {table} WHERE n % 10 = 1" for table in tables))
    for table in tables:
        has(target, f"SELECT n % 10 FROM {table}", [(2,)])


@cases("mariadb mariadb two ways")
def test_times_outside_a_day_as_keys(databases, connect, first, second, options):  # noqa: F811
    source, target = databases
    source.run(
        "CREATE TABLE shift (length time(1) PRIMARY KEY, pay int)",
        "INSERT INTO shift VALUES ('08:00', 1), ('24:00', 2), ('-00:30:00.5', 3), ('838:59:59', 4), ('-50:00', 5)",
    )
    running = connect(source, target, options=options)
    has(target, "SELECT pay FROM shift ORDER BY length", [(5,), (3,), (1,), (2,), (4,)])
    source.run("UPDATE shift SET pay = 10 * pay", "DELETE FROM shift WHERE pay >= 40")
    has(target, "SELECT pay FROM shift ORDER BY length", [(30,), (10,), (20,)])
    become_equal(source, target)
    assert is_in_step(running)
