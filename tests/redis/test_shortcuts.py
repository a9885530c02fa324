"""The compiled versions of the usual commands give the replies and rows that their handlers give."""

import gc
import random
import re
import subprocess
import sys
import time
import zlib
from collections import Counter
from itertools import count

import pytest

from crdtsync import kernels
from crdtsync.datatypes import expiry
from crdtsync.kernels import row_latest
from crdtsync.node.reaper import Reaper
from crdtsync.redis import keyspace, transaction
from crdtsync.redis._native import Shortcuts
from crdtsync.rows import values
from crdtsync.storage.txn import Txn
from tests.lengths import long_seeds
from tests.redis.wire import Error, refused

TURNS = 120  # of a long seed
FORMS = """
GET s; GET n; SET s V; SET n V; SET s V EX T; set n V px T; SETEX s T V; MSET s V s V; EXPIRE s|n|h|z|r T
INCR n; DECR n; INCRBY n N; DECRBY n N; HSET h F V; HSET h F V F V; SADD z V; SADD z V V
ZADD r D V; zadd r D V D V; PEXPIRE s|n|r T
"""
OTHERS = """
DEL s|n|h|z|r; HDEL h F; SREM z V; HINCRBY h F N; PERSIST s|n|h|z|r; PEXPIRE s|n|h|z|r 1; SCARD z; APPEND s V
ZREM r V; ZINCRBY r D V; ZADD r NX|GT|CH D V D V; ZRANK r V; ZSCORE r V
"""
# It runs the commands in ARGV, each of which follows its length.
SCRIPT = b"""local at, replies = 1, {}
while ARGV[at] do
    replies[#replies + 1], at = redis.pcall(unpack(ARGV, at + 1, at + ARGV[at])), at + ARGV[at] + 1
end
return replies"""
KEYS = {"s": ["s1", "s:2", "é"], "n": ["n1", "n:2"], "h": ["h1", "h:2", "packed", "large"], "z": ["z1", "many"]}
KEYS["r"] = ["r:1", "r:2", "ranking"]
ODD_KEYS = [b"", b"\xff", b"a\0", "␛", "~x", "k" * 256, "typed", "record", "numbers", "brief", "item:1", "s1", "h1"]
VALUES = [b"1", b"-5", b"0", b"-0", b"07", b"x", b"\xfe", b"\x80.", b"", "é", b"v" * 40, b"\x80" * 300, 2**63 - 1]
POOLS = {
    "V": VALUES,
    "F": ["f", "g", "", "é", b"\xff", "field1"],
    "D": [0, 7, "-0", "007", "-2.50", ".1", "3.", 2**63, "1e3", "inf", "+1", ".", "-", "", "1.2.3", "1-", "1_0"],
    "N": [0, 1, 3, -7, 10**15, 2**63, "x"],
    "T": [10**8, 10**9, 10**9, 0, -1, "x", 2 * 10**11, 10**17],
}


def filled(node):
    """Make the unusual keys, or restore them."""
    for key in "packed", "typed", "record", "numbers", "brief", "large", "many", "ranking":
        node.delete(key)
    node.update_many({"packed": {"f": "1", "g": b"2"}, **{f"r{number}": {"f": "1"} for number in range(70)}})
    node.lwwregister("typed").set(5)
    node.map("record").update({"f": 1, "g": None})
    node.orset("numbers").update([1, -5])
    node.map("brief").lwwregister("f").set("1", ttl=10**7)
    node.map("large").update({f"field{number}": "1" for number in range(600)})
    node.orset("many").update([*range(-5, 300), *map(str, range(300, 600))])
    ranking = node.sortedset("ranking")
    for number in range(-5, 600):
        ranking.add(str(number), number)
    node.lwwregister("~hub/links/item").set({})
    return node


def draw(chance, forms):
    name, *words = chance.choice(forms.replace("\n", ";").strip(";").split(";")).split()
    pools = {**POOLS, **KEYS, **(dict.fromkeys(KEYS, ODD_KEYS) if chance.random() < 0.15 else {})}
    return [name, *(chance.choice(pools.get(chance.choice(word.split("|")), [word])) for word in words)]


def register_in(bucket, scope):
    """Return the timestamp and the checksum by which a deadline knows the write in a scope's register."""
    image = bucket.get(scope + b"l")
    stamp, _, _, payload, original = (0, 0, 0, None, 0) if image is None else row_latest(image)
    return (0, -1) if payload is None else (original or stamp, zlib.crc32(payload))


def deadlines(node):
    """Return each deadline, to some days, and whether it has the stamp and the checksum of its register."""
    bucket, found = node.local.store.buckets.get("default"), {}
    with node.local.store.lock:
        for scope, deadline in (item for scopes in bucket.expiring.values() for item in scopes.items()):
            if (left := deadline.due / 1e6 - time.time()) > 1:
                is_current = register_in(bucket, scope) == (deadline.stamp, deadline.checksum)
                found[scope] = round(left, -5), deadline.node == expiry.BOUND + node.name, is_current
    return found


class Declining:
    """Leaves every command to its handler."""

    def answer(self, request, null):
        return None

    def run(self, requests, count, answered, null, room, scripts):
        return room


class Noting:
    """Counts the commands that the shortcuts answer."""

    def __init__(self, shortcuts, taken):
        self.answer, self._run, self._taken = shortcuts.answer, shortcuts.run, taken

    def run(self, requests, count, answered, null, room, scripts):
        first, room = len(answered), self._run(requests, count, answered, null, room, scripts)
        self._taken.update(requests[at][0].upper().decode() for at in range(first, len(answered)))
        return room


@pytest.mark.parametrize("seed", [0, *long_seeds(range(1, 500))])
def test_shortcuts_equal_handlers(crdtsync_cluster, node, wire_to, monkeypatch, seed):
    monkeypatch.setattr(Reaper, "_step", lambda *_: False)  # a lone node would remove expired keys before a cluster
    chance, cluster, taken = random.Random(seed), crdtsync_cluster(2), Counter()

    def shortcuts(space, *arguments):
        if space.database.local is node.local:
            return Declining()
        return Noting(Shortcuts(space, *arguments), taken)

    for module in keyspace, transaction:
        monkeypatch.setattr(module, "Shortcuts", shortcuts)
    fast, slow = wire_to(filled(cluster[0])), wire_to(filled(node))
    digest, _ = fast("SCRIPT", "LOAD", SCRIPT), slow("SCRIPT", "LOAD", SCRIPT)
    for turn in range(TURNS if seed else TURNS // 3):
        commands = [draw(chance, FORMS if chance.random() < 0.8 else OTHERS) for _ in range(chance.randrange(1, 20))]
        for part in parts_of(commands):
            sent = ["MULTI", *part, "EXEC"] if turn % 5 == 4 else in_scripts(digest, part) if turn % 5 == 2 else part
            assert fast.pipeline(*sent) == slow.pipeline(*sent), sent
            time.sleep(0.002 * any(command[0] == "PEXPIRE" for command in part))
        if turn % 17 == 16:
            cluster[0].local.store.checkpoint()
            assert deadlines(cluster[0]) == deadlines(node) and list(cluster[0].items()) == list(node.items())
        if turn % 40 == 29:
            filled(cluster[0])
            filled(node)
    cluster.wait_converged(60)
    assert list(cluster[0].items()) == list(cluster[1].items()) == list(node.items())
    assert taken.keys() == {"EVALSHA", *(form.split()[0].upper() for form in re.split("[;\n]", FORMS) if form)}


def in_scripts(digest, commands):
    """Return calls of SCRIPT that run the commands, three at a time."""
    parts = (commands[at : at + 3] for at in range(0, len(commands), 3))
    return [["EVALSHA", digest, 0, *(word for each in part for word in (len(each), *each))] for part in parts]


def parts_of(commands):
    """End a pipeline at each deadline that is about to pass, so that no later command races with it."""
    ends = [at + 1 for at, command in enumerate(commands) if command[0] == "PEXPIRE"]
    return filter(None, (commands[start:end] for start, end in zip([0, *ends], [*ends, None], strict=True)))


@pytest.mark.parametrize("write", ["SET k new", "SET k new EX 1000", "MSET k new", "HSET h f new"])
def test_a_write_to_a_key_with_a_deadline_skips_the_stamp_of_its_expiry(node, wire, monkeypatch, write):
    """Another node may remove the old value at the same time, with the next stamp, and must not win."""
    monkeypatch.setattr(node.local.store.core.hybrid, "_now_ms", lambda: 2**42)
    wire("SET other 1")
    wire.pipeline("SET k old EX 1000", "HSET h f old", "EXPIRE h 1000")
    bucket, rowkey = node.local.store.buckets.get("default"), b"h\0mf\0l" if write.startswith("H") else b"k\0l"
    before = kernels.row_latest(bucket.get(rowkey))[0]
    assert not isinstance(wire(write), Error)
    assert kernels.row_latest(bucket.get(rowkey))[0] == before + 2


def test_each_deadline_of_a_pipeline_has_its_own_time_and_checksum(node, wire):
    short = next(text for text in map("v{}".format, count()) if zlib.crc32(values.encode(text)) <= 0xFFFF)
    writes = {"a": ("x", 10**6), "b": (short, 10**6), "c": ("y", 10**6), "d": ("y", 10**7)}
    wire("SET other 1")
    wire.pipeline("SET a old EX 5000000", *(f"SET {key} {text} EX {ttl}" for key, (text, ttl) in writes.items()))
    assert deadlines(node) == {f"{key}\0".encode(): (ttl, True, True) for key, (_, ttl) in writes.items()}
    assert all(expiry.is_plain_row(*row) for row in node.local.store.buckets.get("default").scan(expiry.HEAD))


@pytest.mark.parametrize("before", ["", "INCR k", "SET k 5", "SET k 5 EX 7000000", "SET k 5; DEL k"])
@pytest.mark.parametrize("between", ["", "INCR other", "SET k 1", "DEL k"])
def test_a_deadline_after_an_increment_belongs_to_the_key_as_it_is_then(node, wire, before, between):
    wire.pipeline("SET other 1", *filter(None, before.split(";")))
    exists = between != "DEL k"
    assert wire.pipeline(*filter(None, ["INCR k", between, "EXPIRE k 1000000"]))[-1] == exists
    assert deadlines(node) == ({b"k\0": (10**6, True, True)} if exists else {})


def test_a_script_notices_that_it_has_replaced_a_large_key(crdtsync_cluster, wire_to):
    """In a cluster, the SET of a tested key goes to its handler without being offered to the shortcuts."""
    wire = wire_to(crdtsync_cluster(2)[0])
    wire("ZADD", "z", *range(1200))
    add = "redis.call('ZADD', 'z', 1, 'a')"
    assert refused(wire("EVAL", f"{add} redis.call('EXISTS', 'z') redis.call('SET', 'z', 1) {add}", 0), "WRONGTYPE")


def test_the_next_command_notices_that_a_script_has_replaced_a_large_key(crdtsync_cluster, wire_to):
    wire = wire_to(crdtsync_cluster(2)[0])
    script = "redis.call('EXISTS', KEYS[1]) redis.call('SADD', KEYS[1], 'a') return redis.call('SET', KEYS[1], 1)"
    for key in (f"s{number}" for number in range(8)):  # the two commands must happen to share a transaction
        wire("SADD", key, *range(600))
        assert refused(wire.pipeline(["EVAL", script, 1, key], ["SADD", key, "a"])[1], "WRONGTYPE")


def test_a_large_hash_notices_a_counter_from_another_writer(node, wire):
    node.map("h").update({f"f{number}": "1" for number in range(600)})
    for _ in range(5):  # until all its rows are known to be registers
        assert wire("HGET h n").spelling == b"$-1"
    node.map("h").pncounter("n").increment(3)
    assert wire.pipeline("HGET h n", "HSET h n 7", "HINCRBY h f1 1", "HGET h f1") == [b"3", 0, 2, b"2"]
    assert node.map("h")["n"] == "7"


@pytest.mark.long
def test_a_system_without_epoll_is_served():
    script = """if True:
        import select
        for name in [name for name in dir(select) if name.lower().startswith("epoll")]:
            delattr(select, name)
        import crdtsync, crdtsync.redis, redis
        with crdtsync.open(None) as node:
            with redis.Redis.from_url(crdtsync.redis.serve_redis(node, "127.0.0.1:0").url) as client:
                print(client.pipeline().set("n", 4).incr("n").execute())
    """
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, timeout=120)
    assert (done.stdout, done.stderr) == ("[True, 5]\n", "")


def test_transactions_are_freed_without_the_garbage_collector(wire):
    gc.collect()
    gc.disable()
    try:
        for command in ["SET a 1", "SET b 1 EX 1000", "GET a", "HGETALL c", "DEL b", "PING"]:
            wire(command)
        assert {keyspace.Keyspace, transaction.Transaction, Txn}.isdisjoint(map(type, gc.get_objects()))
    finally:
        gc.enable()
