"""The product binds SQLite's parameters in a way that no version of Python warns of."""

import re
import sqlite3
from contextlib import closing
from functools import partial

import pytest

import crdtsync
from crdtsync.hub.connector import Write
from crdtsync.query.views.definition import Definition
from crdtsync.query.views.view import View
from crdtsync.support.placeholders import bindings, placeholder
from tests.hub.connectors.sqlite_support import PRODUCTS, put, read_on, sqlite_file  # noqa: F401

QUOTED = re.compile(r"""'[^']*'|"[^"]*"|--.*""")
NAMED = re.compile(r"\?\d|[:@$]\w")


class StrictCursor(sqlite3.Cursor):
    """It refuses what Python 3.12.1 warns of: a sequence of values for any placeholder but a plain `?`."""

    def execute(self, sql, parameters=()):
        if not isinstance(parameters, dict) and NAMED.search(QUOTED.sub("", sql)):
            pytest.fail(f"Use crdtsync.support.placeholders in: {sql}")
        return super().execute(sql, parameters)


class StrictConnection(sqlite3.Connection):
    def cursor(self, factory=StrictCursor):
        return super().cursor(factory)

    def execute(self, sql, parameters=()):
        return self.cursor().execute(sql, parameters)


@pytest.fixture(autouse=True)
def strict_connections(monkeypatch):
    monkeypatch.setattr(sqlite3, "connect", partial(sqlite3.connect, factory=StrictConnection))


def test_a_statement_may_repeat_reorder_and_omit_values():
    with closing(sqlite3.connect(":memory:")) as connection:
        query = f"select {placeholder(2)}, {placeholder(0)}, {placeholder(2)}"
        assert connection.execute(query, bindings("abcd")).fetchall() == [("c", "a", "c")]
        with pytest.raises(pytest.fail.Exception):
            connection.execute("select ?1", ["a"])


@pytest.mark.parametrize(
    ("query", "parameters"),
    [
        ("select ? a, ? b, 0.5 c", ["x", "y"]),
        ("select ?2 a, ?1 b, 0.5 c where ?1 != '?1'", ["y", "x"]),
        ("select :one a, :other b, 0.5 c", {"other": "y", "one": "x"}),
    ],
)
def test_a_query_takes_every_form_of_parameter(query, parameters):
    with crdtsync.open(None) as node:
        assert node.sql(query, parameters) == [{"a": "x", "b": "y", "c": 0.5}]


def test_a_view_is_computed_and_computed_again():
    query = "select item._key sku, kind.rate * 0.5 half from item join kind on kind._key = item.kind"
    with closing(View(Definition(query, ["sku"]))) as view:
        view.apply("item", {"A": {"kind": "tea"}})
        for rate in 2, 4:
            view.apply("kind", {"tea": {"rate": rate}})
            assert view.step().rows["A"]["half"] == rate / 2
        assert view.step_again("").rows["A"]["half"] == 2


def test_the_connector_updates_and_deletes_rows(db):
    db.write(put("A", name="Hat"), put("B", name="Cap"))
    db.write(put("A", name="Top hat", price=2), Write("B", {"sku": "B"}, {}, {}, deleted=True))
    assert db.rows("SELECT sku, name, price FROM products") == [("A", "Top hat", 2)]


def test_the_connector_looks_for_deleted_rows_after_a_migration(db):
    db.run("INSERT INTO products (sku) VALUES ('A'), ('B')")
    stream = db.stream()
    db.run(f"""DELETE FROM products WHERE sku = 'B'; ALTER TABLE products RENAME TO old; {PRODUCTS};
               INSERT INTO products SELECT * FROM old; DELETE FROM old""")
    assert [event.data["sku"] for event in read_on(stream)[0]] == ["B"]
