"""The interface through which the workloads write to a simulated cluster."""

from __future__ import annotations

from typing import Protocol

from crdtsync.devtools.sim.checkers import Checkers
from crdtsync.devtools.sim.leftovers import LeftoverAudit
from crdtsync.devtools.sim.node import SimNode, Written
from crdtsync.devtools.sim.plan import Plan
from crdtsync.devtools.sim.workload import Operation
from crdtsync.devtools.sim.world import World
from crdtsync.storage.idempotency_table import Request


class Target(Protocol):
    """What a workload needs from the cluster. `cluster.Cluster` implements and documents it."""

    regained: dict[str, int]
    world: World
    plan: Plan
    checkers: Checkers
    endings: LeftoverAudit
    operations: int
    nodes: dict[str, SimNode]

    def writable(self) -> list[SimNode]: ...
    def working(self) -> bool: ...
    def write(
        self, node: SimNode, bucket: str, operations: list[Operation], request: Request | None = None
    ) -> Written | None: ...
