"""An expired key is hidden until every holder has been heard from, and a renewal shows all of it again."""

from functools import partial

import pytest

from crdtsync.datatypes import expiry
from crdtsync.errors import Overloaded
from crdtsync.storage import gc, sweeper
from tests.handles.test_expiry import WRITES
from tests.node.held_rescues import hold_rescue_files
from tests.system.integration.waiting import until

QUICK = {"heartbeat_interval": 0.05, "collect_interval": 0.05}


@pytest.fixture(autouse=True)
def quick_rounds(monkeypatch):
    monkeypatch.setattr("crdtsync.node.maintenance.ROUND_MAX", 0.02)
    monkeypatch.setattr(sweeper, "GRACE_US", 50_000)


@pytest.fixture
def pair(crdtsync_cluster):
    return crdtsync_cluster(2, **QUICK)


def rows_of(node):
    return node.local.store.buckets.get("default")


def listed(node):
    return len(rows_of(node).deadlines.listed)


def is_swept(*nodes):
    """Return whether no notice, revival or fence is left."""
    return not any(rows_of(node).scan(expiry.RESERVED) for node in nodes)


def set_ahead(node, monkeypatch, seconds):
    hybrid = node.local.store.core.hybrid
    now_us = hybrid.now_us
    monkeypatch.setattr(hybrid, "now_us", lambda: now_us() + seconds * 1_000_000)


@pytest.mark.parametrize("renewer", ["member", "edge"])
def test_every_type_keeps_its_contents_if_it_was_renewed_elsewhere(crdtsync_cluster, monkeypatch, renewer):
    cluster = crdtsync_cluster(2 if renewer == "member" else 1, **QUICK)
    stale, other = cluster[0], cluster[1] if renewer == "member" else cluster.add_edge()
    for name, write in WRITES.items():
        write(getattr(stale, name)(name))
        stale.expire(name, 100)
    cluster.wait_converged()
    before = list(other.items())
    cluster.partition(0)
    assert all(other.expire(name, None if number % 2 else 9000) for number, name in enumerate(WRITES))
    set_ahead(stale, monkeypatch, 200)
    until(lambda: listed(stale) == len(WRITES), 30)
    assert list(stale.keys()) == [] and stale.status()["buckets"]["default"]["expired_keys"] == len(WRITES)
    assert not any(stale.expire(name, 9000) for name in WRITES)
    cluster.heal()
    cluster.wait_converged()
    assert list(stale.items()) == list(other.items()) == before


def test_a_fast_clock_removes_nothing(pair, monkeypatch):
    fast, other = pair
    other.lwwregister("login").set("ada", ttl=100)
    other.lwwregister("control").set("bob", ttl=0)
    set_ahead(fast, monkeypatch, 200)
    until(lambda: list(rows_of(other).deadlines.listed) == [b"login\0"] and len(rows_of(other).deadlines) == 1, 30)
    assert other.get("login") == "ada"


def test_the_feed_and_queries_see_a_key_go_and_return(pair):
    a, b = pair
    a.map("user:1").update({"name": "ada", "plan": "free"}, ttl=1000)
    pair.wait_converged()
    pair.partition(0)
    count = partial(a.sql, 'SELECT count(*) FROM "user"')
    assert list(count()) == [{"count(*)": 1}]
    with a.watch() as fields, a.consumer("c", records=True, snapshot=False) as consumer:
        a.expire("user:1", 0)
        b.expire("user:1", 9000)
        assert [fields.next(30)[3:6] for _ in range(2)] == [(("name",), None, True), (("plan",), None, True)]
        assert [change.deleted for change in consumer.next(30)] == [True]
        assert list(count()) == [{"count(*)": 0}]
        consumer.commit()
        pair.heal()
        assert [fields.next(30).value for _ in range(2)] == ["ada", "free"]
    assert list(count()) == [{"count(*)": 1}]
    until(lambda: is_swept(a, b), 30)
    with b.consumer("c", records=True) as late:  # on another member, and after the revival has been collected
        assert [change.value for change in late.next(30)] == [{"name": "ada", "plan": "free"}]


def test_the_feed_hides_a_field_of_a_large_record(pair):
    a, _ = pair
    pair.partition(0)
    others = {f"f{number}": number for number in range(1500)}
    a.map("m").update(others)
    a.map("m").lwwregister("code").set(1, ttl=0)
    until(lambda: listed(a), 30)
    with a.consumer("c", records=True, snapshot=True) as consumer:
        assert [change.value for change in consumer.next(30)] == [others]


def test_an_expiry_is_reported_once(pair):
    a, b = pair
    b._maintenance.stop()  # on a slow machine it would remove the keys as well
    a.update_many({f"k{number}": {"a": 1} for number in range(1200)})
    pair.partition(0)
    with a.watch(records=True) as watcher, a.consumer("c", records=True, batch_size=70, snapshot=False) as consumer:
        for number in range(1200):
            a.expire(f"k{number}", 0)
        changes = []
        while len(changes) < 1200:
            changes += consumer.next(30)
        for found in changes, [watcher.next(30) for _ in range(1200)]:
            assert len({change.key for change in found if change.deleted}) == 1200
        pair.heal()
        until(lambda: is_swept(a, b), 240)
        assert not rows_of(a).expiring and watcher.next(0) is None and consumer.next(0) is None


def test_hidden_keys_and_tombstones_cost_nothing_until_an_eviction_ends_the_wait(pair, monkeypatch):
    a, _ = pair
    pair.partition(0)
    monkeypatch.setattr(gc, "TABLE_ROWS_MAX", 7)
    for number in range(20):
        a.lwwregister(f"expired{number}").set(1, ttl=0)
        a.flag(f"deleted{number}").enable()
        a.delete(f"deleted{number}")
    until(lambda: listed(a) == 20, 30)
    scans, stored = [], gc._stored
    monkeypatch.setattr(gc, "_stored", lambda *given: scans.append(1) or stored(*given))
    for turn in range(20):
        if turn == 12:
            scans.clear()
        a.gcounter("busy").increment()
        a.local.store.checkpoint()
        a._network.call(lambda now, wall: a.local.engine.gc._collect("default"))
    assert not scans and not rows_of(a).deadlines.upcoming
    a.evict("node1", force=True)
    until(lambda: len(list(rows_of(a).all_rows())) == 1, 30)


def test_a_write_to_a_large_hidden_key_does_not_wait_for_an_absent_member(pair, monkeypatch):
    monkeypatch.setattr(expiry, "SETTLED_MAX", 5)
    a, _ = pair
    pair.partition(0)
    a.orset("s").update(range(6))
    a.expire("s", 0)
    with pytest.raises(Overloaded, match="being removed"):
        a.orset("s").add(9)
    until(lambda: not rows_of(a).expiring, 30)
    a.orset("s").add(9)
    assert a.get("s") == {9}


def test_no_deadline_wins_and_leaves_no_row(pair):
    a, b = pair
    a.mvregister("k").set(1, ttl=100)
    pair.wait_converged()
    pair.partition(0)
    a.mvregister("k").set(2)
    b.expire("k", 0)
    pair.heal()
    until(lambda: all(len(list(rows_of(node).all_rows())) == 1 for node in pair), 30)
    assert "k" in b and b.ttl("k") is None


def test_a_write_that_gets_a_new_timestamp_keeps_its_deadline(pair, monkeypatch):
    hold_rescue_files(monkeypatch)
    a, b = pair
    pair.partition(0)
    b.lwwregister("k").set(1, ttl=1000)
    a.evict("node1", force=True)
    pair.heal()
    until(lambda: b.state == "member" and b.rescue.names(), 30)
    b.rescue.replay(*b.rescue.names())
    assert b.ttl("k") > 900


def test_a_lone_node_collects_its_removals_before_they_reach_the_table(crdtsync_cluster):
    (node,) = crdtsync_cluster(1, collect_interval=1000, checkpoint_interval=1000)
    node.lwwregister("later").set(1, ttl=9000)
    node.update_many({f"k{number}": {"a": 1} for number in range(600)})
    with node.consumer("c", records=True, snapshot=False) as consumer:
        for number in range(600):
            node.expire(f"k{number}", 0)
        until(lambda: not rows_of(node).scan(b"k"), 30)
        deleted = set()
        while len(deleted) < 600:
            deleted.update(change.key for change in consumer.next(30) if change.deleted)
    assert list(node.keys()) == ["later"]


def test_a_node_that_only_missed_writes_joins_just_its_own_rows_into_a_snapshot(crdtsync_cluster, monkeypatch):
    a, b = cluster = crdtsync_cluster(2, **QUICK, transfer_bytes_max=1)
    b.update_many({name: {"a": 1} for name in ("kept", "changed", "deleted")})
    cluster.wait_converged()
    cluster.partition(0)
    a.delete("deleted")
    a.update_many({name: {"a": "x" * 500} for name in ("changed", *map(str, range(3000)))})
    installer, joined = b.local.store.installer, []
    merge = installer._merge
    monkeypatch.setattr(installer, "_merge", lambda hidden, rows: joined.extend(rows) or merge(hidden, rows))
    cluster.heal()
    cluster.wait_converged(30)
    assert list(b.items()) == list(a.items()) and len(joined) == 2


def test_a_snapshot_does_not_repeat_a_revival(crdtsync_cluster, monkeypatch):
    a, b = cluster = crdtsync_cluster(2, **QUICK, transfer_bytes_max=1)
    a.lwwregister("k").set(1, ttl=100)
    cluster.wait_converged()
    set_ahead(a, monkeypatch, 200)  # its notice stays until the other clock has passed the deadline
    until(lambda: listed(b), 30)
    b.expire("k", 9000)
    until(lambda: not rows_of(b).deadlines.changed, 30)
    b._maintenance.stop()
    cluster.partition(0)
    before = rows_of(b)
    a.update_many({str(number): {"a": "x" * 500} for number in range(3000)})
    cluster.heal()
    cluster.wait_converged(30)
    deadlines = rows_of(b).deadlines
    assert rows_of(b) is not before and not deadlines.has_notices() and deadlines.notices and not deadlines.changed
