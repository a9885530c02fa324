"""One who stays, in a process of its own, and others that come to it: back after an absence, or new."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from random import Random
from typing import Any

import crdtsync
from crdtsync.devtools.bench.adapters.base import Adapter
from crdtsync.devtools.bench.adapters.embedded import Embedded
from crdtsync.devtools.bench.adapters.redis_server import Redis, Server
from crdtsync.devtools.bench.adapters.servers import LOOPBACK
from crdtsync.devtools.bench.peer_process import BATCH, LISTEN, VALUES, hosted, key_of
from crdtsync.errors import EnvironmentFault

TIMEOUT = 1800.0  # s until who comes has everything
GLANCE = 0.002  # s between two looks at a replica of Redis
COMPARED = 20_000  # first keys whose values are compared there


class NodeJoined(Adapter):
    """Who comes is a node in this process."""

    title = "crdtsync, nodes that join one"
    semantics, durability, keeps = Embedded.semantics, Embedded.durability, Embedded.keeps
    package = Embedded.package

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.stays = hosted(directory / "stays")
        self.address = self.stays.ask("address")

    @classmethod
    def version(cls) -> str:
        """Of the code that runs."""
        return crdtsync.__version__

    def fill(self, rows: int, kind: str, seed: int) -> None:
        """Registers, in batches."""
        self.stays.ask("fill", 0, rows, kind, seed)

    def sent(self) -> int:
        """Bytes of all messages to other nodes."""
        return int(self.stays.ask("counters").get("bytes_sent", 0))

    @contextmanager
    def replica(self, name: str) -> Iterator[crdtsync.Node]:
        """A node on the directory of this name."""
        with crdtsync.open(self.directory / name, listen=LISTEN, join=[self.address]) as node:
            yield node

    def wait_for(self, replica: crdtsync.Node) -> None:
        """By a token."""
        replica.wait_for(self.stays.ask("token"), TIMEOUT)

    def equal(self, replica: crdtsync.Node) -> bool:
        """By their digests."""
        return bool(replica.digest() == self.stays.ask("digest"))

    def close(self) -> None:
        """End the one that stays."""
        self.stays.stop()


class RedisJoined(Redis):
    """Who comes is a replica.  It saves when it goes, so that it is sent the backlog (1 MB) and no copy of all."""

    title = "Redis, replicas of one"
    settings = (*Redis.settings, "--repl-diskless-sync-delay", "0")  # a replica is let in at once

    def fill(self, rows: int, kind: str, seed: int) -> None:
        """MSET, which takes fewest bytes on the way to replicas."""
        rng = Random(seed)
        for first in range(0, rows, BATCH):
            self.client.mset({key_of(number): VALUES[kind](rng) for number in range(first, min(first + BATCH, rows))})

    def sent(self) -> int:
        """Bytes to replicas, and to this client: servers before 7.0 do not tell them apart."""
        told = self.client.info("stats")
        return int(told.get("total_net_repl_output_bytes", told["total_net_output_bytes"]))

    @contextmanager
    def replica(self, name: str) -> Iterator[Any]:
        """A client of a server on the directory of this name."""
        server = Server(self.directory / name, *self.settings, "--replicaof", LOOPBACK, str(self.server.port))
        try:
            with server.client() as client:
                self.wait_for(client)
                yield client
                client.save()
        finally:
            server.stop()

    def wait_for(self, replica: Any) -> None:
        """By the offset in the stream of replication.  Raises EnvironmentFault."""
        offset, end = self.client.info("replication")["master_repl_offset"], time.monotonic() + TIMEOUT
        while time.monotonic() < end:
            told = replica.info("replication")
            if told.get("master_link_status") == "up" and told["slave_repl_offset"] >= offset:
                return
            time.sleep(GLANCE)
        raise EnvironmentFault(f"A replica of Redis has not caught up in {TIMEOUT:g} s.", changed="")

    def equal(self, replica: Any) -> bool:
        """By the number of keys, and the values of the first ones, which are those that change."""
        keys = [key_of(number) for number in range(COMPARED)]
        return bool(replica.dbsize() == self.client.dbsize() and replica.mget(keys) == self.client.mget(keys))
