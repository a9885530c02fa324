"""Commands on large keys read few rows, and let other clients go on while they have to read many."""

from itertools import chain

import pytest

from crdtsync.redis import census, indexes, transaction
from crdtsync.redis.access import Access
from crdtsync.redis.commands.table import COMMANDS
from crdtsync.redis.executor import Executor
from crdtsync.redis.session import Session, Shared
from crdtsync.storage.bucket import Bucket
from tests.redis.wire import refused, words
from tests.system.integration.waiting import until

SIZE = 3000
PAIRS = list(chain.from_iterable((number, number) for number in range(SIZE)))


@pytest.fixture
def filled(wire):
    assert wire.pipeline(["ZADD", "z", *PAIRS], ["HSET", "h", *PAIRS], ["SADD", "s", *PAIRS]) == [SIZE] * 3
    return wire


def test_commands_on_an_indexed_key_read_few_rows(filled, monkeypatch):
    filled.pipeline("ZCARD z", "HLEN h", "SRANDMEMBER s", "HDEL h 7")
    scan, scanned = Bucket.scan, []
    monkeypatch.setattr(Bucket, "scan", lambda *given: scanned.extend(rows := scan(*given)) or rows)
    replies = filled.pipeline("ZADD z 1e6 top", "ZREVRANGE z 0 1", "ZRANK z 70", "ZCOUNT z 10 (20", "HLEN h", "SPOP s")
    assert replies[:5] == [1, [b"top", b"2999"], 70, 10, SIZE - 1] and len(scanned) < 100


def served_by_hand(node):
    """Return an executor and two of its sessions."""
    shared = Shared(node, ["default"], Access(node, needs_login=False), COMMANDS)
    return Executor(shared), *(Session(shared, "", wake=lambda: None) for _ in range(2))


@pytest.mark.parametrize(
    "command", ["ZCARD z", "HLEN h", "HGETALL h", "SPOP s", "SINTER s s", "DEL h", "ZREMRANGEBYSCORE z 0 inf"]
)
def test_other_clients_are_served_during_long_work(node, filled, monkeypatch, command):
    monkeypatch.setattr(indexes, "STEP_ROWS", 100)
    monkeypatch.setattr(transaction, "REMOVED_AT_ONCE", 100)
    executor, slow, other = served_by_hand(node)
    slow.requests.append(words(command))
    while not slow.replies:
        other.requests.append(words("INCR n"))
        executor.serve([slow, other])
    assert len(other.replies) > 3 and not slow.replies[0].startswith(b"-")
    assert filled("EXISTS", command.split()[1]) == (not command.startswith(("DEL", "ZREM")))


def test_a_read_in_steps_shows_one_moment(node, filled, monkeypatch):
    """Amounts move between the first and the last field while it runs."""
    monkeypatch.setattr(indexes, "STEP_ROWS", 100)
    executor, slow, other = served_by_hand(node)
    slow.requests.append(words("HVALS h"))
    while not slow.replies:
        other.requests.extend(map(words, ["MULTI", "HINCRBY h 0 1", "HINCRBY h 999 -1", "EXEC"]))
        executor.serve([slow])
        executor.serve([other])
    assert len(other.replies) > 40 and sum(map(int, slow.replies[0].split()[2::2])) == sum(range(SIZE))


@pytest.mark.parametrize("command", ["RENAME h t", "SUNIONSTORE t s", "ZUNIONSTORE t 1 z"])
def test_a_copy_that_cannot_fit_into_a_batch_is_refused_before_it_begins(server, filled, monkeypatch, command):
    monkeypatch.setattr(server._shared.databases[0], "batch_max", 10_000)
    assert refused(filled(command), "Copy the members in parts") and filled("DBSIZE") == 3


def test_a_transaction_that_waits_for_indexes_runs_once(filled, monkeypatch):
    monkeypatch.setattr(indexes, "STEP_ROWS", 100)
    assert filled.pipeline("WATCH n", "MULTI", "INCR n", "ZCARD z", "HLEN h", "EXEC")[-1] == [1, SIZE, SIZE]
    assert filled("EVAL", "redis.call('INCR', 'n') return #redis.call('SPOP', 's', 5)", 0) == 5
    assert filled.pipeline("GET n", "SCARD s") == [b"2", SIZE - 5]


def test_an_index_forgets_the_writes_of_a_discarded_transaction(filled):
    replies = filled.pipeline("MULTI", "ZADD z -1 new", "ZPOPMAX z", "ZCARD z", ["ZADD", "z", 1, "x" * 70_000], "EXEC")
    assert refused(replies[-1], "the limit is 49,152")
    assert filled.pipeline("ZRANGE z 0 0", "ZRANGE z -1 -1") == [[b"0"], [b"2999"]]


def test_an_index_follows_other_writers_and_expiry(node, filled):
    assert filled.pipeline("ZCARD z", "HLEN h") == [SIZE, SIZE]
    node.sortedset("z").increment("5", 1e6)
    node.sortedset("z").discard("6")
    node.map("h").update({"1": None})
    node.map("h").lwwregister("2").set("brief", ttl=0.001)
    assert filled.pipeline("ZRANGE z -1 -1", "ZCARD z", "PEXPIRE z 1") == [[b"5"], SIZE - 1, 1]
    until(lambda: filled.pipeline("HLEN h", "ZCARD z") == [SIZE - 2, 0], 30)
    assert filled.pipeline("ZADD z 1 a", "ZRANGE z 0 -1") == [1, [b"a"]]


def test_a_scan_finds_each_member_once(filled):
    filled.pipeline("ZINCRBY z 0.5 7", "ZINCRBY z 1 new")
    assert sorted(filled.scan("ZSCAN", "z")) == sorted(filled("ZRANGE z 0 -1 WITHSCORES"))


def test_a_request_ends_although_its_indexes_displace_each_other(filled, monkeypatch):
    monkeypatch.setattr(indexes, "INDEXED_MAX", 10)
    monkeypatch.setattr(indexes, "TRIM_EVERY", 1)
    assert filled.pipeline("MULTI", "ZCARD z", "HLEN h", "EXEC")[-1] == [SIZE, SIZE]


def test_info_counts_the_keys_of_each_database(filled, monkeypatch):
    monkeypatch.setattr(census, "REST", 0)
    filled.pipeline("SET a 1 EX 1000", "SET gone 1 PX 1", "SELECT 2", ["MSET", *PAIRS], "DEL 5", "SELECT 0")
    until(lambda: filled("DBSIZE") == 4, 30)
    lines = [b"# Keyspace", b"db0:keys=4,expires=1,avg_ttl=0", b"db2:keys=2999,expires=0,avg_ttl=0"]
    assert filled.pipeline("MULTI", "INFO keyspace", "EXEC")[-1][0].splitlines() == lines
    assert b"db0:keys=3,expires=0" in filled.pipeline("DEL a", "INFO")[1]


@pytest.mark.parametrize("command", ["DEL h", "FLUSHDB"])
def test_a_removal_in_steps_takes_the_deadline_too(node, filled, monkeypatch, command):
    monkeypatch.setattr(transaction, "REMOVED_AT_ONCE", 100)
    filled.pipeline("EXPIRE h 1000", command)
    assert "h" not in node and "h" not in node.local.store.buckets.get("default").expiring
