"""Opens and kills real nodes that run on `VirtualTime`.

Such a node has no thread, so its background work happens only while the caller steps the time.  Read its watchers and
consumers with a timeout of 0, and do not call `wait_for`.  SQL queries still use a thread and the machine's clock.
"""

from __future__ import annotations

from typing import Any

from crdtsync.config import make_config
from crdtsync.devtools.hub_sim.machine import SimulatedDisk, SimulatedMachine
from crdtsync.devtools.hub_sim.virtual import VirtualTime
from crdtsync.errors import Closed
from crdtsync.node.node import Node, TransportFactory

# Rarer than by default, so that a run costs little.  A member still counts as absent once its link is cut.
SETTINGS: dict[str, Any] = {
    "checkpoint_interval": 10.0, "collect_interval": 10.0, "pull_interval": 10.0, "heartbeat_interval": 3.0,
    "push_delay": 0.02, "segment_bytes": 8 * 2**20,
}  # fmt: skip


def open_node(
    time: VirtualTime,
    name: str = "a",
    *,
    skew: float = 0,
    disk: SimulatedDisk | None = None,
    transport: TransportFactory | None = None,
    **settings: Any,
) -> Node:
    """Open a node whose time of day is off by `skew` seconds.  `settings` are those of `crdtsync.open`.

    Pass the `disk` of an earlier node to restart that one.
    """
    machine = SimulatedMachine(time, disk or SimulatedDisk(), skew)
    return Node(None, make_config(SETTINGS | settings | {"name": name}), transport, machine=machine)


def kill_node(time: VirtualTime, node: Node) -> None:
    """End a node and the tasks of its hub as `kill -9` would.  Its disk keeps every write that has returned.

    The node raises Closed from then on, also in the `finally` blocks of those tasks.
    """

    def killed() -> Closed:
        return Closed("The node's process has been killed.")

    node.queries.close()
    node.local.refusal = killed
    node.local.refuse_writes(killed)
    node.local.store.abandon()
    node.close()  # which only marks a node that refuses all calls
    time.abandon(node.time_source)
