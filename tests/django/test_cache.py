"""What the comparison with the local-memory backend cannot show: atomicity, sizes, settings, and Django's own users."""

import asyncio
import os
import subprocess
import sys
import textwrap
import warnings
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import pytest
from django.core.cache.backends.base import BaseCache
from django.core.exceptions import ImproperlyConfigured
from django.core.signals import setting_changed
from msgspec import msgpack

from crdtsync.client.aio.local_driver import SHORT_CALLS_MAX
from crdtsync.client.sync.local_driver import LocalDriver
from crdtsync.config import MIB
from crdtsync.django import Cache, stores
from crdtsync.errors import ConfigError, CounterOverflow, InvalidKey, Misuse, ValueTooLarge
from crdtsync.handles import cache_calls
from crdtsync.handles.cache_calls import METHOD
from crdtsync.rows.keys import POLICY_BUCKET
from crdtsync.web.metrics import definitions
from crdtsync.web.metrics.collector import simple_families
from tests.django.conftest import SESSION, cache_on
from tests.parts.areas import ROOT


def test_add_has_one_winner_and_incr_returns_each_number_once(cache):
    def count(number):
        return cache.add(f"n{number // 20}", 100), cache.incr(f"n{number // 20}")

    with ThreadPoolExecutor(8) as pool:
        results = list(pool.map(count, range(200)))
    assert sum(added for added, _ in results) == 10
    assert sorted(total for _, total in results) == sorted([*range(101, 121)] * 10)


def test_the_async_calls_are_atomic_too(cache):
    async def count():
        added = await asyncio.gather(*(cache.aadd("n", 0) for _ in range(50)))
        return sum(added), sorted(await asyncio.gather(*(cache.aincr("n") for _ in range(50))))

    assert asyncio.run(count()) == (1, [*range(1, 51)])


def test_a_burst_of_tasks_shares_a_few_connections(cache, monkeypatch):
    async def burst():
        return await asyncio.gather(*(call("hits") for call in (cache.aincr, cache.aget) * 100))

    local, busy = cache.open()._local, []
    give_back = local.give_back
    monkeypatch.setattr(local, "give_back", lambda wire: [busy.append(len(local._wires)), give_back(wire)])
    cache.set("hits", 0)
    before = len(local._wires)
    assert max(asyncio.run(burst())) == 100 and max(busy) <= before + 2 * SHORT_CALLS_MAX


def test_a_refused_increment_changes_nothing(cache):
    cache.set("n", 1)
    with pytest.raises(TypeError, match="only by an int"):
        cache.incr("n", 0.5)
    with pytest.raises(CounterOverflow):
        cache.incr("n", 2**63)
    assert cache.get("n") == 1


def test_a_timeout_beyond_the_calendar_means_never(cache):
    cache.set("k", "v", 10**15)
    assert cache.touch("k", float("inf")) and cache.get("k") == "v"


@pytest.mark.parametrize("size", [MIB - 20, MIB, 8 * MIB - 100])
def test_large_values_are_kept(cache, size):
    page = os.urandom(size)
    assert cache.add("page", page) and not cache.add("page", page)
    assert cache.touch("page", 100) and cache.get("page") == page
    assert cache.delete("page") and "page" not in cache


def test_a_value_that_is_too_large_is_a_miss_and_takes_the_old_one_away(cache, caplog):
    huge = bytes(9 * MIB)
    cache.set_many({"a": "old", "b": "old"})
    cache.set("a", huge)
    assert cache.set_many({"b": huge, "c": "new"}) == ["b"]
    assert not cache.add("d", huge)
    assert cache.get_many("abcd") == {"c": "new"}
    assert "':1:a' is not cached" in caplog.text


@pytest.fixture
def calls(cache, monkeypatch):
    """Return the list of the round trips from now on."""
    calls = []
    exchange = LocalDriver._exchange
    monkeypatch.setattr(LocalDriver, "_exchange", lambda *given: calls.append(given[1]) or exchange(*given))
    return calls


def test_get_or_set_takes_two_calls_and_returns_a_copy(cache, calls):
    default = ["lamp"]
    assert (found := cache.get_or_set("cart", default)) == default and found is not default and len(calls) == 2
    assert cache.get_or_set("cart", pytest.fail) == default and len(calls) == 3
    assert cache.get_or_set("page", lambda: cache.set("page", "first") or "second") == "first"
    assert cache.get_or_set("huge", bytes(9 * MIB)) == bytes(9 * MIB) and "huge" not in cache


@pytest.mark.filterwarnings("ignore::django.core.cache.CacheKeyWarning")
@pytest.mark.parametrize(
    ("key", "value"), [("k", "page"), ("k", bytes(2 * MIB)), ("k" * 300, 7), (SESSION, {})], ids=range(4)
)
def test_a_new_version_takes_one_call_and_gets_the_default_timeout(cache, calls, key, value):
    cache.set(key, value, None)
    assert cache.incr_version(key, 2) == 3 and len(calls) == 2
    assert key not in cache and cache.get(key, version=3) == value and 0 < cache.ttl(key, version=3) <= 300
    assert cache.add(key, value) == (key != SESSION)
    assert cache.delete_pattern("other", version=3) == 0 and cache.delete_pattern(key, version=3) == 1


@pytest.mark.parametrize(("delta", "timeout"), [(0, 300), (1, 0)])
def test_a_new_version_that_django_would_not_keep_is_not_kept(cache, delta, timeout):
    for version in (1, 2):
        cache.set("k", "page", version=version)
    cache.default_timeout = timeout
    assert cache.incr_version("k", delta) == 1 + delta
    assert "k" not in cache and not cache.has_key("k", 1 + delta)


LIMITS = cache_calls.Limits(100, MIB, 3)


@pytest.mark.parametrize(
    "call",
    [
        cache_calls.Set("django", {b":1:new": ("0x5",)}, 600, LIMITS),
        cache_calls.Add("django", b":1:new", ("0x5",), 600, LIMITS),
        cache_calls.Move("django", cache_calls.Invalidation(b":1:old"), b":1:new", 600, LIMITS),
    ],
    ids=["set", "add", "move"],
)
def test_a_repeated_write_gets_its_first_answer_and_changes_nothing(crdtsync_node, call):
    cache, call.request_id = cache_on(crdtsync_node), "0" * 24 + "-1"
    cache.set("old", 5)
    first = crdtsync_node.caches.answer(call)
    assert cache.incr("new") == 6
    assert crdtsync_node.caches.answer(call) == first and cache.get("new") == 6
    cache.delete("new")
    assert crdtsync_node.caches.answer(call) == first and "new" not in cache


def test_a_declined_write_logs_nothing(crdtsync_node):
    cache, wal = cache_on(crdtsync_node), crdtsync_node.local.store.wal
    cache.set("k", 1)
    with crdtsync_node.local.store.lock:
        before = wal.last_record
        for call in (
            cache_calls.Add("django", b":1:k", ("0x5",), 600, LIMITS, request_id="0" * 24 + "-1"),
            cache_calls.Move(
                "django", cache_calls.Invalidation(b"no"), b":1:k", 600, LIMITS, request_id="0" * 24 + "-2"
            ),
        ):
            assert crdtsync_node.caches.answer(call) is False and wal.last_record == before


def test_the_same_keys_get_a_warning_as_in_django(cache):
    for key in ("k" * 250, "k" * 251, "é", *(f"a{chr(number)}b" for number in range(200))):
        with warnings.catch_warnings(record=True) as found:
            warnings.simplefilter("always")
            BaseCache.validate_key(cache, key)
            expected = [str(each.message) for each in found]
            cache.validate_key(key)
        assert [str(each.message) for each in found] == expected * 2


def test_many_keys_take_few_calls(cache, calls):
    data = {f"key-{number}": number if number % 2 else str(number) for number in range(1000)}
    assert cache.set_many(data) == [] and cache.get_many(data) == data
    cache.delete_many(data)
    assert cache.get_many(data) == {} and len(calls) == 4


def test_many_values_may_exceed_a_batch_and_a_response(cache):
    data = {f"page-{number}": bytes([number]) * size for number, size in enumerate([MIB // 2] * 12 + [6 * MIB] * 2)}
    assert cache.set_many(data) == [] and cache.get_many(data) == data


def test_many_keys_may_exceed_a_request(cache):
    cache.validate_key = lambda key: None  # which is slow for such keys
    data = {f"{number}{'k' * MIB}": number for number in range(9)}
    assert cache.set_many(data) == [] and list(cache.get_many(data).values()) == list(range(9))
    cache.delete_many(data)
    assert not cache.get_many(data)


def test_clear_leaves_other_buckets_and_other_keys(directory, cache):
    store, other = cache.open(), Cache(directory, {"OPTIONS": {"bucket": "default"}})
    store.lwwregister("mine").set(1)
    for each in (cache, other):
        each.set_many({"k": 1, "é" * 200: 2})
    other.clear()
    assert store.lwwregister("mine").value == 1 and not list(store.keys("cache:")) and cache.get("k") == 1


def test_a_call_inside_the_stores_batch_is_not_part_of_it(cache):
    with cache.open().batch():
        assert cache.add("n", 1) and cache.incr("n") == 2


def test_all_backends_of_a_process_share_a_store_that_outlasts_requests(directory, cache):
    store = cache.open()
    cache.close()
    with ThreadPoolExecutor(1) as pool:
        assert pool.submit(lambda: Cache(str(directory), {}).open()).result() is store
    assert not store.closed


def test_wrong_settings_are_named_and_create_nothing(tmp_path):
    with pytest.raises(ImproperlyConfigured, match="LOCATION"):
        Cache("", {})
    with pytest.raises(InvalidKey):
        Cache(tmp_path / "data", {"OPTIONS": {"bucket": ""}})
    for wrong in ({"MAX_ENTRIES": 0}, {"MAX_BYTES": "much"}, {"CULL_FREQUENCY": -1}, {"SOCKET_TIMEOUT": float("nan")}):
        with pytest.raises(ImproperlyConfigured, match=next(iter(wrong))):
            Cache(tmp_path / "data", {"OPTIONS": wrong})
    with pytest.raises(ConfigError, match="MAX_KEYS"):
        Cache(tmp_path / "data", {"OPTIONS": {"MAX_KEYS": 5}}).get("k")
    assert not (tmp_path / "data").exists()


PROJECT = """
    import os, time, django, pytest
    from django.conf import settings

    def entry(**options):
        return {"BACKEND": "crdtsync.django.Cache", "LOCATION": "data", "OPTIONS": options}

    settings.configure(
        SECRET_KEY="test", ALLOWED_HOSTS=["*"], INSTALLED_APPS=["django.contrib.sessions"],
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
        CACHES={"default": entry(name="web-1"), "sessions": entry(bucket="sessions")}, SESSION_CACHE_ALIAS="sessions",
    )
    django.setup()
    from django.contrib.sessions.backends import cache as only_cached, cached_db
    from django.core.cache import cache, caches
    from django.core.exceptions import ImproperlyConfigured
    from django.core.management import call_command
    from django.db import connection
    from django.http import HttpResponse
    from django.test import RequestFactory
    from django.views.decorators.cache import cache_page

    call_command("check")
    call_command("migrate")
    assert not os.path.exists("data"), "A command that does not use the cache starts no node."

    for engine in (only_cached, cached_db):
        session = engine.SessionStore()
        session["user"] = "ada"
        session.save()
        connection.cursor().execute("delete from django_session")
        cache.clear()
        key = session.session_key
        assert engine.SessionStore(key)["user"] == "ada"
        session.flush()
        assert "user" not in engine.SessionStore(key)
    assert caches["sessions"].open() is cache.open() and cache.open().name == "web-1"

    view = cache_page(600)(lambda request: HttpResponse(os.urandom(2_000_000)))
    assert view(RequestFactory().get("/")).content == view(RequestFactory().get("/")).content

    settings.CACHES["other"] = entry(name="web-2")
    with pytest.raises(ImproperlyConfigured, match="different values for the option 'name'"):
        caches["other"]
"""


@pytest.mark.slow
def test_a_project_keeps_sessions_and_pages_in_two_aliases_of_one_directory(tmp_path):
    command = [sys.executable, "-W", "error", "-c", textwrap.dedent(PROJECT)]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stderr


def test_ttl(cache):
    cache.set_many({"forever": 1}, None)
    cache.set("page", "text", 5000)
    assert (cache.ttl("forever"), cache.ttl("absent"), cache.ttl("page", version=2)) == (None, 0, 0)
    assert 4000 < asyncio.run(cache.attl("page")) <= cache.ttl("page") + 1000 <= 6000


@pytest.mark.filterwarnings("ignore::django.core.cache.CacheKeyWarning")
@pytest.mark.parametrize(
    ("pattern", "deleted"),
    [
        ("a*", ["a", "a:1", "a:2", "a*", "a" * 300, "a\n"]), ("a:?", ["a:1", "a:2"]), ("*:[^1]", ["a:2"]),
        ("a\\*", ["a*"]), ("a", ["a"]), ("a" * 299 + "?", ["a" * 300]), ("é*", ["é"]), ("z" * 1000, []),
    ],
    ids=range(8),
)  # fmt: skip
def test_delete_pattern_takes_a_glob_within_the_prefix_and_version(directory, cache, pattern, deleted):
    options = {"bucket": cache._entries._bucket, "SOCKET_TIMEOUT": 60}
    shop, other = (Cache(directory, {"KEY_PREFIX": prefix, "OPTIONS": options}) for prefix in ("s[h]*", "shop"))
    data = dict.fromkeys(["a", "a:1", "a:2", "a*", "a" * 300, "a\n", "b:1", "b" * 300, "é"], "page")
    for each, version in ((shop, 1), (shop, 2), (other, 1)):
        each.set_many(data, version=version)
    assert shop.delete_pattern(pattern) == len(deleted)
    assert data.keys() - shop.get_many(data) == set(deleted)
    assert shop.get_many(data, version=2) == other.get_many(data) == data
    assert asyncio.run(shop.adelete_pattern(pattern, version=2)) == len(deleted)
    assert shop.delete_pattern(pattern, prefix="shop", itersize=10) == len(deleted)


def test_hits_and_misses_are_exported(cache):
    cache.set("page", "text")
    cache.get_many(["page", "absent", "other"])
    families = simple_families(definitions.CACHES, cache.open().status())
    samples = [each for family in families for each in family.samples]
    assert {each.name: each.value for each in samples if each.labels["bucket"] == cache._entries._bucket} == {
        "crdtsync_cache_hits_total": 1, "crdtsync_cache_misses_total": 2, "crdtsync_cache_evictions_total": 0,
    }  # fmt: skip


def test_a_session_that_is_too_large_is_an_error_and_stays_as_it_was(cache):
    cache.set(SESSION, {"user": "ada"})
    with pytest.raises(ValueTooLarge, match="session"):
        cache.set(SESSION, {"photo": bytes(9 * MIB)})
    assert cache.get(SESSION) == {"user": "ada"}


@pytest.mark.parametrize(
    "call",
    [b"\xc1", ["Other", "b"], ["Get", "", [b"k"]], ["Get", POLICY_BUCKET, [b"k"]], ["Touch", "b", b"k", "soon"],
     ["Set", "b", {b"k": ["five"]}, None, [1, 1, 1]], ["Set", "b", {b"k": b"."}, -1, [1, 1, 1]]],
)  # fmt: skip
def test_a_malformed_call_is_refused(cache, call):
    store = cache.open()
    with pytest.raises(Misuse):
        store._conn.call(METHOD, call if isinstance(call, bytes) else msgpack.encode(call), 60)
    assert "b" not in store.buckets()


def test_the_stores_of_earlier_tests_are_closed(directory, tmp_path, monkeypatch):
    monkeypatch.setattr(stores, "SharedStore", lambda *_, **__: mock.Mock(closed=False))
    opened = []
    for path in (tmp_path / "a", tmp_path / "a", directory, tmp_path / "b"):
        setting_changed.send(None, setting="CACHES", value={"default": {"LOCATION": path}}, enter=True)
        opened.append(Cache(path, {}).open())
        setting_changed.send(None, setting="CACHES", value={}, enter=False)
    assert opened[0] is opened[1] and opened[0].close.call_count == 1
    assert not opened[2].closed and not opened[3].close.called


@pytest.mark.long
def test_it_works_with_access_control_and_with_a_sync_for_each_write(tmp_path):
    cache = Cache(tmp_path / "data", {"OPTIONS": {"durability": "each", "SOCKET_TIMEOUT": 60}})
    with cache.open() as store:
        for arguments in (["user", "add", "ada", "--role", "admin"], ["token", "create", "ada"], ["enable"], []):
            assert cache.add("n", 0) and cache.incr("n") == cache.get("n") == 1 and cache.delete("n")
            assert store.status()["buckets"]["django"]["unsynced_events"] == 0
            if arguments:
                subprocess.run(
                    [sys.executable, "-m", "crdtsync", "access", *arguments, "--node", store.path], check=True
                )


TWO_SITES = """
    import asyncio, django
    from django.conf import settings
    from crdtsync.devtools.demo.proxy import Proxy
    from crdtsync.devtools.ports import free_address
    from tests.system.integration.waiting import until

    link, first = Proxy(connect=True).__enter__(), free_address()

    def site(name, **options):
        options |= {"connect_proxy": link.address, "reconnect_max": 0.1, "SOCKET_TIMEOUT": 60}
        return {"BACKEND": "crdtsync.django.Cache", "LOCATION": name, "OPTIONS": options}

    settings.configure(
        SECRET_KEY="test", INSTALLED_APPS=["django.contrib.sessions"], SESSION_ENGINE="__main__",
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db"}},
        CACHES={"east": site("east", listen=first), "west": site("west", listen=free_address(), join=[first])},
    )
    django.setup()
    from django.contrib.sessions.backends import cache, cached_db
    from django.core.cache import caches
    from django.core.management import call_command

    class SessionStore(cache.SessionStore):
        cache_key_prefix = "login:"

    def at(name, engine, key=None):
        settings.SESSION_CACHE_ALIAS = name
        return engine(key)

    def expire(session):
        session.set_expiry(-1)
        session.save()

    def converge():
        until(lambda: buckets[0].clock() == buckets[1].clock())

    call_command("migrate", verbosity=0)
    buckets, logins = [caches[name].open().bucket("django") for name in ("east", "west")], []
    endings = (lambda it: it.flush(), lambda it: asyncio.run(it.aflush()), lambda it: it.cycle_key(), expire)
    for engine in (cache.SessionStore, cached_db.SessionStore, SessionStore):
        for end in (*endings, lambda it: None):
            session = at("east", engine)
            session["user"] = "ada"
            session.save()
            logins.append((engine, session.session_key, end))
    converge()
    link.cut()
    for engine, key, end in logins:
        at_west = at("west", engine, key)
        assert at_west["user"] == "ada"
        end(at("east", engine, key))
        if engine is cached_db.SessionStore:  # its database is shared, so only the copy can be written after the end
            caches["west"].set(at_west.cache_key, {"user": "ada"})
        else:
            at_west.save()
    link.heal()
    converge()
    for engine, key, end in logins:
        for name in ("east", "west"):
            assert ("user" in at(name, engine, key)) == (end not in endings), (engine, end, name)
"""


@pytest.mark.long
def test_each_end_of_a_session_is_final_with_each_engine(tmp_path):
    command, environment = [sys.executable, "-c", textwrap.dedent(TWO_SITES)], os.environ | {"PYTHONPATH": str(ROOT)}
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stderr
