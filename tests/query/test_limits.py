"""A query only reads its tables, stays within its time and memory, and holds up nobody."""

from __future__ import annotations

import logging
import sqlite3
import subprocess
import sys
import threading
from pathlib import Path

import pytest

import crdtsync
from crdtsync.errors import Closed, CrdtsyncError, QueryError, QueryTimeout, QueryTooLarge
from crdtsync.query.database import Database
from crdtsync.query.readers import Reader
from tests.query.conftest import ENDLESS, PRODUCTS, column
from tests.system.integration.waiting import until


@pytest.mark.parametrize(
    "query",
    [
        "delete from product",
        "update product set stock = 0",
        "with x as (select 1) insert into product select * from product",
        "select 1; drop table product",
        "pragma query_only = off",
        "attach '{file}' as other",
        "vacuum into '{file}'",
        "select load_extension('{file}')",
        "select readfile('{file}')",
        "select * from pragma_database_list()",
        "select decimal_key(1)",
    ],
)
def test_only_select_exists(shop: crdtsync.Node, query: str, tmp_path: Path) -> None:
    with pytest.raises(QueryError):
        shop.sql(query.format(file=tmp_path / "other"))
    assert column(shop.sql("select sum(stock) from product")) == [44]
    assert not (tmp_path / "other").exists()


@pytest.mark.parametrize("table", ["t1", "main.t1", "sqlite_schema", "dbstat", "pragma_database_list"])
def test_the_tables_of_sqlite_itself_are_out_of_reach(shop: crdtsync.Node, table: str) -> None:
    assert len(shop.sql("select * from product")) == 3
    assert shop.sql(f"select * from {table}") == []


@pytest.mark.parametrize("statement", ["delete from t", "pragma query_only = off", "attach ':memory:' as other"])
def test_a_reader_refuses_by_itself_what_the_compiler_never_emits(statement: str) -> None:
    database = Database(None)
    database.writer.execute("create table t (x)")
    reader = Reader(database, 1 << 20)
    with pytest.raises(sqlite3.DatabaseError, match="not authorized"):
        reader.connection.execute(statement)
    reader.connection.close()
    database.writer.close()


def test_a_query_stops_at_its_time_limit_and_the_next_one_runs() -> None:
    with crdtsync.open(None, query_timeout=0.05) as node:
        with pytest.raises(QueryTimeout, match=r"after 0\.05 s"):
            node.sql(ENDLESS)
        assert column(node.sql("select 1", timeout=60)) == [1]


def test_a_first_copy_that_outlasts_the_limit_goes_on_in_the_background(shop: crdtsync.Node) -> None:
    with pytest.raises(QueryTimeout, match="copying"):
        shop.sql("select * from product", timeout=1e-6)
    assert len(shop.sql("select * from product")) == 3


@pytest.mark.parametrize(
    "query",
    [
        ENDLESS.replace("count(*)", "x"),
        ENDLESS.replace("count(*)", "group_concat(x)").replace("from n)", "from n limit 100000)"),
        "with s(x) as (select 'ab' union all select x || x from s) select max(length(x)) from s",
        "select " + ", ".join(["length(x || x || x)"] * 200) + " from (select printf('%.*c', 1000, 'x') x)",
    ],
    ids=["rows", "aggregate", "doubling", "many values"],
)
def test_a_query_stops_at_its_memory_limit(query: str) -> None:
    with crdtsync.open(None, query_bytes_max=1 << 20) as node:
        with pytest.raises(QueryTooLarge):
            node.sql(query, timeout=60)
        assert column(node.sql("select 1")) == [1]


@pytest.mark.long
@pytest.mark.parametrize("call", ["json_group_array(text)", "json_group_object(x, text)"])
def test_a_json_aggregate_does_not_grow_past_the_memory_limit(call: str) -> None:
    """SQLite's own check its length only at the end. This one would have 200 MB by then."""
    program = """
import resource, sys, crdtsync
def peak_mb():
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss >> (20 if sys.platform == "darwin" else 10)
with crdtsync.open(None, query_bytes_max=1 << 20) as node:
    node.sql("select 1")
    before = peak_mb()
    try:
        node.sql(sys.argv[1], ["x" * 20_000], timeout=600)
    except crdtsync.errors.QueryTooLarge:
        print(peak_mb() - before)
"""
    query = f"with n(x, text) as (select 1, ? union all select x + 1, text from n limit 10000) select {call} from n"
    assert int(subprocess.check_output([sys.executable, "-c", program, query])) < 50


@pytest.mark.parametrize("call", ["instr(?1, ?1)", "replace(?1, ?1, '')", "trim(?1, ?1)", "?1 like ?1"])
def test_a_search_that_could_not_be_interrupted_is_refused(node: crdtsync.Node, call: str) -> None:
    assert len(node.sql(f"select {call}", ["x" * 250])) == 1
    with pytest.raises(QueryError):
        node.sql(f"select {call}", ["x" * 251])


@pytest.mark.parametrize("in_memory", [False, True])
def test_a_long_query_holds_up_no_writer_and_ends_with_its_node(tmp_path: Path, in_memory: bool) -> None:
    errors: list[CrdtsyncError] = []

    def run() -> None:
        try:
            node.sql(f"{ENDLESS}, product", timeout=3600)
        except CrdtsyncError as error:
            errors.append(error)

    with crdtsync.open(None if in_memory else tmp_path) as node:
        node.update_many(PRODUCTS)
        node.index("product", "name")
        running = threading.Thread(target=run)
        running.start()
        until(lambda: node.queries._engine._copies.readers._busy, what="the query runs")
        node.map("product:C")["name"] = "Hoe"
        node.sync()
        if not in_memory:  # there, queries take turns
            assert column(node.sql("select count(*) from product")) == [4]
        assert running.is_alive()
    running.join()
    assert [type(error) for error in errors] == [Closed]


def test_the_text_of_a_refused_query_is_not_logged(node: crdtsync.Node, caplog: pytest.LogCaptureFixture) -> None:
    with caplog.at_level(logging.DEBUG), pytest.raises(QueryError, match="ada@"):
        node.sql("select 1 2 'ada@example.com'")
    assert "ada@" not in caplog.text
    assert node.status()["counters"]["query_error"] == 1
