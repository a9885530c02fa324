"""Several nodes take Redis commands at once, and converge."""

import random
import signal
import threading
import time
from contextlib import ExitStack, suppress

import pytest

from crdtsync.devtools.ports import free_port
from tests.cli.running import started
from tests.lengths import KILLS, long_seeds
from tests.node.test_renewals import set_ahead
from tests.redis.wire import NULL, Error, Status, Wire
from tests.system.integration.waiting import until

LONG = "k" * 300
# What both nodes have, what each does during a partition (the second later), and what both then answer.
RULES = [
    ("", "SET k a", "SET k b", {"GET k": b"b"}),
    ("SET k 100", "INCRBY k 5", "INCR k", {"GET k": b"106"}),
    ("", "SET k 0 NX EX 1000; INCR k", "SET k 0 NX EX 1000; INCR k", {"GET k": b"2"}),
    ("INCRBY k 7", "INCRBY k 2", "SET k 10", {"GET k": b"12"}),
    ("INCRBY k 7", "SET k 10", "SET k 20", {"GET k": b"20"}),
    ("SET k 5; INCR k", "DEL k", "INCRBY k 3", {"GET k": b"3"}),
    ("", "INCR k", "SET k text", {"GET k": b"text"}),
    ("SET k 1", "SET k 2", "DEL k", {"GET k": NULL}),
    ("INCRBY k 7", "RENAME k k2", "RENAME k k2", {"GET k2": b"7", "GET k": NULL}),
    ("SET k old EX 1000", "EXPIRE k 2000", "SET k new", {"TTL k": -1}),
    ("", "SET k 1 EX 1000", "SET k 1", {"TTL k": -1}),
    ("SET k 1 EX 500", "PERSIST k", "EXPIRE k 1000", {"TTL k": -1}),
    ("SADD k a; EXPIRE k 500", "EXPIRE k 1000", "PERSIST k; SADD k b", {"TTL k": -1}),
    ("SET k 1 EXAT 4000000000", "DEL k", "SET k 1 XX KEEPTTL", {"EXPIRETIME k": 4000000000}),
    ("", "SET k 1", "DEL k", {"GET k": NULL}),
    ("", "SET k 1", "GETDEL k", {"GET k": NULL}),
    ("SET k 1; DEL k", "SET k 2", "UNLINK k", {"GET k": NULL}),
    ("", "DEL k", "SET k 1", {"GET k": b"1"}),
    ("", "HSET k a 1 b 2", "HDEL k a", {"HGETALL k": [b"b", b"2"]}),
    ("INCR k", "PEXPIREAT k 4000000000000", "PEXPIREAT k 3000000000000", {"EXPIRETIME k": 4000000000}),
    ("HSET k n 10", "HSET k a 1; HINCRBY k n 1", "HSET k b 2; HINCRBY k n 2", {"HMGET k a b n": [b"1", b"2", b"13"]}),
    ("HSET k a 1", "DEL k", "HSET k b 2", {"HGETALL k": [b"b", b"2"]}),
    ("SADD k a b", "SADD k a", "SREM k a b", {"SMEMBERS k": [b"a"]}),
    ("", "HSET k f 1", "INCR k", {"TYPE k": Status("hash"), "GET k": b"1", "HGET k f": b"1"}),
    ("SET k 1", "DEL k; SADD k a", "INCR k", {"TYPE k": Status("set"), "GET k": b"1", "SMEMBERS k": [b"a"]}),
    ("", *["EVAL redis.call('INCRBY',KEYS[1],2) 1 k"] * 2, {"GET k": b"4"}),
    ("", "ZADD k 5 a 1 b", "ZADD k 3 a", {"ZRANGE k 0 -1 WITHSCORES": [b"b", b"1", b"a", b"3"]}),
    ("ZADD k 1 a 2 b", "ZADD k 1 a", "ZREM k a b", {"ZRANGE k 0 -1": [b"a"]}),
    ("ZADD k 1 a", "ZINCRBY k 0.5 a", "ZINCRBY k 2 a", {"ZSCORE k a": b"3.5"}),
    ("", "ZADD k 10 a", "ZINCRBY k 2 a", {"ZSCORE k a": b"12"}),
    ("ZADD k 4 a; ZINCRBY k 1 a", "ZINCRBY k 2 a", "ZREM k a", {"ZSCAN k 0": [b"0", [b"a", b"2"]], "ZCARD k": 1}),
    ("SET k 1", "INCRBYFLOAT k 0.1", "INCR k; INCRBYFLOAT k 0.2", {"GET k": b"2.3"}),
    ("HINCRBYFLOAT k f 7.5", "HINCRBYFLOAT k f 0.25", "HSET k f 1.5", {"HGET k f": b"1.75"}),
    ("", "INCRBYFLOAT k 0.5", "SET k text", {"GET k": b"text"}),
    ("ZADD k 10 a", "ZADD k GT 900 a", "ZADD k GT 20 a", {"ZSCORE k a": b"900"}),
    ("", "ZADD k LT 20 a", "ZADD k LT 900 a", {"ZRANGE k 0 -1 WITHSCORES": [b"a", b"20"]}),
    ("", "ZADD k 900 a 0 b", "ZADD k GT 20 a 20 b", {"ZMSCORE k a b": [b"900", b"20"]}),
    ("", "ZADD k GT 900 a", "ZADD k 0 a", {"ZSCORE k a": b"0"}),
    ("", "ZADD k NX 5 a; ZADD k GT 7 b", "ZADD k NX 0 a 0 b", {"ZMSCORE k a b": [b"5", b"7"]}),
    ("", "ZINCRBY k 2 a", "ZADD k GT -5 a", {"ZSCORE k a": b"-3"}),
    ("", "SET k a NX EX 1000", "SET k b NX EX 1000; DEL k", {"GET k": NULL}),
    (f"SADD {LONG} a", f"SADD {LONG} b", f"DEL {LONG}", {f"KEYS {LONG}": [LONG.encode()]}),
]


def test_only_writes_and_deletions_destroy_a_hidden_key(crdtsync_cluster, wire_to):
    cluster = crdtsync_cluster(2)
    stale, other = map(wire_to, cluster)
    after = {"EXPIRE 9": b"1", "PERSIST": b"1", "GETEX EX 9": b"1", "SET 2 XX": b"1", "DEL": NULL, "INCRBY 5": b"5"}
    for command in after:
        other("SET", command, "1", "EX", "100")
    cluster.wait_converged()
    cluster.partition(0)
    for command in after:
        other("EXPIRE", command, "9000")
        cluster[0].expire(command, 0)
    until(lambda: stale("EXISTS", *after) == 0, 30)
    for command in after:
        name, *arguments = command.split()
        assert stale(name, command, *arguments) in (0, NULL, 5)
    cluster.heal()
    cluster.wait_converged()
    assert {command: stale("GET", command) for command in after} == after


def test_concurrent_commands(crdtsync_cluster, wire_to):
    cluster = crdtsync_cluster(2)
    wires = [wire_to(node) for node in cluster]

    def renamed(command, number):
        return [f"{word}:{number}" if word in ("k", "k2") else word for word in command.split()]

    def run(wire, column):
        for number, rule in enumerate(RULES):
            for command in filter(None, rule[column].split(";")):
                assert not isinstance(wire(renamed(command, number)), Error), command

    run(wires[0], 0)
    cluster.wait_converged(60)
    cluster.partition(0)
    run(wires[0], 1)
    time.sleep(0.005)
    run(wires[1], 2)
    cluster.heal()
    cluster.wait_converged(60)
    for number, (*history, expected) in enumerate(RULES):
        for wire in wires:
            assert {command: wire(renamed(command, number)) for command in expected} == expected, history
    assert wires[0].pipeline("SET k:14 x", "HGET k:14 f")[1].text.startswith("WRONGTYPE")


@pytest.mark.long
def test_a_window_of_a_rate_limit_ends_on_both_sides_of_a_partition(crdtsync_cluster, wire_to):
    cluster = crdtsync_cluster(2)
    one, other = (wire_to(node) for node in cluster)
    cluster.partition(0)
    for wire in one, other:
        assert wire.pipeline("MULTI", "INCRBY hits 5", "PEXPIRE hits 200", "EXEC")[-1] == [5, 1]
    until(lambda: "hits" not in cluster[0] and "hits" not in cluster[1], 60)
    assert one.pipeline("INCR hits", "EXPIRE hits 1000") == [1, 1]
    time.sleep(1.5)  # the other node removes its deadline a second after it
    cluster.heal()
    cluster.wait_converged(60)
    assert one("GET hits") == other("GET hits") == b"1"
    assert other("TTL hits") > 900


@pytest.mark.parametrize(("command", "left"), [("SET hits 0 EX 1000", b"0"), ("DEL hits", NULL)])
def test_replacing_an_expired_string_ends_its_unseen_increments(crdtsync_cluster, wire_to, command, left):
    cluster = crdtsync_cluster(2, heartbeat_interval=0.05)
    one, other = (wire_to(node) for node in cluster)
    one("SET hits 0 EX 1000")
    cluster.wait_converged(60)
    cluster.partition(0)
    assert other("INCRBY hits 5") == 5
    for node in cluster:
        node.expire("hits", 0)
    until(lambda: one("GET hits") == other("GET hits") == NULL, 60)
    one(command)
    cluster.heal()
    cluster.wait_converged(60)
    assert one("GET hits") == other("GET hits") == left


def test_a_write_spares_hidden_data_that_it_does_not_name(crdtsync_cluster, wire_to, monkeypatch):
    stale, other = cluster = crdtsync_cluster(2, heartbeat_interval=0.05)
    wire = wire_to(stale)
    wire.pipeline("HSET h a 1", "SADD s a", "ZADD z 1 a", "SADD live a", *(f"EXPIRE {key} 100" for key in "hsz"))
    wire.pipeline("SADD s kept", "ZADD z 2 kept", "ZINCRBY z 1 a")
    stale.map("m").map("renewed").update({"x": 1, "y": 2}, ttl=100)
    stale.map("m").lwwregister("g").set(1, ttl=100)
    cluster.wait_converged(60)
    cluster.partition(0)
    assert all(other.expire(key, 9000) for key in "hsz")
    other.map("m").map("renewed").update({"x": 5}, ttl=9000)
    set_ahead(stale, monkeypatch, 200)
    assert wire.pipeline("HDEL h b", "SREM s a", "ZREM z a", "SMOVE s live a", "SMOVE live s b") == [0] * 5
    assert wire.pipeline("HSET m g b", "HGETALL m") == [1, [b"g", b"b"]]
    stale.orset("s").discard("b")
    stale.map("h").remove("b")
    cluster.heal()
    cluster.wait_converged(60)
    assert all(key in other for key in "hsz") and other.get("m") == {"g": "b", "renewed": {"x": 5, "y": 2}}
    assert wire.pipeline("SMEMBERS s", "ZRANGE z 0 -1") == [[b"kept"], [b"kept"]]


@pytest.mark.parametrize("seed", [0, *long_seeds(range(1, 400))])
def test_random_commands_converge_and_no_increment_is_lost_or_doubled(crdtsync_cluster, wire_to, seed):
    """Each increment is another power of two, so a counter's value says which ones it has."""
    chance, cluster = random.Random(seed), crdtsync_cluster(3)
    wires = [wire_to(node) for node in cluster]
    added, removed = {"c": 0, "d": 0}, {"c": 0, "d": 0}
    others = ["SADD x a", "SREM x a", "HSET x f 1", "HINCRBY x f 2", "SET x 4", "INCR x", "DEL x", "EXPIRE x 1000"]
    scored = ["ZADD z 3 a", "ZADD z 1 b", "ZINCRBY z 0.1 a", "ZINCRBY z 1e17 b", "ZREM z a", "ZPOPMAX z", "ZCARD z"]
    scored += ["INCRBYFLOAT f 0.1", "INCRBYFLOAT f -1e17", "SET f 1.5"]
    wires[0](["ZADD", "z", *(each for number in range(40) for each in (0, number))])  # enough for an index
    for bit in range(60):
        wire, key = chance.choice(wires), chance.choice("cd")
        if chance.random() < 0.2:
            cluster.partition(chance.randrange(3)) if chance.random() < 0.5 else cluster.heal()
        if chance.random() < 0.15:
            seen, _ = wire.pipeline("MULTI", f"GET {key}", chance.choice([f"DEL {key}", f"SET {key} 0"]), "EXEC")[-1]
            removed[key] |= 0 if seen == NULL else int(seen)
        assert isinstance(wire("INCRBY", key, 1 << bit), int)
        added[key] |= 1 << bit
        wire.pipeline(chance.choice(others), chance.choice(scored), "ZINCRBY all 0.5 a", "INCRBYFLOAT sum 0.25")
        time.sleep(0.002)
    cluster.heal()
    cluster.wait_converged(60)
    answers = [
        wire.pipeline("MGET c d", "TYPE x", "GET x", "HGETALL x", "SMEMBERS x", "EXPIRETIME x") for wire in wires
    ]
    sums = [wire.pipeline("ZSCORE all a", "GET sum", "GET f", "ZRANGE z 0 -1 WITHSCORES") for wire in wires]
    assert sums[0] == sums[1] == sums[2] and sums[0][:2] == [b"30", b"15"]
    assert answers[0] == answers[1] == answers[2]
    assert answers[0][0] == [b"%d" % (added[key] & ~removed[key]) for key in "cd"]


class Transfers(threading.Thread):
    """Adds 1 to two keys in one transaction, again and again, and reconnects when its node is killed."""

    def __init__(self, address):
        super().__init__()
        self.address, self.is_stopped = address, False
        self.acknowledged = self.sent = self.torn = 0

    def run(self):
        while not self.is_stopped:
            with suppress(OSError, EOFError), Wire(self.address) as wire:
                while not self.is_stopped:
                    self.sent += 1
                    reply = wire.pipeline("MULTI", "INCR one", "HINCRBY other n 1", "EXEC")[-1]
                    if isinstance(reply, list):
                        self.acknowledged += 1
                        self.torn += reply[0] != reply[1]
                    time.sleep(0.005)
            time.sleep(0.05)


@pytest.mark.long
def test_acknowledged_transactions_survive_kills_whole(tmp_path):
    addresses, peers = ([f"127.0.0.1:{free_port()}" for _ in range(2)] for _ in range(2))
    with ExitStack() as stack:

        def start(number):
            options = ["--listen", peers[number], "--redis", addresses[number], *["--join", peers[0]] * number]
            return stack.enter_context(started(tmp_path / str(number), *options))

        def totals():
            with Wire(addresses[0]) as one, Wire(addresses[1]) as other:
                return {int(each) for wire in (one, other) for each in wire.pipeline("GET one", "HGET other n")}

        processes, clients = [start(0), start(1)], [Transfers(address) for address in addresses]
        for client in clients:
            client.start()
            stack.callback(setattr, client, "is_stopped", True)
        for kill in range(KILLS):
            client, before = clients[kill % 2], clients[kill % 2].acknowledged
            until(lambda: client.acknowledged > before + 20, 60)  # noqa: B023
            processes[kill % 2].end(signal.SIGKILL)
            processes[kill % 2] = start(kill % 2)
        for client in clients:
            client.is_stopped = True
            client.join()
        acknowledged = sum(client.acknowledged for client in clients)
        until(lambda: len(found := totals()) == 1 and min(found) >= acknowledged, 120)
        assert min(totals()) <= min(acknowledged + KILLS, sum(client.sent for client in clients))
        assert not any(client.torn for client in clients)
