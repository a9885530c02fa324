"""Clusters in which every member is a process that writes: crdtsync's nodes, and Loro's documents."""

from __future__ import annotations

import time
from pathlib import Path
from typing import Any

import crdtsync
from crdtsync.devtools.bench.adapters.base import Adapter
from crdtsync.devtools.bench.adapters.embedded import Embedded
from crdtsync.devtools.bench.cluster.documents import host_document
from crdtsync.devtools.bench.cluster.members import host_client, host_node
from crdtsync.devtools.bench.cluster.writes import Load
from crdtsync.devtools.bench.processes import ChildProcess
from crdtsync.devtools.bench.sample import RunningCluster

ROUND = 1000  # writes of a Loro document between two updates
PROBE_PAUSE = 0.005  # seconds before each probe, in which the readers begin to wait and the cluster becomes quiet


class Cluster(Adapter):
    """The processes of a cluster's members."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.members: list[ChildProcess] = []

    def start(self, count: int, load: Load) -> None:
        """Start `count` members, and wait until they are connected."""
        raise NotImplementedError

    def write(self, load: Load) -> None:
        """Let all members make their writes at the same time."""
        raise NotImplementedError

    def converge(self) -> None:
        """Wait until every member has the writes of all others."""
        raise NotImplementedError

    def bytes_sent(self) -> int | None:
        """Return the bytes that the members have sent to each other so far, or None if that is unknown."""
        raise NotImplementedError

    def delays(self, probes: int) -> list[int] | None:
        """Return the ns until each of `probes` single writes is visible everywhere, or None if there is no network."""
        return None

    def prepare(self) -> None:
        """Let each member generate its writes."""
        for number, member in enumerate(self.members):
            member.send("prepare", number)
        self.results()

    def ask_all(self, what: str, *arguments: Any) -> list[Any]:
        """Send all members the same request, and return their results."""
        for member in self.members:
            member.send(what, *arguments)
        return self.results()

    def results(self) -> list[Any]:
        """Wait for each member's result."""
        return [member.result() for member in self.members]

    def total(self, what: str) -> Any:
        """Return the sum of a figure over all members, or None if one of them does not know it."""
        figures = self.ask_all(what)
        return None if None in figures else sum(figures)

    def close(self) -> None:
        """Stop all processes."""
        for member in self.members:
            member.stop()


class NodeCluster(Cluster):
    """Nodes that replicate over gRPC."""

    title = "crdtsync"
    semantics = "replicated CRDT; every node takes single writes and pushes them to its peers"
    durability = Embedded.durability
    keeps = "process"
    package = "crdtsync"

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.tokens: list[str] = []

    @classmethod
    def version(cls) -> str:
        """Return the version of the imported crdtsync."""
        return crdtsync.__version__

    def start(self, count: int, load: Load) -> None:
        """Start nodes on loopback, which join the first one."""
        self.members.append(ChildProcess(host_node, str(self.directory / "0"), [], load))
        join = [self.members[0].call("address")]
        for number in range(1, count):
            self.members.append(ChildProcess(host_node, str(self.directory / str(number)), join, load))
        self.ask_all("await_peers", count - 1)

    def attach(self, running: RunningCluster, load: Load) -> None:
        """Start a client for each node of a running cluster, instead of starting nodes."""
        for address in running.addresses:
            self.members.append(ChildProcess(host_client, address, running.settings, running.bucket, load))

    def write(self, load: Load) -> None:
        """Let each node make its writes without a pause."""
        self.tokens = self.ask_all("write")

    def converge(self) -> None:
        """Wait until every node has reached the tokens of all."""
        self.ask_all("wait_for", self.tokens)

    def bytes_sent(self) -> int | None:
        """Return the bytes of all frames between the nodes, including heartbeats."""
        sent: int | None = self.total("bytes_sent")
        return sent

    def delays(self, probes: int) -> list[int]:
        """Let the nodes take turns to write a probe. The list ends early if a probe does not arrive."""
        self.ask_all("watch")
        found = []
        for number in range(probes):
            writer = self.members[number % len(self.members)]
            readers = [member for member in self.members if member is not writer]
            for reader in readers:
                reader.send("see", number)
            time.sleep(PROBE_PAUSE)
            began = writer.call("probe", number)
            seen = [reader.result() for reader in readers]
            if None in seen:
                break
            found.append(max(seen) - began)
        return found


class LoroCluster(Cluster):
    """Loro documents. This process passes their updates on, and its processor time is not charged to them."""

    title = "Loro"
    semantics = "CRDT documents that exchange updates after every 1,000 writes; a map stands in for the set"
    durability = "none: in memory"
    package = "loro"

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.updates: list[bytes] = []  # those of the last round, by member
        self.sent = 0

    def start(self, count: int, load: Load) -> None:
        """Start a process for each document."""
        self.members.extend(ChildProcess(host_document, load) for _ in range(count))

    def write(self, load: Load) -> None:
        """Write in rounds, each of which begins with the updates of the one before."""
        for first in range(0, load.writes, ROUND):
            self.updates = self._deliver("write", first, first + ROUND)

    def converge(self) -> None:
        """Deliver the updates of the last round."""
        self._deliver("merge")

    def _deliver(self, what: str, *arguments: int) -> list[Any]:
        """Send each member a request with the updates of the others, and return the results."""
        for number, member in enumerate(self.members):
            others = self.updates[:number] + self.updates[number + 1 :]
            self.sent += sum(map(len, others))
            member.send(what, others, *arguments)
        return self.results()

    def bytes_sent(self) -> int:
        """Return the size of the updates, once for each receiver."""
        return self.sent
