"""`crdtsync sql`: its output forms, scripts and the prompt."""

from __future__ import annotations

import io
import json
import sys
from collections.abc import Iterator
from datetime import date
from decimal import Decimal

import pytest

import crdtsync
from tests.cli.running import Done, call


@pytest.fixture(autouse=True)
def shop(monkeypatch: pytest.MonkeyPatch) -> Iterator[crdtsync.Node]:
    with crdtsync.open(None) as node, crdtsync.serve(node) as server:
        node.map("product:1").update({"name": "=SUM(A1)", "price": Decimal("-4.50"), "since": date(2026, 1, 31)})
        node.map("product:2").update({"name": "Mug, \x1b[31mred", "price": Decimal("3.00")})
        monkeypatch.setenv("CRDTSYNC_NODE", server.address)
        yield node


def typed(monkeypatch: pytest.MonkeyPatch, text: str, *options: str, terminal: bool = False) -> Done:
    stdin = io.TextIOWrapper(io.BytesIO(text.encode()))
    monkeypatch.setattr(stdin, "isatty", lambda: terminal, raising=False)
    monkeypatch.setattr(sys, "stdin", stdin)
    return call("sql", *options)


def test_a_table_has_the_querys_names() -> None:
    done = call("sql", "select _key, price, since from product order by 1")
    assert done == (0, "_key  price  since\n1     -4.50  2026-01-31\n2     3.00   -\n", "2 rows\n")


def test_a_terminal_shows_only_the_warning_for_a_misspelt_table() -> None:
    warning = "Warning: No table 'prodcut' has any records. Did you mean 'product'?\n"
    assert call("sql", "select * from prodcut", terminal=True) == (0, "", warning)
    assert call("sql", "select * from prodcut") == (0, "_key\n", f"0 rows\n{warning}")


def test_csv_is_safe_for_spreadsheets_and_terminals() -> None:
    lines = call("sql", "-o", "csv", "select name, price, since, -1 + 1 from product order by _key").out.splitlines()
    assert lines[:2] == ["name,price,since,'-1 + 1", "'=SUM(A1),-4.50,2026-01-31,0"]
    assert lines[2].startswith('"Mug, ') and "\x1b" not in lines[2]


def test_json_keeps_the_types_and_parameters_are_bound() -> None:
    done = call("sql", "-o", "json", "--json", "select price from product where price > ?", '{"$decimal": "0.5"}')
    assert json.loads(done.out) == [{"price": {"$decimal": "3.00"}}]
    assert call("sql", "-o", "ndjson", "select ? a", "1' or 1").out == '{"a": "1\' or 1"}\n'


def test_an_error_is_shown_under_its_place() -> None:
    done = call("sql", "select name,\n\tprise from product")
    assert done.code == 2
    assert done.err.splitlines()[1:] == ["  Did you mean 'price'?", "   prise from product", "   ^"]


def test_a_script_runs_until_a_query_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    script = "-- it's a script\n.index product name\nselect ';' a; explain select *\nfrom product where name = 'x';\n"
    done = typed(monkeypatch, f"{script}selct 1;\nselect 2", "-o", "csv")
    assert (done.code, done.out) == (2, "a\n;\nplan\nSEARCH product USING INDEX (name)\n")
    assert typed(monkeypatch, "select 1 a", "-o", "csv") == (0, "a\n1\n", "")


def test_the_prompt_goes_on_after_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    done = typed(monkeypatch, "selct;\n.what\nselect\n 41 + 1 a;\n.quit\nselect 7;\n", "-o", "csv", terminal=True)
    assert (done.code, done.out) == (0, "sql> sql> sql> ...> a\n42\nsql> ")
    assert "Expected `select`" in done.err and "'.what' is not a command" in done.err
