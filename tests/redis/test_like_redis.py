"""A node and a real redis-server get the same random commands, and give the same replies and errors."""

import time

import pytest

import crdtsync
from crdtsync.redis import contents, indexes, keyspace, serve_redis
from crdtsync.redis.commands.channels import CHANNELS
from crdtsync.redis.commands.refused import REASONS
from crdtsync.redis.commands.scripts import SCRIPTS
from crdtsync.redis.commands.table import COMMANDS
from tests.lengths import long_seeds
from tests.redis import commands as drawn
from tests.redis.wire import NULL_ARRAY, OK, QUEUED, Error, Members, Null, Wire, refused, words

pytestmark = pytest.mark.slow

PIPELINES = 150
UNORDERED = {b"SMEMBERS", b"SINTER", b"SUNION", b"SDIFF", b"SPOP", b"SRANDMEMBER", b"KEYS", b"HKEYS", b"HVALS"}
TOLERANCES = {
    b"TTL": 100,
    b"EXPIRETIME": 100,
    b"PTTL": 100_000,
    b"PEXPIRETIME": 100_000,
}  # for the time between the two


def in_pairs(items):
    return sorted(items if items and isinstance(items[0], list) else zip(items[::2], items[1::2], strict=True))


def comparable(command, reply):
    """Return a reply without what Redis leaves open: the order of items, and facts about the server."""
    name = command[0].upper()
    if name == b"EVAL" and command[1:2] == [drawn.FORWARD]:
        return comparable(command[3:], reply)
    if name.startswith(b"EVAL") and isinstance(reply, Error):
        return Error(reply.text.partition(" script: ")[0])  # a node knows no line for a tail call
    if name == b"HELLO" and not isinstance(reply, Error):
        return type(reply), len(reply)
    if name in TOLERANCES and isinstance(reply, int) and reply > 0:
        return pytest.approx(reply, abs=TOLERANCES[name], rel=0)
    if isinstance(reply, Members):
        return Members(sorted(reply.items))
    if not isinstance(reply, list):
        return reply
    if name in (b"HSCAN", b"SSCAN", b"ZSCAN"):
        return [reply[0], in_pairs(reply[1]) if name != b"SSCAN" else sorted(reply[1])]
    if name == b"HGETALL" or b"WITHVALUES" in command or (name == b"ZRANDMEMBER" and len(command) > 3):
        return in_pairs(reply)
    return sorted(reply) if name in UNORDERED or name in (b"HRANDFIELD", b"ZRANDMEMBER") else reply


class Comparison:
    def __init__(self, ours, theirs):
        self._ours, self._theirs, self._queued = ours, theirs, []
        self.history = []

    def check(self, *commands):
        __tracebackhide__ = True
        commands = list(map(words, commands))
        replies = zip(commands, self._ours.pipeline(*commands), self._theirs.pipeline(*commands), strict=True)
        for command, ours, theirs in replies:
            self.history.append(command)
            name = command[0].upper()
            if theirs == QUEUED:
                self._queued.append(command)
            elif name == b"MULTI" and theirs == OK:
                self._queued = []
            if name == b"EXEC" and isinstance(theirs, list) and isinstance(ours, list):
                ours, theirs = (list(map(comparable, self._queued, each)) for each in (ours, theirs))
            assert comparable(command, ours) == comparable(command, theirs), self.history[-25:]


@pytest.mark.parametrize("seed", [0, 1, 2, *long_seeds(range(3, 3000))])
def test_random_commands(wire, redis, seed):
    commands, comparison = drawn.Commands(seed), Comparison(wire, redis)
    for _ in range(PIPELINES):
        comparison.check(*commands.pipeline())
    comparison.check("HELLO 2")
    for database in 0, 1:
        comparison.check(f"SELECT {database}", "KEYS *")
        assert wire("DBSIZE") == len(redis("KEYS *"))  # Redis's own count includes keys that have just expired
        for options in ["COUNT", 2], ["MATCH", "*a*"], ["TYPE", "hash"]:
            assert sorted(wire.scan("SCAN", options=options)) == sorted(set(redis.scan("SCAN", options=options)))
        for key in wire("KEYS *"):
            comparison.check(*([name, key] for name in (b"GET", b"HGETALL", b"SMEMBERS", b"TTL")))


@pytest.mark.parametrize("seed", [0, *long_seeds(range(1, 1000))])
def test_random_commands_on_packed_hashes(tmp_path, redis, seed):
    """Each stage has new hashes: packed records in the memtable, or packed entries in the table, also reopened."""
    commands, fields = drawn.Commands(seed), {"f": "7", "g": "x", "n": "-3", "": "é"}
    pairs = [each for pair in fields.items() for each in pair]

    def compare(wire, stage):
        comparison = Comparison(wire, redis)
        for first in range(0, 12, 3):
            commands.keys = [f"{stage}:{number}".encode() for number in range(first, first + 3)]
            for _ in range(6):
                comparison.check(*commands.on_keys())
            comparison.check(*(["HGETALL", key] for key in commands.keys))
        comparison.check("KEYS *")

    def load(node, stage):
        node.update_many({f"{stage}:{number}": fields for number in range(70)})
        assert node.local.store.buckets.get("default").active.records
        redis.pipeline(*(["HSET", f"{stage}:{number}", *pairs] for number in range(70)))

    settings = {"checkpoint_interval": 1000}
    with crdtsync.open(tmp_path, **settings) as node, Wire(serve_redis(node, "127.0.0.1:0").address) as wire:
        load(node, "memtable")
        compare(wire, "memtable")
        load(node, "table")
        load(node, "reopened")
        Comparison(wire, redis).check(*(["HSET", f"hset:{number}", *pairs] for number in range(12)))
        node.local.store.checkpoint()
        compare(wire, "table")
    with crdtsync.open(tmp_path, **settings) as node, Wire(serve_redis(node, "127.0.0.1:0").address) as wire:
        compare(wire, "reopened")
        compare(wire, "hset")
        Comparison(wire, redis).check(*(["HGETALL", key] for key in redis("KEYS *")))


@pytest.mark.parametrize("seed", [0, *long_seeds(range(1, 1000))])
def test_random_commands_on_keys_that_are_read_in_steps(wire, redis, monkeypatch, seed):
    for module, limit in (contents, "DIRECT_ROWS_MAX"), (indexes, "STEP_ROWS"), (keyspace, "FEW"):
        monkeypatch.setattr(module, limit, 3)
    commands, comparison = drawn.Commands(seed), Comparison(wire, redis)
    for _ in range(PIPELINES):
        whole = ([name, key] for name in (b"HGETALL", b"SMEMBERS") for key in commands.keys)
        comparison.check(*commands.on_keys(), *commands.among(drawn.parsed("SADD K T T; SREM K T T"))[:1], *whole)


@pytest.mark.parametrize("seed", [0, 1, *long_seeds(range(2, 1000))])
def test_random_commands_on_sorted_sets(wire, redis, seed):
    """Half of the sets are large enough to have an index that outlives the command."""
    commands, comparison = drawn.Commands(seed), Comparison(wire, redis)
    by_score = [each for each in drawn.parsed(drawn.TEMPLATES) if each[0].startswith(("Z", "RENAME"))]
    for templates in by_score, drawn.parsed(drawn.BY_NAME):
        comparison.check(f"HELLO {2 + seed % 2}", "FLUSHDB")
        for key in commands.keys[:2]:
            comparison.check(["ZADD", key, *(each for number in range(40) for each in (0, f"m{number}"))])
        for _ in range(3 * len(templates)):
            comparison.check(*commands.among(templates))


@pytest.mark.parametrize("protocol", [2, 3])
def test_blocking_commands(wire, redis, protocol):
    commands, comparison = drawn.Commands(protocol), Comparison(wire, redis)
    comparison.check(f"HELLO {protocol}", "BZPOPMIN z 0.01", "SET s 1", "BZPOPMIN z s 0", "ZADD z 1 a", "BZPOPMAX z 0")
    comparison.check(["EVAL", drawn.FORWARD, 0, "BZPOPMIN", "z", 0])
    for _ in range(30):
        comparison.check("MULTI", *commands.among(drawn.parsed(drawn.BLOCKING)), "EXEC")


def test_float_increments(wire, redis):
    commands, comparison = drawn.Commands(0), Comparison(wire, redis)
    templates = "INCRBYFLOAT a D; HINCRBYFLOAT h f D;" * 3 + "SET a V|D; HSET h f D; INCR a; GET a; HGETALL h"
    for _ in range(80):
        comparison.check(*commands.among(drawn.parsed(templates)))


def test_hexadecimal_floats(wire, redis):
    comparison = Comparison(wire, redis)
    valid = "0x10", "-0X1.8p1", "+0x.8", "0xAp-2", "0x1.", "0x20000000000001"
    for number in (*valid, "0x", "0x1p", "0xg", "0x1_0", "1p3"):
        comparison.check(f"ZADD z {number} m", f"ZINCRBY z {number} m", f"ZCOUNT z ({number} +inf", "ZSCORE z m")
        comparison.check(f"INCRBYFLOAT n {number}", f"SET s {number}", "INCRBYFLOAT s 1", "GET s", "DEL n z")
    comparison.check("ZADD z 0x1p9999 m", "ZADD z 0x1p-9999 m", "ZADD z 0x0p9999 m", "ZSCORE z m")


def test_keys_that_have_expired(wire, redis):
    comparison = Comparison(wire, redis)
    comparison.check("SET s 5", "INCR s", "HSET h f 1", "HINCRBY h n 2", "SADD z a", "SET kept 1 EX 1000", "SET w 1")
    comparison.check(*(f"PEXPIRE {key} 1" for key in "shzw"))
    time.sleep(0.01)
    comparison.check("GET s", "HGETALL h", "HGET h n", "SCARD z", "EXISTS s h z", "TTL s", "KEYS *", "DEL w")
    comparison.check("INCR s", "SADD h a", "HSET z f 1", "TTL s", "TTL h", "TTL z", "SMEMBERS h", "DBSIZE")


def test_large_hashes_and_sets(wire, redis):
    """They are beyond the store's cache of small keys, and are read in other ways."""
    comparison, names = Comparison(wire, redis), [b"%05d" % number for number in range(1100)]
    comparison.check([b"HSET", b"h", *(each for name in names for each in (name, b"1"))], [b"SADD", b"s", *names])
    for number in range(3):
        comparison.check(*([b"HSET", b"h", name, b"%d" % number] for name in [*names[:20], b"new%d" % number]))
        comparison.check(f"HINCRBY h 0000{number} 5", "HGET h 00001", "HDEL h 00500", "HLEN h", "GET h", "TYPE h")
        comparison.check("MULTI", f"SREM s 0000{number}", f"SADD s a{number} b", "SCARD s", "EXEC", "SCARD s", "INCR s")
    comparison.check("HGETALL h", "SMEMBERS s", "RENAME s t", "SCARD t", "SET t 1", "GET t", "KEYS *")
    assert in_pairs(wire.scan("HSCAN", "h")) == in_pairs(redis("HGETALL h"))
    comparison.check([b"SADD", b"s", *names], "SCARD s", "PEXPIRE s 1")
    time.sleep(0.002)
    comparison.check([b"SADD", b"s", *names[:50]], "SCARD s")


def test_errors_of_extreme_numbers(wire, redis):
    most, least, beyond = (each.decode() for each in drawn.EXTREMES)
    Comparison(wire, redis).check(
        f"INCRBY n {most}", "INCR n", f"DECRBY n {least}", f"INCRBY n {beyond}", "GET n", f"SET m {least}", "DECR m",
        f"EXPIRE n {most}", f"PEXPIRE n {most}", f"EXPIRE n {least}", f"SET n 1 EX {most}", "SET n 1 EX 0",
        f"SELECT {most}", "SELECT -1", f"SRANDMEMBER s {least}", f"HRANDFIELD h {most} WITHVALUES", "SPOP s x",
        f"GETRANGE n {least} {most}", "SCAN x", "SCAN 99999999999999999999999", "SCAN 0 COUNT", "HELLO x", "HELLO 3 x",
    )  # fmt: skip


def test_random_choices(wire):
    wire.pipeline("SADD s a b c", "HSET h f 1 g 2")
    assert {wire("SRANDMEMBER s") for _ in range(100)} == set(wire("SRANDMEMBER s -200")) == {b"a", b"b", b"c"}
    assert {wire("HRANDFIELD h") for _ in range(60)} == {b"f", b"g"}
    assert {wire("RANDOMKEY") for _ in range(60)} == {b"s", b"h"}
    assert sorted([wire("SPOP s"), *wire("SPOP s 2")]) == [b"a", b"b", b"c"]
    assert all(isinstance(wire(command), Null) for command in ("SPOP s", "SRANDMEMBER s", "HRANDFIELD s"))


def test_every_command_of_redis_is_served_or_refused_with_a_reason(wire, redis):
    theirs = {name.upper(): (arity, keys) for name, arity, _, *keys in (each[:6] for each in redis("COMMAND"))}
    unserved = {name.encode() for names in REASONS.values() for name in names.split()}
    assert {name for name in theirs if name not in COMMANDS} - unserved <= {b"POST", b"HOST:"}
    for name, arity, _, *keys in (each[:6] for each in wire("COMMAND")):
        assert (arity, keys) == theirs[name.upper()], name
    assert refused(wire("LPUSH l a"), "no CRDT for lists")
    assert wire.pipeline("MULTI", "LPUSH l a", "EXEC")[2].text.startswith("EXECABORT")
    assert wire.pipeline("WATCH k", "SET k 1", "MULTI", "EXEC")[-1] == NULL_ARRAY


def test_the_random_commands_have_every_command_on_keys():
    templates = drawn.parsed(f"{drawn.TEMPLATES};{drawn.BY_NAME};{drawn.BLOCKING};{drawn.RARE};{drawn.OUTSIDE_MULTI}")
    tested = {template[0].encode() for template in templates} | set(b"MULTI WATCH SCAN DBSIZE RANDOMKEY".split())
    tested |= {each.name.encode() for each in SCRIPTS.commands + CHANNELS.commands}  # their own tests compare these
    assert COMMANDS.keys() - tested == set(b"AUTH COMMAND CONFIG INFO QUIT RESET TIME".split())
