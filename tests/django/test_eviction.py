"""The size limit of a cache."""

import hashlib
from unittest import mock

import pytest

from crdtsync.datatypes.expiry import EXPIRE
from crdtsync.node.cache import entries, eviction
from tests.django.conftest import SESSION, cache_on
from tests.system.integration.waiting import until


def fill(cache, count, value="page", name="page"):
    keys = [f"{name}:{number}" for number in range(count)]
    for key in keys:
        cache.set(key, value)
    return keys


def test_a_full_cache_evicts_what_has_gone_unused_for_longest(crdtsync_node):
    cache = cache_on(crdtsync_node, MAX_ENTRIES=30)
    keys = fill(cache, 30)
    assert all(key in cache for key in fill(cache, 30)), "Writing a key again takes no room."
    cache.get(keys[0])
    cache.set("extra", "page")
    assert list(cache.get_many(keys)) == [keys[0], *keys[11:]] and "extra" in cache
    assert crdtsync_node.status()["caches"] == {"django": {"hits": 21, "misses": 10, "evictions": 10}}
    assert len(crdtsync_node.local.store.core.named["django"].deadlines) == 21


def test_the_limit_in_bytes(crdtsync_node):
    cache = cache_on(crdtsync_node, MAX_BYTES=100_000, MAX_ENTRIES=None)
    keys = fill(cache, 50, bytes(10_000))
    assert 5 < len(kept := cache.get_many(keys)) <= 10 and keys[-1] in kept


@pytest.mark.parametrize("key_function", [None, lambda key, *_: hashlib.sha256(key.encode()).hexdigest()])
def test_sessions_neither_count_nor_go_and_counters_go_last(crdtsync_node, key_function):
    cache = cache_on(crdtsync_node, key_function, MAX_ENTRIES=9)
    sessions = fill(cache, 20, {"user": "ada"}, SESSION) + fill(cache, 20, {}, "django.contrib.sessions.cached_db")
    assert cache.add("visits", 0, None) and cache.incr("visits") == 1
    assert 5 < len(cache.get_many(fill(cache, 100, 7))) < 9
    assert len(cache.get_many(sessions)) == 40 and cache.incr("visits") == 2


def test_counting_skips_the_sessions(crdtsync_node, monkeypatch):
    monkeypatch.setattr(entries, "SLICE", 20)
    cache = cache_on(crdtsync_node, MAX_ENTRIES=6)
    fill(cache, 200, {"user": "ada"}, SESSION)
    pages = fill(cache, 3, name="about") + fill(cache, 3, name="page")
    steps = crdtsync_node.caches._by_bucket["django"]._eviction.cull()
    with crdtsync_node.local.store.lock:
        assert len(list(steps)) == 1
    pages += fill(cache, 1, name="extra")
    until(lambda: 0 < len(cache.get_many(pages)) < 7)


def test_an_unlimited_cache_forgets_the_uses_of_entries_that_have_gone(crdtsync_node, monkeypatch):
    monkeypatch.setattr(eviction, "USES_SLACK", 10)
    cache = cache_on(crdtsync_node, MAX_ENTRIES=None, MAX_BYTES=None)
    with crdtsync_node.local.store.lock:  # a count in between would allow twice as many uses as it has found
        cache.delete_many(fill(cache, 50))
    until(lambda: len(crdtsync_node.caches._by_bucket["django"]._eviction._used) <= 10)


def test_a_visitor_cannot_make_a_page_look_like_a_session(crdtsync_node):
    cache = cache_on(crdtsync_node, MAX_ENTRIES=9)
    for value in ("page", 7):
        assert 0 < len(found := cache.get_many(fill(cache, 30, value, f"search:{SESSION}"))) <= 9
        assert set(found.values()) <= {"page", 7}


def test_a_large_cache_is_culled_and_cleared_in_steps(crdtsync_node):
    cache = cache_on(crdtsync_node, MAX_ENTRIES=1800)
    pages = {f"page:{number}": "page" for number in range(2500)}
    cache.set_many(pages)
    until(lambda: crdtsync_node.status()["caches"]["django"]["evictions"] >= 700)
    until(lambda: crdtsync_node.caches._by_bucket["django"]._culling.steps is None)
    kept = len(cache.get_many(pages))
    assert cache.delete_pattern("*") == kept > 1000 and not list(crdtsync_node.bucket("django").keys("cache:"))


def test_a_writer_of_many_entries_helps_to_remove_the_expired_ones(crdtsync_node):
    crdtsync_node.local.before_large_batch = keep_up = mock.Mock()
    cache_on(crdtsync_node).set_many(dict.fromkeys(range(20), "page"))
    [(bucket, operations)] = [call.args for call in keep_up.call_args_list]
    assert bucket == "django" and sum(verb is EXPIRE for verb, _, _ in operations) == 20


def test_entries_from_another_site_count_too(crdtsync_cluster):
    cluster = crdtsync_cluster(2)
    caches = [cache_on(node, MAX_ENTRIES=30) for node in cluster]
    cluster.partition(0, 1)
    keys = fill(caches[0], 30, name="east") + fill(caches[1], 30, name="west")
    cluster.heal()
    cluster.wait_converged(30)
    until(lambda: all(0 < sum(key in cache for key in keys) <= 30 for cache in caches))
