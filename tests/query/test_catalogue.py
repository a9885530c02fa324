"""Listing the tables and their columns, and the warnings about a query."""

from decimal import Decimal

import msgspec
import pytest

import crdtsync
from crdtsync.access.policy import Rule
from crdtsync.errors import Denied, QueryError
from crdtsync.query.bare_keys import hub_prefix
from crdtsync.query.descriptions import DESCRIPTIONS, NAMES, Column, Description
from tests.cli.running import call
from tests.query.conftest import column
from tests.query.test_interfaces import secured, store  # noqa: F401
from tests.web.serving import ok, served

TYPO = "No table 'prodcut' has any records. Did you mean 'product'?"


def test_an_unknown_table_has_no_rows_and_a_warning(store):  # noqa: F811
    rows = store.sql("select name from prodcut")
    assert (rows, rows.warnings) == ([], (TYPO,))
    rows = store.sql("SELECT COUNT(*) FROM PRODUCT")
    assert column(rows) == [0] and "Did you mean 'product'?" in rows.warnings[0]
    assert "show tables" in store.sql("select 1 from product, zebra").warnings[0]
    assert store.sql("select name from product where stock < 0").warnings == ()
    store.map("prodcut:1")["name"] = "Saw"
    assert store.sql("select name from prodcut").warnings == ()


def test_the_command_line_and_http_pass_the_warning_on(shop):
    with crdtsync.serve(shop) as server, served(shop) as http:
        done = call("sql", "--output", "csv", "select count(*) n from prodcut", "--node", server.address)
        assert (done.code, done.out.split(), done.err) == (0, ["n", "0"], f"Warning: {TYPO}\n")
        assert ok(http.post("sql", json={"query": "select 1 from prodcut"}))["warnings"] == [TYPO]
        assert ok(http.post("sql", json={"query": "show tables"})) == {
            "columns": ["name"],
            "rows": [{"name": "product"}],
        }


def test_a_natural_join_of_records_says_that_it_compares_their_keys(shop):
    shop.update_many({"shelf:A-1": {"aisle": 4}, "section:7": {"category": "garden", "floor": 1}})
    rows = shop.sql("select aisle from product natural join shelf")
    assert (column(rows), rows.warnings) == ([4], ())
    assert "using (category)" in shop.sql("select floor from product natural join section").warnings[0]


def test_tables_and_columns_are_listed(store):  # noqa: F811
    store.update_many({"sale:1": {"total": 5}, "sale:2": {"total": Decimal("1.250"), "note": None}, "loose": {"a": 1}})
    store.lwwregister("~hub/e/sale:x").set(b"")
    assert column(store.sql("-- all of them\nSHOW TABLES;")) == ["product", "sale"]
    assert store.sql("show full tables")[0] == {"name": "product", "own_name": "product"}
    assert [tuple(row.values()) for row in store.sql("describe sale")] == [
        ("_key", "text", 0, True, False),
        ("note", "any", 0, False, False),
        ("total", "decimal", 3, False, False),
    ]
    with pytest.raises(QueryError) as caught:
        store.sql("describe sales")
    assert caught.value.hint == "Did you mean 'sale'?"


def test_a_caller_learns_only_of_what_it_may_read(secured):  # noqa: F811
    rules = (Rule("read", "default", prefix) for prefix in ("product:A", "salary:bo", "salaries:"))
    client = secured.client("kitchen", *rules)
    assert column(client.sql("show tables")) == ["product"]
    assert "margin" not in [row["name"] for row in client.sql("describe product")]
    assert "'salary'" in secured.client("root", "admin").sql("select 1 from salaries").warnings[0]
    assert "'salary'" not in client.sql("select 1 from salaries").warnings[0]
    with pytest.raises(Denied):
        client.sql("describe other.product")


def test_a_link_table_needs_no_right_to_the_hubs_rows(secured):  # noqa: F811
    def store_row(key, value):
        secured.node.lwwregister(key).set(msgspec.msgpack.encode(value))

    def add_links(*keys):
        for key in keys:
            store_row(hub_prefix("link") + key, [1, 0, "", True, False, {}])

    key = (Column("a", "integer"), Column("b", "integer"))
    store_row(NAMES, {"link": "link", "salary": "salary"})
    store_row(DESCRIPTIONS + "link", Description(key, key, has_bare_keys=True))
    add_links("2/1", "2/2", "10/1")
    client = secured.client("analyst", Rule("read", "default", "link:2/"))
    assert column(client.sql("show tables")) == ["link"]
    with client.live("select b from Link order by b") as live:
        assert column(next(live)) == [1, 2]
        add_links("10/4", "2/3")
        assert column(live.next(60)) == [1, 2, 3]
    with pytest.raises(Denied):
        client.sql("select count(*) from Salary")


def test_an_amount_does_not_show_the_zeros_that_its_database_has_added(shop):
    key, price = Column("sku", "text"), Column("price", "decimal", 2)
    description = Description((key, price), (key,), padded=(price,))
    shop.lwwregister(NAMES).set(msgspec.msgpack.encode({"offer": "offer"}))
    shop.lwwregister(DESCRIPTIONS + "offer").set(msgspec.msgpack.encode(description))
    shop.update_many({"offer:A": {"price": Decimal("26.000000")}, "offer:B": {"price": Decimal(9)}})
    assert list(map(str, column(shop.sql("select price from offer order by sku")))) == ["26.00", "9.00"]


def test_a_compound_query_with_a_star_is_told_of_the_key(shop):
    with pytest.raises(QueryError, match="numbers of columns") as caught:
        shop.sql("select * from product except select 1")
    assert "includes _key" in caught.value.hint
