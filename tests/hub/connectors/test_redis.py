"""The Redis connector against a real server."""

import datetime
import itertools
import json
from contextlib import closing, contextmanager
from decimal import Decimal
from pathlib import Path
from types import SimpleNamespace

import pytest

from crdtsync.devtools.ports import free_port
from crdtsync.errors import ConfigError
from crdtsync.hub import config
from crdtsync.hub.config.checks import new_connector
from crdtsync.hub.connector import Unavailable, Write
from crdtsync.hub.operations.reconcile import Reconciler
from crdtsync.testing.connectors import NotApplicable, SinkContract, SourceContract
from tests.hub.contract import ENTITY, SECONDS, items
from tests.hub.servers.certificate import self_signed
from tests.hub.servers.redis import RedisServer, redis_server  # noqa: F401
from tests.system.integration.waiting import until


@pytest.fixture
def server(redis_server):  # noqa: F811
    redis_server.client.flushall()
    return redis_server


def hub_file(url, flow="", system="", direction="out"):
    return f"""
        [entities.product]
        [systems.cache]
        type = "redis"
        url = "{url}"
        {system}
        [[flows]]
        system = "cache"
        entity = "product"
        direction = "{direction}"
        {flow}
    """


def connect(*arguments, **keywords):
    return closing(new_connector(config.parse(hub_file(*arguments, **keywords)), "cache"))


def put(key, **data):
    return Write(key, {"id": key}, data, data, id=f"put-{key}", version=1, time=1.7e9, correlation="order-7")


def delete(key, **more):
    return Write(key, {"id": key}, {}, {}, deleted=True, id=f"delete-{key}", version=2, time=1.7e9, **more)


def write(connector, *writes):
    return [result.status for result in connector.write(connector.flows[0], writes)]


def scanned(connector):
    return {e.ref: e.data for page in connector.scan(connector.flows[0], None) for e in page.events}


def test_invalidate_removes_only_the_keys_of_changed_records(server):
    server.client.mset({"product:a": 1, "product:b": 2, "product:c": 3})
    with connect(server.url, 'mode = "invalidate"') as cache:
        assert write(cache, put("a", title="x"), delete("b"), put("absent")) == ["ok"] * 3
        assert not cache.can("scan")
    assert server.client.keys() == ["product:c"]


def test_write_through_stores_json_with_a_ttl(server):
    with connect(server.url, 'mode = "write-through"\nttl = "1h"\nresource = "{shop}:{key}:v1"') as cache:
        write(cache, put("é 1\r\n", price=Decimal("2.50"), day=datetime.date(2024, 2, 29), note=None), put("b"))
        write(cache, delete("b"))
    (key,) = server.client.keys()
    assert key == "{shop}:é 1\r\n:v1"
    assert json.loads(server.client.get(key)) == {"id": "é 1\r\n", "price": "2.50", "day": "2024-02-29", "note": None}
    assert 0 < server.client.ttl(key) <= 3600


def test_a_hash_is_replaced_and_not_merged(server):
    server.client.set("product:a", "another type")
    with connect(server.url, 'mode = "write-through"\nstore_as = "hash"\nttl = 60') as cache:
        write(cache, put("a", title="old", note="goes"))
        write(cache, put("a", title='"new"', note=None, price=Decimal("2.50"), tags=["x"], sold=True))
        stored = {"id": "a", "title": '"new"', "price": "2.50", "tags": '["x"]', "sold": "true"}
        assert server.client.hgetall("product:a") == stored
        assert scanned(cache) == {"a": {**stored, "tags": ["x"]}}
    assert 0 < server.client.ttl("product:a") <= 60


def test_a_nested_key_keeps_the_fields_beside_it(server):
    with connect(server.url, 'mode = "write-through"\nkey = "item.sku"') as cache:
        write(cache, Write("a", {"item": {"sku": "a"}}, {"item": {"title": "x"}}, {}))
        assert scanned(cache) == {"a": {"item": {"sku": "a", "title": "x"}}}


def test_a_record_that_cannot_be_encoded_is_rejected_alone(server):
    with connect(server.url, 'mode = "write-through"') as cache:
        assert write(cache, put("a"), put("b", title=object()), put("c")) == ["ok", "rejected", "ok"]
    assert sorted(server.client.keys()) == ["product:a", "product:c"]


def test_scan_reads_every_key_of_the_template_and_no_other(server):
    server.client.mset({"p1:x": "{}", "p[1]:broken": "not JSON"})
    server.client.rpush("p[1]:list", "x")
    with connect(server.url, 'mode = "write-through"\nresource = "p[1]:{key}"') as cache:
        write(cache, *[put(str(n), n=n) for n in range(2500)])
        damaged = {key: {"id": key} for key in ("broken", "list")}
        assert scanned(cache) == damaged | {str(n): {"id": str(n), "n": n} for n in range(2500)}


def test_a_full_server_is_unavailable_and_the_next_write_succeeds(server):
    with connect(server.url, 'mode = "write-through"') as cache:
        server.client.config_set("maxmemory", 1)
        try:
            with pytest.raises(Unavailable, match="Raise maxmemory"):
                write(cache, put("a"), put("b"))
        finally:
            server.client.config_set("maxmemory", 0)
        assert write(cache, put("a"), put("b")) == ["ok", "ok"]
    assert server.client.dbsize() == 2


def test_check_reports_a_wrong_password_without_showing_it(server):
    url = f"redis://127.0.0.1:{server.port}"
    with connect(url, system=f'password = "{server.password}"') as cache:
        assert cache.check() == []
    with connect(url.replace("//", "//:hunter22@")) as cache, pytest.raises(Unavailable, match="password") as raised:
        cache.check()
    assert "hunter22" not in str(raised.value)


@pytest.mark.parametrize(
    ("url", "flow", "message"),
    [
        ("redis://cache.example", "", "Use rediss://, or set insecure"),
        ("localhost:6379", "", "must look like"),
        ("redis://localhost", 'resource = "products"', "Put {key} in it once"),
        ("redis://localhost", "ttl = 5", "write-through"),
        ("redis://localhost", 'mode = "stream"', "Name the stream"),
    ],
)
def test_mistakes_in_the_file_are_explained(url, flow, message):
    with pytest.raises(ConfigError, match=message):
        config.parse(hub_file(url, flow))


def test_tls_verifies_the_certificate_and_the_name(tmp_path):
    certificate, key = self_signed(tmp_path)
    port, trust = free_port(), f'ca_file = "{certificate}"'
    tls = ("--tls-port", port, "--tls-cert-file", certificate, "--tls-key-file", key, "--tls-auth-clients", "no")
    with RedisServer(*tls) as server:
        url = f"rediss://:{server.password}@127.0.0.1:{port}"
        with connect(url, system=trust) as cache:
            assert cache.check() == []
        for wrong in (connect(url), connect(url.replace("127.0.0.1", "localhost"), system=trust)):
            with wrong as cache, pytest.raises(Unavailable, match="CERTIFICATE_VERIFY_FAILED"):
                cache.check()


STREAM = 'mode = "stream"\nresource = "changes"\n'
GROUP = "crdtsync-cache"


def reader(server, flow="", system=""):
    return connect(server.url, STREAM + flow, system, direction="in")


def take(pages, count):
    """The next `count` events.  The page with the last of them is not acknowledged yet."""
    events = []
    for page in itertools.islice(pages, 40):
        events += page.events
        if len(events) >= count:
            break
    return events


def pending(server):
    return server.client.xpending("changes", GROUP)["pending"]


@pytest.mark.parametrize("format", ["json", "cloudevents"])
def test_one_hub_reads_the_stream_of_another(server, format):
    with connect(server.url, f'{STREAM}format = "{format}"') as sink, reader(server) as source:
        write(sink, put("a", title="é"))
        write(sink, delete("a"))
        first, second = take(source.stream(None), 2)
    fields = server.client.xrange("changes")[0][1]
    assert (fields["key"], fields["crdtsync-id"], fields["crdtsync-correlation-id"]) == ("a", "put-a", "order-7")
    assert (first.data, first.version, first.correlation) == ({"id": "a", "title": "é"}, 1, "order-7")
    assert (second.data, second.version, second.deleted) == ({"id": "a"}, 2, True)


def test_a_stream_is_bounded(server):
    with connect(server.url, STREAM + "max_length = 200") as sink:
        write(sink, *[put(str(n)) for n in range(1000)])
    assert 200 <= server.client.xlen("changes") <= 300


def test_a_stream_keeps_what_any_group_has_not_acknowledged(server):
    client = server.client
    for group in ("quick", "slow"):
        client.xgroup_create("changes", group, "0", mkstream=True)

    def read(group):
        return [id for id, _ in client.xreadgroup(group, "worker", {"changes": ">"})[0][1]]

    with connect(server.url, STREAM + "max_length = 200") as sink:
        write(sink, *[put(str(n)) for n in range(1000)])
        client.xack("changes", "quick", *read("quick"))
        write(sink, put("unread"))
        ids = read("slow")
        assert len(ids) == 1001
        client.xack("changes", "slow", *ids[:500], *ids[501:])
        write(sink, put("pending"))
        assert client.xrange("changes", ids[500], ids[500]) and client.xlen("changes") <= 602
        client.xack("changes", "slow", ids[500])
        write(sink, put("acknowledged"))
    assert 200 <= client.xlen("changes") <= 300


def test_an_erasure_removes_the_earlier_entries_of_the_record(server):
    with connect(server.url, STREAM) as sink:
        write(sink, put("a", name="Ada"), *[put(str(n)) for n in range(1200)])
        write(sink, put("a", name="Ada L."))
        write(sink, delete("a", erase=True))
    entries = [fields for _, fields in server.client.xrange("changes")]
    assert len(entries) == 1201
    assert [fields["crdtsync-deleted"] for fields in entries if fields["key"] == "a"] == ["erase"]


def test_a_key_of_another_type_is_reported(server):
    server.client.set("changes", "text")
    with connect(server.url, STREAM) as sink:
        assert [problem.message for problem in sink.check()] == ["changes is a string. Name a stream."]
        with pytest.raises(Unavailable, match="WRONGTYPE"):
            write(sink, put("a"), put("b"))


def test_plain_fields_are_a_record_and_bad_entries_do_not_stop_the_stream(server):
    for fields in ({"id": "a", "Price": 5}, {"body": "{"}, {"id": b"\xff"}, {"id": "a", "crdtsync-deleted": "true"}):
        server.client.xadd("changes", fields)
    with reader(server) as source:
        plain, broken, binary, deletion = take(source.stream(None), 4)
    assert (plain.data, plain.error) == ({"id": "a", "Price": "5"}, "")
    assert "not JSON" in broken.error and "not UTF-8" in binary.error
    assert (deletion.data, deletion.deleted) == ({"id": "a"}, True)
    assert plain.version < deletion.version


def test_entries_are_acknowledged_after_the_yield_and_pending_ones_come_first(server):
    server.client.xadd("changes", {"id": "a"})
    with reader(server) as source:
        take(source.stream(None), 1)
    assert pending(server) == 1
    server.client.xadd("changes", {"id": "b"})
    with reader(server) as source:
        pages = source.stream("started")
        assert [event.data["id"] for event in take(pages, 2)] == ["a", "b"]
        next(pages)
    assert pending(server) == 0


def test_start_latest_skips_history_only_at_the_first_start(server):
    server.client.xadd("changes", {"id": "old"})
    with reader(server, 'start = "latest"') as source:
        pages = source.stream(None)
        position = next(pages).position
        server.client.xadd("changes", {"id": "new"})
        assert [event.data for event in take(pages, 1)] == [{"id": "new"}]
        server.client.flushall()
        server.client.xadd("changes", {"id": "after the flush"})
        assert [event.data for event in take(source.stream(position), 1)] == [{"id": "after the flush"}]


@pytest.mark.parametrize("consumer", ["hub", "another"])
def test_abandoned_entries_are_claimed_and_trimmed_ones_reported(server, consumer):
    server.client.xgroup_create("changes", GROUP, "0", mkstream=True)
    trimmed, _ = [server.client.xadd("changes", {"id": key}) for key in "ab"]
    server.client.xreadgroup(GROUP, consumer, {"changes": ">"})
    server.client.xtrim("changes", 1, approximate=False)
    with reader(server, system="claim_after = 0") as source:
        pages = source.stream(None)
        kept, lost = sorted(take(pages, 2), key=lambda event: event.error)
        assert next(pages).events == []
    assert kept.data == {"id": "b"}
    assert f"Entry {trimmed} was trimmed" in lost.error
    assert pending(server) == 0


@pytest.mark.parametrize("start", ["earliest", "latest"])
def test_entries_trimmed_before_they_were_read_are_reported_once(server, start):
    with reader(server, f'start = "{start}"') as source:
        pages = source.stream(None)
        next(pages)
        for _ in range(2):
            for n in range(5):
                server.client.xadd("changes", {"id": n}, maxlen=2, approximate=False)
            lost, *kept = take(pages, 3)
            assert lost.error.startswith("3 entries were trimmed")
            assert [event.data["id"] for event in kept] == ["3", "4"]
        server.client.xtrim("changes", 0, approximate=False)
        assert next(pages).events == []


def item_flow(server, options, direction="out"):
    return f"""
        [systems.redis]
        type = "redis"
        url = "{server.url}"
        [[flows]]
        system = "redis"
        entity = "item"
        direction = "{direction}"
        {options}
    """


def cached(server):
    found = {}
    for key in server.client.keys("item:*"):
        as_hash, as_text = server.client.pipeline().hgetall(key).get(key).execute(raise_on_error=False)
        if record := json.loads(as_text) if isinstance(as_text, str) else as_hash:
            found[record["id"]] = (record.get("title"), int(record["quantity"]))
    return found


def folded(server):
    last = {fields["key"]: json.loads(fields["body"]) for _, fields in server.client.xrange("changes")}
    return {key: (record["title"], record["quantity"]) for key, record in last.items() if record}


class TestSink(SinkContract):
    @pytest.fixture(params=["json", "hash", "stream"])
    def target(self, server, request, relayed):
        options, read = f'mode = "write-through"\nstore_as = "{request.param}"', cached
        if request.param == "stream":
            options, read = STREAM, folded
        toml, outage = relayed(item_flow(server, options), server.port)
        refused = NotApplicable("Redis takes every value that fits the store.")
        lose_data = NotApplicable("A stream is not read back.") if read is folded else server.client.flushall
        return SimpleNamespace(
            toml=toml, read=lambda: read(server), outage=outage, refused=refused, lose_data=lose_data, takes_nulls=True
        )


class TestSource(SourceContract):
    @pytest.fixture
    def origin(self, server, relayed):
        add = server.client.xadd
        toml, outage = relayed(item_flow(server, STREAM, "in"), server.port)

        @contextmanager
        def gap():
            yield
            server.client.delete("changes")

        return SimpleNamespace(
            toml=toml,
            gap=gap,
            outage=outage,
            put_unreadable=lambda: add("changes", {"body": "not JSON"}),
            put=lambda key, title, quantity: add("changes", {"id": key, "title": title, "quantity": quantity}),
            empty=lambda key: add("changes", {"id": key, "title": "", "quantity": 3}),
            delete=lambda key: add("changes", {"id": key, "crdtsync-deleted": "true"}),
        )


def test_a_change_invalidates_the_key(hub, server):
    server.client.mset({"item:a": "cached", "item:b": "cached"})
    hub(ENTITY + item_flow(server, 'mode = "invalidate"\ntier = "critical"')).node.map("item:a")["title"] = "new"
    until(lambda: server.client.keys() == ["item:b"], SECONDS)


def test_the_documented_example_works(hub, server):
    page = (Path(__file__).parents[3] / "docs/reference/connectors/redis.md").read_text()
    hub(page.split("```toml")[1].split("```")[0], environment={"REDIS_URL": server.url})
    server.client.xadd("product-edits", {"sku": "A-1", "title": "Lamp"})
    until(lambda: server.client.get("product:A-1") == '{"sku":"A-1","title":"Lamp"}', SECONDS)


@pytest.mark.long
def test_a_kill_of_the_server_loses_nothing(hub):
    def send(numbers):
        with server.client.pipeline() as batch:
            for n in numbers:
                batch.xadd("changes", {"id": n, "title": "x", "quantity": n})
            batch.execute()

    with RedisServer() as server:
        sink = '[[flows]]\nsystem = "redis"\nentity = "item"\ndirection = "out"\nmode = "write-through"\n'
        running = hub(ENTITY + item_flow(server, STREAM, "in") + sink + "breaker_pause = 0.2")
        send(range(1500))
        until(lambda: items(running.node), SECONDS)
        server.kill()
        running.node.map("item:meanwhile").update({"title": "x", "quantity": -1})
        server.start()
        send(range(1500, 1600))
        until(lambda: server.client.dbsize() == 1602, SECONDS)
        assert cached(server) == {"meanwhile": ("x", -1)} | {str(n): ("x", n) for n in range(1600)}
        assert not list(running.node.keys("~hub/dead/"))
        running.stop()


def test_reconcile_does_not_take_a_stream_for_a_system_without_records(hub, server):
    cache = '[[flows]]\nsystem = "cache"\nentity = "product"\ndirection = "out"\nmode = "write-through"'
    running = hub(hub_file(server.url, f'resource = "edits"\n{cache}', direction="in"))
    server.client.xadd("edits", {"id": "A", "title": "Lamp"})
    until(lambda: server.client.get("product:A"), SECONDS)
    stream, cached = Reconciler(running.pipeline.state, running.config).with_store(fix=True)
    assert (stream["queued"], bool(stream["skipped"]), cached["read"], cached["different"]) == (0, True, 1, 0)
