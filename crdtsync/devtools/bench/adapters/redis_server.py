"""Redis: a server of its own on loopback for each sample, and redis-py in the process that writes."""

from __future__ import annotations

import csv
import subprocess
from collections.abc import Callable, Sequence
from importlib import import_module
from pathlib import Path
from typing import Any

from crdtsync.devtools.bench.adapters.base import Adapter, Elements
from crdtsync.devtools.bench.adapters.servers import LOOPBACK, Running, free_port, program, version_of

PIPELINE = 64  # commands that travel together, for those who pipeline
AT_ONCE = 1000  # keys of an MSET
FIRST_LOOK = 200_000  # commands after which redis-benchmark says how many fill a time


class Server:
    """One redis-server."""

    def __init__(self, directory: Path, *settings: str) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self.port = free_port()
        arguments = ("--port", str(self.port), "--bind", LOOPBACK, "--save", "", "--dir", str(directory), *settings)
        self.running = Running("redis-server", arguments, self.answers)

    def client(self) -> Any:
        """A connection pool of redis-py.  SAVE of millions of keys takes long: the sample's timeout bounds it."""
        redis: Any = import_module("redis")
        return redis.Redis(port=self.port, socket_timeout=None)

    def answers(self) -> bool:
        """Whether it takes commands, or is loading its data, which may take long."""
        redis: Any = import_module("redis")
        try:
            self.client().ping()
        except redis.ConnectionError as error:
            return isinstance(error, redis.BusyLoadingError)
        return True

    def stop(self) -> None:
        """End it."""
        self.running.stop()


class RedisSet:
    """A set of a server, one command a trip."""

    def __init__(self, client: Any, key: str) -> None:
        self.client, self.key = client, key

    def add(self, element: str) -> None:
        """SADD."""
        self.client.sadd(self.key, element)

    def update(self, elements: Sequence[str]) -> None:
        """One SADD of all."""
        self.client.sadd(self.key, *elements)

    def __len__(self) -> int:
        return int(self.client.scard(self.key))


class Redis(Adapter):
    """One command a trip; where many keys are written, that is an MSET of a thousand."""

    title = "Redis, one command a trip"
    semantics = "one server, linearizable there; replicas asynchronous"
    durability = "none: no append-only file"
    package = "redis"
    settings: tuple[str, ...] = ("--appendonly", "no")

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.server = Server(directory / "redis", *self.settings)
        self.client = self.server.client()
        self.holder = self.server.running.process.pid

    @classmethod
    def missing(cls) -> str:
        """Both the server and its client are needed."""
        return super().missing() or ("" if program("redis-server") else "redis-server is not installed (apt)")

    @classmethod
    def version(cls) -> str:
        """The server's."""
        return version_of("redis-server", "v=", "--version")

    def count_up(self, rounds: int) -> int:
        """INCR, waiting for each answer."""
        for _ in range(rounds):
            self.client.incr("hot")
        return rounds

    def total(self) -> int:
        """The counter."""
        return int(self.client.get("hot") or 0)

    def put_all(self, keys: Sequence[str], value: str) -> None:
        """MSET: a pipeline of SET would measure redis-py."""
        for first in range(0, len(keys), AT_ONCE):
            self.client.mset(dict.fromkeys(keys[first : first + AT_ONCE], value))

    def make_durable(self) -> bool:
        """Without a disk there is nothing to wait for."""
        return False

    def holds(self, keys: Sequence[str]) -> dict[str, object]:
        """The values."""
        found = dict(zip(keys, self.client.mget(keys), strict=True))
        return {key: None if value is None else value.decode() for key, value in found.items()}

    def put_record(self, key: str, value: str) -> None:
        """SET, waiting for its answer."""
        self.client.set(key, value)

    def get_record(self, key: str) -> object:
        """GET."""
        value = self.client.get(key)
        return None if value is None else value.decode()

    def set_of(self, key: str) -> Elements:
        """A set."""
        return RedisSet(self.client, key)

    def close(self) -> None:
        """Stop the server."""
        self.client.close()
        self.server.stop()


class RedisPipelined(Redis):
    """64 commands a trip."""

    title = "Redis, pipelines of 64"

    def count_up(self, rounds: int) -> int:
        """INCR, 64 on the way."""
        for _ in range(rounds):
            with self.client.pipeline(transaction=False) as pipe:
                for _ in range(PIPELINE):
                    pipe.incr("hot")
                pipe.execute()
        return rounds * PIPELINE


class RedisEverysec(Redis):
    """An append-only file that is synced once a second."""

    title = "Redis, appendfsync everysec"
    durability = "survives kill -9 of the server when a call returns; the disk has it within a second"
    keeps = "process"
    settings = ("--appendonly", "yes", "--appendfsync", "everysec")


class RedisAlways(Redis):
    """An append-only file that is synced before an answer leaves."""

    title = "Redis, appendfsync always"
    durability = "synced before an answer leaves"
    keeps = "disk"
    settings = ("--appendonly", "yes", "--appendfsync", "always")

    def committer(self, thread: int) -> Callable[[int], None]:
        """A pipeline on a connection of its own."""
        client = self.server.client()

        def commit(writes: int) -> None:
            with client.pipeline(transaction=False) as pipe:
                for _ in range(writes):
                    pipe.incr("committed")
                pipe.execute()

        return commit

    def committed(self) -> int:
        """The counter."""
        return int(self.client.get("committed") or 0)


class RedisDriven(RedisAlways):
    """The same under its own load generator: fifty clients of redis-py in one process would measure Python."""

    title = "Redis, appendfsync always, driven by redis-benchmark"

    @classmethod
    def missing(cls) -> str:
        """The generator is needed, too."""
        return super().missing() or ("" if program("redis-benchmark") else "redis-benchmark is not installed (apt)")

    def drive(self, clients: int, batch: int, seconds: float) -> tuple[int, float]:
        """Pipelines of INCR; it takes a number of commands, not a time."""
        rate = self._drive(clients, batch, FIRST_LOOK)
        count = max(FIRST_LOOK, int(rate * seconds))
        return count, count / self._drive(clients, batch, count)

    def _drive(self, clients: int, batch: int, count: int) -> float:
        """Commands a second."""
        numbers = ("-p", self.server.port, "-c", clients, "-P", batch, "-n", count)
        command = ["redis-benchmark", "-h", LOOPBACK, *map(str, numbers), "--csv", "incr", "committed"]
        told = subprocess.run(command, check=True, capture_output=True, text=True).stdout
        (row,) = csv.DictReader(told.splitlines())
        return float(row["rps"])
