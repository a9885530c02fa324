"""Which server a device dials next, and which buckets it asks it for.

A device uses one server if one holds all its buckets. Otherwise each bucket still belongs to exactly one link, which is
possible because patterns are either nested or disjoint. After a failover it also dials the previous server once more,
to end the lease that would hold back garbage collection there.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from crdtsync.membership.placement import intersection, overlaps, subsumes
from crdtsync.membership.records import MEMBER, MemberRecord, Patterns
from crdtsync.replication.context import Context
from crdtsync.replication.edge.admission import served_by
from crdtsync.replication.links.names import Names

BACKOFF_FIRST = 0.05  # seconds before the second attempt; it doubles up to reconnect_max
RELEASE_SLOWER = 30  # an attempt to end a lease backs off up to this multiple of reconnect_max
Assigned = Mapping[str, Patterns]  # linked server -> the patterns of its session


class Failure(NamedTuple):
    """The failed attempts to use one address."""

    times: int
    at: float
    jitter: float


def offer(record: MemberRecord | None, wanted: Patterns) -> Patterns:
    """Return the wanted patterns that a server can serve. One without a record is about to found its cluster."""
    first, second = served_by(record)
    return intersection(intersection(first, second), wanted)


def assign(offered: Patterns, others: Assigned) -> tuple[Patterns, list[str]]:
    """Return the patterns to ask a new server for, and the servers whose sessions that replaces."""
    kept = [patterns for patterns in others.values() if not all(subsumes(offered, p) for p in patterns)]
    mine = tuple(p for p in offered if not any(subsumes(patterns, p) for patterns in kept))
    return mine, [name for name, patterns in others.items() if not patterns or overlaps(patterns, mine)]


def adds(offered: Patterns, assigned: Assigned) -> int:
    """Return how many of a server's patterns no session covers."""
    return sum(not any(subsumes(patterns, p) for patterns in assigned.values()) for p in offered)


class Routes:
    """The addresses that a device knows, and their back-off."""

    def __init__(self, ctx: Context) -> None:
        self.ctx = ctx
        self.seeds = list(ctx.settings.join)
        self.names = Names(ctx)
        self.nodes: dict[str, str] = {}  # seed address -> the server last met there
        self.failures: dict[str, Failure] = {}

    def seed_addresses(self, seeds: Iterable[str]) -> list[str]:
        """Return the seeds, and the addresses of those DNS names that have several."""
        return list(dict.fromkeys([*seeds, *self.names.expand(seeds)]))

    def offers(self, wanted: Patterns) -> dict[str, Patterns]:
        """Return what each known server can serve."""
        members = self.ctx.store.identity.members()
        return {name: offer(record, wanted) for name, record in members.items() if record.state == MEMBER}

    def _addresses(self) -> dict[str, str]:
        """Return {address: server}, with "" for a seed that has not been reached."""
        members = self.ctx.store.identity.members().values()
        found = {address: self.nodes.get(address, "") for address in self.seed_addresses(self.seeds)}
        if self.ctx.settings.is_site:  # its firewall may allow only the address of its invitation
            return found
        return found | {record.address: record.node for record in members if record.state == MEMBER and record.address}

    def for_session(self, wanted: Patterns, assigned: Assigned, leased: Iterable[str]) -> list[str]:
        """Return the addresses at which another session would help, the most promising first."""
        gains = {name: adds(offered, assigned) for name, offered in self.offers(wanted).items()}
        if assigned and not any(gains.values()):
            return []
        nodes = {a: node for a, node in self._addresses().items() if not assigned or not node or gains.get(node)}
        order = self.ctx.rng.sample(sorted(nodes), len(nodes))
        return sorted(order, key=lambda a: (self._failed_at(a), -gains.get(nodes[a], 0), nodes[a] not in leased))

    def for_release(self, servers: Iterable[str]) -> list[str]:
        """Return the addresses of these servers, the one that failed longest ago first."""
        return sorted((a for a, node in self._addresses().items() if node in servers), key=self._failed_at)

    def _failed_at(self, address: str) -> float:
        return self.failures[address].at if address in self.failures else float("-inf")

    def not_before(self, address: str, release: bool) -> float:
        """Return the earliest time to dial an address."""
        failure = self.failures.get(address)
        if failure is None:
            return float("-inf")
        most = self.ctx.settings.reconnect_max * (RELEASE_SLOWER if release else 1)
        return failure.at + min(BACKOFF_FIRST * 2.0 ** min(failure.times - 1, 32), most) * failure.jitter

    def failed(self, address: str) -> None:
        """Back off from an address."""
        times = self.failures[address].times if address in self.failures else 0
        known = self._addresses()
        self.failures = {one: failure for one, failure in self.failures.items() if one in known}
        self.failures[address] = Failure(times + 1, self.ctx.now, self.ctx.rng.uniform(0.5, 1.0))

    def met(self, address: str, node: str) -> None:
        """Record which server is at a seed address."""
        seeds = self.seed_addresses(self.seeds)
        self.nodes = {one: name for one, name in (self.nodes | {address: node}).items() if one in seeds}
