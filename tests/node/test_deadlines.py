"""Expiry across nodes and restarts, and ledger summaries."""

import random
import time

import pytest

import crdtsync
from crdtsync.datatypes import ledger
from crdtsync.rows.txn import rows_below
from crdtsync.storage.bucket import Bucket
from tests.system.integration.waiting import until


@pytest.fixture(autouse=True)
def quick_rounds(monkeypatch):
    monkeypatch.setattr("crdtsync.node.maintenance.ROUND_MAX", 0.02)
    monkeypatch.setattr("crdtsync.storage.sweeper.GRACE_US", 50_000)


def expired(node):
    return node.status()["counters"].get("keys_expired", 0)


def test_a_deadline_replicates_and_any_node_removes_the_key(crdtsync_cluster):
    cluster = a, b = crdtsync_cluster(2)
    a._maintenance.stop()
    a.lwwregister("later").set(1, ttl=1000)
    a.lwwregister("now").set(1, ttl=0)
    cluster.wait_converged()
    assert list(b.keys()) == ["later"] and 990 < b.ttl("later") <= 1000
    until(lambda: expired(b) == 1, 30)


def test_a_renewal_survives_an_expiry_that_had_not_seen_it(crdtsync_cluster):
    cluster = a, b = crdtsync_cluster(2)
    a.lwwregister("session").set("old", ttl=1000)
    cluster.wait_converged()
    cluster.partition(0)
    a.lwwregister("session").set("new", ttl=1000)
    b.expire("session", 0)
    b.flag("session").enable()  # which removes the old value
    b.flag("session").disable()
    cluster.heal()
    cluster.wait_converged()
    assert a.get("session") == b.get("session") == "new"


def test_the_latest_of_concurrent_deadlines_wins(crdtsync_cluster):
    cluster = a, b = crdtsync_cluster(2)
    a.flag("f").enable()
    cluster.wait_converged()
    cluster.partition(0)
    a.expire("f", 5000)
    b.expire("f", 1000)
    cluster.heal()
    cluster.wait_converged()
    assert min(a.ttl("f"), b.ttl("f")) > 1000


@pytest.mark.long
def test_deadlines_survive_a_restart_a_backup_and_a_join(tmp_path):
    with crdtsync.open(tmp_path / "a") as node:
        node._maintenance.stop()
        node.update_many({f"gone{number}": {"a": 1} for number in range(500)}, ttl=0)
        node.lwwregister("kept").set(1, ttl=1000)
        node.backup(tmp_path / "file")
    crdtsync.backup.restore([tmp_path / "file"], tmp_path / "restored", new_cluster=True)
    for name in "a", "restored":
        with crdtsync.open(tmp_path / name, listen="127.0.0.1:0") as node:
            assert list(node.keys()) == ["kept"]
            with crdtsync.open(None, listen="127.0.0.1:0", join=node.address) as joiner:
                assert list(joiner.keys()) == ["kept"] and joiner.ttl("kept") > 900
            until(lambda: len(node.local.store.buckets.get("default").deadlines) == 1, 30)


def test_reading_a_ledger_does_not_scan_its_movements(crdtsync_node, monkeypatch):
    stock = crdtsync_node.map("p").ledger("stock")
    with crdtsync_node.batch():
        for number in range(2000):
            stock.post(str(number), 1)
    assert stock.value == 2000
    stock.post("more", 5)
    sinks, feed_page = set(), Bucket.feed_page
    monkeypatch.setattr(Bucket, "feed_page", lambda *args: sinks.add(args[1]) or feed_page(*args))
    assert (stock.value, crdtsync_node.get("p")) == (2005, {"stock": 2005})
    assert [item.value for item in crdtsync_node.items()] == [{"stock": 2005}]
    assert sum(sink.scanned for sink in sinks) < 1200  # the listing reads one slice


@pytest.mark.long
def test_a_summary_always_equals_its_rows(crdtsync_cluster):
    cluster, rng = crdtsync_cluster(2), random.Random(1)
    for _ in range(600):
        node = rng.choice(cluster)
        stock, dice = node.ledger("stock"), rng.random()
        if dice < 0.85:
            stock.post(str(rng.randrange(60)), rng.randrange(-5, 5), at=rng.randrange(100))
        elif dice < 0.9:
            stock.count(rng.randrange(100), at=rng.randrange(110))
        elif dice < 0.92:
            stock.fold(rng.randrange(50))
        elif dice < 0.94:
            node.delete("stock")
        elif dice < 0.96:
            node.local.store.checkpoint()
        else:
            cluster.wait_converged()
        with node.local.store.lock:
            rows, prefix = node.local.store.buckets.get("default"), stock._place.prefix
            assert stock.value == ledger.value(list(rows_below(rows, prefix)) if rows else [], len(prefix))
    assert cluster[0].local.store.buckets.get("default").summaries.by_name


def test_a_later_value_does_not_inherit_a_concurrent_deadline(crdtsync_cluster):
    cluster = a, b = crdtsync_cluster(2)
    a._maintenance.stop()
    cluster.partition(0)
    a.lwwregister("k").set("temporary", ttl=0)
    time.sleep(0.002)  # wait for the next timestamp
    b.lwwregister("k").set("permanent")
    cluster.heal()
    cluster.wait_converged()
    assert (a.get("k"), a.ttl("k")) == ("permanent", None)
    until(lambda: not b.local.store.buckets.get("default").expiring, 30)
    assert b.get("k") == "permanent"


def test_a_write_that_arrives_after_the_deadline_expires_too(crdtsync_cluster):
    cluster = a, b = crdtsync_cluster(2)
    a.gcounter("hits").increment()
    cluster.wait_converged()
    cluster.partition(0)
    b.gcounter("hits").increment()
    with a.watch() as changes:
        a.expire("hits", 0)
        assert changes.next(30).deleted
    cluster.heal()
    cluster.wait_converged()
    assert "hits" not in a and "hits" not in b
    until(lambda: not any(list(node.local.store.buckets.get("default").all_rows()) for node in cluster), 30)


def test_a_rescued_deadline_does_not_expire_what_the_cluster_wrote(crdtsync_cluster):
    cluster = a, b = crdtsync_cluster(2)
    cluster.partition(0)
    for key in "both", "own":
        b.orset(key).add("b")
        b.expire(key, 1000)
    a.orset("both").add("a")
    a.evict("node1", force=True)
    cluster.heal()
    until(lambda: b.state == "member" and b.rescue.names(), 30)
    b.rescue.replay(*b.rescue.names())
    assert (b.get("both"), b.ttl("both")) == ({"a", "b"}, None) and b.ttl("own") > 900


def test_the_feed_reads_a_large_ledger_by_its_summary(crdtsync_node, monkeypatch):
    node, stock = crdtsync_node, crdtsync_node.map("p").ledger("stock")
    with node.batch():
        for number in range(3000):
            stock.post(str(number), 1)
    monkeypatch.setattr("crdtsync.node.chunked_read.ChunkedRead.step", None)
    with node.watch() as fields, node.watch(records=True) as records, node.consumer("c", records=True) as consumer:
        stock.post("more", 5)
        assert (fields.next(30).value, records.next(30).value) == (3005, {"stock": 3005})
        assert [change.value for change in consumer.next(30)] == [{"stock": 3005}]


@pytest.mark.parametrize("kind", ["pncounter", "flag", "lwwregister", "map"])
def test_a_handle_does_not_keep_a_value_beyond_its_deadline(node, monkeypatch, kind):
    node._maintenance.stop()
    handle = getattr(node, kind)("k")
    empty = handle.value
    (
        node.pncounter("k").increment(),
        node.flag("k").enable(),
        node.lwwregister("k").set(1),
        node.map("k").update({"a": 1}),
    )
    node.expire("k", 100)
    assert handle.value == handle.value != empty
    hybrid = node.local.store.core.hybrid
    later = hybrid.now_us() + 200_000_000
    monkeypatch.setattr(hybrid, "now_us", lambda: later)
    assert handle.value == empty
