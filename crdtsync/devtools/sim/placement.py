"""The operator's choice of the buckets that each node holds."""

from __future__ import annotations

import random
from collections.abc import Sequence
from functools import reduce

from crdtsync.devtools.sim.history import Clock
from crdtsync.devtools.sim.node import SimNode
from crdtsync.devtools.sim.plan import EVERYTHING, PATTERNS, Patterns, Plan, names
from crdtsync.devtools.sim.world import World
from crdtsync.membership.placement import ABSENT, DROPPING, HELD


class Placer:
    """Gives each node its patterns, changes them, and records what a new holder must load."""

    def __init__(self, world: World, plan: Plan, nodes: dict[str, SimNode]) -> None:
        self.world, self.plan, self.nodes = world, plan, nodes
        self._rng = random.Random(f"patterns {world.seed}")

    def place(self, node: SimNode, patterns: Patterns | None = None) -> None:
        """Give a new node these patterns, or random ones. Call before it is among `nodes`."""
        if node.edge or self.plan.placement:
            node.replica.patterns = patterns or self._rng.choice(PATTERNS)
            node.replica.owed = {b: self._common(node, b) for b in self.plan.buckets if node.replica.wants(b)}

    def change(self, node: SimNode, patterns: Patterns | None = None) -> bool:
        """Give a running node these patterns, or random ones. Return False if it refuses."""
        patterns, replica = patterns or self._rng.choice(PATTERNS), node.replica
        wanted = [bucket for bucket in self.plan.buckets if names(patterns, bucket)]
        new = {bucket: self._common(node, bucket) for bucket in wanted if replica.access(bucket) == ABSENT}
        if not node.set_buckets(patterns):
            return False
        replica.owed = {bucket: owed for bucket, owed in replica.owed.items() if bucket in wanted} | new
        return True

    def _common(self, node: SimNode, bucket: str) -> Clock:
        """Return the events that are on the disk of every member from which a node might load a bucket."""
        others = [other.replica for other in self.nodes.values() if other is not node and not other.edge]
        clocks = [other.durable_clock(bucket) for other in others if other.wants(bucket) or other.durable_clock(bucket)]
        return reduce(_meet, clocks) if clocks else {}

    def corrupt_last_holder(self, members: Sequence[SimNode]) -> SimNode | None:
        """Return a member that has corrupt rows in the only complete copy of a bucket. Nothing can repair those."""
        for bucket in self.plan.buckets if self.plan.placement else ():
            copies = [node for node in members if not node.edge and node.replica.access(bucket) in (HELD, DROPPING)]
            if len(copies) == 1 and copies[0].replica.holds_damage(bucket):
                return copies[0]
        return None

    def orphaned(self, members: Sequence[SimNode]) -> str:
        """Return a bucket that no member wants any more, after giving all buckets to one of them; else "".

        The operator first accepts what each member wants. That can differ from its setting: it keeps the buckets that
        nobody else holds, and a change may have been lost in a crash.
        """
        servers = [node for node in members if not node.edge]
        for node in servers if self.plan.placement else ():
            node.replica.patterns = node.replica.wanted()
        for bucket in self.plan.buckets if self.plan.placement else ():
            if not any(node.replica.wants(bucket) for node in servers):
                self.world.count("bucket without a holder")
                self.change(self._rng.choice(servers), EVERYTHING)
                return f"no member wants {bucket}"
        return ""


def _meet(one: Clock, other: Clock) -> Clock:
    return {actor: min(seq, other[actor]) for actor, seq in one.items() if actor in other}
