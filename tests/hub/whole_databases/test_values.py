"""Values survive the way into a created table and back, and no database's own form of one is an edit or drift."""

import pytest

from crdtsync.hub.operations.verify import verify
from tests.hub.helpers import until
from tests.hub.whole_databases.databases import has, status_of

long = pytest.mark.long
# The type of each column, and a value.
POSTGRES = {
    "small": ("smallint", "-32768"),
    "big": ("bigint", "9223372036854775807"),
    "price": ("numeric(10, 2)", "1.10"),
    "whole": ("numeric(10, 2)", "3.00"),
    "wide": ("numeric(30, 10)", "12345678901234567890.1234567890"),
    "free": ("numeric", "0.12345678901234567890"),
    "single": ("real", "1.1"),
    "twice": ("double precision", "0.1"),
    "flag": ("boolean", "true"),
    "padded": ("char(5)", "'ab'"),
    "words": ("text", "'007 é 😀'"),
    "bytes": ("bytea", "'\\x00ff'"),
    "day": ("date", "'1899-12-31'"),
    "clock": ("time", "'01:02:03.5'"),
    "local": ("timestamp", "'2046-01-02 03:04:05.678901'"),
    "moment": ("timestamptz", "'2026-01-02 03:04:05+02'"),
    "span": ("interval", "'-1 day 02:00:00.25'"),
    "uid": ("uuid", "'a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11'"),
    "document": ("jsonb", """'{"a": [1, 2.5, null], "b": "é"}'"""),
    "quoted": ("jsonb", """'"12"'"""),
    "tags": ("text[]", """'{a,"b c",NULL}'"""),
    "numbers": ("int[]", "'{{1,2},{3,4}}'"),
    "mood": ("mood", "'good'"),
    "address": ("inet", "'192.0.2.1/24'"),
    "nothing": ("int", "NULL"),
}
MARIADB = {
    "huge": ("bigint unsigned", "18446744073709551615"),
    "tiny": ("tinyint", "-5"),
    "flag": ("boolean", "true"),
    "price": ("decimal(10, 2)", "1.10"),
    "single": ("float", "1.1"),
    "words": ("varchar(20)", "'007 é 😀'"),
    "bytes": ("blob", "x'00ff'"),
    "day": ("date", "'1899-12-31'"),
    "clock": ("time(1)", "'01:02:03.5'"),
    "local": ("datetime(6)", "'2046-01-02 03:04:05.678901'"),
    "moment": ("timestamp NULL", "'2026-01-02 03:04:05'"),
    "season": ("year", "2026"),
    "document": ("json", """'{"a":[1,2.5,null]}'"""),
    "mood": ("enum('good', 'bad')", "'good'"),
    "options": ("set('a', 'b')", "'a,b'"),
    "bits": ("bit(4)", "b'0101'"),
}
SQLITE = {
    "big": ("INTEGER", "9223372036854775807"),
    "price": ("NUMERIC(10, 2)", "1.1"),
    "twice": ("REAL", "0.1"),
    "flag": ("BOOLEAN", "1"),
    "words": ("NVARCHAR(3)", "'007 é 😀'"),
    "bytes": ("BLOB", "x'00ff'"),
    "day": ("DATE", "'1899-12-31'"),
    "local": ("DATETIME", "'2046-01-02 03:04:05'"),
    "document": ("JSON", """'{"a":[1,2.5,null]}'"""),
    "anything": ("", "5"),
}
COLUMNS = {"postgres": POSTGRES, "mariadb": MARIADB, "sqlite": SQLITE}
PAIRS = [
    pytest.param(source, target, marks=[] if (source, target) == ("postgres", "sqlite") else [long])
    for source in COLUMNS
    for target in COLUMNS
    if source != target
]


@long
@pytest.mark.parametrize("options", [[], ["--two-way"]], ids=["one way", "two ways"])
@pytest.mark.parametrize(("first", "second"), PAIRS)
def test_values_of_every_type(database, connect, first, second, options):
    source, target, columns = database(first, "main"), database(second), COLUMNS[first]
    if first == "postgres":
        source.run("CREATE TYPE mood AS ENUM ('good', 'bad')")
    definitions = ", ".join(f'"{name}" {kind}' for name, (kind, _) in columns.items())
    source.run(
        f"CREATE TABLE sample (code varchar(10) PRIMARY KEY, {definitions})",
        f"INSERT INTO sample VALUES ('a', {', '.join(value for _, value in columns.values())})",
    )
    names = ", ".join(f'"{name}"' for name in columns)
    original = source.run(f"SELECT {names} FROM sample")
    running = connect(source, target, options=options)
    has(target, "SELECT code FROM sample", [("a",)])
    if options:
        target.run(f"INSERT INTO sample SELECT 'b', {names} FROM sample")
        has(source, f"SELECT {names} FROM sample", original * 2)
    for row in verify(running.pipeline.state, wait=30):
        assert (row["state"], row["repaired"]) == ("verified", 0), row
    assert source.run(f"SELECT {names} FROM sample WHERE code = 'a'") == original
    until(lambda: status_of(running)["state"] == "healthy")
