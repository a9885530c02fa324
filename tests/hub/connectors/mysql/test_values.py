"""A stored value is the same in the log, in a scan and in the result of a write, and can be written as it was read."""

import random
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from uuid import UUID

import pytest

from crdtsync.hub import Write
from crdtsync.hub.kit.json_null import JSON_NULL
from crdtsync.hub.mapping.sameness import same
from tests.hub.connectors.mysql.support import flow, put, scan

DOCUMENT = {"a": [1, -70_000, 2**63, -(2**40), 0.1, 1e20, True, None, "é\U0001f6d2"], "": {}, "long": "x" * 300}
POINT = bytes.fromhex("000000000101000000000000000000f03f0000000000000040")
# By type, pairs of SQL and the value that is read.
VALUES = {
    "year": [("2024", 2024), ("0", 0)],
    "tinyint": [("-128", -128), ("127", 127)],
    "tinyint unsigned": [("255", 255)],
    "tinyint(1)": [("1", True), ("0", False), ("-2", -2)],
    "smallint": [("-32768", -32768)],
    "mediumint": [("-8388608", -8388608)],
    "mediumint unsigned": [("16777215", 16777215)],
    "bit(1)": [("1", True), ("0", False)],
    "int(8) zerofill": [("4294967295", 2**32 - 1), ("7", 7)],
    "bigint": [(str(-(2**63)), -(2**63))],
    "bigint unsigned": [(str(2**64 - 1), 2**64 - 1)],
    "bit(10)": [("513", 513)],
    "bit(64)": [(str(2**64 - 1), 2**64 - 1)],
    "float": [("0.1", 0.1), ("16777216", 16777216.0), ("1.2345678", 1.2345678), ("-3.4e38", -3.4e38)],
    "float(7,2)": [("12.34", 12.34)],
    "double": [("0.1", 0.1), ("1.7976931348623157e308", 1.7976931348623157e308), ("5e-324", 5e-324)],
    "decimal(10,2)": [("19.9", Decimal("19.90")), ("-0.01", Decimal("-0.01")), ("0", Decimal("0.00"))],
    "decimal(65,30)": [(f"-{'9' * 35}.{'1' * 30}", Decimal(f"-{'9' * 35}.{'1' * 30}"))],
    "decimal(9,9)": [("0.000000001", Decimal("0.000000001"))],
    "decimal(18,0)": [("-1000000000", Decimal(-1000000000))],
    "date": [("'2024-02-29'", date(2024, 2, 29)), ("'0000-00-00'", "0000-00-00"), ("'2024-00-00'", "2024-00-00")],
    "datetime": [("'9999-12-31 23:59:59'", datetime(9999, 12, 31, 23, 59, 59)), ("0", "0000-00-00 00:00:00")],
    "datetime(3)": [
        ("'2024-01-02 03:04:05.6'", datetime(2024, 1, 2, 3, 4, 5, 600_000)),
        ("0", "0000-00-00 00:00:00.000"),
    ],
    "datetime(6)": [("'1000-01-01 00:00:00.000001'", datetime(1000, 1, 1, 0, 0, 0, 1))],
    "timestamp(1) NULL": [
        ("'2024-06-01 14:00:00.5'", datetime(2024, 6, 1, 12, 0, 0, 500_000, UTC)),
        ("0", "0000-00-00 00:00:00.0"),
    ],
    "time": [("'12:34:56'", time(12, 34, 56)), ("'-838:59:59'", -timedelta(hours=838, minutes=59, seconds=59))],
    "time(2)": [("'-00:00:00.01'", timedelta(milliseconds=-10)), ("'24:00:00'", timedelta(days=1))],
    "time(4)": [("'-01:00:01.0001'", -timedelta(hours=1, seconds=1, microseconds=100))],
    "time(6)": [("'-00:00:01.000001'", timedelta(microseconds=-1_000_001)), ("'00:00:00'", time())],
    "char(5)": [("'a  '", "a"), ("''", "")],
    "char(255)": [("REPEAT('\U0001f6d2', 255)", "\U0001f6d2" * 255)],
    "varchar(10)": [("'a\\\\''\\0 '", "a\\'\0 ")],
    "point": [("POINT(1, 2)", POINT)],
    "varchar(300) CHARACTER SET latin1": [("_latin1 X'e98081'", "é€\x81")],
    "varchar(10) CHARACTER SET koi8r": [("'жук'", "жук")],
    "varchar(10) CHARACTER SET sjis": [("'日本'", "日本")],
    "char(4) CHARACTER SET utf16": [("'\U0001f6d2é'", "\U0001f6d2é")],
    "tinytext": [("'é'", "é")],
    "longtext": [("REPEAT('é', 70000)", "é" * 70_000)],
    "binary(4)": [("X'6100'", b"a\0\0\0"), ("X'20202020'", b"    ")],
    "binary(16)": [("X'ff'", b"\xff" + bytes(15))],
    "varbinary(4)": [("X'ff00'", b"\xff\0")],
    "mediumblob": [("X'00ff'", b"\0\xff"), ("''", b"")],
    "enum('a','é','2') CHARACTER SET latin1": [("'é'", "é"), ("'2'", "2")],
    "set('a','b','c','d','e','f','g','h','i')": [("'i,a'", "a,i"), ("''", "")],
    "json": [
        (
            """'{"a": [1, -70000, 9223372036854775808, -1099511627776, 0.1, 1e20, true, null, "é\U0001f6d2"], """
            f""""": {{}}, "long": "{"x" * 300}"}}'""",
            DOCUMENT,
        ),
        ("'\"text\"'", "text"),
        ("JSON_ARRAY(REPEAT('y', 70000), 70000, JSON_OBJECT('k', 1))", ["y" * 70_000, 70_000, {"k": 1}]),
        (
            "JSON_ARRAY(1.50, 1.234567890123456789012, DATE'2024-01-02')",
            [1.5, Decimal("1.234567890123456789012"), "2024-01-02"],
        ),
    ],
}
OF_MARIADB = {
    "uuid": [(f"'{text}'", UUID(text)) for text in ("123e4567-e89b-12d3-a456-426614174000", str(UUID(int=7 << 76)))],
    "inet6": [("'2001:db8::'", "2001:db8::")],
    "inet4": [("'10.0.0.0'", "10.0.0.0")],
    "text COMPRESSED": [("REPEAT('ab', 500)", "ab" * 500), ("'a'", "a"), ("''", "")],
    "varchar(500) COMPRESSED": [("REPEAT('ab', 200)", "ab" * 200)],
    "varchar(9) COLLATE utf8mb4_uca1400_ai_ci": [("'é'", "é")],
}
OF_MYSQL = {
    "json ": [
        (
            "JSON_ARRAY(TIME'-01:02:03.5', TIMESTAMP'2024-01-02 03:04:05')",
            ["-01:02:03.500000", "2024-01-02 03:04:05.000000"],
        ),
        ("JSON_ARRAY(X'00ff')", ["base64:type15:AP8="]),
    ]
}


def exactly(value):
    """1 and True differ, and so do 1.5 and 1.50.  The order of an object's keys does not count."""
    return {name: exactly(each) for name, each in value.items()} if isinstance(value, dict) else repr(value)


def test_every_type_is_read_alike_and_written_back(site):
    types = VALUES | (OF_MARIADB if site.is_mariadb else OF_MYSQL)
    columns = {f"{kind.split()[0].partition('(')[0]}_{number}": kind for number, kind in enumerate(types)}
    definitions = ", ".join(f"{name} {kind}" for name, kind in columns.items())
    site.run(f"CREATE TABLE kinds (id int PRIMARY KEY, {definitions}); CREATE TABLE copy LIKE kinds")
    flows = flow("kinds") + flow("copy", "both")
    stream, expected = site.follow(flows), []
    for number in range(5):
        pairs = {name: [*types[kind], *[("NULL", None)] * 5][number] for name, kind in columns.items()}
        literals = ", ".join(literal for literal, _ in pairs.values())
        site.run(f"SET sql_mode = '', time_zone = '+02:00'; INSERT INTO kinds VALUES ({number}, {literals})")
        expected.append({"id": number} | {name: value for name, (_, value) in pairs.items()})

    def assert_expected(events):
        assert len(events) == len(expected)
        for event, row in zip(events, expected, strict=True):
            assert exactly(event.data) == exactly(row)

    assert_expected(stream.read())
    connector = site.connector(flows)
    assert_expected(scan(connector))
    if not site.is_mariadb:  # MySQL makes a double of a long number in the text of a document
        expected[3][next(name for name in columns if name.startswith("json"))] = None
    writes = [Write(str(row["id"]), {"id": str(row["id"])}, row, row) for row in expected]
    results = connector.write(connector.flows[1], writes)
    assert [result.reason for result in results] == [""] * 5
    assert_expected([result.event for result in results])
    assert_expected(stream.read())
    site.run("UPDATE copy SET id = id + 10")
    assert [event.previous for event in stream.read()] == [{"id": number} for number in range(5)]
    assert not stream.gaps


def test_random_numbers_and_times_are_read_alike(site):
    site.run("CREATE TABLE kinds (id int PRIMARY KEY, f float, g double, d decimal(41,13), t time(3), m datetime(5))")
    stream, chance = site.follow(flow("kinds")), random.Random(1)

    def row(number):
        floats = [f"{chance.uniform(-9, 9)!r}e{chance.randint(-most, most)}" for most in (37, 300)]
        digits = Decimal(f"{chance.randint(-(10 ** chance.randint(1, 40)), 10**20)}E-13")
        span, moment = chance.randint(-(3 * 10**9), 3 * 10**9), chance.randint(0, 10**11)
        times = f"SEC_TO_TIME({span} / 1000), '1000-01-01' + INTERVAL {moment}.{chance.randint(0, 99999)} SECOND"
        return f"({number}, {', '.join(floats)}, {digits:f}, {times})"

    site.run(f"INSERT INTO kinds VALUES {', '.join(map(row, range(500)))}")
    logged = [exactly(event.data) for event in stream.read()]
    assert len(logged) == 500
    assert logged == [exactly(event.data) for event in scan(site.connector(flow("kinds")))]


def test_values_of_other_systems_are_converted_or_refused(site):
    cases = [
        ("datetime(6)", datetime(2024, 1, 1, 2, tzinfo=timezone(timedelta(hours=2))), datetime(2024, 1, 1)),
        ("timestamp NULL", "2024-01-01T02:00:00+02:00", datetime(2024, 1, 1, tzinfo=UTC)),
        ("date", "2024-01-02", date(2024, 1, 2)),
        ("decimal(30,2)", "1234567890123456789012345678.9", Decimal("1234567890123456789012345678.90")),
        ("decimal(5,2)", 0.1, Decimal("0.10")),
        ("char(36)", UUID(int=1), str(UUID(int=1))),
        ("text", {"a": [Decimal("1.10")]}, '{"a":[1.10]}'),
        ("text", True, "true"),
        ("set('a','b')", ["b", "a"], "a,b"),
        ("int", 2.0, 2),
        ("json NOT NULL DEFAULT ('1')", None, None),
        ("int", 1.5, "whole numbers"),
        ("int", "1; DROP TABLE kinds", "only numbers"),
        ("int", 2**31, "Out of range"),
        ("double", float("nan"), "finite"),
        ("varchar(3)", "abcd", "too long"),
        ("varchar(3) CHARACTER SET latin1", "日", "Incorrect string"),
        ("text", "\udc80", "not valid Unicode"),
        ("enum('a','b')", 2, "not among"),
        ("enum('a','b')", "c", "truncated"),
        ("date", "tomorrow", "Incorrect date"),
        ("time", timedelta(days=40), "Incorrect time"),
    ]
    definitions = ", ".join(f"c{number} {kind}" for number, (kind, *_) in enumerate(cases))
    site.run(f"CREATE TABLE kinds (id int PRIMARY KEY, {definitions})")
    connector = site.connector(flow("kinds", "both") + "all_columns = false\n")  # which has no substitutes
    writes = [put(number, **{f"c{number}": value}) for number, (_, value, _) in enumerate(cases)]
    for number, result in enumerate(connector.write(connector.flows[0], writes)):
        if number < 11:
            assert exactly(result.event.data[f"c{number}"]) == exactly(cases[number][2])
        else:
            assert result.status == "rejected" and not result.curable
            assert cases[number][2] in result.reason
    assert site.run("SELECT count(*) FROM kinds") == [(11,)]


def test_json_null_stays_apart_from_null(site):
    site.run("CREATE TABLE kinds (id int PRIMARY KEY, body json)")
    connector = site.connector(flow("kinds", "both"))
    connector.keeps_json_null = lambda _: True
    stream = site.follow(flow("kinds", "both"))
    results = connector.write(connector.flows[0], [put(1, body=JSON_NULL), put(2, body=None)])
    assert [result.event.data["body"] for result in results] == [JSON_NULL, None]
    assert [event.data["body"] for event in stream.read()] == [None, None]
    stream.connector.keeps_json_null = lambda _: True
    site.run("ALTER TABLE kinds ADD note int; UPDATE kinds SET note = 1")
    assert [event.data["body"] for event in stream.read()] == [JSON_NULL, None]


def test_computed_and_hidden_columns(site):
    index = "UNIQUE (note)" if site.is_mariadb else "INDEX ((id + 1))"  # for which the server adds a column
    computed = "twice int AS (id * 2) VIRTUAL, thrice int AS (id * 3) STORED"
    site.run(f"CREATE TABLE kinds (id int PRIMARY KEY, note text, secret int INVISIBLE, {computed}, {index})")
    stream, connector = site.follow(flow("kinds", "both")), site.connector(flow("kinds", "both"))
    (result,) = connector.write(connector.flows[0], [put(2, note="a", secret=1, twice=0)])
    row = {"id": 2, "note": "a", "secret": 1, "twice": 4, "thrice": 6}
    assert [result.event.data, stream.read()[0].data, scan(connector)[0].data] == [row] * 3
    assert not stream.gaps


@pytest.mark.long
def test_a_row_of_several_packets(site):
    site.run("CREATE TABLE kinds (id int PRIMARY KEY, a longblob, b longblob)")
    stream = site.follow(flow("kinds"))
    site.run("INSERT INTO kinds VALUES (1, REPEAT('a', 9e6), REPEAT('b', 9e6)), (2, 'a', 'b')")
    assert [len(event.data["a"] + event.data["b"]) for event in stream.read()] == [18_000_000, 2]
    connector = site.connector(flow("kinds"))
    assert [len(page.events) for page in connector.scan(connector.flows[0], None)] == [1, 1, 0]


def test_a_long_number_in_json_is_the_same_as_the_double_that_the_server_makes_of_it(site):
    site.run("CREATE TABLE kinds (id int PRIMARY KEY, body json)")
    connector = site.connector(flow("kinds", "both"))
    written = {"big": 123456789012345678901234567890, "exact": [Decimal("0.1234567890123456789012"), 2**64 - 1]}
    found = connector.write(connector.flows[0], [put(1, body=written)])[0].event.data["body"]
    assert same(found, written)
    assert not same(found | {"big": 1.2345678901e29}, written) and not same([2.0**64], [2**64 - 1])
