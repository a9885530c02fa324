"""Queries and live queries are the same on a node, through its clients, with asyncio and over HTTP, and obey roles."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import ExitStack
from datetime import UTC, datetime
from decimal import Decimal
from typing import Any

import pytest

import crdtsync
from crdtsync.access.policy import Rule
from crdtsync.errors import Denied, QueryError, QueryTimeout, QueryTooLarge
from crdtsync.testing import Cluster
from tests.access.conftest import Secured
from tests.query.conftest import ENDLESS, PRODUCTS, column
from tests.web.serving import error_of, events, ok, served

LOW = "select name from product where stock < ? order by 1"
PATIENCE = 60


@pytest.fixture(params=["embedded", "remote"])
def store(request: pytest.FixtureRequest, shop: crdtsync.Node) -> Iterator[Any]:
    if request.param == "embedded":
        yield shop
        return
    with crdtsync.serve(shop) as server, crdtsync.connect(server.address) as client:
        yield client


@pytest.fixture
def secured() -> Iterator[Secured]:
    with ExitStack() as stack:
        found = Secured(stack)
        found.node.update_many(PRODUCTS | {"product:B-2": {"margin": Decimal("0.12345")}, "salary:ada": {"amount": 9}})
        yield found


def test_queries_and_indexes(store: Any) -> None:
    now = datetime.now(UTC)
    store.index("product", "stock")
    rows = store.sql("select sum(price) total, :now now from product where price > :least", {"least": 5, "now": now})
    assert repr(rows) == repr([{"total": Decimal("42.00"), "now": now}]) and rows.columns == ("total", "now")
    assert "INDEX (stock)" in str(store.sql(f"explain {LOW}", [5]))
    assert store.bucket("other").sql(LOW, [5]) == []
    with pytest.raises(QueryError) as caught:
        store.sql("select 1,\n nmae from product")
    assert caught.value.place == (2, 2) and "'name'" in caught.value.hint
    with pytest.raises(QueryTimeout):
        store.sql(ENDLESS, timeout=0.05)
    for bad in ([None], ["select '\ud800'"], ["select ?", [object()]], ["select ?", "x"]):
        with pytest.raises(QueryError):
            store.sql(*bad)


def test_a_live_query_yields_each_result_that_differs(store: Any) -> None:
    with store.live(LOW, [5]) as live:
        assert column(next(live)) == ["Kettle", "Rake"]
        store.map("product:A-1")["category"] = "tea"
        assert live.next(0) is None
        store.map("product:A-2")["stock"] = 1
        assert column(live.next(PATIENCE)) == ["Kettle", "Mug", "Rake"]
        store.update_many({"product:C": {"name": "Hoe"}})
        for key in PRODUCTS:  # the last records that have a stock
            store.delete(key)
        assert live.next(PATIENCE) == []
    assert list(live) == []


def test_asyncio(shop: crdtsync.Node) -> None:
    async def use(store: Any, stock: int) -> None:
        await store.index("product", "stock")
        assert column(await store.sql(LOW, [1])) == ["Rake"]
        async with store.live("select stock from product where _key = 'A-1'") as live:
            await anext(live)
            waiting = asyncio.ensure_future(anext(live))
            await asyncio.sleep(0)
            shop.map("product:A-1")["stock"] = stock
            assert column(await waiting) == [stock]

    async def main(address: str) -> None:
        await use(shop.aio, 7)
        async with crdtsync.aio.connect(address) as client:
            await use(client, 8)
            assert [item.key async for item in client.items(stop="product:B", reverse=True)] == list(PRODUCTS)[1::-1]

    with crdtsync.serve(shop) as server:
        asyncio.run(main(server.address))


def test_a_live_query_ends_with_its_node(shop: crdtsync.Node) -> None:
    live = shop.live(LOW, [5])
    next(live)
    shop.close()
    assert list(live) == []


def test_a_remote_live_query_continues_at_another_node() -> None:
    with Cluster(2) as cluster, crdtsync.serve(cluster[0]) as first, crdtsync.serve(cluster[1]) as second:
        cluster[0].update_many(PRODUCTS)
        cluster.wait_converged(PATIENCE)
        with crdtsync.connect([first.address, second.address]) as client, client.live(LOW, [5]) as live:
            assert len(next(live)) == 2
            first.stop()
            assert live.next(0) is None
            cluster[0].delete("product:A-1")
            assert column(live.next(PATIENCE)) == ["Rake"]


def test_a_remote_caller_cannot_exceed_the_nodes_limits() -> None:
    large = "select printf('%.*c', 5000000, 'x') from (values (1), (2))"
    for limit, query, error in ((0.05, ENDLESS, QueryTimeout), (PATIENCE, large, QueryTooLarge)):
        with (
            crdtsync.open(None, query_timeout=limit) as node,
            crdtsync.serve(node) as server,
            crdtsync.connect(server.address) as client,
            pytest.raises(error, match=r"after 0\.05 s|into a response"),
        ):
            client.sql(query, timeout=3600)


def test_a_role_hides_keys_and_everything_that_follows_from_them(secured: Secured) -> None:
    assert len(secured.client("root", "admin").sql("select * from product")) == 4
    client = secured.client("kitchen", Rule("read", "default", "product:A"))
    rows = client.sql("select * from product order by _key")
    assert rows == [{"_key": key[8:], **record} for key, record in PRODUCTS.items() if key.startswith("product:A")]
    with pytest.raises(QueryError) as caught:
        client.sql("select margn from product")
    assert "margin" not in str(caught.value)
    for query in (
        "select * from salary",
        "select (select max(amount) from salary) from product",
        "select * from other.product",
        'select * from "~crdtsync-access".user',
        'select * from "~hub/link"',
    ):
        with pytest.raises(Denied):
            client.sql(query)
    with pytest.raises(Denied):
        client.index("product", "name")
    secured.client("writer", Rule("write", "default", "product:")).index("product", "name")
    assert secured.log(action="index.create") == [("writer", "index.create", "default/product", "ok")]


def test_the_reserved_buckets_are_closed_also_without_access_control(shop: crdtsync.Node) -> None:
    with crdtsync.serve(shop) as server, crdtsync.connect(server.address) as client, pytest.raises(Denied):
        client.sql('select * from "~crdtsync-access".token')


def test_a_live_query_follows_the_callers_role(secured: Secured) -> None:
    client = secured.client("kitchen", Rule("read", "default", "product:A"))
    with client.live("select count(*) from product") as live:
        assert column(next(live)) == [2]
        secured.node.delete("product:B-1")
        assert live.next(0) is None
        secured.registry.grant("kitchen", ["reader"])
        assert column(next(live)) == [3]
        secured.registry.revoke("kitchen", ["reader", "user:kitchen"])
        with pytest.raises(Denied):
            next(live)


def test_http_queries_and_indexes(shop: crdtsync.Node) -> None:
    with served(shop) as http:
        body = {"query": 'select price "$p" from product where price > ?', "parameters": [{"$decimal": "20"}]}
        assert ok(http.post("sql", json=body)) == {"columns": ["$p"], "rows": [{"$p": {"$decimal": "29.90"}}]}
        assert http.put("indexes/product", params={"field": ["stock", "name"]}).status_code == 204
        assert "INDEX (stock, name)" in str(shop.sql(f"explain {LOW}", [5]))
        assert http.delete("indexes/product", params={"field": ["stock", "name"]}).status_code == 204
        assert "INDEX" not in str(shop.sql(f"explain {LOW}", [5]))
        assert error_of(http.post("sql", json={"query": ENDLESS, "timeout": 0.05}))[:2] == (504, "QueryTimeout")
        for response in (http.post("sql", json={"query": "selct"}), http.get("sql/live", params={"query": "selct"})):
            assert error_of(response) == (400, "QueryError", "Line 1, column 1, at 'selct': Expected `select`.")


def test_http_live_queries_obey_the_role_until_it_is_revoked(secured: Secured) -> None:
    token = secured.token("kitchen", Rule("read", "default", "product:A"))
    with served(secured.node) as http:
        assert http.post("sql", json={"query": "select 1"}).status_code == 401
        http.headers["Authorization"] = f"Bearer {token}"
        assert http.post("sql", json={"query": "select * from salary"}).status_code == 403
        assert http.put("indexes/product", params={"field": "name"}).status_code == 403
        with http.stream("GET", "sql/live", params={"query": LOW, "parameters": "[5]", "heartbeat": 0.1}) as response:
            stream = ((name, data) for name, _, data in events(response))
            assert next(stream) == ("result", {"columns": ["name"], "rows": [{"name": "Kettle"}]})
            assert next(stream) == ("heartbeat", {})
            news = (event for event in stream if event[0] != "heartbeat")
            secured.node.map("product:A-1")["stock"] = 50
            assert next(news) == ("result", {"columns": ["name"], "rows": []})
            secured.registry.revoke("kitchen", ["user:kitchen"])
            assert [(name, data["error"]["name"]) for name, data in news] == [("failure", "Denied")]
