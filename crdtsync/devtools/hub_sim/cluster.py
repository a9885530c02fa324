"""A cluster of real nodes on `VirtualTime`, with the faults that an operator meets."""

from __future__ import annotations

import heapq
import itertools
import tempfile
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any, Self

from msgspec.structs import replace

from crdtsync.backup.chain import Chain
from crdtsync.backup.restorer import assign_cluster, await_edge_nodes, load_chain
from crdtsync.config import make_config, site_buckets
from crdtsync.devtools.hub_sim.machine import LONG, SimulatedDisk, SimulatedMachine
from crdtsync.devtools.hub_sim.nodes import SETTINGS, kill_node, open_node
from crdtsync.devtools.hub_sim.virtual import VirtualTime
from crdtsync.errors import JoinError
from crdtsync.hub.tasks.steps import Signal, Steps, Task, Wait
from crdtsync.node.node import Node
from crdtsync.transport.memory import Action, MemoryNetwork, MemoryTransport

FORMING_SECONDS = 60.0  # for all nodes to know each other as members


class SimulatedCluster:
    """Nodes with the given names, which have all joined on return.  A context manager that closes them.

    `skews` has the error of each machine's time of day in seconds.  `settings` are those of `crdtsync.open`.
    The `spokes` open no port, and dial all the nodes that do.  Only a cluster that `has_sites` takes `add_site`.
    """

    def __init__(
        self,
        time: VirtualTime,
        names: Sequence[str],
        *,
        skews: Mapping[str, float] | None = None,
        spokes: Iterable[str] = (),
        has_sites: bool = False,
        **settings: Any,
    ) -> None:
        self.time, self.names = time, list(names)
        self._has_sites = has_sites
        self.delay = 0.001  # s that a message takes from one node to another
        self._skews, self._settings, self._spokes = skews or {}, settings, set(spokes)
        self._addresses = {name: f"127.0.0.1:{port}" for port, name in enumerate(names, 1)}  # in memory only
        self._disks = {name: SimulatedDisk() for name in names}
        self._nodes: dict[str, Node] = {}  # those that are up
        self._wire = Wire(time)
        self._network = MemoryNetwork(self._wire.schedule, lambda sender, receiver, size: self.delay)
        self._founder = names[0]
        for name in names:
            self.start(name)
        if not time.run_until(self._is_formed, FORMING_SECONDS, every=0.01):
            raise JoinError(f"The nodes did not form a cluster within {FORMING_SECONDS:g} s.")

    def node(self, name: str) -> Node:
        """Raises KeyError while it is down."""
        return self._nodes[name]

    def is_up(self, name: str) -> bool:
        return name in self._nodes

    def is_converged(self) -> bool:
        """Whether the nodes that are up have the same data."""
        return len({node.digest() for node in self._nodes.values()}) <= 1

    def start(self, name: str) -> Node:
        """Start a new process on the node's disk.

        A node that is empty or restored joins the others, and time passes meanwhile.  Raises JoinError if it reaches
        none of them.
        """
        assert name not in self._nodes, f"{name} is up"
        reachable = {"listen": self._addresses[name], "role": "member"}  # a partition needs every node's address
        node = self._nodes[name] = open_node(
            self.time,
            name,
            skew=self._skews.get(name, 0),
            disk=self._disks[name],
            transport=lambda config: MemoryTransport(replace(config, **reachable), self._network),
            **self._settings | self._network_settings(name),
        )
        return node

    def add_site(self, name: str) -> Node:
        """Start the edge node of an invited site.  It is not among the `names`, which are the members."""
        self._addresses[name] = f"127.0.0.1:{len(self._addresses) + 1}"
        self._disks[name] = SimulatedDisk()
        return self.start(name)

    def _network_settings(self, name: str) -> dict[str, Any]:
        if name not in self.names:
            return {"role": "edge", "join": [self._addresses[self._founder]], "buckets": site_buckets(name)}
        if len(self.names) == 1 and not self._has_sites:
            return {}
        seeds = [self._addresses[other] for other in self.names if other != name and other not in self._spokes]
        if name in self._spokes:
            return {"join": seeds}
        return {"listen": self._addresses[name], "join": [] if name == self._founder else seeds}

    def stop(self, name: str) -> None:
        """Close the node in good order.  Time passes while it pushes its last writes."""
        self._nodes.pop(name).close()

    def kill(self, name: str) -> None:
        """End its process; see `kill_node`.  The messages that are on their way from or to it are lost."""
        kill_node(self.time, self._nodes.pop(name))
        if (transport := self._network.listening.get(self._addresses[name])) is not None:
            for end in transport.ends():
                end.sever("connection reset")
            transport.stop()

    def partition(self, *groups: Iterable[str]) -> None:
        """Cut the links between the groups, in place of any earlier partition.  The nodes not named are one more."""
        sides = [[self._addresses[name] for name in group] for group in groups]
        others = [address for address in self._addresses.values() if not any(address in side for side in sides)]
        self._network.partition([*sides, others])

    def heal(self) -> None:
        self._network.heal()

    def backup(self, name: str) -> bytes:
        """The content of a backup file of that node."""
        with self.node(name).backup_stream() as stream:
            return b"".join(stream)

    def restore(self, name: str, backup: bytes) -> Node:
        """Kill the node if it is up, replace its disk as `crdtsync restore` does, and start it.

        If another member is up, it joins that one and gets the later writes back.  Otherwise it founds a new cluster,
        and the other members lose their disks: they join it empty when they are started.
        """
        if self.is_up(name):
            self.kill(name)
        others = [each for each in self._nodes if each in self.names]
        is_alone = not others
        self._disks |= {each: SimulatedDisk() for each in (self.names if is_alone else [name])}
        self._founder = name if is_alone else others[0]
        machine = SimulatedMachine(self.time, self._disks[name], self._skews.get(name, 0))
        store = machine.open_store(None, make_config(SETTINGS | self._settings | {"name": name}))
        with tempfile.TemporaryDirectory(prefix="crdtsync-") as directory:
            file = Path(directory, "backup")
            file.write_bytes(backup)
            chain = Chain([file])
            load_chain(store, chain, None)
        assign_cluster(store, chain.last.header.cluster, new_cluster=is_alone)
        await_edge_nodes(store, chain.last.header.edge_lease_ms)
        store.close()
        return self.start(name)

    def close(self) -> None:
        """End all processes without another step."""
        for name in list(self._nodes):
            self.kill(name)
        self.time.abandon(self._wire.clock)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def _is_formed(self) -> bool:
        if len(self.names) == 1:
            return True
        states = [member["state"] for node in self._nodes.values() for member in node.members().values()]
        return states == ["member"] * len(self.names) ** 2


class Wire:
    """The task that runs what the network has scheduled, such as the arrival of a message."""

    def __init__(self, time: VirtualTime) -> None:
        self.clock, self._time = time.clock(), time
        self._actions: list[tuple[float, int, Action]] = []  # a heap
        self._numbers = itertools.count()
        self._has_earlier = Signal()
        Task("network", self._steps(), self.clock).start(time)

    def schedule(self, delay: float, action: Action) -> None:
        entry = (self._time.now + delay, next(self._numbers), action)
        heapq.heappush(self._actions, entry)
        if self._actions[0] is entry:
            self._has_earlier.set()

    def _steps(self) -> Steps[None]:
        actions = self._actions
        while True:
            while actions and actions[0][0] <= self._time.now:
                heapq.heappop(actions)[2]()
            self._has_earlier.clear()
            yield Wait(self._has_earlier, actions[0][0] - self._time.now if actions else LONG)
