"""Redis clients and the store's other clients use the same keys."""

from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from time import sleep
from uuid import UUID

import pytest

import crdtsync
from crdtsync.errors import ConfigError, DiskFull, JournalFailed
from crdtsync.redis import serve_redis
from tests.cli.running import call
from tests.redis.wire import NULL, NULL_ARRAY, OK, QUEUED, Status, Wire, refused

FORMS = [
    (7, b"7", b"-12", -12),
    (True, b"true", b"0", False),
    (1.5, b"1.5", b"2", 2.0),
    (Decimal("0E-8"), b"0.00000000", b"9.50", Decimal("9.50")),
    (b"\0", b"\0", b"text", b"text"),
    (date(2026, 1, 31), b"2026-01-31", b"2027-02-01", date(2027, 2, 1)),
    (time(23, 59), b"23:59:00", b"01:02", time(1, 2)),
    (datetime(2026, 1, 31, 1), b"2026-01-31T01:00:00", b"2026-02-01 10:00Z", datetime(2026, 2, 1, 10, tzinfo=UTC)),
    (timedelta(1, 30), b"P1DT30S", b"PT1H", timedelta(hours=1)),
    (UUID(int=1), str(UUID(int=1)).encode(), str(UUID(int=2)).encode(), UUID(int=2)),
    ([1, "é"], '[1,"é"]'.encode(), b'[{"$decimal": "1.0"}]', [Decimal("1.0")]),
]


def test_a_field_has_a_text_form_and_keeps_its_type(node, wire):
    for value, shown, written, stored in FORMS:
        node.map("r")["f"] = value
        assert wire("HGET r f") == shown
        assert isinstance(value, bytes) or refused(wire("HSET r other 1 f nan"), "The field 'f' holds")
        assert wire("HSET", "r", "f", written) == 0
        assert repr(node.get("r")) == repr({"f": stored})


def test_sql_and_the_feed_see_what_a_redis_client_writes(node, wire):
    with node.watch("product:", records=True) as watcher:
        wire.pipeline("HSET product:1 name Lamp", "SET greeting hello", "INCRBY visits 3", "SADD tags a b")
        assert next(watcher).value == {"name": "Lamp"}
    assert node.sql("select _key, name from product") == [{"_key": "1", "name": "Lamp"}]
    assert node.get_many(["greeting", "visits", "tags"]) == ["hello", 3, {"a", "b"}]
    wire.pipeline("SET visits 10", "INCR visits", "EXPIRE tags 100")
    assert node.get("visits") == {"lwwregister": "10", "pncounter": 1}
    assert 90 < node.ttl("tags") <= 100


@pytest.mark.parametrize("is_stored", [False, True], ids=["in memory", "in the table"])
def test_records_that_were_loaded_in_bulk(stack, wire_to, tmp_path, is_stored):
    node = stack.enter_context(crdtsync.open(tmp_path))
    node.update_many({f"r:{number:03}": {"name": "Lamp", "colour": "red"} for number in range(600)})
    if is_stored:
        node.local.store.checkpoint()
    wire = wire_to(node)
    assert wire.pipeline(*(f"HSET r:{number:03} name Desk" for number in range(20))) == [0] * 20
    assert all(refused(reply, "WRONGTYPE") for reply in wire.pipeline(*(f"INCR r:1{n:02}" for n in range(20))))
    assert wire.pipeline("HGET r:200 name", "HDEL r:201 name", "DEL r:202", "DBSIZE") == [b"Lamp", 1, 1, 599]
    assert node.get_many(["r:000", "r:201", "r:202"]) == [{"name": "Desk", "colour": "red"}, {"colour": "red"}, None]


def test_the_stores_other_types_are_read_as_text_and_not_overwritten(node, wire):
    record = node.map("r")
    record.update({"size": {"width": 2}, "gone": None})
    record.ledger("stock").count(10)
    record.flag("new").enable()
    node.boundedcounter("seats").increment(5)
    node.orset("ids").update([1, b"raw", "text"])
    assert wire("HGETALL r") == [b"new", b"true", b"size", b'{"width":2}', b"stock", b"10"]
    assert wire.pipeline("HINCRBY r stock -3", "HEXISTS r gone", "GET seats") == [7, 0, b"5"]
    assert record.ledger("stock").value == 7
    for command in "HSET r stock 1", "HSET r size 1", "DECR seats", "APPEND seats 1", "RENAME r other":
        assert refused(wire(command), "which this command cannot change"), command
    assert wire.pipeline("SADD ids 1", "SISMEMBER ids raw", "SREM ids 1 raw", "SMEMBERS ids") == [0, 1, 2, [b"text"]]


@pytest.mark.long
def test_an_export_and_import_keeps_what_was_set_and_then_incremented(stack, node, wire, wire_to, tmp_path):
    wire.pipeline("SET n 5", "INCR n", "HSET h set 10 text x", "HINCRBY h set -1", "HINCRBY h counted 2")
    other, file = stack.enter_context(crdtsync.open(None)), str(tmp_path / "keys.ndjson")
    source, target = (stack.enter_context(crdtsync.serve(each)).address for each in (node, other))
    assert call("export", "--to", file, "--node", source).code == 0
    assert call("import", file, "--node", target).code == 0
    assert wire_to(other).pipeline("GET n", "HMGET h set text counted") == [b"6", [b"9", b"x", b"2"]]


def test_a_field_that_has_expired_is_absent(node, wire):
    node.map("r").update({"kept": "1"})
    node.map("r").lwwregister("brief").set("5", ttl=0.001)
    sleep(0.01)
    assert wire.pipeline("HGETALL r", "HGET r brief", "HINCRBY r brief 1") == [[b"kept", b"1"], NULL, 1]
    assert wire.pipeline("HGET r brief", "TTL r") == [b"1", -1]


def test_names_that_the_store_does_not_allow(node, wire):
    long = b"cart:" + "é".encode() * 500
    wire.pipeline(["SET", b"id:\xff", 1], ["SET", b"", 2], "SET ~hub/config 3", ["HSET", long, long, 4])
    assert list(node.keys("id:")) == ["id:␛ff"] and "~hub/config" not in node
    assert len(list(node.keys("cart:é"))) == 1
    assert sorted(wire("KEYS *")) == [b"", long, b"id:\xff", b"~hub/config"]
    assert wire.pipeline(["HKEYS", long], ["HDEL", long, long]) == [[long], 1]
    assert not list(node.keys("cart:"))
    assert refused(wire("GET", b"k" * 40_000), "it may have 32,768")


def test_databases_are_buckets(node, wire):
    wire.pipeline("SET a 0", "SELECT 3", "SET a 3")
    assert (node.get("a"), node.bucket("redis-3").get("a")) == ("0", "3")
    with (
        serve_redis(node, "127.0.0.1:0", buckets=["redis-3", "shop", "x", "y"]) as server,
        Wire(server.address) as other,
    ):
        assert other.pipeline("GET a", "SELECT 1", "SET b 1") == [b"3", OK, OK]
    assert node.bucket("shop").get("b") == "1"
    for buckets in ["~crdtsync-access"], ["~hub"], ["redis-2"], [""], "shop":
        with pytest.raises(ConfigError, match="redis_buckets"):
            serve_redis(node, "127.0.0.1:0", buckets=buckets)


def test_a_transaction_is_one_batch_and_an_error_of_the_store_discards_it(node, wire):
    node.map("r")["n"] = 1
    assert wire.pipeline("MULTI", "SET a 1", "INCR a", "KEYS a", "EXEC")[-1] == [OK, 2, [b"a"]]
    before = node.digest()
    assert refused(wire.pipeline("MULTI", "INCR a", "HSET r n x", "EXEC")[-1], "EXECABORT")
    assert refused(wire.pipeline("MULTI", "INCR a", "SELECT 1", "EXEC")[2], "not allowed inside MULTI")
    assert node.digest() == before


def test_transactions_in_a_pipeline_fail_one_by_one(node, wire):
    node.map("r")["n"] = 1
    sound, faulty = ["MULTI", "INCR a", "GET a", "EXEC"], ["MULTI", "INCR a", "HSET r n x", "EXEC"]
    replies = wire.pipeline("INCR a", *sound, *faulty, *sound, "MULTI", "INCR a")
    assert replies[:8] == [1, OK, QUEUED, QUEUED, [2, b"2"], OK, QUEUED, QUEUED] and refused(replies[8], "EXECABORT")
    assert replies[9:] == [OK, QUEUED, QUEUED, [3, b"3"], OK, QUEUED] and node.get("a") == 3
    assert wire.pipeline("EXEC", *sound) == [[4], OK, QUEUED, QUEUED, [5, b"5"]]


def test_in_a_pipeline_only_the_faulty_command_fails(node, wire):
    node.map("r")["n"] = 1
    first, second, third = wire.pipeline("INCR a", "HSET r m 1 n x", "INCR a")
    assert (first, third, node.get("r")) == (1, 2, {"n": 1}) and refused(second, "holds an integer")


def test_watch_sees_other_writers_and_expiry(node, wire):
    def is_discarded(change):
        assert wire.pipeline("WATCH k", "MULTI", "SET done 1") == [OK, OK, QUEUED]
        change()
        return wire("EXEC") == NULL_ARRAY

    assert not is_discarded(lambda: node.lwwregister("other").set(1))
    assert is_discarded(lambda: node.lwwregister("k").set(1))
    assert is_discarded(lambda: node.expire("k", 0.5))
    node.lwwregister("k").set(1, ttl=0.3)
    assert wire("EXISTS k") == 0 or is_discarded(lambda: sleep(0.35))


def test_removals_that_are_larger_than_a_batch(stack, wire_to):
    node = stack.enter_context(crdtsync.open(None, cluster={"batch_bytes_max": 20_000, "value_bytes_max": 1000}))
    wire = wire_to(node)
    for key in "ab":
        for first in range(0, 1500, 100):
            wire(["SADD", key, *range(first, first + 100)])
    wire.pipeline(*(f"SET k{number} 1 EX 1000" for number in range(700)))
    assert refused(wire.pipeline("MULTI", "DEL a", "EXEC")[-1], "EXECABORT")
    assert wire.pipeline("SCARD a", "DEL a missing", "TYPE a", "DBSIZE") == [1500, 1, Status("none"), 701]
    assert len(set(wire.scan("SSCAN", "b"))) == 1500
    assert wire.pipeline("FLUSHDB", "DBSIZE", "INCR k1", "TTL k1") == [OK, 0, 1, -1]
    assert list(node.keys()) == ["k1"]


def test_a_scan_goes_on_through_changes_and_on_other_connections(wire, connect):
    wire(["MSET", *(each for number in range(50) for each in (f"k{number:02}", 1))])
    cursor, first = wire("SCAN 0")
    assert wire(["DEL", *first]) == 10
    assert connect()("SCAN", cursor, "COUNT", 100) == [b"0", [b"k%02d" % number for number in range(10, 50)]]
    assert len(wire("SCAN 12345 COUNT 100")[1]) == 40


def test_a_scan_steps_over_the_hubs_own_keys(node, wire):
    node.set_many(["a", "~z", *(f"~hub/e/{number}" for number in range(500))], [1] * 502)
    cursor, first = wire("SCAN 0")
    assert (first, wire("SCAN", cursor)) == ([b"a"], [b"0", [b"~z"]])


def test_reads_go_on_while_the_node_refuses_writes(node, wire):
    wire("SET a 1")
    node.local.refuse_writes(lambda: DiskFull("No room."))
    read, written, again = wire.pipeline("GET a", "INCR a", "GET a")
    assert read == again == b"1" and refused(written, "No room")


def test_with_durability_each_a_reply_follows_the_sync(stack, wire_to, tmp_path, monkeypatch):
    node = stack.enter_context(crdtsync.open(tmp_path, durability="each"))
    wire, wal, synced = wire_to(node), node.local.store.wal, []
    wait_durable = wal.wait_durable

    def wait_and_note(record):
        wait_durable(record)
        sleep(0.005)  # a reply that did not wait would arrive meanwhile
        synced.append(record)

    monkeypatch.setattr(wal, "wait_durable", wait_and_note)
    for commands in ["SET a 1"], ["INCR a"] * 20, ["HSET h f 1"] * 20, ["MULTI", "DEL a", "EXEC"], ["FLUSHDB"]:
        before = wal.last_record
        wire.pipeline(*commands)
        assert before < wal.last_record == synced[-1], commands


def test_a_write_that_cannot_be_synced_is_not_repeated(stack, wire_to, tmp_path, monkeypatch):
    node = stack.enter_context(crdtsync.open(tmp_path, durability="each"))
    wire = wire_to(node)

    def fail(record):
        raise JournalFailed("The disk is gone.")

    with monkeypatch.context() as patch:
        patch.setattr(node.local.store.wal, "wait_durable", fail)
        assert refused(wire("INCR a"), "may not be on disk")
    assert node.get("a") == 1


def test_closing_the_node_closes_the_server(node, server, wire):
    assert wire("PING") == Status("PONG")
    (status,) = node.status()["service"]
    assert (status["redis_address"], status["connections"], status["commands"]) == (server.address, 1, 1)
    node.close()
    assert wire.is_closed()
    with pytest.raises(ConnectionRefusedError):
        Wire(server.address)
