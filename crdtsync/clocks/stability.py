"""Causal stability: the metadata of events that every member is known to hold can be garbage-collected.

This follows Baquero, Almeida and Shoker, "Pure operation-based replicated data types", but uses the version vectors in
heartbeats instead of per-message stability.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from crdtsync.clocks.vector import Clock


class Holders(NamedTuple):
    """What a member knows of the other nodes that hold a bucket."""

    names: frozenset[str]  # the members and joiners
    is_alone: bool  # there is none of those, and no edge node has a lease
    heard_us: int  # a time that all their clocks have passed, in microseconds since 1970
    lead_us: int  # by how much the local clock is ahead of the slowest linked one
    stable: Clock  # the stable version vector, by actor id


def stable(clocks: list[Clock], actors: Iterable[int]) -> Clock:
    """Return the stable version vector: the pointwise minimum of `clocks` over `actors`, without zero entries.

    `clocks` holds one durable version vector per member, including this node, and {} for a member that has not reported
    one. If `clocks` is empty, nothing is stable.
    """
    if not clocks or not all(clocks):  # the common case until every member has reported
        return {}
    distinct = {id(clock): clock for clock in clocks}.values()  # on a spoke, most members share one vector
    lowest = {actor: min(clock.get(actor, 0) for clock in distinct) for actor in actors}
    return {actor: seq for actor, seq in lowest.items() if seq}
