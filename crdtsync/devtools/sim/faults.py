"""Fault injection. Each kind of fault strikes at its own random times until the nemesis is stopped.

The fault "cut in halves" is the method `_cut_in_halves`, and so on. A method returns False if the fault cannot be
injected in the cluster's current state.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial

from crdtsync.devtools.sim.cluster import Cluster
from crdtsync.devtools.sim.disasters import Disaster
from crdtsync.devtools.sim.disk import SimDisk
from crdtsync.devtools.sim.node import SimNode
from crdtsync.devtools.sim.plan import NODES_MAX, Plan
from crdtsync.devtools.sim.workload import count_or_reset
from crdtsync.devtools.sim.world import World

HOUR = 3600.0  # s
AMBUSH_WRITES = 3
OFFLINE = (1.0, 10.0)  # seconds for which an edge node is cut off; mostly longer than a short lease


class FaultInjector:
    """State and helpers shared by all kinds of fault."""

    def __init__(self, world: World, cluster: Cluster, plan: Plan, targets: frozenset[str] | None = None) -> None:
        """`targets` names the only nodes that are cut off or lose their processes and disks."""
        self.world, self.cluster, self.rates = world, cluster, plan.rates
        self.stretch, self.stopped, self._targets = plan.stretch, False, targets

    def among(self, nodes: Iterable[SimNode]) -> list[SimNode]:
        """Return those of the nodes that are targets."""
        return [node for node in nodes if self._targets is None or node.identity in self._targets]

    def names(self) -> list[str]:
        """Return the sorted names of the targets, running or not."""
        return sorted(node.name for node in self.among(self.cluster.nodes.values()))

    def later(self, action: Callable[[], None]) -> None:
        """Schedule the end of a temporary fault."""
        self.world.after(self.world.rng.uniform(0.1, 1.2) * self.stretch, action)

    def some_node(self) -> SimNode:
        """Return a random node, running or not."""
        return self.cluster.nodes[self.world.rng.choice(self.names())]

    def some_running(self) -> SimNode | None:
        """Return a random running node, or None if all are down."""
        victims = self.among(self.cluster.running())
        return self.world.rng.choice(victims) if victims else None


class NetworkFaults(FaultInjector):
    """Network partitions. Each heals only the links that it cut."""

    def _shuffled(self) -> list[str]:
        names = self.names()
        self.world.rng.shuffle(names)
        return names

    def _split(self, ones: Iterable[str], others: Iterable[str]) -> bool:
        others = list(others)
        return self._cut([pair for one in ones for other in others for pair in ((one, other), (other, one))])

    def _cut(self, pairs: list[tuple[str, str]]) -> bool:
        network = self.cluster.network
        network.separate(pairs)
        self.later(lambda: network.rejoin(pairs))
        return True

    def _cut_in_halves(self) -> bool:
        names = self._shuffled()
        if len(names) < 2:
            return False
        at = self.world.rng.randint(1, len(names) - 1)
        return self._split(names[:at], names[at:])

    def _cut_off_a_minority(self) -> bool:
        """Separate a minority of the nodes from the rest."""
        names = self._shuffled()
        at = max(1, (len(names) - 1) // 2)
        return self._split(names[:at], names[at:])

    def _cut_in_a_ring(self) -> bool:
        """Let each node receive from a majority, with a different majority for every node."""
        names = self._shuffled()
        heard = len(names) // 2  # besides itself
        return self._cut([
            (names[(at + distance) % len(names)], receiver)
            for at, receiver in enumerate(names)
            for distance in range(heard + 1, len(names))
        ])  # fmt: skip

    def _isolate(self) -> bool:
        name = self.world.rng.choice(self.names())
        return self._split([name], [other for other in self.names() if other != name])

    def _one_way(self) -> bool:
        if len(self.names()) < 2:
            return False
        sender, receiver = self.world.rng.sample(self.names(), 2)
        return self._cut([(sender, receiver)])

    def _swizzle(self) -> bool:
        """Isolate some nodes one after another, and reconnect them in a random order."""
        names = self._shuffled()
        chosen = names[: self.world.rng.randint(1, len(names))]
        network, moment = self.cluster.network, 0.0
        cuts = [[pair for other in names if other != one for pair in ((one, other), (other, one))] for one in chosen]
        for pairs in cuts:
            moment += self.world.rng.uniform(0.0, 0.15)
            self.world.after(moment, lambda pairs=pairs: network.separate(pairs))  # type: ignore[misc]
        for pairs in self.world.rng.sample(cuts, len(cuts)):
            moment += self.world.rng.uniform(0.05, 0.3)
            self.world.after(moment, lambda pairs=pairs: network.rejoin(pairs))  # type: ignore[misc]
        return True

    def _break_links(self) -> bool:
        names = set(self.names())
        for link in list(self.cluster.network.links.values()):
            if link.owner.name in names and self.world.rng.random() < 0.4:
                self.cluster.network.break_link(link, "reset by peer")
        return True


class MachineFaults(FaultInjector):
    """Killed or paused processes, power cuts and wrong clocks."""

    def _power(self) -> bool:
        victims = self.among(self.cluster.running())
        for node in self.world.rng.sample(victims, min(len(victims), self.world.rng.choice((1, 1, 2, len(victims))))):
            self.cluster.power_off(node)
        return bool(victims)

    def _power_in_a_write(self) -> bool:
        """Cut the power during one of the next disk operations."""
        return self._end_in_a_write(power=True)

    def _kill_in_a_write(self) -> bool:
        return self._end_in_a_write(power=False)

    def _end_in_a_write(self, power: bool) -> bool:
        node = self.some_running()
        if node is not None:
            node.disk.end_after(self.world.rng.randint(1, 30), power)
        return node is not None

    def _kill(self) -> bool:
        node = self.some_running()
        if node is not None:
            self.cluster.kill(node)
        return node is not None

    def _restart(self) -> bool:
        """Kill a process and start the next at once, which ends an actor and hardly delays the others."""
        node = self.some_running()
        if node is not None:
            node.kill()
            node.boot()
        return node is not None

    def _pause(self) -> bool:
        node = self.some_running()
        if node is not None:
            node.pause(self.world.rng.uniform(0.1, 1.2))
        return node is not None

    def _sleep(self) -> bool:
        """Suspend all nodes for hours, like laptops overnight, then deliver old messages."""
        self.cluster.sleep(self.world.rng.uniform(0.5, 8) * HOUR)
        return True

    def _absence(self) -> bool:
        """Keep a node down until it is evicted and the others have garbage-collected without it."""
        victims = [node for node in self.among(self.cluster.movable()) if not node.edge]
        if not victims or self.cluster.away or len(self.cluster.servers()) < 3:
            return False
        self.cluster.send_away(self.world.rng.choice(victims))
        return True

    def _clock_step(self) -> bool:
        self.some_node().skew += self.world.rng.choice((-1.5, -0.2, 0.2, 1.5))
        return True

    def _clock_jump(self) -> bool:
        """Set a wall clock wrong by hours."""
        node = self.some_node()
        node.skew = self.world.rng.choice((-1.0, 1.0)) * self.world.rng.uniform(0.5, 5) * HOUR
        return True


class DiskFaults(FaultInjector):
    """Disks that fail, corrupt data or are replaced."""

    def _disk_full(self) -> bool:
        disk = self.some_node().disk
        disk.full = True

        def room() -> None:
            disk.full = False

        self.later(room)
        return True

    def _disk_error(self) -> bool:
        """Fail the next sync. The store must stop writing, and the operator reopens it."""
        node = self.some_running()
        if node is not None:
            node.disk.fail_next_sync = True
        return node is not None

    def _write_error(self) -> bool:
        """Make the next write fail after only part of its data."""
        node = self.some_running()
        if node is not None:
            node.disk.fail_next_write = True
        return node is not None

    def _flip_in_the_journal(self) -> bool:
        return self._flip(SimDisk.flip_in_files)

    def _flip_in_the_table(self) -> bool:
        return self._flip(partial(SimDisk.flip_in_table, packs=self.cluster.plan.pages > 0))

    def _flip(self, flip: Callable[[SimDisk], bool]) -> bool:
        """Flip a bit on disk. Only one node at a time has a disk that corrupts data."""
        intact = [node for node in self.cluster.servers() if not node.disk.flipped]
        damaged = [node for node in self.cluster.nodes.values() if node.disk.flipped]
        if len(intact) < 3 and not (damaged and len(intact) >= 2):
            return False
        node = damaged[0] if damaged else self.world.rng.choice(intact + self.among(self.cluster.edges()))
        if not (node.up and node.replica.published() and flip(node.disk)):
            return False
        node.replica.look_for_damage()
        return True

    def _old_copy(self) -> bool:
        """Copy a node's directory now and restore the node from that copy later."""
        victims = [node for node in self.among(self.cluster.running()) if node.replica.published()]
        if victims:
            node = self.world.rng.choice(victims)
            copy = SimDisk(self.world.rng)
            copy.copy_from(node.disk)
            self.cluster.to_restore += 1
            self.later(lambda: self.cluster.restore(node, copy))
        return bool(victims)

    def _clone(self) -> bool:
        """Start a second process on a copy of a running node's directory, and shut down one of the two later."""
        victims = [node for node in self.among(self.cluster.movable()) if node.replica.published()]
        if not victims or self.cluster.clones or len(self.cluster.servers()) < 3:
            return False
        self.cluster.clone(self.world.rng.choice(victims))
        self.later(self.cluster.end_clone)
        return True

    def _lost_disk(self) -> bool:
        """Give a node an empty disk. It rejoins through a member, so the last node with an intact disk is spared."""
        intact = [node for node in self.cluster.servers() if not node.disk.flipped]
        victims = [node for node in self.among(self.cluster.movable()) if any(other is not node for other in intact)]
        if not victims:
            return False
        self.cluster.replace_disk(self.world.rng.choice(victims), SimDisk(self.world.rng))
        return True


class MembershipChanges(FaultInjector):
    """Joins, leaves and evictions."""

    def _join(self) -> bool:
        members = sum(not node.edge for node in self.cluster.nodes.values())
        return members < max(NODES_MAX, self.cluster.plan.nodes + 1) and self.cluster.join()

    def _leave(self) -> bool:
        return self.cluster.leave()

    def _evict(self) -> bool:
        return self.cluster.evict()

    def _evict_by_force(self) -> bool:
        return self.cluster.evict(force=True)


class DeviceFaults(FaultInjector):
    """Changes of placement, edge nodes that come and go, and disasters that only edge nodes survive."""

    def _change_buckets(self) -> bool:
        nodes = [node for node in self.cluster.writable() if node.edge or self.cluster.plan.placement]
        return bool(nodes) and self.cluster.placer.change(self.world.rng.choice(nodes))

    def _edge_offline(self) -> bool:
        """Cut off an edge node, whose clients continue to write."""
        edge, offline = self._some_edge(), self.cluster.network.offline
        if edge is not None:
            offline.add(edge.name)
            self.world.after(self.world.rng.uniform(*OFFLINE), lambda: offline.discard(edge.name))
        return edge is not None

    def _edge_joins(self) -> bool:
        servers = self.cluster.servers()
        if servers:
            self.cluster.add_edge(self.world.rng.choice(servers))
        return bool(servers)

    def _edge_leaves(self) -> bool:
        if (edge := self._some_edge()) is not None:
            edge.leave()
        return edge is not None

    def _edge_vanishes(self) -> bool:
        if (edge := self._some_edge()) is not None:
            self.cluster.discard(edge)
        return edge is not None

    def _roll_back_servers(self) -> bool:
        """Put the directories of all servers back to a snapshot."""
        return Disaster(self.cluster).begin(restores=False)

    def _restore_servers(self) -> bool:
        """Restore one server's backup as a new cluster, which the others join with empty disks."""
        return Disaster(self.cluster).begin(restores=True)

    def _some_edge(self) -> SimNode | None:
        edges = self.among(self.cluster.edges())
        return self.world.rng.choice(edges) if edges else None


class Nemesis(NetworkFaults, MachineFaults, DiskFaults, MembershipChanges, DeviceFaults):
    """Injects the faults of a plan into a cluster until it is stopped."""

    def start(self) -> None:
        """Schedule the first occurrence of every fault."""
        for name, rate in sorted(self.rates.items()):
            if rate > 0:
                self._schedule(rate, name)
        if self.cluster.plan.ambush:
            self.cluster.checkers.on_marker_write = self._ambush

    def _schedule(self, rate: float, name: str) -> None:
        def strike() -> None:
            if not self.stopped:
                self._strike(name)
                self._schedule(rate, name)

        self.world.after(self.world.rng.expovariate(rate), strike)

    def _strike(self, name: str) -> None:
        if self.stopped:
            return
        self.world.note("----", name)
        if getattr(self, "_" + name.replace(" ", "_"))():
            self.world.count(name)
        else:
            self.world.note("----", f"no occasion for {name}")

    def _ambush(self, bucket: str) -> None:
        """Race a step of a retirement with a fault and with writes to counters, which random times rarely achieve."""
        rng, plan = self.world.rng, self.cluster.plan
        faults = sorted(name for name, rate in self.rates.items() if rate)
        if self.stopped or not faults or rng.random() >= plan.ambush:
            return
        soon = partial(rng.uniform, 0.0, 3 * plan.weather.delay[1])
        self.world.after(soon(), partial(self._strike, rng.choice(faults)))
        for _ in range(AMBUSH_WRITES):
            self.world.after(soon(), partial(self._count_or_reset, bucket))

    def _count_or_reset(self, bucket: str) -> None:
        rng, nodes = self.world.rng, [node for node in self.cluster.running() if node.accepts(bucket)]
        if nodes and not self.stopped:
            self.cluster.write(rng.choice(nodes), bucket, [count_or_reset(rng)])
