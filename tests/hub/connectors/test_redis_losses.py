"""The Redis connector notices that a cache or a stream has lost its data."""

import pytest

from crdtsync.hub.connector import Write
from crdtsync.hub.connectors import documents
from crdtsync.hub.connectors.redis import streams
from tests.hub.connectors.test_redis import GROUP, cached, connect, delete, item_flow, put, reader, scanned, write
from tests.hub.contract import ENTITY, SECONDS
from tests.hub.servers.redis import RedisServer, redis_server  # noqa: F401
from tests.system.integration.waiting import until

CACHE = 'mode = "write-through"\n'


@pytest.fixture
def server(redis_server):  # noqa: F811
    redis_server.client.flushall()
    return redis_server


def restricted(server, *more):
    """The URL for a user with the documented rights, which do not include INFO."""
    rights = ("+@connection", "+@transaction", "+@read", "+@write", "+@stream", *more)
    server.client.execute_command("ACL", "SETUSER", "hub", "reset", "on", ">secret", "~*", *rights)
    return f"redis://hub:secret@127.0.0.1:{server.port}"


def epoch(cache):
    return cache.data_epoch(cache.flows[0])


@pytest.mark.parametrize("loss", ["FLUSHDB", "FLUSHALL", "SWAPDB 0 1"])
@pytest.mark.parametrize("shows_info", [True, False])
def test_the_epoch_changes_when_the_cache_is_emptied_and_not_with_writes(server, loss, shows_info):
    with connect(server.url if shows_info else restricted(server), CACHE) as cache:
        first = epoch(cache)
        for keys in (range(40), range(40, 80)):
            write(cache, *[delete(str(n)) for n in range(40)])
            write(cache, *[put(str(n)) for n in keys])
            assert epoch(cache) == first
        assert server.client.dbsize() == 40
        server.client.execute_command(loss)
        write(cache, put("41"))
        second = epoch(cache)
        assert first != second == epoch(cache)


def test_the_epoch_changes_with_a_restart_that_keeps_the_keys():
    with RedisServer() as server, connect(server.url, CACHE) as cache:
        first = epoch(cache)
        cache.close()
        server.kill()
        server.start()
        assert epoch(cache) != first


@pytest.mark.parametrize(
    ("policy", "limit", "flow", "expected"),
    [
        ("noeviction", "1gb", "ttl = 60", True),
        ("allkeys-lru", "1gb", "", True),
        ("allkeys-lru", "0", "", False),
        ("volatile-lru", "1gb", "", False),
    ],
)
@pytest.mark.parametrize("right", ["+info", "+config|get"])
def test_keys_expire_by_a_ttl_or_by_eviction(server, policy, limit, flow, expected, right):
    server.client.config_set("maxmemory", limit, "maxmemory-policy", policy)
    try:
        with connect(restricted(server, right), CACHE + flow) as cache:
            assert cache.records_expire(cache.flows[0]) is expected
    finally:
        server.client.config_set("maxmemory", 0, "maxmemory-policy", "noeviction")


def test_a_damaged_value_is_still_known_by_its_composite_key(server):
    with connect(server.url, CACHE + 'key = ["shop", "sku"]') as cache:
        write(cache, Write("a%2Fb/1", {"shop": "a/b", "sku": "1"}, {"n": 1}, {}))
        server.client.set("product:a%2Fb/1", b"\xff")
        assert scanned(cache) == {"a%2Fb/1": {"shop": "a/b", "sku": "1"}}


def test_pages_of_large_values_are_short(server, monkeypatch):
    monkeypatch.setattr(documents, "PAGE_BYTES", 2500)
    with connect(server.url, CACHE) as cache:
        write(cache, *[put(str(n), text="x" * 1000) for n in range(14)])
        assert [len(page.events) for page in cache.scan(cache.flows[0], None)] == [8, 2, 2, 2]


@pytest.mark.parametrize("store_as", ["json", "hash"])
def test_a_hub_repairs_damaged_keys_and_fills_a_flushed_cache(hub, server, store_as):
    node = hub(ENTITY + item_flow(server, f'{CACHE}store_as = "{store_as}"\nverify_every = 0.2')).node
    expected = dict.fromkeys("abc", ("x", 1))
    node.update_many({f"item:{key}": {"title": "x", "quantity": 1} for key in expected})
    until(lambda: cached(server) == expected, SECONDS)
    server.client.pipeline().delete("item:a").rpush("item:a", "x").set("item:b", "null").execute()
    until(lambda: server.client.type("item:a") != "list" and cached(server) == expected, SECONDS)
    server.client.flushdb()
    until(lambda: cached(server) == expected, SECONDS)


def read_on(pages):
    """The ids, the gaps and the position of the pages up to an empty one that has nothing behind it."""
    ids, gaps, position = [], [], None
    for page in pages:
        ids += [event.data["id"] for event in page.events if not event.error]
        gaps += [gap.reason for gap in page.gaps]
        position = page.position or position
        if page.backlog and not page.backlog.size and not page.events:
            return ids, gaps, position
    raise AssertionError("The stream has ended.")


@pytest.fixture
def source(server, monkeypatch):
    monkeypatch.setattr(streams, "IDLE_SECONDS", 0.01)
    with reader(server) as connector:
        yield connector


def add(server, *ids, **options):
    for id in ids:
        server.client.xadd("changes", {"id": id}, **options)


def test_a_deleted_stream_is_a_gap_once(server, source):
    add(server, "a")
    position = read_on(source.stream(None))[2]
    server.client.delete("changes")
    add(server, "b")
    ids, (gap,), position = read_on(source.stream(position))
    assert ids == ["b"] and "was deleted" in gap
    assert read_on(source.stream(position))[:2] == ([], [])


def test_a_restored_stream_is_a_gap_even_if_it_has_grown_since(server, source):
    pages = source.stream(None)
    add(server, "a")
    read_on(pages)
    server.client.copy("changes", "backup")
    add(server, "b")
    read_on(pages)
    server.client.rename("backup", "changes")
    add(server, "c", "d")
    ids, (gap,), _ = read_on(pages)
    assert ids == ["c", "d"] and "gone back" in gap


def test_trimming_is_a_gap_only_for_unread_entries(server, source):
    pages = source.stream(None)
    add(server, "a", "b")
    read_on(pages)
    add(server, "c", maxlen=1, approximate=False)
    assert read_on(pages)[:2] == (["c"], [])
    add(server, "d", "e", maxlen=1, approximate=False)
    ids, (gap,), _ = read_on(pages)
    assert ids == ["e"] and "1 entries were trimmed" in gap


@pytest.mark.parametrize(
    ("command", "expected"),
    [(f"XGROUP DESTROY changes {GROUP}", ["b"]), (f"XGROUP SETID changes {GROUP} 0", ["a", "b"])],
)
def test_a_group_that_is_dropped_or_set_back_loses_nothing(server, source, command, expected):
    add(server, "a")
    position = read_on(source.stream(None))[2]
    server.client.execute_command(command)
    add(server, "b")
    assert read_on(source.stream(position))[:2] == (expected, [])


def test_the_backlog_counts_the_entries_that_wait(server, source, monkeypatch):
    monkeypatch.setattr(streams, "PAGE", 2)
    add(server, *"abcde")
    pages = source.stream("started")  # as release 0.2 has stored it
    assert not next(pages).gaps
    backlogs = [next(pages).backlog for _ in range(3)]
    assert [(each.size, each.seconds is None) for each in backlogs] == [(3, False), (1, False), (0, True)]
