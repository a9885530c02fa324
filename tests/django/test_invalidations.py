"""An invalidation beats earlier writes that have not arrived, and a logout beats the later ones too."""

import hashlib
import time
from contextlib import contextmanager

import pytest

import crdtsync
from crdtsync.errors import StartingOver, ValueTooLarge
from crdtsync.handles.cache_calls import DeleteMatching
from crdtsync.node import late_writes
from crdtsync.node.cache import cache as node_cache
from crdtsync.node.cache import entries, marks, retiring
from crdtsync.replication.peers import JOINING
from tests.django.conftest import SESSION, cache_on
from tests.system.integration.waiting import until

pytestmark = pytest.mark.filterwarnings("ignore::django.core.cache.CacheKeyWarning")

LONG = "page:" + "x" * 300  # which the store keeps under its hash
WAYS = {
    "delete": lambda cache, key: cache.delete(key),
    "delete_many": lambda cache, key: cache.delete_many([key, "absent"]),
    "timeout 0": lambda cache, key: cache.set(key, "gone", 0),
    "clear": lambda cache, key: cache.clear(),
    "delete_pattern": lambda cache, key: cache.delete_pattern(key[:4] + "*"),
}
each_way = pytest.mark.parametrize("invalidate", WAYS.values(), ids=WAYS)


class Sites:
    def __init__(self, cluster):
        self.cluster, self.caches = cluster, [cache_on(node) for node in cluster]
        self.clocks = [node.local.store.core.hybrid for node in cluster]
        self.buckets = [node.bucket("django") for node in cluster]

    @contextmanager
    def apart(self):
        self.cluster.wait_converged(30)
        self.cluster.partition(0, 1)
        yield self.caches
        self.cluster.heal()
        self.cluster.wait_converged(30)

    def pass_time(self, seconds):
        for number in range(2):
            self.shift(number, seconds)

    def shift(self, number, seconds):
        """Set a node's clock ahead, without its telling the other."""
        clock = self.clocks[number]
        clock._now_ms = lambda now_ms=clock._now_ms: now_ms() + int(1000 * seconds)

    def get(self, key):
        east, west = (cache.get(key) for cache in self.caches)
        assert east == west
        return east

    def stored(self):
        return {key for bucket in self.buckets for key in list(bucket.keys())}


@pytest.fixture
def sites(crdtsync_cluster, monkeypatch):
    monkeypatch.setattr("crdtsync.node.maintenance.ROUND_MAX", 0.02)
    return Sites(crdtsync_cluster(2, collect_interval=0.05))


@each_way
def test_it_beats_an_earlier_page_and_spares_a_later_one(sites, invalidate):
    stale = ["page:lamp", "page:count", LONG]
    with sites.apart() as (east, west):
        west.set_many({"page:lamp": "old", "page:count": 1, "page:desk": "old", LONG: "old"})
        for key in (*stale, "page:desk"):
            invalidate(east, key)
        sites.pass_time(2)
        west.set("page:desk", "new")
        assert west.touch("page:lamp", 600) and west.incr("page:count") == 2
    assert [sites.get(key) for key in (*stale, "page:desk")] == [None, None, None, "new"]
    assert "page:lamp" not in west and west.ttl("page:lamp") == 0 and not west.touch("page:lamp")
    with pytest.raises(ValueError, match="not found"):
        west.incr("page:count")
    assert west.add("page:count", 0) and west.incr("page:count") == 1


@each_way
@pytest.mark.parametrize("ahead", [0, 1])
def test_what_follows_on_one_node_takes_effect_whatever_the_clocks_say(sites, invalidate, ahead):
    east, west = sites.caches
    sites.shift(ahead, 30)
    west.set("page", "first")
    sites.cluster.wait_converged(30)
    invalidate(east, "page")
    assert east.get("page") is None
    sites.cluster.wait_converged(30)
    for cache, value in ((west, "second"), (east, "third")):
        cache.set("page", value)
        sites.cluster.wait_converged(30)
        assert sites.get("page") == value
    invalidate(east, "page")
    assert east.add("page", "fourth")
    sites.cluster.wait_converged(30)
    assert sites.get("page") == "fourth"


@each_way
def test_it_allows_for_a_clock_that_is_a_little_ahead(sites, invalidate):
    with sites.apart() as (east, west):
        sites.shift(1, 0.9)
        west.set("page", "old")
        peer = sites.cluster[0].local.engine.ctx.peers[sites.cluster[1].name]
        until(lambda: peer.link is None)
        peer.skew_ms = 900  # as the heartbeats would have measured it
        invalidate(east, "page")
    assert sites.get("page") is None


def test_a_new_version_beats_an_earlier_page_of_the_old_one(sites):
    sites.caches[0].set("page", "first")
    with sites.apart() as (east, west):
        west.set("page", "second")
        east.incr_version("page")
    assert sites.get("page") is None and west.get("page", version=2) == "first"


def test_a_node_that_is_alone_needs_a_mark_only_for_the_later_steps(crdtsync_node, monkeypatch):
    monkeypatch.setattr(entries, "SLICE", 20)
    cache, pages = cache_on(crdtsync_node), {f"page:{number:02}": "old" for number in range(50)}
    cache.set_many(pages)
    with crdtsync_node.local.store.lock:  # so that no mark is retired
        assert cache.delete_pattern("page:1*") == 10 and not crdtsync_node.caches._by_bucket["django"]._marks.current()
        deleted, cursor = crdtsync_node.caches.answer(DeleteMatching("django", b"*"))
        assert deleted == 10 and cursor and not cache.get_many(pages)
    with pytest.raises(ValueTooLarge, match="pattern"):
        cache.delete_pattern("x" * marks.BYTES_MAX)


@pytest.mark.parametrize(("deleted", "steps"), [(200, 1), (400, 2)])
def test_a_step_reads_on_through_tombstones_up_to_a_limit(crdtsync_node, monkeypatch, deleted, steps):
    monkeypatch.setattr(entries, "SLICE", 20)
    cache, pages = cache_on(crdtsync_node), [f"page:{number}" for number in range(deleted)]
    cursors = [b""]
    with crdtsync_node.local.store.lock:  # so that no tombstone is collected
        cache.delete_many(pages)
        cache.set_many({"about": "old", "zoo": 1})
        while cursors[-1] is not None:
            cursors.append(crdtsync_node.caches.answer(DeleteMatching("django", b"*", cursors[-1]))[1])
        assert len(cursors) == 1 + steps and not list(crdtsync_node.bucket("django").keys("cache:"))


@pytest.mark.parametrize("clearing", [0, 1], ids=["at the server", "at the edge"])
def test_a_server_and_its_edge_node_are_not_alone(crdtsync_cluster, clearing):
    cluster = crdtsync_cluster(1)
    cluster.add_edge()
    caches = [cache_on(node) for node in cluster]
    caches[1].set("other", "page")
    cluster.wait_converged(30)
    cluster.partition(0, 1)
    caches[1 - clearing].set("page", "old")
    caches[clearing].clear()
    cluster.heal()
    cluster.wait_converged(30)
    assert caches[0].get("page") is caches[1].get("page") is None


def test_a_node_that_is_joining_refuses_to_clear_although_it_has_nothing(crdtsync_node):
    with crdtsync_node.local.store.lock, pytest.MonkeyPatch.context() as patch, pytest.raises(StartingOver):
        patch.setattr(crdtsync_node.local.engine.ctx, "state", JOINING)
        cache_on(crdtsync_node).clear()


def test_concurrent_patterns_all_hold_and_then_leave_nothing_behind(sites):
    with sites.apart() as (east, west):
        east.set_many({"b:1": "old", "c:1": "kept"})
        west.set_many({"a:1": "old", LONG: "kept"})
        assert east.delete_pattern("a:*") == west.delete_pattern("?:1") - 1 == 0
        sites.pass_time(2)
        east.set("c:1", "kept")
    assert [sites.get(key) for key in ("a:1", "b:1", "c:1", LONG)] == [None, None, "kept", "kept"]
    until(lambda: len(sites.stored()) == 2)
    assert [sites.get(key) for key in ("a:1", "b:1", "c:1", LONG)] == [None, None, "kept", "kept"]


def test_too_many_patterns_are_widened_and_none_is_forgotten(monkeypatch, sites):
    monkeypatch.setattr(marks, "BYTES_MAX", 300)
    pages = [f"user:{number}:page" for number in range(60)]
    with sites.apart() as (east, west):
        west.set_many(dict.fromkeys([*pages, "home"], "old"))
        for number in range(60):
            east.delete_pattern(f"user:{number}:*")
        assert len(sites.buckets[0].mvregister("~cache-marks").value[0]) < 12
        with pytest.raises(ValueTooLarge, match="pattern"):
            east.delete_pattern("x" * 200)
    assert east.get_many(pages) == west.get_many(pages) == {} and sites.get("home") == "old"


@each_way
def test_a_logout_beats_a_later_save(sites, invalidate):
    sites.caches[0].add(SESSION, {"user": "ada"})
    with sites.apart() as (east, west):
        invalidate(east, SESSION)
        sites.pass_time(2)
        west.set(SESSION, {"user": "ada", "cart": ["lamp"]})
    assert sites.get(SESSION) is None
    west.set(SESSION, {"user": "ada"})
    assert not west.add(SESSION, {}) and sites.get(SESSION) is None


def test_a_logout_needs_neither_the_session_nor_a_readable_key(sites):
    def hashing(key, prefix, version):
        return hashlib.sha256(key.encode()).hexdigest()

    east, west = (cache_on(node, hashing) for node in sites.cluster)
    with sites.apart():
        west.add(SESSION, {"user": "ada"})
        assert not east.delete(SESSION)
        sites.pass_time(2)
        west.set(SESSION, {"user": "ada"})
    assert east.get(SESSION) is west.get(SESSION) is None


def test_a_logout_outlasts_any_partition_and_then_leaves_nothing_behind(sites, monkeypatch):
    monkeypatch.setattr(retiring, "LOGOUT_SECONDS", 0)
    monkeypatch.setattr(node_cache, "LOGOUT_SECONDS", 0.1)
    sites.caches[0].add(SESSION, {"user": "ada"}, 10)
    with sites.apart() as (east, west):
        east.delete(SESSION)
        west.set(SESSION, {"user": "ada"}, None)
        sites.pass_time(20)
        time.sleep(0.2)  # in which the logout must not be retired
        assert sites.buckets[0].lwwregister(f"ended::1:{SESSION}").value
    until(lambda: sites.get(SESSION) is None and not sites.stored())


@pytest.mark.long
@pytest.mark.parametrize("is_replayed", [False, True], ids=["merged", "replayed"])
def test_an_evicted_site_returns_with_its_invalidations_and_without_its_entries(sites, monkeypatch, is_replayed):
    monkeypatch.setattr(retiring, "LOGOUT_SECONDS", 0)
    monkeypatch.setattr(node_cache, "LOGOUT_SECONDS", 0.1)
    if is_replayed:
        monkeypatch.setattr(late_writes, "merge", lambda *_: None)
    (east, west), (here, there) = sites.caches, sites.cluster
    east.set_many({SESSION: {"user": "ada"}, SESSION + "2": {"user": "bob"}, "replaced": "old", "kept": "east"})
    sites.cluster.wait_converged(30)
    sites.cluster.partition(0, 1)
    west.set_many({"page:lamp": "old", LONG: "old", "page:count": 1, "replaced": "new", "timed": "west"}, 600)
    west.delete(SESSION + "2")
    sites.buckets[1].lwwregister("mine").set("west")
    there.lwwregister("cache:mine").set("west")
    east.delete(SESSION)
    east.delete_pattern("page:*")
    east.set("timed", "east", None)
    sites.pass_time(2)
    west.set(SESSION, {"user": "ada", "cart": ["lamp"]})
    here.evict(there.name, force=True)
    until(lambda: f"ended::1:{SESSION}" not in list(sites.buckets[0].keys()), 30)
    until(lambda: not here.caches._by_bucket["django"]._marks.current(), 30)
    sites.cluster.heal()
    if is_replayed:
        until(lambda: len(there.rescue.names()) == 2 and there.status()["state"] == "member", 30)
        for name in there.rescue.names():
            there.rescue.replay(name)
    until(lambda: sites.buckets[0].get("mine") == here.get("cache:mine") == "west", 30)
    sites.cluster.wait_converged(30)
    for key in (SESSION, SESSION + "2", "page:lamp", LONG, "page:count", "replaced"):
        assert sites.get(key) is None, key
    assert sites.get("kept") == "east" and not there.rescue.names()
    west.set("page:lamp", "new")
    until(lambda: east.get("page:lamp") == "new")


def test_a_merged_backup_brings_no_entries(crdtsync_node, tmp_path):
    with crdtsync.open(None) as other:
        cache_on(other).set_many({"page": "old", "count": 1, SESSION: {"user": "ada"}})
        other.bucket("django").lwwregister("mine").set(1)
        other.lwwregister("cache:mine").set(2)
        other.backup(tmp_path / "backup")
    crdtsync_node.restore(tmp_path / "backup")
    assert cache_on(crdtsync_node).get_many(["page", "count", SESSION]) == {}
    assert crdtsync_node.bucket("django").get("mine") == 1 and crdtsync_node.get("cache:mine") == 2


def test_clearing_lets_the_copy_of_a_database_session_be_cached_again(crdtsync_node):
    cache, key = cache_on(crdtsync_node), "django.contrib.sessions.cached_db" + "k" * 32
    cache.set(key, {"user": "ada"})
    cache.clear()
    assert cache.get(key) is None
    cache.set(key, {"user": "ada"})
    assert cache.delete(key)
    cache.set(key, {"user": "ada"})
    assert cache.get(key) is None


def test_the_stores_own_delete_spares_a_concurrent_write(sites):
    with sites.apart() as (east, _):
        sites.buckets[1].lwwregister("mine").set("kept")
        sites.buckets[0].delete("mine")
        east.clear()
    assert sites.buckets[0].lwwregister("mine").value == "kept"


def test_a_node_that_is_catching_up_answers_only_with_what_is_newer_than_its_start(crdtsync_node):
    cache, clock = cache_on(crdtsync_node), crdtsync_node.local.store.core.hybrid
    now_ms, clock._now_ms = clock._now_ms, lambda: now_ms() - 60_000
    cache.set_many({"old": "page", SESSION: {}}, None)
    clock._now_ms = now_ms
    crdtsync_node.local.start_gate.is_closed = True
    cache.set("new", "page")
    assert cache.get_many(["old", "new"]) == {"new": "page"} and "old" not in cache
    clock._now_ms = lambda: crdtsync_node.caches._started >> 16
    with pytest.raises(StartingOver):  # which the client retries
        cache.get(SESSION)
    clock._now_ms = lambda: now_ms() + node_cache.SESSION_WAIT_MS
    assert cache.get(SESSION) is None
    crdtsync_node.local.start_gate.open()
    assert cache.get("old") == "page"
