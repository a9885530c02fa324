"""A large cluster for the scale study, in which all nodes are members from the start.

The study does not measure joins. Every disk holds the complete member list before its node starts, as after a restart
of the entire cluster, and each node gets a few seed addresses. Individual rows are not checked.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial, reduce

import msgspec

from crdtsync.clocks.vector import join
from crdtsync.config import KIB, Config
from crdtsync.datatypes import lwwregister, orset, pncounter
from crdtsync.devtools.sim.checkers import Checkers
from crdtsync.devtools.sim.cluster import Cluster
from crdtsync.devtools.sim.disk import SimDisk
from crdtsync.devtools.sim.history import Change, Clock
from crdtsync.devtools.sim.network import Network, NetworkConditions, SimTransport
from crdtsync.devtools.sim.node import SimNode
from crdtsync.devtools.sim.plan import Plan
from crdtsync.devtools.sim.replica import SimReplica
from crdtsync.devtools.sim.settings import BASE, BASE_TUNING
from crdtsync.devtools.sim.workload import Operation
from crdtsync.devtools.sim.world import WALL_START_MS, World
from crdtsync.membership.records import MEMBER, MemberRecord
from crdtsync.replication.tuning import Tuning
from crdtsync.rows import values
from crdtsync.rows.keys import top

BUCKET = "default"
VERBS = ((pncounter.ADD, pncounter.CODE), (orset.ADD, orset.CODE), (lwwregister.SET, lwwregister.CODE))
SEEDS = 2  # seed addresses per node
BOOTING = 1.0  # seconds within which all nodes start
DEFAULTS = Config()
SCALE_CONFIG = msgspec.structs.replace(
    BASE, segment_bytes=256 * KIB, part_bytes=48 * KIB,  # room for a list of a thousand members
    heartbeat_interval=DEFAULTS.heartbeat_interval, pull_interval=DEFAULTS.pull_interval,
    collect_interval=DEFAULTS.collect_interval, push_delay=DEFAULTS.push_delay,
    reconnect_max=DEFAULTS.reconnect_max, connect_timeout=0.5,  # shorter: lost messages are never retransmitted here
).validate()  # fmt: skip


class NoCheckers(Checkers):
    """Checkers that do nothing. The study checks convergence at the end, by version vectors and digests."""

    def step(self, node: SimReplica) -> None:
        """Skip the check."""

    def written(self, node: SimReplica, bucket: str, changes: Sequence[Change]) -> None:
        """Skip the check."""

    def restarted(self, node: SimReplica, promised: dict[str, Clock]) -> None:
        """Skip the check."""

    def check_bucket(self, node: SimReplica, bucket: str) -> None:
        """Skip the check."""

    def check_queues(self, node: SimReplica) -> None:
        """Skip the check."""


class SplitNetwork(Network):
    """A network that can be split in two without listing every pair of nodes."""

    def __init__(self, world: World, weather: NetworkConditions) -> None:
        super().__init__(world, weather)
        self.side: dict[str, int] = {}

    def passes(self, sender: SimTransport, receiver: SimTransport) -> bool:
        """Return whether both nodes are on the same side."""
        return self.side.get(sender.name) == self.side.get(receiver.name)


class ScaleCluster(Cluster):
    """A cluster of many nodes that are all members from the start."""

    network: SplitNetwork

    def __init__(self, world: World, nodes: int, loss: float, delay: tuple[float, float]) -> None:
        weather = NetworkConditions(delay=delay, loss=loss)
        super().__init__(world, Plan(nodes, 1, 1.0, weather, skews=(0.0,), rates={}, drifts=(1.0,)))
        self.network, self.checkers = SplitNetwork(world, weather), NoCheckers(world)
        self.id = world.rng.getrandbits(64) | 1
        self.records: list[MemberRecord] = []

    # -- setup
    def found(self) -> None:
        """Give every node its disk, and start them all."""
        for number in range(self.plan.nodes):
            node = SimNode(self, f"n{number}", SimDisk(self.world.rng), None)
            self.nodes[node.name] = node
            at = self.world.rng.uniform(0.0, BOOTING)
            start = WALL_START_MS + int(at * 1000)  # the incarnation that the store will pick, so no record changes
            self.records.append(MemberRecord(node.name, 1, MEMBER, node.address, start))
            self.world.at(at, node.boot)

    def config(self, node: SimNode) -> Config:
        """Return settings with the default intervals and a few random seed addresses."""
        others = [record.address for record in self.records if record.node != node.name]
        seeds = tuple(self.world.rng.sample(others, min(SEEDS, len(others))))
        return msgspec.structs.replace(SCALE_CONFIG, name=node.name, listen=node.address, join=seeds)

    def tuning(self) -> Tuning:
        return BASE_TUNING

    def opened(self, node: SimNode) -> None:
        """Write the cluster id and the member list to a new store."""
        node.store.identity.publish(self.id)
        node.store.identity.put_members(self.records)

    def linked(self) -> bool:
        """Return whether every node is connected to a peer."""
        return all(node.up and node.engine.reachable() for node in self.nodes.values())

    # -- client operations
    def write_one(self, node: SimNode) -> None:
        """Write one of three types to a random key. There are as many keys as nodes, so rows have few writers."""
        rng = self.world.rng
        key = f"k{rng.randrange(self.plan.nodes)}"
        verb, code = rng.choice(VERBS)
        argument = rng.randint(1, 9) if verb is pncounter.ADD else values.encode(rng.randrange(1000))
        if node.write(BUCKET, [Operation(verb.name, top(key, code), argument, verb.run, verb)]) is not None:
            self.operations += 1

    def write_for(self, seconds: float) -> None:
        """Make every node write about once a second, at random times, for `seconds`."""
        rng, end = self.world.rng, self.world.now + seconds

        def again(node: SimNode) -> None:
            if self.world.now < end:
                self.write_one(node)
                self.world.after(rng.uniform(0.5, 1.5), partial(again, node))

        for node in self.nodes.values():
            self.world.after(rng.uniform(0.0, min(1.0, seconds)), partial(again, node))

    # -- faults
    def cut(self) -> None:
        """Partition the nodes into two halves."""
        names = list(self.nodes)
        self.network.side = dict.fromkeys(self.world.rng.sample(names, len(names) // 2), 1)

    def heal(self) -> None:
        """Remove the partition."""
        self.network.side = {}

    # -- the outcome
    def agree(self) -> bool:
        """Return whether all nodes have the same version vector."""
        first, *others = self.nodes.values()
        clock = first.replica.clock(BUCKET)
        return all(node.replica.clock(BUCKET) == clock for node in others)

    def written(self) -> Clock:
        """Return the join of all version vectors, which every node reaches if writes stop."""
        return reduce(join, (node.replica.clock(BUCKET) for node in self.nodes.values()))

    def equal(self) -> bool:
        """Return whether all replicas have the same digest."""
        return len({node.replica.digest(BUCKET) for node in self.nodes.values()}) == 1

    def counted(self, name: str) -> int:
        """Return the sum of an engine counter over all nodes."""
        return sum(node.engine.ctx.counters[name] for node in self.nodes.values())
