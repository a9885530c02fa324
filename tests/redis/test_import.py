"""`crdtsync import redis://HOST` copies a real Redis."""

import pytest

import crdtsync
from crdtsync.redis import serve_redis
from crdtsync.redis.importer import Endpoint
from tests.cli.running import call, started
from tests.redis.test_like_redis import Comparison

pytestmark = pytest.mark.slow


@pytest.fixture
def run(stack, node, redis_server):
    address = stack.enter_context(crdtsync.serve(node, admin="127.0.0.1:0")).admin_address
    return lambda *options, url=redis_server.url: call("import", url, "--node", address, *options)


def test_a_repeated_import_gives_what_redis_has(run, wire, redis):
    redis.pipeline(
        "INCRBY n 5", ["SET", b"\xff\0", b"\x80", "EX", 9000], ["SET", "empty", ""], "HSET h f 1 g 2", "SADD s a b",
        "ZADD z 0.1 a inf b", ["HSET", "wide", *range(2400)], ["ZADD", "long", *range(2400)], "EXPIRE wide 5000",
        "EXPIRE s 7000", ["MSET", *range(500)], "SELECT 3", "SET other 1", "SELECT 0",
    )  # fmt: skip
    assert "Would import 259" in run("--dry-run").err and wire("DBSIZE") == 0
    for _ in range(2):
        done = run()
        assert done.code == 0 and "Imported 259" in done.err and "Left out" not in done.err, done.err
        Comparison(wire, redis).check(
            "KEYS *", ["MGET", "n", b"\xff\0", "empty"], ["TTL", b"\xff\0"], "HGETALL h", "HGETALL wide", "SMEMBERS s",
            "ZRANGE z 0 -1 WITHSCORES", "ZRANGE long 0 -1 WITHSCORES", "TTL wide", "TTL s", "TTL n",
            "SELECT 3", "GET other", "SELECT 0", "INCR n", "HINCRBY h f 1", "ZINCRBY z 1 a",
        )  # fmt: skip
        redis.pipeline("HDEL wide 0", "SREM s a", "PERSIST s")


def test_what_is_left_out_is_named(run, node, wire, redis, redis_server):
    node.lwwregister("~hub/links/item").set({})
    node.map("item:1").update({"name": "lamp"})
    redis.pipeline("LPUSH jobs a", "XADD log * a 1", "PFADD seen a", "SETRANGE huge 9000000 x", "HSET item:1 a 1")
    redis.pipeline("SET kept 1", "SELECT 1", ["SADD", "odd", "x" * 70_000])
    done = run(url=f"{redis_server.url}/0")
    assert done.code == 0 and all(
        f"'{name}' in database 0" in done.err for name in ["jobs", "log", "seen", "huge", "item:1"]
    )
    assert wire("KEYS *") == [b"item:1", b"kept"] and node.get("item:1") == {"name": "lamp"}
    done = run()
    assert done.code != 0 and "'odd' in database 1), because the node answered" in done.err


def test_a_key_that_is_left_out_does_not_keep_an_earlier_value(run, wire, redis):
    names = ["grown", "list", "sketch", "odd"]
    redis.pipeline(*(f"SET {name} old" for name in names), "SET distant 1 EXAT 1800000000000")
    assert run().code == 0 and wire("TTL distant") > 5000 * 365 * 86_400
    redis.pipeline(["DEL", *names], "SETRANGE grown 9000000 x", "LPUSH list a", "PFADD sketch a")
    redis("SADD", "odd", "x" * 70_000)
    assert "Left out" in run("--dry-run").err and wire("EXISTS", *names) == 4
    assert run().code != 0 and wire("KEYS *") == [b"distant"]


@pytest.mark.parametrize("count", ["subexpiry", "keys_with_volatile_items"])
def test_the_deadlines_of_fields_get_a_warning(run, server, redis, monkeypatch, count):
    """The tests' Redis is too old to have them, so its INFO gets the count of Redis 7.4 or of Valkey 9."""
    info, counts = Endpoint.info, {"db0": f"keys=1,expires=0,avg_ttl=0,{count}=1"}
    redis("HSET h f 1")
    assert "deadlines" not in run().err
    monkeypatch.setattr(Endpoint, "info", lambda self, part: counts if part == "keyspace" else info(self, part))
    assert "deadlines of their own" in run().err


def test_mistakes_get_advice_and_show_no_password(run, stack, node, redis_server):
    assert "--redis HOST:PORT" in run().err
    own = stack.enter_context(serve_redis(node, "127.0.0.1:0")).url
    for done, advice in [
        (run(url=own), "is a node of crdtsync"),
        (run(url=f"redis://:hunter2@127.0.0.1:{redis_server.port}"), "credentials"),
        (run(url="redis://:hunter2@127.0.0.1:port"), "must have the form"),
        (run("--bucket", "other"), "--bucket"),
    ]:
        assert done.code != 0 and advice in done.err and "hunter2" not in done.err, done.err


def test_an_export_has_the_sums_of_fields_with_fractions(stack, node, wire, tmp_path):
    where = "--node", stack.enter_context(crdtsync.serve(node)).address
    wire.pipeline("HSET h a 1.5", "HINCRBY h b 100", *(f"HINCRBYFLOAT h {field} 0.25" for field in "abc"))
    wire.pipeline("SET n 10", "INCRBYFLOAT n 0.5")
    assert call("export", "--to", str(file := tmp_path / "all.ndjson"), *where).code == 0
    assert call("import", str(file), "--bucket", "redis-1", *where).code == 0
    assert wire.pipeline("SELECT 1", "HVALS h", "GET n")[1:] == [[b"1.75", b"100.25", b"0.25"], b"10.5"]


@pytest.mark.long
def test_a_node_with_tls_and_roles_takes_an_import(tmp_path, monkeypatch, redis, redis_server):
    monkeypatch.chdir(tmp_path)
    for command in "tls ca pki", "tls node east --ca pki --host 127.0.0.1":
        assert call(*command.split()).code == 0
    tls = ["--tls-ca", "pki/ca.crt", "--tls-cert", "pki/east.crt", "--tls-key", "pki/east.key"]
    redis("SET greeting hello")
    with started(tmp_path / "east", "--redis", "127.0.0.1:0", *tls):
        for command in "user add shop --role writer", "enable":
            assert call("access", *command.split(), "--node", "east").code == 0
        assert "--tls-ca" in call("import", redis_server.url, "--node", "east").err
        done = call("import", redis_server.url, "--node", "east", *tls)
        assert "hello" in call("get", "greeting", "--node", "east").out, done.err
