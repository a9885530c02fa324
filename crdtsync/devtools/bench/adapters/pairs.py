"""Pairs of replicas for measuring visibility: a child process writes to one, and this process observes the other.

A *load* consists of ticks, one per millisecond. Each tick increments some counters, and some ticks also write a
*probe*: a new key whose propagation is timed. Both processes read the same monotonic clock.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from importlib import import_module
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any, NamedTuple, Protocol

import crdtsync
from crdtsync.devtools.bench.adapters.base import Adapter
from crdtsync.devtools.bench.adapters.redis_server import Redis, Server
from crdtsync.devtools.bench.peer_process import fill, hosted
from crdtsync.devtools.bench.processes import ChildProcess, serve_requests

TICK = 0.001  # s
COUNTERS = 1000  # a load increments these round-robin
LISTEN = "127.0.0.1:0"
PROBE = "probe:"
VALUE = "a value of twenty ch."  # value of the rows in a bulk transfer
READY_TIMEOUT = 60.0  # seconds for the replicas to converge


class Load(NamedTuple):
    """`rate` increments per second for `seconds`, with a probe every `probe_every` ticks, numbered from `first`."""

    rate: float
    seconds: float
    probe_every: int
    first: int


class Written(NamedTuple):
    """The writer's report of a load. Probe times are in ns of the monotonic clock."""

    probes: dict[str, tuple[int, int]]  # key -> (scheduled start, actual start) of its write
    steps: int
    behind: float  # seconds by which the last tick started late
    cpu_seconds: float


class Writes(Protocol):
    """The writing side of a pair."""

    def tick(self, steps: int, probe: str) -> None:
        """Make `steps` increments, and write the probe unless it is empty."""


def run_load(writes: Writes, load: Load) -> Written:
    """Generate a load in an open loop."""
    probes: dict[str, tuple[int, int]] = {}
    ticks, made = round(load.seconds / TICK), 0
    begin, used = time.monotonic_ns(), time.process_time()
    started = begin
    for tick in range(ticks):
        due = begin + round(tick * TICK * 1e9)
        early = due - time.monotonic_ns()
        if early > 0:
            time.sleep(early / 1e9)
        steps = round((tick + 1) * load.rate * TICK) - made
        probe = f"{PROBE}{load.first + tick:09}" if tick % load.probe_every == 0 else ""
        started = time.monotonic_ns()
        writes.tick(steps, probe)
        made += steps
        if probe:
            probes[probe] = (due, started)
    behind = max(0.0, (started - begin) / 1e9 - (ticks - 1) * TICK)
    return Written(probes, made, behind, time.process_time() - used)


class NodeWrites:
    """Writes to a node through its handles."""

    def __init__(self, node: Any) -> None:
        self.node = node
        self.counters = [node.pncounter(f"load:{at:04}").increment for at in range(COUNTERS)]
        self.at = 0

    def tick(self, steps: int, probe: str) -> None:
        """Make each increment as a separate write."""
        counters, at = self.counters, self.at
        for number in range(at, at + steps):
            counters[number % COUNTERS]()
        self.at = at + steps
        if probe:
            self.node.lwwregister(probe).set(probe)


def write_node(pipe: Connection, directory: str) -> None:
    """Open the writing node and serve requests. This runs in the child process."""
    with crdtsync.open(directory, listen=LISTEN) as node:
        writes = NodeWrites(node)
        serve_requests(
            pipe,
            {
                "address": lambda: node.address, "digest": node.digest, "token": node.token,
                "load": lambda *load: run_load(writes, Load(*load)), "fill": lambda rows: fill(node, 0, rows, VALUE),
            },
        )  # fmt: skip


class NodePair(Adapter):
    """Two crdtsync nodes. The reading node is in this process and has a watcher."""

    title = "crdtsync, two nodes"
    semantics = "asynchronous, every node takes writes; seen by watch() on the other node"
    durability = "survives kill -9 when a call returns; synced within milliseconds (group)"
    keeps = "process"
    package = "crdtsync"

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.writer = ChildProcess(write_node, str(directory / "writer"))
        self.node = crdtsync.open(directory / "reader", listen=LISTEN, join=[self.writer.call("address")])
        self.watcher = self.node.watch(PROBE)
        self.node.wait_for(self.writer.call("token"), READY_TIMEOUT)

    @classmethod
    def version(cls) -> str:
        """Return the version of the imported crdtsync."""
        return crdtsync.__version__

    def begin_bulk(self, directory: Path, rows: int) -> ChildProcess:
        """Give both nodes `rows` rows, then start a third node that responds once it has received them."""
        self.writer.call("fill", rows)
        token = self.writer.call("token")
        self.node.wait_for(token, READY_TIMEOUT)
        third = hosted(directory, join=[self.writer.call("address")])
        third.send("wait_for", token, READY_TIMEOUT)
        return third

    def bulk_arrived(self, third: ChildProcess) -> bool:
        """Wait for the third node, stop it, and return whether it held the same data."""
        third.result()
        third.call("wait_for", self.writer.call("token"), READY_TIMEOUT)
        same = third.call("digest") == self.writer.call("digest")
        third.stop()
        return bool(same)

    def seen(self, timeout: float) -> Iterator[str]:
        """Yield probes as they become visible, until none arrives for `timeout` seconds."""
        while (change := self.watcher.next(timeout)) is not None:
            yield change.key

    def settled(self) -> bool:
        """Wait for the reader to catch up, and return whether both nodes hold the same data."""
        self.node.wait_for(self.writer.call("token"), READY_TIMEOUT)
        return self.node.digest() == str(self.writer.call("digest"))

    def total(self) -> int:
        """Return the sum of the counters at the reader."""
        return sum(self.node.pncounter(f"load:{at:04}").value for at in range(COUNTERS))

    def close(self) -> None:
        """Close both nodes."""
        self.watcher.close()
        self.node.close()
        self.writer.stop()


class RedisWrites:
    """Writes to a Redis server, with one pipeline per tick."""

    def __init__(self, client: Any) -> None:
        self.client = client
        self.at = 0

    def tick(self, steps: int, probe: str) -> None:
        """Send the tick's commands in one round trip."""
        with self.client.pipeline(transaction=False) as pipe:
            for number in range(self.at, self.at + steps):
                pipe.incr(f"load:{number % COUNTERS:04}")
            if probe:
                pipe.set(probe, probe)
            pipe.execute()
        self.at += steps


def write_redis(pipe: Connection, port: int) -> None:
    """Connect to Redis and serve requests. This runs in the child process."""
    redis: Any = import_module("redis")
    writes = RedisWrites(redis.Redis(port=port))
    serve_requests(pipe, {"load": lambda *load: run_load(writes, Load(*load))})


class RedisPair(Redis):
    """A Redis server and its replica, which reports new keys by keyspace notifications."""

    title = "Redis, a replica"
    semantics = "asynchronous, one server takes writes; seen by keyspace notification at the replica"

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.client.config_set("repl-diskless-sync-delay", 0)  # start the replica's sync at once
        settings = ("--replicaof", "127.0.0.1", str(self.server.port), "--notify-keyspace-events", "K$")
        self.replica = Server(directory / "replica", *self.settings, *settings)
        self.reader = self.replica.client()
        deadline = time.monotonic() + READY_TIMEOUT
        while self.reader.info("replication")["master_link_status"] != "up" and time.monotonic() < deadline:
            time.sleep(0.05)
        self.events = self.reader.pubsub(ignore_subscribe_messages=True)
        self.events.psubscribe(f"__keyspace@0__:{PROBE}*")
        self.events.get_message(timeout=READY_TIMEOUT)
        self.writer = ChildProcess(write_redis, self.server.port)

    def seen(self, timeout: float) -> Iterator[str]:
        """Yield probes as they become visible, until none arrives for `timeout` seconds."""
        while (message := self.events.get_message(timeout=timeout)) is not None:
            yield message["channel"].decode().split(":", 1)[1]

    def settled(self) -> bool:
        """Wait for the replica to catch up, and return whether both servers hold the same data."""
        self.client.wait(1, int(READY_TIMEOUT * 1000))
        names = [f"load:{at:04}" for at in range(COUNTERS)]
        return bool(self.client.dbsize() == self.reader.dbsize() and self.client.mget(names) == self.reader.mget(names))

    def total(self) -> int:
        """Return the sum of the counters at the replica."""
        return sum(int(value or 0) for value in self.reader.mget([f"load:{at:04}" for at in range(COUNTERS)]))

    def close(self) -> None:
        """Stop all processes."""
        self.writer.stop()
        self.events.close()
        self.reader.close()
        self.replica.stop()
        super().close()
