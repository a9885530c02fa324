"""An in-process cluster on virtual time: real in-memory stores, real engines and driver, and a simulated network.

The only randomness is the engines' seeded generators. Links can be cut, and nodes killed, copied and restarted. No
sockets are opened: addresses are only names.
"""

from __future__ import annotations

import heapq
import random
from collections.abc import Callable

import pytest

from crdtsync import kernels
from crdtsync.config import Config
from crdtsync.errors import DiskFull, RowDamaged
from crdtsync.replication.driver import Driver
from crdtsync.replication.engine import Engine
from crdtsync.replication.messages import Message
from crdtsync.replication.tuning import Tuning
from crdtsync.rows.values import decode as decode_value
from crdtsync.rows.values import encode as encode_value
from crdtsync.storage.store import Store
from crdtsync.storage.table.kv import MemoryMap
from crdtsync.storage.wal.disk import MemoryDisk
from crdtsync.transport.wire import decode, encode

DELAY = 0.001  # seconds that a message takes
FLUSH = 0.005  # seconds until a write is durable
WALL_START = 1_700_000_000_000
BUCKET = "default"
SPARSE = {"full_mesh_max": 1, "fan_out": 1}  # with these settings, more than four members are not fully connected
TABLES = ("meta", "actors", "buckets", "rows", "log", "dead", "answers", "deletions")


def row_key(name: str, element: str) -> bytes:
    """Return the row key of a short string in an OR-Set."""
    return name.encode() + b"\0o" + encode_value(element)


def shown(key: bytes) -> str:
    """Format a row key as "set/element"."""
    name, _, element = key.partition(b"\0o")
    return f"{name.decode()}/{decode_value(element)}"


class Node:
    """A machine: its disk and, while it is up, its process."""

    def __init__(self, cluster: Cluster, name: str, disk: MemoryDisk, table: MemoryMap, /, **settings: object) -> None:
        self.cluster, self.name, self.machine = cluster, name, name
        self.disk, self.table, self.settings = disk, table, settings
        self.boots = 0
        self.up = self.flushing = False
        self.listens = True  # otherwise it is a spoke
        self.stays = False  # whether it keeps its address across restarts
        self.address = ""
        self.dialled: list[str] = []
        self.events: list[tuple[str, dict[str, object]]] = []

    # -- process
    def start(self, **settings: object) -> None:
        """`settings` are fields of Config or of Tuning."""
        self.settings |= settings
        self.boots += 1
        if not self.address or (self.boots > 1 and not self.stays):
            self.address = f"127.0.0.1:{self.cluster.fresh_port()}"
        listen = self.address if self.listens else ""
        name, given = self.settings.pop("name", self.name), dict(self.settings)
        self.tuning = Tuning(**{field: given.pop(field) for field in Tuning._fields if field in given})
        config = Config(name=name, listen=listen, **given).validate()
        self.config = config
        rng = random.Random(f"{self.name} {self.boots}")
        self.store = Store.open(
            None, config, disk=self.disk, maps=lambda: self.table, random=rng, now_ms=self.cluster.wall_ms
        )
        self.engine = Engine(self.store, config, rng, self.cluster.now, self.cluster.wall_ms(), listen, self.tuning)
        self.driver = Driver(self, self.store.flush, lambda event, details: self.events.append((event, details)))
        self.store.core.on_change.append(lambda bucket, keys, local: self._written(bucket) if local else None)
        self.links: dict[int, int] = {}  # link -> its other end
        self.up = True
        self.cluster.listening[self.address] = self
        self.cluster.settle(self)

    def _written(self, bucket: str) -> None:
        self.engine.local(self.cluster.now, [bucket])
        self.cluster.wake(self)

    def kill(self) -> None:
        """Stop the process without a shutdown."""
        self.up = False
        self.cluster.listening.pop(self.address, None)
        for link in list(self.links):
            self.cluster.close(link)
        self.store.abandon()
        self.cluster.forget_wake(self)

    # -- the Network interface, called by the driver
    def connect(self, address: str) -> None:
        self.dialled.append(address)
        self.cluster.at(DELAY, lambda: self.cluster.dial(self, address))

    def send(self, link: int, message: Message) -> bool:
        return self.cluster.send(self, link, message)

    def disconnect(self, link: int, reason: str = "") -> None:
        if link in self.links:
            self.cluster.close(link, closed_by=self)

    # -- user operations
    def write(self, change: Callable[..., None], bucket: str = BUCKET) -> None:
        assert self.engine.writable, f"{self.name} is {self.engine.state}"
        assert self.engine.access(bucket) == "held", f"{bucket} is {self.engine.access(bucket)} on {self.name}"
        self.store.transact(bucket, change)

    def add(self, name: str, element: str = "x", bucket: str = BUCKET) -> None:
        """Add an element to an OR-Set by writing its row directly."""
        key = row_key(name, element)
        self.write(lambda txn: txn.put(key, kernels.presence_add(txn.get(key), *txn.next_event())), bucket)

    def remove(self, name: str, element: str = "x", bucket: str = BUCKET) -> None:
        key = row_key(name, element)
        self.write(lambda txn: txn.put(key, kernels.presence_remove(txn.get(key), *txn.next_event())), bucket)

    def damage(self, name: str, element: str) -> None:
        """Corrupt the row of a set element."""
        self.damage_row(row_key(name, element))

    def damage_row(self, wanted: bytes) -> None:
        """Flip a bit of a row on disk, clear the cache, and read the row so that it is quarantined."""
        self.store.checkpoint()
        rows = self.table.database("rows")
        key = next(key for key in rows if key.endswith(wanted))
        rows[key] = rows[key][:-1] + bytes([rows[key][-1] ^ 1])
        bucket = self.store.buckets.get(BUCKET)
        assert bucket is not None
        bucket.cache.clear()
        try:
            bucket.get(wanted)
        except RowDamaged:
            return
        raise AssertionError("the corruption was not detected")

    def rows(self, name: str = BUCKET) -> list[tuple[bytes, bytes]]:
        bucket = self.store.buckets.get(name)
        return [] if bucket is None else bucket.scan(b"", b"", 10**6)

    def live(self, bucket: str = BUCKET) -> list[str]:
        """Return the live elements as sorted "set/element" strings."""
        return sorted(shown(key) for key, image in self.rows(bucket) if key[0] and not kernels.row_dead(image))


class Cluster:
    """The simulated world: time, links and partitions."""

    def __init__(self, **settings: object) -> None:
        self.now = 100.0
        self.settings = settings
        self.nodes: dict[str, Node] = {}
        self.listening: dict[str, Node] = {}
        self.cuts: set[frozenset[str]] = set()
        self.ends: dict[int, Node] = {}  # link -> the node at this end
        self.sent: list[tuple[str, str, Message]] = []
        self.delay = DELAY
        self.rate = float("inf")  # bytes/s per link and direction
        self.most_queued = 0  # peak bytes queued on one link in one direction
        self._free: dict[int, float] = {}  # link -> when its send queue will be empty
        self.lose: Callable[[str, str, Message], bool] = lambda sender, receiver, message: False
        self._events: list[tuple[float, int, Callable[[], None]]] = []
        self._wakes: dict[str, float] = {}
        self._count = 0
        self._ports = 7000

    def wall_ms(self) -> int:
        return WALL_START + int(self.now * 1000)

    def fresh_port(self) -> int:
        self._ports += 1
        return self._ports

    def node(self, name: str, **settings: object) -> Node:
        """Add a machine with an empty disk."""
        node = self.nodes[name] = Node(self, name, MemoryDisk(), MemoryMap(), **(self.settings | settings))
        return node

    def copy(self, name: str, new: str) -> Node:
        """Add a machine with a copy of another's disk. Its process uses the original's node name."""
        original = self.nodes[name]
        disk, table = MemoryDisk(), MemoryMap()
        disk.files = {name: bytearray(content) for name, content in original.disk.files.items()}
        for database in TABLES:
            table.database(database).update(original.table.database(database))
        node = self.nodes[new] = Node(self, name, disk, table, **original.settings)
        node.machine = new
        return node

    # -- time
    def at(self, delay: float, action: Callable[[], None]) -> None:
        self._count += 1
        heapq.heappush(self._events, (self.now + delay, self._count, action))

    def wake(self, node: Node) -> None:
        due = node.engine.next_wakeup()
        if due is None:
            return
        due = max(due, self.now)
        boots = node.boots
        if self._wakes.get(node.name + str(id(node)), -1.0) == due:
            return
        self._wakes[node.name + str(id(node))] = due
        self.at(due - self.now, lambda: self._tick(node, boots, due))

    def forget_wake(self, node: Node) -> None:
        """Drop a dead process's timer, which would otherwise hide its successor's timer for the same instant."""
        self._wakes.pop(node.name + str(id(node)), None)

    def _tick(self, node: Node, boots: int, due: float) -> None:
        if node.up and node.boots == boots and self._wakes.get(node.name + str(id(node))) == due:
            del self._wakes[node.name + str(id(node))]
            node.engine.tick(self.now, self.wall_ms())
            self.settle(node)

    def settle(self, node: Node) -> None:
        if node.up:
            node.driver.apply(node.engine.take_effects())
            self.wake(node)
            if not node.flushing:
                node.flushing = True
                self.at(FLUSH, lambda: self._flush(node, node.boots))

    def _flush(self, node: Node, boots: int) -> None:
        node.flushing = False
        if node.up and node.boots == boots:
            node.store.flush()

    def run(self, seconds: float) -> None:
        end = self.now + seconds
        while self._events and self._events[0][0] <= end:
            time, _, action = heapq.heappop(self._events)
            self.now = max(self.now, time)
            action()
        self.now = end

    def until(self, condition: Callable[[], bool], seconds: float = 60.0) -> None:
        """Advance time until `condition` holds. Raises AssertionError after `seconds`."""
        end = self.now + seconds
        while not condition():
            assert self.now < end, "timed out waiting for the condition"
            self.run(0.01)

    # -- links
    def dial(self, caller: Node, address: str) -> None:
        callee = self.listening.get(address)
        if not caller.up:
            return
        if callee is None or self.is_cut(caller, callee):
            caller.engine.connect_failed(address, self.now)
            self.settle(caller)
            return
        self._count += 1
        near = self._count
        self._count += 1
        far = self._count
        caller.links[near], callee.links[far] = far, near
        self.ends[near], self.ends[far] = caller, callee
        caller.engine.link_up(near, address, True, self.now)
        callee.engine.link_up(far, caller.address, False, self.now)
        self.settle(caller)
        self.settle(callee)

    def send(self, sender: Node, link: int, message: Message) -> bool:
        far = sender.links.get(link, 0)
        receiver = self.ends.get(far)
        if receiver is None:
            return False
        self.sent.append((sender.name, receiver.name, message))
        if self.lose(sender.name, receiver.name, message):
            return True
        frame = encode(message)

        def arrive() -> None:
            if receiver.up and far in receiver.links:
                receiver.engine.receive(far, decode(frame), self.now, self.wall_ms())
                self.settle(receiver)

        left = max(self._free.get(link, self.now), self.now) + len(frame) / self.rate
        self._free[link] = left
        if left > self.now:
            self.most_queued = max(self.most_queued, int((left - self.now) * self.rate))
        self.at(left - self.now + self.delay, arrive)
        return True

    def close(self, link: int, closed_by: Node | None = None) -> None:
        """Close a link and notify both ends, except `closed_by`."""
        near = self.ends.pop(link, None)
        if near is None:
            return
        far = near.links.pop(link, None)
        if near is not closed_by and near.up:
            near.engine.link_down(link, self.now)
            self.settle(near)
        if far is not None:
            self.at(2 * self.delay, lambda: self.close(far))

    # -- partitions
    def is_cut(self, one: Node, two: Node) -> bool:
        return frozenset((one.machine, two.machine)) in self.cuts

    def cut(self, one: str, two: str) -> None:
        self.cuts.add(frozenset((one, two)))
        for link, node in list(self.ends.items()):
            far = node.links.get(link)
            other = self.ends.get(far) if far is not None else None
            if other is not None and {node.machine, other.machine} == {one, two}:
                self.close(link)

    def heal(self) -> None:
        self.cuts.clear()

    # -- checks
    def up(self) -> list[Node]:
        return [node for node in self.nodes.values() if node.up]

    def equal(self, *names: str) -> bool:
        """Return whether the named nodes (by default, all that are up) have equal digests and version vectors."""
        nodes = [self.nodes[name] for name in names] or self.up()
        states = [
            ({b: node.store.buckets.clock(b) for b in node.store.buckets.names()}, node.store.buckets.digest())
            for node in nodes
        ]
        return all(state == states[0] for state in states)


def linked(one: Node, two: Node) -> bool:
    return two.name in {peer.node for peer in one.engine.ctx.ready_peers()}


def no_room(
    monkeypatch: pytest.MonkeyPatch, node: Node, method: str, matches: Callable[..., bool], seconds: float
) -> None:
    """Simulate a full disk: calls of a store method that satisfy `matches` fail for `seconds` from the first one."""
    part = node.store.installer if method == "replace" else node.store.identity
    call, since = getattr(part, method), list[float]()

    def refused(*args: object) -> object:
        if not matches(*args):
            return call(*args)
        since.append(node.cluster.now)
        assert len(since) < 1000, "the call is retried in a busy loop"
        if node.cluster.now < since[0] + seconds:
            raise DiskFull("no room")
        return call(*args)

    monkeypatch.setattr(part, method, refused)
