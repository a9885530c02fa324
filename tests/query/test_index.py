"""The index follows the store, survives a restart, and is built again whenever it cannot be trusted."""

from __future__ import annotations

import json
import random
import shutil
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from decimal import Decimal
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

import crdtsync
from crdtsync.errors import BucketNotHeld, Closed, IndexFailed, QueryError
from crdtsync.node.query_source import QuerySource
from crdtsync.query import copies, engine, feed, tables
from tests.lengths import long_share
from tests.node.test_edge import Site
from tests.query.conftest import PRODUCTS, column
from tests.system.integration.waiting import until

NAMES = "select name from product order by _key"


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    site = Site(tmp_path)
    yield site
    for node in reversed(site.opened):
        node.close()


@pytest.fixture
def listed(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The prefixes whose records have been listed from the start."""
    prefixes, original = [], QuerySource.page

    def page(source: QuerySource, bucket: str, prefix: str, after: str) -> Any:
        if not after:
            prefixes.append(prefix)
        return original(source, bucket, prefix, after)

    monkeypatch.setattr(QuerySource, "page", page)
    return prefixes


def indexed_store(path: Path) -> None:
    with crdtsync.open(path) as node:
        node.update_many(PRODUCTS)
        node.index("product", "name")


def on_disk(path: Path) -> bytes:
    return b"".join(file.read_bytes() for file in (path / "query").iterdir())


@pytest.mark.long
def test_a_node_without_queries_loads_and_writes_nothing_for_them(tmp_path: Path) -> None:
    program = (
        "import sys, crdtsync\n"
        "with crdtsync.open(sys.argv[1]) as node: node.map('a:1')['x'] = 1; list(node.items())\n"
        "assert not {'sqlite3', 'crdtsync.query.engine'} & set(sys.modules)"
    )
    subprocess.run([sys.executable, "-c", program, tmp_path], check=True)
    assert not (tmp_path / "query").exists()


@pytest.mark.parametrize("in_memory", [False, True])
def test_a_query_sees_the_writes_before_it(tmp_path: Path, in_memory: bool) -> None:
    with crdtsync.open(None if in_memory else tmp_path) as node:
        assert node.sql(NAMES) == []
        node.update_many(PRODUCTS)
        assert column(node.sql(NAMES)) == ["Kettle", "Mug", "Rake"]
        node.map("product:A-2")["name"] = "Cup"
        node.delete("product:A-1")
        assert column(node.sql(NAMES)) == ["Cup", "Rake"]
    with pytest.raises(Closed):
        node.sql(NAMES)


def test_an_index_is_used_until_it_is_dropped(shop: crdtsync.Node) -> None:
    explain = "explain select * from product where name = 'Mug'"
    assert column(shop.sql(explain)) == ["SCAN product"]
    shop.index("product", "name", "stock")
    shop.index("product", "name", "stock")
    assert column(shop.sql(explain)) == ["SEARCH product USING INDEX (name, stock)"]
    shop.index("product", "name", "stock", drop=True)
    assert column(shop.sql(explain)) == ["SCAN product"]
    with pytest.raises(QueryError, match="0 fields"):
        shop.index("product")


def test_a_restart_keeps_the_tables_and_reads_only_the_feed(tmp_path: Path, listed: list[str]) -> None:
    indexed_store(tmp_path)
    with crdtsync.open(tmp_path) as node:
        node.delete("product:A-1")
    with crdtsync.open(tmp_path) as node:
        assert column(node.sql(NAMES)) == ["Mug", "Rake"]
        assert "INDEX (name)" in str(node.sql("explain select * from product where name = 'Mug'"))
    assert listed == ["product:"]


@pytest.mark.parametrize("fault", ["format", "state", "no database", "garbage", "truncated", "directory"])
def test_an_index_that_cannot_be_used_is_built_again(tmp_path: Path, listed: list[str], fault: str) -> None:
    indexed_store(tmp_path)
    state, database = tmp_path / "query" / "state.json", tmp_path / "query" / "index.sqlite"
    if fault == "format":
        state.write_text(json.dumps(json.loads(state.read_text()) | {"format": 999}))
    elif fault == "state":
        state.write_text('{"copies": [7')
    elif fault == "no database":
        database.unlink()
    elif fault == "garbage":
        database.write_bytes(b"not a database" * 1000)
    elif fault == "truncated":
        database.write_bytes(database.read_bytes()[:4096])
    else:
        shutil.rmtree(tmp_path / "query")
    with crdtsync.open(tmp_path) as node:
        assert column(node.sql(NAMES)) == ["Kettle", "Mug", "Rake"]
    assert listed == ["product:"] * 2


def test_an_index_that_is_ahead_of_its_store_is_not_believed(tmp_path: Path) -> None:
    indexed_store(tmp_path / "new")
    shutil.copytree(tmp_path / "new", tmp_path / "old", ignore=shutil.ignore_patterns("query"))
    with crdtsync.open(tmp_path / "new") as node:
        node.map("product:C")["name"] = "Hoe"
        assert len(node.sql(NAMES)) == 4
    shutil.copytree(tmp_path / "new" / "query", tmp_path / "old" / "query")
    with crdtsync.open(tmp_path / "old") as node:
        assert column(node.sql(NAMES)) == ["Kettle", "Mug", "Rake"]


@pytest.mark.long
def test_a_killed_node_keeps_its_indexes_and_copies_again(tmp_path: Path, listed: list[str]) -> None:
    indexed_store(tmp_path)
    program = (
        "import os, sys, crdtsync; node = crdtsync.open(sys.argv[1]); node.delete('product:A-1')\n"
        "node.sql('select * from product'); node.delete('product:A-2'); os._exit(0)"
    )
    subprocess.run([sys.executable, "-c", program, tmp_path], check=True)
    with crdtsync.open(tmp_path) as node:
        assert column(node.sql(NAMES)) == ["Rake"]
        assert "INDEX (name)" in str(node.sql("explain select * from product where name = 'Mug'"))
    assert listed == ["product:"] * 2


@pytest.mark.long
def test_a_forked_child_leaves_the_index_alone(tmp_path: Path) -> None:
    program = """
import gc, os, sys, crdtsync
node = crdtsync.open(sys.argv[1])
node.index("product", "name")
if not os.fork():
    node.queries._engine._copies = None  # as when the interpreter frees everything
    gc.collect()
    sys.exit()
os.wait()
assert os.path.exists(sys.argv[1] + "/query/index.sqlite-wal")
node.close()
"""
    subprocess.run([sys.executable, "-c", program, tmp_path], check=True)


def test_an_index_that_cannot_be_written_fails_only_queries(shop: crdtsync.Node, tmp_path: Path) -> None:
    (tmp_path / "node" / "query").write_text("in the way")
    with pytest.raises(IndexFailed):
        shop.sql(NAMES)
    shop.delete("product:A-1")
    (tmp_path / "node" / "query").unlink()
    assert column(shop.sql(NAMES)) == ["Mug", "Rake"]


def test_a_deleted_record_leaves_the_files_without_a_query(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(engine, "FOLLOW_INTERVAL", 0.01)
    indexed_store(tmp_path)
    assert b"Kettle" in on_disk(tmp_path)
    with crdtsync.open(tmp_path) as node:
        node.delete("product:A-1")
        # Read by another process: closing the file here would release SQLite's lock on it.
        search = ["grep", "-rq", "Kettle", str(tmp_path / "query")]
        until(lambda: subprocess.run(search, check=False).returncode == 1, what="the record has left the files")


def test_the_table_that_was_read_longest_ago_makes_room(
    shop: crdtsync.Node, listed: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(copies, "COPIES_MAX", 3)
    shop.index("product", "name")
    for table in "abacab":
        shop.sql(f"select * from {table}")
    assert len(shop.sql(NAMES)) == 3
    assert listed == ["product:", "a:", "b:", "c:", "b:"]


def test_too_many_fields_are_an_error_and_not_left_out(node: crdtsync.Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tables, "COLUMNS_MAX", 2)
    node.update_many({"t:1": {"a": 1, "b": 2}, "t:2": {"c": 3}})
    assert column(node.sql("select sum(a) from t")) == [1]
    for query in ("select * from t", 'select "c" from t'):
        with pytest.raises(QueryError, match="different fields"):
            node.sql(query)
    node.delete("t:1")
    assert node.sql("select * from t") == [{"_key": "2", "c": 3}]


def test_a_large_record_is_read_outside_the_stores_lock(node: crdtsync.Node) -> None:
    assert node.sql("select * from t") == []
    node.map("t:1").orset("members").update(range(1500))
    assert column(node.sql("select json_array_length(members) from t")) == [1500]


def test_a_query_sees_whole_batches_across_tables(node: crdtsync.Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(feed, "ATOMIC_EVENTS", 10**9)
    node.update_many({"debit:1": {"amount": 0}, "credit:1": {"amount": 0}})
    stop, seen = threading.Event(), set()

    def transfer() -> None:
        amount = 0
        while not stop.wait(0.0001):
            amount += 1
            node.update_many({"debit:1": {"amount": -amount}, "credit:1": {"amount": amount}})

    writer = threading.Thread(target=transfer)
    writer.start()
    try:
        while len(seen) < 100:
            (row,) = node.sql("select d.amount debit, c.amount credit from debit d, credit c")
            assert row["debit"] == -row["credit"]
            seen.add(row["credit"])
    finally:
        stop.set()
        writer.join()


def write_whenever_possible(node: crdtsync.Node, monkeypatch: pytest.MonkeyPatch, write: Any) -> list[int]:
    """Call `write(number)` around each read of the index at which a writer could get in. Returns the numbers so far."""
    monkeypatch.setattr(engine, "FOLLOW_INTERVAL", 3600)
    numbers, read = [], QuerySource.read
    apply = tables.Table.apply

    def take_turn() -> None:
        if not node.local.store.lock._is_owned():
            numbers.append(len(numbers) + 1)
            write(numbers[-1])

    monkeypatch.setattr(QuerySource, "read", lambda *arguments: (take_turn(), read(*arguments))[1])
    monkeypatch.setattr(tables.Table, "apply", lambda *arguments: (apply(*arguments), take_turn())[0])
    monkeypatch.setattr(engine, "time", SimpleNamespace(**vars(time) | {"sleep": lambda seconds: take_turn()}))
    take_turn()
    return numbers


def test_a_query_sees_whole_batches_of_a_writer_that_outruns_it(
    node: crdtsync.Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    def write(number: int) -> None:
        node.update_many({f"{table}:{key}": {"number": number} for table in ("a", "b") for key in range(20)})

    monkeypatch.setattr(feed, "ATOMIC_EVENTS", 10)
    numbers = write_whenever_possible(node, monkeypatch, write)
    for _ in range(3):
        written = numbers[-1]
        (seen,) = column(node.sql("select number from a union select number from b"))
        assert seen >= written


def test_a_query_sees_whole_batches_that_change_a_large_record(
    node: crdtsync.Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    def write(number: int) -> None:
        with node.batch():
            node.map("t:large")["number"] = node.map("t:small")["number"] = number

    node.map("t:large").orset("members").update(range(1500))
    numbers = write_whenever_possible(node, monkeypatch, write)
    for _ in range(3):
        written = numbers[-1]
        (seen,) = column(node.sql("select distinct number from t"))
        assert seen >= written


def test_the_background_thread_holds_back_no_writer(node: crdtsync.Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(feed, "ATOMIC_EVENTS", 10)
    write_whenever_possible(node, monkeypatch, lambda n: node.update_many({f"t:{key}": {"n": n} for key in range(40)}))
    is_locked, apply = [], tables.Table.apply
    lock = node.local.store.lock
    monkeypatch.setattr(
        tables.Table, "apply", lambda *arguments: (is_locked.append(lock._is_owned()), apply(*arguments))
    )
    node.index("t", "n")
    node.queries.purge()
    assert set(is_locked) == {False}


def test_an_offline_till_queries_what_it_holds(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    server = site.server()
    server.update_many(PRODUCTS)
    server.expire("product:B-1", 3600)
    server.bucket("payroll").update_many({"salary:ada": {"amount": 9}})
    till = site.edge(buckets=["default"])
    till.index("product", "name")
    server.close()
    till.close()
    till = site.edge(buckets=["default"])
    till.map("sale:1").update({"sku": "A-2", "units": 2})
    total = "select sum(units * price) from sale join product on product._key = sku"
    assert column(till.sql(total)) == [Decimal("9.00")]
    with pytest.raises(BucketNotHeld):
        till.sql("select * from payroll.salary")
    assert len(till.sql(NAMES)) == 3
    hybrid = till.local.store.core.hybrid
    later = hybrid.now_us() + 7200 * 10**6
    monkeypatch.setattr(type(hybrid), "now_us", lambda _: later)
    assert column(till.sql(NAMES)) == ["Kettle", "Mug"]  # although only a server removes expired rows


def test_a_bucket_that_is_dropped_and_held_again(site: Site) -> None:
    server = site.server()
    server.bucket("catalog").update_many(PRODUCTS)
    till = site.edge(buckets=["catalog", "default"])
    assert len(till.bucket("catalog").sql(NAMES)) == 3
    till.set_buckets(["default"])
    with pytest.raises(BucketNotHeld):
        till.bucket("catalog").sql(NAMES)
    server.bucket("catalog").delete("product:A-1")
    till.set_buckets(["catalog", "default"])
    assert column(till.bucket("catalog").sql(NAMES)) == ["Mug", "Rake"]


# ---- the same query over items()


def change(node: crdtsync.Node, rng: random.Random) -> None:
    key = f"{rng.choice(['item', 'item', 'item', 'kind', 'items'])}:{rng.randrange(12)}"
    record, choice = node.map(key), rng.randrange(10)
    fields = {
        "kind": str(rng.randrange(12)),
        "price": Decimal(rng.randrange(10 ** rng.choice([3, 3, 3, 20]))).scaleb(-2),
        rng.choice(["note", "Note", "extra"]): rng.choice(["a", 1, 2.5, b"x"]),
    }
    if choice < 4:
        record.update(dict(rng.sample(sorted(fields.items()), rng.randint(1, 3))))
    elif choice == 4:
        record.pncounter("sold").increment(rng.randrange(1, 5))
    elif choice == 5:
        record.ledger("stock").post(f"{node.name}-{rng.random()}", rng.randrange(1, 9))
    elif choice == 6:
        record.remove(rng.choice([*fields, "sold"]))
    elif choice == 7:
        node.update_many({f"item:{rng.randrange(12)}": fields for _ in range(4)})
    else:
        node.delete(key)


def compare(node: crdtsync.Node) -> None:
    while True:  # until nothing has arrived from a peer in between
        before = node.token()
        items, kinds = ({item.key[5:]: item.value for item in node.items(each)} for each in ("item:", "kind:"))
        rows = node.sql("select * from item order by _key")
        cheap = node.sql('select _key from item where "price" < 5 order by "price", _key')
        sums = node.sql(
            'select k._key, sum(i."price" * i."sold") total, count(i._key) n '
            'from kind k left join item i on i."kind" = k._key group by 1'
        )
        if node.token() == before:
            break
    names = {name for record in items.values() for name in record} | {"kind", "price"}  # those two are indexed
    assert rows == [{"_key": key, **dict.fromkeys(names), **record} for key, record in items.items()]
    assert column(cheap) == [
        key for _, key in sorted((it["price"], key) for key, it in items.items() if it.get("price", 5) < 5)
    ]
    expected = []
    for kind in kinds:
        members = [record for record in items.values() if record.get("kind") == kind]
        amounts = [record["price"] * record["sold"] for record in members if {"price", "sold"} <= record.keys()]
        expected.append({"_key": kind, "total": sum(amounts) if amounts else None, "n": len(members)})
    assert sums == expected


@pytest.mark.long
@pytest.mark.parametrize("seed", [0, *long_share(range(1, 30))])
def test_results_equal_those_over_items(site: Site, seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Under random writes, deletions, replication, collection of tombstones and restarts."""
    rng = random.Random(seed)
    monkeypatch.setattr(engine, "FOLLOW_INTERVAL", [0.02, 3600][seed % 2])
    monkeypatch.setattr(feed, "ATOMIC_EVENTS", [2500, 10, 10][seed % 3])
    settings: dict[str, Any] = {"feed_retention": 0.01} if seed % 4 == 1 else {}  # so that the feed is lost at times
    openers = [lambda: site.server(**settings), lambda: site.edge(**settings)]
    nodes = [opener() for opener in openers]
    for node in nodes:
        node.index("item", "kind", "price")
    for _ in range(120):
        at, choice = rng.randrange(2), rng.randrange(30)
        if choice == 0:
            nodes[at].close()
            for _ in range(rng.randrange(20)):
                change(nodes[1 - at], rng)
            nodes[at] = openers[at]()
        elif choice < 3:
            nodes[1].sync_now(60)
        elif choice < 20:
            for _ in range(rng.randint(1, 6)):
                change(nodes[at], rng)
        else:
            compare(nodes[at])
    nodes[1].sync_now(60)
    for node in nodes:
        compare(node)
    assert nodes[0].sql("select * from item order by _key") == nodes[1].sql("select * from item order by _key") != []


def test_the_background_thread_waits_for_an_import_for_a_limited_time(
    node: crdtsync.Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(feed, "ATOMIC_EVENTS", 10)
    monkeypatch.setattr(feed, "BACKLOG_MIN", 10)
    node.map("t:first").update({"a": 1})
    source, selection = QuerySource(node.local, node.queries), feed.Selection.whole("default", "t")
    index = copies.Copies(source, None, 10**6)
    copy = index.get(selection)
    list(feed.follow(source, [copy], index.transaction))
    answers = []
    for round in range(feed.WAITS_MAX + 2):
        node.update_many({f"t:{round}-{number}": {"a": number} for number in range(20)})
        answers.append(copy.should_wait())
    assert answers == [True] * feed.WAITS_MAX + [False, True]
    node.map("t:last").update({"a": 1})
    assert not copy.should_wait()
    with pytest.raises(feed.FeedLost):
        copy.step()
    index.close()


def test_a_table_that_only_the_background_thread_reads_is_dropped(
    shop: crdtsync.Node, listed: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    now = [time.time()]
    monkeypatch.setattr(copies, "time", SimpleNamespace(time=lambda: now[0]))
    shop.sql(NAMES)
    for _ in range(3):
        now[0] += 0.6 * copies.UNUSED_MAX
        shop.queries.purge()
    shop.sql(NAMES)
    assert listed == ["product:", "product:"]
