"""`write_at_once` does in one request what the steps would do, or does nothing."""

from contextlib import ExitStack, closing
from dataclasses import replace
from datetime import datetime
from decimal import Decimal

import pytest

from crdtsync.devtools.demo.line import Line
from crdtsync.hub import Write, config
from crdtsync.hub.config.checks import new_connector
from crdtsync.hub.kit.row_locks import RowLocks
from crdtsync.hub.kit.single_requests import Call, SingleRequest
from tests.hub.ordering.conftest import database  # noqa: F401
from tests.hub.ordering.test_guarded_updates import TYPES, add, update

KINDS = ["postgres", "mariadb", pytest.param("mysql", marks=pytest.mark.long)]


def insert(id, **data):
    return replace(update(id, data), is_new=True)


def delete(id):
    return Write(str(id), {"id": str(id)}, {}, {}, deleted=True)


class Table:
    def __init__(self, connector, line):
        self.connector, self.flow, self.line = connector, connector.flows[0], line

    def at_once(self, *writes, triggers=None):
        locks = [RowLocks(self.flow, writes, "update")]
        answers = self.connector.write_at_once(
            SingleRequest([Call(self.flow, writes)], wanted=locks, triggers=triggers)
        )
        return answers and answers[0]

    def in_steps(self, *writes):
        return self.connector.write(self.flow, writes)


@pytest.fixture(params=KINDS)
def target(request, database):  # noqa: F811
    return database(request.param)


@pytest.fixture
def table(target, tmp_path):
    def create(columns, rows, key="integer"):
        target.run(f"CREATE TABLE t (id {key} PRIMARY KEY, {columns}); INSERT INTO t VALUES {rows}")
        line = stack.enter_context(Line(target.server.port))
        text = f"""
            entities.t = {{}}
            systems.site = {line.through(target.settings)}
            flows = [{{ system = "site", entity = "t", direction = "both", resource = "t" }}]"""
        connector = new_connector(config.parse(text, tmp_path / "hub.toml"), "site")
        return Table(stack.enter_context(closing(connector)), line)

    with ExitStack() as stack:
        yield create


def contents(target):
    return list(target.rows("SELECT * FROM t ORDER BY id"))


def test_one_request_deletes_inserts_adds_and_spares_edits(target, table):
    t = table("a text, b text, n integer", "(1, 'old', 'old', 1), (2, 'edit', 'old', 1), (3, 'new', 'old', 1)")
    assert t.at_once(insert(4, a="", b=None, n=0))
    changed, expected = {"a": "new", "b": "new", "n": 9}, {"a": "old", "b": "old"}
    updates = [update(id, changed, expected=expected, increments={"n": 2}) for id in (1, 2, 3)]
    with t.line.measure() as traffic:
        results = t.at_once(*updates, insert(5, a="it's 100%; \\ é", b=None, n=0), delete(4), delete(9))
    assert traffic.trips == 1
    assert [list(each.left_alone) for each in results] == [[], ["a"], [], [], [], []]
    rows = [(1, "new", "new", 3), (2, "edit", "new", 3), (3, "new", "new", 3), (5, "it's 100%; \\ é", None, 0)]
    assert contents(target) == rows == [tuple(each.event.data.values()) for each in results[:4]]


def test_nothing_is_written_if_any_row_is_not_as_its_write_says(target, table):
    t = table("n integer CHECK (n >= 0)", "(1, 1), (2, 1)")
    for odd in insert(2, n=5), add(3, n=1), add(2, n=-2), update(2, {"m": 1}), update(2, {"n": "\ud800"}):
        assert t.at_once(add(1, n=1), odd) is None
        assert contents(target) == [(1, 1), (2, 1)]
    assert t.at_once(add(1, n=1))[0].event.data == {"id": 1, "n": 2}


def test_the_row_of_a_similar_key_is_not_touched(target, table):
    t = table("n integer", "('a', 1)", key="varchar(9)")
    assert t.at_once(add("A", n=1)) is None
    assert t.at_once(delete("A"))
    assert contents(target) == [("a", 1)]


def test_a_migration_is_noticed_before_the_commit(target, table):
    t = table("n integer", "(1, 0)")
    assert t.at_once(add(1, n=1))
    target.run("ALTER TABLE t ADD m integer DEFAULT 7")
    assert t.at_once(add(1, n=1)) is None
    assert t.at_once(add(1, n=1))[0].event.data == {"id": 1, "n": 2, "m": 7}


def test_a_new_trigger_is_noticed_before_the_commit(target, table):
    t = table("n integer", "(1, 0)")
    version = t.connector.triggers().version()
    assert t.at_once(add(1, n=1), triggers=version)
    action = "EXECUTE FUNCTION suppress_redundant_updates_trigger()" if target.kind == "postgres" else "SET NEW.n = 0"
    target.run(f"CREATE TABLE other (n integer); CREATE TRIGGER a BEFORE UPDATE ON other FOR EACH ROW {action}")
    assert t.at_once(add(1, n=1), triggers=version) is None
    assert t.at_once(add(1, n=1), triggers=t.connector.triggers().version())[0].event.data["n"] == 2


def test_a_row_in_which_all_is_left_alone_fires_no_trigger(target, table):
    t = table("a text, n integer", "(1, 'old', 0), (2, 'edit', 0)")
    action = "SET NEW.n = OLD.n + 1"
    if target.kind == "postgres":
        target.run("CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.n = 1; RETURN NEW; END'")
        action = "EXECUTE FUNCTION f()"
    target.run(f"CREATE TRIGGER a BEFORE UPDATE ON t FOR EACH ROW {action}")
    assert t.at_once(*(update(id, {"a": "new"}, expected={"a": "old"}) for id in (1, 2)))
    assert contents(target) == [(1, "new", 1), (2, "edit", 0)]


def test_every_type_is_read_back_and_compared_as_in_the_steps(target, table):
    types, olds, edits = zip(*TYPES[target.kind], ("boolean", "true", "false"), strict=True)
    names = [f"c{number}" for number in range(len(types))]
    t = table(
        ", ".join(map(" ".join, zip(names, types, strict=True))), f"(1, {','.join(olds)}), (2, {','.join(edits)})"
    )
    old = t.in_steps(update(1, {}))[0].event.data
    assert repr(t.at_once(update(1, {}))[0].event.data) == repr(old)
    for name, kind in zip(names, types, strict=True):
        writes = [update(id, {name: None}, expected={name: old[name]}) for id in (1, 2)]
        results = t.at_once(*writes)
        assert results or not kind.startswith(("varchar", "text", "decimal", "datetime", "boolean"))
        same, edited = results or t.in_steps(*writes)
        assert (same.status, same.event.data[name], list(edited.left_alone)) == ("ok", None, [name]), kind
        assert edited.event.data[name] is not None


def test_guarded_values_are_stored_exactly(target, table):
    moment = "timestamp" if target.kind == "postgres" else "datetime(6)"
    t = table(f"d decimal(40,20), m {moment}, n bigint", "(1, NULL, NULL, NULL), (2, NULL, NULL, NULL)")
    rows = [(id, Decimal(f"{10**18}.{10**19 + id}"), datetime(2026, 1, 1, 0, 0, 0, id), 2**62 + id) for id in (1, 2)]
    writes = [update(id, dict(zip("dmn", row, strict=True)), expected=dict.fromkeys("dmn")) for id, *row in rows]
    assert t.at_once(*writes)
    assert contents(target) == rows


@pytest.mark.parametrize("target", ["postgres"], indirect=True)
def test_a_sequence_passes_new_ids_but_not_those_of_another_range(target, table):
    t = table("n integer", "(DEFAULT, 0)", key="serial")
    assert t.at_once(insert(7, n=0), insert(10**9, n=0))
    assert target.rows("SELECT nextval('t_id_seq')") == [(8,)]
    assert t.at_once(insert(40_000, n=0), insert(80_000, n=0)) is None
