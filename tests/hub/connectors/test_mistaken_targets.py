"""An administrator's slips, and ordinary accidents, with a hub that writes to a cache, an index or a shop."""

import itertools
import json
import shutil
import sqlite3
import time
from contextlib import ExitStack, closing

import pytest

import crdtsync
from crdtsync.hub.connectors.opensearch import indexes
from crdtsync.hub.runtime import identities
from crdtsync.hub.safety.verification import verifier
from crdtsync.hub.safety.withheld import review
from crdtsync.testing.woocommerce import WooCommerceStandIn
from tests.hub.connectors.shopify_support import stand_in
from tests.hub.connectors.test_woocommerce import table
from tests.hub.helpers import until
from tests.hub.identity.support import all_conflicts, confirm, questions, until_healthy
from tests.hub.kept.support import answer, latest, take_back
from tests.hub.servers.opensearch import OpenSearchServer
from tests.hub.servers.redis import RedisServer

NUMBERS = itertools.count()
FIRST = {"A": "Kettle", "B": "Pot"}


class Cache:
    flow = 'mode = "write-through"'

    def __init__(self, server):
        self.server, self.settings = server, {"type": "redis", "url": server.url}

    def put(self, key, title):
        self.server.client.set(f"item:{key}", json.dumps({"sku": key, "title": title}))

    def read(self):
        values = filter(None, map(self.server.client.get, self.server.client.keys("item:*")))
        return {record["sku"]: record["title"] for record in map(json.loads, values)}


class Index:
    def __init__(self, server, name):
        self.server, self.name, self.flow = server, name, f'resource = "{name}"'
        self.settings = {"type": "opensearch", "url": server.url}

    def put(self, key, title):
        self.server.request("PUT", f"{self.name}/_doc/{key}?refresh=true", {"sku": key, "title": title})

    def read(self):
        return {key: document["title"] for key, document in self.server.documents(self.name).items()}


class Shop:
    def __init__(self, shop, title):
        self.shop, self.settings, self.flow = shop, shop.settings, f'map = {{ title = "{title}" }}'

    def put(self, key, title):
        self.shop.add_product(key, title, "1", 1)

    def read(self):
        return {sku: product["title"] for sku, product in self.shop.products().items()}


@pytest.fixture(autouse=True)
def without_long_waits(monkeypatch):
    for name in ("MARK_SECONDS", "RETRY_SECONDS", "QUOTA_RETRY_SECONDS"):
        monkeypatch.setattr(identities, name, 0.1)
    monkeypatch.setattr(identities, "LOOK_SECONDS", 0.3)
    monkeypatch.setattr(verifier, "EPOCH_SECONDS", 0.1)
    monkeypatch.setattr(indexes, "GRACE_SECONDS", 0)


@pytest.fixture(scope="module")
def second_cluster():
    with OpenSearchServer() as server:
        yield server


@pytest.fixture
def new_target(request):
    """`new_target(kind)` makes an empty one.  A second index is on another cluster."""
    name, clusters = f"mistaken-{next(NUMBERS)}", ["opensearch_server", "second_cluster"]
    with ExitStack() as stack:

        def make(kind):
            if kind == "redis":
                return Cache(stack.enter_context(RedisServer()))
            if kind == "opensearch":
                return Index(request.getfixturevalue(clusters.pop(0)), name)
            if kind == "shopify":
                return Shop(stack.enter_context(stand_in()), "title")
            return Shop(stack.enter_context(WooCommerceStandIn()), "name")

        yield make


@pytest.fixture
def erp(tmp_path):
    """Runs a statement in the hub's source."""

    def run(statement):
        with closing(sqlite3.connect(tmp_path / "erp.db", timeout=30)) as database:
            database.executescript(statement)

    run("CREATE TABLE item (sku text PRIMARY KEY, title text); INSERT INTO item VALUES ('A', 'Kettle'), ('B', 'Pot')")
    return run


@pytest.fixture
def start(hub, erp, new_target):
    """`start(target)` returns a running hub.  It is stopped before the targets are."""
    with ExitStack() as stack:

        def run(target, flow="", node=None):
            text = f"""
                [entities.item]
                [systems.erp]
                type = "sqlite"
                path = "erp.db"
                [systems.copy]
                {table(target.settings)}
                [[flows]]
                system = "erp"
                entity = "item"
                direction = "in"
                resource = "item"
                key = "sku"
                [[flows]]
                system = "copy"
                entity = "item"
                direction = "out"
                key = "sku"
                backoff = 0.02
                backoff_max = 0.2
                breaker_pause = 0.2
                {target.flow}
                {flow}
            """
            return stack.enter_context(hub(text, node=node))

        yield run


def has(target, expected):
    try:
        until(lambda: target.read() == expected)
    except AssertionError:
        assert target.read() == expected


def fill(start, target):
    with start(target) as running:
        has(target, FIRST)
        until_healthy(running)


OPENSEARCH = pytest.param("opensearch", marks=pytest.mark.long)
COPIES = ["redis", OPENSEARCH]
SHOPS = [pytest.param("shopify", marks=pytest.mark.long), "woocommerce"]
ALL = [*COPIES, *SHOPS]


@pytest.mark.long
@pytest.mark.parametrize("kind", ALL)
def test_another_live_system_at_the_address_gets_nothing_until_the_address_is_back(start, erp, new_target, kind):
    ours, theirs = new_target(kind), new_target(kind)
    fill(start, ours)
    theirs.put("A", "Theirs")
    erp("UPDATE item SET title = 'New' WHERE sku = 'A'; DELETE FROM item WHERE sku = 'B'")
    with start(theirs) as running:
        (conflict,) = questions(running)
        assert conflict["kind"] == "identity"
        until(lambda: "item:B" not in running.node)
    with start(ours) as running:
        has(ours, {"A": "New"})
        until_healthy(running)
        assert all_conflicts(running) == ["identity"]
    assert theirs.read() == {"A": "Theirs"}


@pytest.mark.parametrize("kind", SHOPS)
def test_an_empty_shop_is_filled_only_after_an_answer(start, new_target, kind):
    fill(start, new_target(kind))
    running = start(new := new_target(kind))
    (conflict,) = questions(running)
    assert new.read() == {}
    confirm(running, conflict)
    has(new, FIRST)


@pytest.mark.parametrize("kind", COPIES)
def test_an_empty_cache_or_index_at_a_new_address_is_filled_unasked(start, new_target, kind):
    fill(start, new_target(kind))
    running = start(new := new_target(kind))
    has(new, FIRST)
    until_healthy(running)
    assert all_conflicts(running) == []


def test_a_promoted_replica_at_a_new_address_needs_no_answer(start, erp, new_target):
    primary, replica = new_target("redis"), new_target("redis")
    primary.server.client.config_set("repl-diskless-sync-delay", 0)
    replica.server.client.config_set("masterauth", primary.server.password)
    replica.server.client.replicaof("127.0.0.1", primary.server.port)
    until(lambda: replica.server.client.info("replication")["master_link_status"] == "up")
    fill(start, primary)
    has(replica, FIRST)
    primary.server.kill()
    replica.server.client.replicaof("NO", "ONE")
    erp("UPDATE item SET title = 'New' WHERE sku = 'A'")
    running = start(replica)
    has(replica, FIRST | {"A": "New"})
    assert all_conflicts(running) == []


def flush(cache):
    cache.server.client.flushall()


def restart_empty(cache):
    cache.server.kill()
    shutil.rmtree(cache.server.folder / "appendonlydir")
    cache.server.start()


def delete_index(index):
    index.server.request("DELETE", index.name)


def delete_index_and_marks(index):
    index.server.request("DELETE", f"{index.name},crdtsync-tombstones")


@pytest.mark.long
@pytest.mark.parametrize(
    ("kind", "accident"),
    [
        ("redis", flush),
        ("redis", restart_empty),
        ("opensearch", delete_index),
        ("opensearch", delete_index_and_marks),
    ],
)
def test_a_cache_or_an_index_that_is_emptied_under_the_hub_is_refilled_unasked(start, erp, new_target, kind, accident):
    target = new_target(kind)
    with start(target, 'existing = "ask"') as running:
        has(target, FIRST)
        until_healthy(running)
        accident(target)
        erp("INSERT INTO item VALUES ('C', 'Pan')")
        has(target, FIRST | {"C": "Pan"})
    running = start(target, 'existing = "ask"')
    erp("DELETE FROM item WHERE sku = 'C'")
    has(target, FIRST)
    until_healthy(running)
    assert all_conflicts(running) == []


@pytest.mark.long
def test_a_cluster_that_restarts_without_its_data_is_refilled_unasked(start, erp, second_cluster):
    target = Index(second_cluster, "wiped")
    running = start(target, 'existing = "ask"')
    has(target, FIRST)
    until_healthy(running)
    uuid = second_cluster.request("GET", "")["cluster_uuid"]
    second_cluster.kill()
    shutil.rmtree(second_cluster.home / "data")
    erp("INSERT INTO item VALUES ('C', 'Pan')")
    second_cluster.start()
    has(target, FIRST | {"C": "Pan"})
    until_healthy(running)
    assert second_cluster.request("GET", "")["cluster_uuid"] != uuid and all_conflicts(running) == []


@pytest.mark.long
@pytest.mark.parametrize("kind", ALL)
def test_a_restored_hub_brings_back_no_deleted_record_and_no_old_value(start, erp, new_target, kind, tmp_path):
    target, latest_state = new_target(kind), {"A": "New", "C": "Pan"}
    with crdtsync.open(tmp_path / "node") as node, start(target, node=node) as running:
        has(target, FIRST)
        until_healthy(running)
    shutil.copytree(tmp_path / "node", tmp_path / "older")
    with crdtsync.open(tmp_path / "node") as node, start(target, node=node):
        erp("UPDATE item SET title = 'New' WHERE sku = 'A'; DELETE FROM item WHERE sku = 'B'")
        erp("INSERT INTO item VALUES ('C', 'Pan')")
        has(target, latest_state)
    with crdtsync.open(tmp_path / "older") as node, start(target, 'verify_every = "200ms"', node) as running:
        erp("INSERT INTO item VALUES ('D', 'Lid')")

        def has_caught_up():
            found = target.read()
            assert {key: title for key, title in found.items() if key != "D"} == latest_state
            return "D" in found

        until(has_caught_up)
        until_healthy(running)
        assert has_caught_up() and all_conflicts(running) == []


@pytest.mark.parametrize("kind", ALL)
def test_a_first_copy_asks_before_it_overwrites_and_an_undo_puts_the_record_back(start, new_target, kind):
    target, theirs = new_target(kind), {"A": "Theirs", "Z": "Only theirs"}
    for key, title in theirs.items():
        target.put(key, title)
    running = start(target, 'existing = "ask"')
    (conflict,) = questions(running)
    assert conflict["kind"] == "existing"
    has(target, theirs | {"B": "Pot"})
    answer(running, "hub")
    has(target, theirs | FIRST)
    assert take_back(running, change=latest(running, "overwritten")["id"])["put_back"] == 1
    has(target, theirs | {"B": "Pot"})


def test_an_allowed_write_goes_although_the_writer_has_its_request_at_once(start, new_target, monkeypatch):
    def request_and_linger(*arguments):
        request(*arguments)
        time.sleep(0.5)

    request, target = review.deliver_again, new_target("redis")
    monkeypatch.setattr(review, "deliver_again", request_and_linger)
    target.put("A", "Theirs")
    answer(start(target, 'existing = "ask"'), "hub")
    has(target, FIRST)
