"""The databases' writers add `Write.increments`, and spare the columns that lack their `Write.expected` values."""

from contextlib import ExitStack, closing
from decimal import Decimal

import pytest

from crdtsync.hub import Write, config
from crdtsync.hub.config.checks import new_connector

# For each type, two values in SQL that a careless comparison would mistake, or could not compare.
TEXTS = [("varchar(9)", "'a'", "'A'"), ("varchar(9)", "'a'", "'a '"), ("text", "NULL", "''"), ("text", "'1'", "'01'")]
COMMON = [*TEXTS, ("json", """'{"a":  1.10}'""", """'{"a": "1.1"}'"""), ("decimal(9,2)", "1.1", "1.11")]
TYPES = {
    "postgres": [
        *COMMON,
        ("real", "0.1", "'NaN'"),
        ("float8", "'NaN'", "0"),
        ("point", "'(1,2)'", "'(1,3)'"),
        ("int[]", "'{1,2}'", "'{2,1}'"),
        ("char(3)", "'a'", "'b'"),
        ("interval", "'24 hours'", "'1 month'"),
        ("date", "'infinity'", "'2026-01-01'"),
        ("bytea", "'a'", "'A'"),
    ],
    "mariadb": [
        *COMMON,
        ("float", "0.1", "0.1000001"),
        ("bit(3)", "1", "2"),
        ("enum('a', 'b')", "'a'", "'b'"),
        ("varchar(9) CHARACTER SET latin1", "'é'", "'e'"),
        ("datetime(6)", "'2026-01-01'", "'2026-01-01 00:00:00.000001'"),
        ("blob", "x'ff'", "x'fe'"),
    ],
    "sqlite": [*COMMON, ("text COLLATE NOCASE", "'a'", "'A'"), ("", "1", "'x'"), ("boolean", "1", "0")],
}
LONG = [pytest.param(kind, marks=pytest.mark.long) for kind in ("mysql", "mysql MyISAM")]


def update(id, changed, *, expected=None, increments=None):
    return Write(str(id), {"id": str(id)}, changed, changed, expected=expected, increments=increments)


def add(id, **amounts):
    return update(id, dict.fromkeys(amounts, 999), increments=amounts)


@pytest.fixture(params=["postgres", "mariadb", "mariadb MyISAM", "sqlite", *LONG])
def target(request, database):
    kind, _, engine = request.param.partition(" ")
    made = database(kind)
    made.engine = engine and f"ENGINE = {engine}"
    return made


@pytest.fixture
def table(target, tmp_path):
    """`table(columns, rows)` creates the table `t`, and returns a function that writes to it."""

    def create(columns, rows, fields="{}"):
        target.run(f"CREATE TABLE t (id integer PRIMARY KEY, {columns}) {target.engine}; INSERT INTO t VALUES {rows}")
        text = f"""
            entities.t = {{ fields = {fields} }}
            systems.site = {target.settings}
            flows = [{{ system = "site", entity = "t", direction = "both", resource = "t" }}]"""
        connector = stack.enter_context(closing(new_connector(config.parse(text, tmp_path / "hub.toml"), "site")))
        if target.kind == "sqlite":
            next(stack.enter_context(closing(connector.stream(None))))  # which installs the triggers
        return lambda *writes: connector.write(connector.flows[0], writes)

    with ExitStack() as stack:
        yield create


def test_amounts_are_added_exactly(target, table):
    whole = "bigint unsigned" if target.kind == "mariadb" else "bigint"
    columns = f"n {whole}, d decimal(12,2), f double precision, s float4, x text"
    write = table(columns, f"(1, {2**60}, 0.1, 0.1, 0.1, '{10**30}.10'), (2, NULL, NULL, NULL, NULL, NULL)")
    fractions = {"d": Decimal("0.2"), "f": 0.2, "s": 0.2, "x": Decimal("0.20")}
    results = write(add(1, n=-1, **fractions), add(2, n=5, **fractions))
    assert [result.status for result in results] == ["ok", "ok"]
    first, second = ([Decimal(str(result.event.data[name])) for name in "ndfsx"] for result in results)
    assert first == [2**60 - 1, *[Decimal("0.3")] * 3, Decimal(f"{10**30}.30")]
    assert second == [5, *[Decimal("0.2")] * 4]


def test_a_refused_row_makes_no_other_count_twice(target, table):
    write = table("n integer CHECK (n >= 0)", ", ".join(f"({id}, 1)" for id in range(1, 6)))
    results = write(add(1, n=1), add(2, n=2), add(3, n=3), add(4, n=-2), add(5, n=-1), add(6, n=1))
    assert [result.status for result in results] == ["ok", "ok", "ok", "rejected", "ok", "ok"]
    assert [n for (n,) in target.rows("SELECT n FROM t ORDER BY id")] == [2, 3, 4, 1, 0, 999]
    assert results[0].is_committed == bool(target.engine)


def test_an_edited_column_is_left_alone_and_the_rest_is_applied(target, table):
    write = table("a text, b text, n integer", "(1, 'old', 'old', 1), (2, 'edit', 'old', 1), (3, 'new', 'old', 1)")
    changed, expected = {"a": "new", "b": "new", "n": 9}, {"a": "old", "b": "old"}
    results = write(*(update(id, changed, expected=expected, increments={"n": 2}) for id in (1, 2, 3)))
    assert [(each.status, list(each.left_alone)) for each in results] == [("ok", []), ("stale", ["a"]), ("ok", [])]
    rows = [(1, "new", "new", 3), (2, "edit", "new", 3), (3, "new", "new", 3)]
    assert list(target.rows("SELECT * FROM t ORDER BY id")) == rows
    assert [tuple(each.event.data.values()) for each in results] == rows


def test_values_of_every_type_are_compared_exactly(target, table):
    types, olds, edits = zip(*TYPES[target.kind], strict=True)
    names = [f"c{number}" for number in range(len(types))]
    columns = ", ".join(map(" ".join, zip(names, types, strict=True)))
    write = table(columns, f"(1, {', '.join(olds)}), (2, {', '.join(edits)})")
    old = write(update(1, {}))[0].event.data
    for name in names:
        same, edited = write(*(update(id, {name: None}, expected={name: old[name]}) for id in (1, 2)))
        assert (same.status, same.event.data[name]) == ("ok", None), name
        assert list(edited.left_alone) == [name]
        assert edited.event.data[name] is not None


def test_an_expected_value_is_compared_in_its_fields_type(table):
    write = table("tags text", "(1, 'b, a'), (2, 'b, c')", '{ tags = "union" }')
    results = write(*(update(id, {"tags": "z"}, expected={"tags": ["a", "b"]}) for id in (1, 2)))
    assert [result.status for result in results] == ["ok", "stale"]


def test_an_expected_value_that_does_not_fit_fails_no_write(target, table):
    write = table("a integer, n integer", "(1, 1, 0), (2, 1, 0), (3, 1, 0)")
    olds = enumerate(["many", "\ud800", 7], 1)
    results = write(*(update(id, {"a": 2, "n": 9}, expected={"a": old}, increments={"n": 1}) for id, old in olds))
    unfit = 1 if target.kind == "sqlite" else 2  # whose columns take any value
    assert all(result.is_written for result in results)
    assert list(target.rows("SELECT a, n FROM t ORDER BY id")) == [(unfit, 1), (unfit, 1), (1, 1)]


@pytest.mark.parametrize("target", ["sqlite"], indirect=True)
def test_a_result_stands_between_the_earlier_changes_and_its_echo(target, table):
    trigger = "CREATE TRIGGER a AFTER UPDATE ON t WHEN NEW.id = 1 BEGIN UPDATE t SET n = n + 1 WHERE id = 2; END"
    write = table("n integer", f"(1, 0), (2, 0); {trigger}")  # which runs after the hub's triggers
    (result,) = write(add(1, n=1))
    ((echo, last),) = target.rows("SELECT max(seq * (v0 = 1)), max(seq) FROM crdtsync_site_changes")
    assert result.event.version == echo < last
    (result,) = write(update(2, {"n": 7}, expected={"n": 0}))
    assert last < result.event.version < last + 1
