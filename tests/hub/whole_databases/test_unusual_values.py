"""Values at the edges of their types: exact between databases of one kind, and by a rule between kinds."""

import datetime
import json
import math
from decimal import Decimal

import pytest

from tests.hub.whole_databases.copying import cases, databases, is_in_step  # noqa: F401
from tests.hub.whole_databases.databases import has

DEEP = "[" * 40 + "]" * 40
# The type of each column, and its values in successive rows.
POSTGRES = [
    ("numeric(8, 2)", "'NaN'", "1.50"),
    ("numeric", "'Infinity'", "'-Infinity'", "1.2300", "1e30"),
    ("double precision", "'NaN'", "'Infinity'", "'-Infinity'", "1.7976931348623157e308"),
    ("real", "'NaN'", "'Infinity'", "0.1"),
    ("date", "'infinity'", "'-infinity'", "'0044-03-15 BC'", "'12026-01-01'"),
    ("timestamp", "'infinity'", "'-infinity'", "'0044-03-15 12:00 BC'", "'0001-01-01'"),
    ("timestamptz", "'infinity'", "'0044-03-15 12:00+00 BC'", "'9999-12-31 23:59:59.999999+00'"),
    ("time", "'24:00'", "'00:00'"),
    ("timetz", "'01:02:03+05:30'"),
    ("interval", "'24 hours'", "'-1 hour'", "'1 year 2 months -3 days'", "'1 day 02:00:00.000001'"),
    ("char(5)", "'ab'", "''", "' a'"),
    ("bpchar", "'ab  '"),
    ("int[]", "'[0:2]={1,2,3}'", "'{}'", "'{{1,NULL},{3,4}}'"),
    ("text[]", """'{Trailers,"Behind the Scenes","NULL",NULL,"a\\"b"}'"""),
    ("float8[]", "'{NaN,1.5}'"),
    ("jsonb[]", """ARRAY['[1]', '"a"', 'null']::jsonb[]""", """ARRAY['{"a": 1}']::jsonb[]"""),
    ("json", """' {"b": 1,  "a": 2, "a": 1e2} '""", """'{"a":1}'""", "'null'", """'"\\u0000\\u00e9"'"""),
    ("jsonb", """'{"price": 1.10, "big": 123456789012345678901234567890}'""", "'null'", "'1.0'"),
    ("tsvector", "'''academi'':1 ''it''''s'':2A'"),
    ("year", "2006"),
    ("words", "'{a,b}'"),
    ("pair", """'(1,"a b")'"""),
    ("int4range", "'[1,5)'", "'empty'"),
    ("tstzrange", "'[2026-01-01,)'"),
    ("money", "'-1234.56'"),
    ("inet", "'2001:db8::1/64'"),
    ("macaddr", "'08:00:2b:01:02:03'"),
    ("hstore", """'a=>1, "b c"=>NULL'"""),
    ("bit(4)", "B'0101'"),
    ("varbit", "B''", "B'001'"),
    ("point", "'(1.5,2)'"),
    ("xml", "'<a>1</a>'"),
    ("bytea", "''", "'\\x00'"),
]
POSTGRES_TYPES = """
    CREATE EXTENSION hstore; CREATE DOMAIN year AS int CHECK (VALUE > 1900); CREATE DOMAIN words AS text[];
    CREATE TYPE pair AS (n int, name text)"""
MYSQL = [
    ("date", "'0000-00-00'", "'2020-05-00'", "'2020-00-00'", "'2021-02-30'"),
    ("datetime(3)", "'0000-00-00 00:00:00'", "'2020-05-00 01:02:03.5'"),
    ("timestamp NULL", "'0000-00-00 00:00:00'", "'2038-01-19 03:14:07'"),
    ("time(1)", "'-838:59:59'", "'100:00:00.5'", "'01:02:03'", "'-00:00:00.5'"),
    ("tinyint(1)", "2", "1", "0", "-1"),
    ("year", "0", "2006"),
    ("bit(64)", "18446744073709551615", "0"),
    ("bit(1)", "1", "0"),
    ("bigint unsigned", "18446744073709551615"),
    ("decimal(65, 30)", "-12345678901234567890123456789012345.123456789012345678901234567891"),
    ("float", "3.402823e38", "1.1"),
    ("enum('G', 'PG-13', '1')", "'PG-13'", "'no member'", "'1'"),
    ("set('Trailers', 'Deleted Scenes')", "'Trailers,Deleted Scenes'", "''"),
    ("geometry", "ST_GeomFromText('POINT(1.5 2)')"),
    ("blob", "x'00ff'", "''"),
    ("binary(3)", "x'01'"),
    ("char(5)", "'ab '"),
    ("varchar(9)", "'a\\0b'", "'ab '"),
    ("varchar(9) CHARACTER SET latin1", "'é€'"),
    ("json", """'{"b": 1.5,  "a": [1e2]}'""", "'null'", """'["\\\\u0000"]'"""),
]
SQLITE = [
    ("JSON", """'{"b": 1.10,  "a": 2}'""", "'null'", "'not JSON'", f"'{DEEP}'"),
    ("REAL", "9e999", "-9e999", "0.1"),
    ("DECIMAL(10, 2)", "9e999", "1.1"),
    ("BOOLEAN", "2", "1"),
    ("TEXT", "'a' || char(0) || 'b'", "'007'"),
    ("DATETIME", "'2026-01-02T03:04:05Z'", "1767323045"),
    ("", "1", "'1'", "1.5", "x'01'"),
]
COLUMNS = {"postgres": POSTGRES, "mariadb": MYSQL, "mysql": MYSQL, "sqlite": SQLITE}
SPELLINGS = {"postgres": "{}::text", "mariadb": "HEX(CAST({} AS BINARY))", "sqlite": "typeof({0}) || hex({0})"}
ROWS = 4


def run(database, kind, *statements):
    """As an old application does."""
    return database.run(*["SET sql_mode = 'ALLOW_INVALID_DATES'"] * (kind in ("mariadb", "mysql")), *statements)


def insertion(columns, first_id):
    rows = ([str(first_id + n), *(values[n % len(values)] for _, *values in columns)] for n in range(ROWS))
    return "INSERT INTO sample VALUES " + ", ".join(f"({', '.join(row)})" for row in rows)


def spelled(kind, columns, first_id):
    values = (SPELLINGS.get(kind, SPELLINGS["mariadb"]).format(f"c{n}") for n in range(len(columns)))
    return f"SELECT {', '.join(values)} FROM sample WHERE id BETWEEN {first_id} AND {first_id + 9} ORDER BY id"


def create(database, kind, columns):
    definitions = ", ".join(f"c{n} {declared}" for n, (declared, *_) in enumerate(columns))
    run(database, kind, f"CREATE TABLE sample (id INT PRIMARY KEY, {definitions})")


@pytest.mark.long
@cases(
    "postgres postgres one way",
    "postgres postgres two ways",
    "mariadb mariadb one way",
    "mariadb mariadb two ways",
    "mysql mysql two ways",
    quick=["sqlite sqlite two ways"],
)
def test_between_databases_of_one_kind_every_value_arrives_exactly(databases, connect, first, second, options):  # noqa: F811
    source, target = databases
    columns = COLUMNS[first] + [("jsonb", f"'{DEEP}'")] * (first == "postgres")
    for database in databases:
        if first == "postgres":
            database.run(POSTGRES_TYPES)
        create(database, first, columns)
    run(source, first, insertion(columns, 0))
    original = source.run(spelled(first, columns, 0))
    running = connect(source, target, options=options)
    has(target, spelled(first, columns, 0), original)
    run(source, first, insertion(columns, 10))
    has(target, spelled(first, columns, 10), original)
    if options:
        run(target, first, insertion(columns, 20))
        has(source, spelled(first, columns, 20), original)
    assert is_in_step(running)
    assert [each.run(spelled(first, columns, 10)) for each in databases] == [original] * 2


@cases(
    "postgres mariadb one way",
    "postgres mariadb two ways",
    "postgres mysql one way",
    "postgres sqlite one way",
    "postgres sqlite two ways",
    "mariadb postgres one way",
    "mariadb postgres two ways",
    "mysql postgres two ways",
    "mariadb sqlite one way",
    "mariadb sqlite two ways",
    "sqlite postgres two ways",
    "sqlite mariadb one way",
)
def test_between_kinds_every_row_arrives_and_the_source_keeps_its_values(databases, connect, first, second, options):  # noqa: F811
    source, target = databases
    columns = COLUMNS[first]
    if first == "postgres":
        source.run(POSTGRES_TYPES)
    create(source, first, columns)
    run(source, first, insertion(columns, 0), "ALTER TABLE sample ADD note int")
    original = source.run(spelled(first, columns, 0))
    running = connect(source, target, options=options)
    has(target, "SELECT count(*) FROM sample", [(ROWS,)])
    run(source, first, insertion([*columns, ("int", "NULL")], 10))
    has(target, "SELECT count(*) FROM sample", [(2 * ROWS,)])
    if options:
        run(target, second, "UPDATE sample SET note = 1")
        has(source, "SELECT sum(note) FROM sample", [(2 * ROWS,)])
    assert is_in_step(running)
    assert [source.run(spelled(first, columns, start)) for start in (0, 10)] == [original] * 2


@cases("mariadb postgres two ways")
def test_what_postgresql_gets_from_mysql(databases, connect, first, second, options):  # noqa: F811
    source, target = databases
    run(
        source,
        first,
        "CREATE TABLE post (id int PRIMARY KEY, at datetime NOT NULL DEFAULT '0000-00-00 00:00:00', "
        "state tinyint(1), is_new tinyint(1), spent time, line text)",
        "INSERT INTO post VALUES (1, DEFAULT, 2, 1, '-100:00:01', 'a\\0b'), (2, '2020-05-00', 1, 0, '01:00', '')",
    )
    running = connect(source, target, options=options)
    expected = [
        ("-infinity", 2, True, -datetime.timedelta(hours=100, seconds=1), "a\ufffdb"),
        ("2020-05-01 00:00:00", 1, False, datetime.timedelta(hours=1), ""),
    ]
    has(target, "SELECT at::text, state, is_new, spent, line FROM post ORDER BY id", expected)
    target.run("UPDATE post SET at = '-infinity', state = 3, spent = '30 hours' WHERE id = 2")
    query = "SELECT CAST(at AS char), state, CAST(spent AS char) FROM post WHERE id = 2"
    has(source, query, [("0000-00-00 00:00:00", 3, "30:00:00")])
    assert is_in_step(running)


@cases("postgres mariadb one way", quick=["postgres sqlite one way"])
def test_what_the_others_get_from_postgresql(databases, connect, first, second, options):  # noqa: F811
    source, target = databases
    source.run("""
        CREATE TABLE reading (id int PRIMARY KEY, weight numeric(4, 2), needed numeric(4, 2) NOT NULL, share float8,
            due date, code char(4), grid int[]);
        INSERT INTO reading VALUES (1, 'NaN', 'NaN', '-Infinity', 'infinity', 'ab', '[0:1]={1,2}')
    """)
    running = connect(source, target)
    expected = {
        "mariadb": (None, Decimal("99.99"), -1.7976931348623157e308, datetime.date.max, "ab", '"[0:1]={1,2}"'),
        "sqlite": ("NaN", "NaN", -math.inf, "infinity", "ab", '"[0:1]={1,2}"'),
    }
    has(target, "SELECT weight, needed, share, due, code, grid FROM reading", [expected[second]])
    assert is_in_step(running)


@cases("postgres postgres two ways", "postgres sqlite one way", "mysql postgres two ways")
def test_a_document_that_is_too_deep_for_a_map_arrives(databases, connect, first, second, options):  # noqa: F811
    """The store's default `depth_max` is 16, and the hub's own rows take 24 levels."""

    def document(depth, leaf):
        return '{"b":1,"a":' * (depth - 1) + f"[{leaf}]" + "}" * (depth - 1)

    def insert(database, first_id, leaf):
        rows = (f"({first_id + depth}, '{document(depth, leaf)}', 0)" for depth in depths)
        database.run(f"INSERT INTO sample VALUES {', '.join(rows)}")

    def documents(database):
        return [json.loads(text) for (text,) in database.run(f"SELECT {as_text[database]} FROM sample ORDER BY id")]

    source, target = databases
    depths, as_text = (16, 17, 20, 21, 24), {source: "CONCAT(body)", target: "CAST(body AS text)"}
    source.run(f"CREATE TABLE sample (id INT PRIMARY KEY, body {'jsonb' if first == 'postgres' else 'json'}, note INT)")
    insert(source, 0, "1.5")
    running = connect(source, target, options=options)
    has(target, "SELECT count(*) FROM sample", [(5,)])
    insert(source, 100, "1.50")  # a float would lose the zero, so this one is read as text
    source.run(f"UPDATE sample SET body = '{document(18, 2)}' WHERE id = 20")
    has(target, "SELECT count(*) FROM sample", [(10,)])
    if options:
        insert(target, 200, "3")
        has(source, "SELECT count(*) FROM sample", [(15,)])
        running.node.map("sample:17")["note"] = 1  # the merge then compares the map with what the hub wrote to it
        has(source, "SELECT sum(note) FROM sample", [(1,)])
    assert is_in_step(running)
    assert documents(target) == documents(source)
    assert documents(source)[:3] == [
        json.loads(each) for each in (document(16, 1.5), document(17, 1.5), document(18, 2))
    ]
    assert running.node.get("sample:16")["body"] == json.loads(document(16, 1.5))
    assert json.loads(running.node.get("sample:17")["body"]) == json.loads(document(17, 1.5))
