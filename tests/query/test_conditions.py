"""Conditions on a single row, compared with SQLite's answers."""

import sqlite3
from contextlib import closing
from datetime import date
from itertools import product

import pytest

from crdtsync.errors import QueryError
from crdtsync.query.views.conditions import Condition


@pytest.mark.parametrize(
    "text",
    [
        "n = 7",
        "\"N\" == '7'",
        "n <> 7 and t = 'north'",
        "not (n >= 7 or t < 'o')",
        "n not in (7, -1) or t is null",
        "n not between -1 and 0.5 and t is not null",
        "not n or n = true",
    ],
)
def test_a_condition_selects_what_sqlite_does(text):
    rows = list(product([None, -1, 0, 1, 7, 70], [None, "north", "North", "south"]))
    with closing(sqlite3.connect(":memory:")) as db:
        db.execute("create table r (n int, t text)")
        db.executemany("insert into r values (?, ?)", rows)
        expected = db.execute(f"select * from r where {text}").fetchall()
    assert [(n, t) for n, t in rows if Condition(text).matches({"n": n, "t": t})] == expected


def test_values_match_in_the_forms_that_keys_and_databases_give_them():
    row = {"id": "10", "code": "ab  ", "day": date(2026, 3, 1), "open": True}
    assert Condition("id > 9 and code = 'ab' and day >= '2026-01-01' and open").matches(row)
    assert not Condition("code = 1 or code != 1").matches(row)


@pytest.mark.parametrize(
    "text",
    ["", "1 = 1", "n = `1`", "n = null", "r.n = 1", "n = ?", "abs(n) = 1", "n in (select 1)", "n = 1; drop", "(" * 900],
)
def test_anything_else_is_refused_with_its_place(text):
    with pytest.raises(QueryError, match="Line 1, column"):
        Condition(text)
