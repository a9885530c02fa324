"""The in-process cluster of `tests.replication.cluster`, with edge nodes."""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Any

from crdtsync import kernels
from crdtsync.config import Config
from crdtsync.replication import messages as m
from crdtsync.replication.driver import Driver
from crdtsync.replication.edge.engine import EdgeEngine
from crdtsync.rows import values
from crdtsync.storage.store import Store
from crdtsync.storage.table.kv import MemoryMap
from crdtsync.storage.wal.disk import MemoryDisk
from crdtsync.transport.wire import encode
from tests.replication.cluster import Cluster, Node
from tests.storage import helpers


class Device(Node):
    """A machine that runs an edge node. `role` is that of its certificate, or None for a link without TLS."""

    engine: Any
    role: str | None = None

    def start(self, **settings: object) -> None:
        self.settings |= settings
        self.boots += 1
        self.address = f"127.0.0.1:{self.cluster.fresh_port()}"
        self.config = Config(name=self.name, role="edge", **self.settings).validate()  # type: ignore[arg-type]
        rng = random.Random(f"{self.machine} {self.boots} {self.cluster.now}")
        self.store = Store.open(
            None, self.config, disk=self.disk, maps=lambda: self.table, random=rng, now_ms=self.cluster.wall_ms
        )
        self.engine = EdgeEngine(self.store, self.config, rng, self.cluster.now, self.cluster.wall_ms())
        self.driver = Driver(self, self.store.flush, lambda event, details: self.events.append((event, details)))
        self.store.core.on_change.append(lambda bucket, keys, local: self._written(bucket) if local else None)
        self.links, self.up = {}, True
        self.cluster.settle(self)

    def sync(self, seconds: float = 60.0) -> None:
        """Run a round of `sync_now` to its end."""
        number = self.engine.sync_now(self.cluster.now)
        self.cluster.settle(self)
        self.cluster.until(lambda: self.engine.sync_progress()["done"] >= number, seconds)

    def set_buckets(self, *patterns: str, force: bool = False) -> None:
        self.engine.set_buckets(patterns, force, self.cluster.now)
        self.cluster.settle(self)

    def leave(self) -> None:
        self.engine.leave(self.cluster.now)
        self.cluster.settle(self)

    def count(self, event: str) -> int:
        return sum(name == event for name, _ in self.events)


class Fleet(Cluster):
    """Servers that keep their addresses, and devices."""

    def __init__(self, servers: int = 1, **settings: Any) -> None:
        """`settings` are those of the servers."""
        super().__init__()
        self.servers: list[Node] = []
        for _ in range(servers):
            self.server(**settings)

    def server(self, **settings: Any) -> Node:
        """Start another member, and wait until it has joined."""
        join = tuple(node.address for node in self.servers[:1])
        node = self.node(f"s{len(self.servers)}", join=join, **settings)
        node.stays = True
        node.start()
        self.servers.append(node)
        self.until(lambda: node.engine.state == "member")
        return node

    def device(self, name: str, at: int = 0, role: str | None = None, wait: bool = True, **settings: Any) -> Device:
        """Start an edge node with an empty disk that knows the server `at`, and wait for its first copy."""
        node = Device(self, name, MemoryDisk(), MemoryMap(), join=(self.servers[at].address,), **settings)
        node.role, node.machine = role, name if name not in self.nodes else f"{name} {len(self.nodes)}"
        self.nodes[node.machine] = node
        node.start()
        if wait:
            node.sync()
        return node

    def dial(self, caller: Node, address: str) -> None:
        role, callee = getattr(caller, "role", None), self.listening.get(address)
        if role is None or callee is None:
            return super().dial(caller, address)
        link_up = callee.engine.link_up
        callee.engine.link_up = lambda *given: link_up(*given, caller.name, role)  # type: ignore[method-assign,assignment,call-arg]
        try:
            return super().dial(caller, address)
        finally:
            del callee.engine.link_up

    def disconnect(self, device: Node) -> None:
        """Cut a device off from all servers, until `heal`."""
        for server in self.servers:
            self.cut(device.machine, server.machine)

    def agree(self, bucket: str, *nodes: Node) -> bool:
        """Return whether these nodes and all running servers that hold a bucket have the same rows of it."""
        holders = [server for server in self.servers if server.up and server.engine.access(bucket) == "held"]
        states = [(node.store.buckets.clock(bucket), digest(node, bucket)) for node in (*holders, *nodes)]
        return all(state == states[0] for state in states)

    def parts(self, sender: Node, since: int = 0) -> list[m.Part]:
        """Return the chunks that a node has sent since position `since` of `sent`."""
        return [one for name, _, one in self.sent[since:] if name == sender.name and isinstance(one, m.Part)]

    def traffic(self, node: Node, since: int = 0) -> int:
        """Return the bytes that a node has sent and received since position `since` of `sent`."""
        return sum(len(encode(one)) for sender, receiver, one in self.sent[since:] if node.name in (sender, receiver))


def digest(node: Node, bucket: str) -> int:
    held = node.store.buckets.get(bucket)
    return 0 if held is None else held.digest()


def write(node: Node, bucket: str, operation: Callable[..., Any], *arguments: Any) -> None:
    """Run one of the operations of `tests.storage.helpers`, with the checks that a node makes."""
    assert node.engine.writable and node.engine.access(bucket) == "held", node.engine.access(bucket)
    node.store.transact(bucket, lambda txn: operation(txn, *arguments))


def fill(node: Node, bucket: str, count: int, prefix: str = "row") -> None:
    """Write `count` registers of about 200 bytes."""

    def rows(txn: Any, first: int) -> None:
        for number in range(first, min(first + 500, count)):
            helpers.set_register(txn, f"{prefix}{number:05}", "v" * 200)

    for first in range(0, count, 500):
        write(node, bucket, rows, first)


def elements(node: Node, bucket: str) -> list[Any]:
    """Return the sorted elements of the set "s"."""
    rows = helpers.rows_of(node.store, bucket).items()
    return sorted(values.decode(key[3:]) for key, image in rows if key[:3] == b"s\0o" and not kernels.row_dead(image))


def total(node: Node, bucket: str) -> int:
    """Return the value of the counter "c"."""
    rows = helpers.rows_of(node.store, bucket).items()
    cells = [kernels.row_cell(image) for key, image in rows if key[:3] == b"c\0p"]
    return sum(p - n - base_p + base_n for *_, p, n, _, base_p, base_n in cells)


def tombstones(node: Node, bucket: str) -> int:
    return sum(map(kernels.row_dead, helpers.rows_of(node.store, bucket).values()))
