"""Causal stability: the metadata of events that every member is known to hold can be garbage-collected.

This follows Baquero, Almeida and Shoker, "Pure operation-based replicated data types", but uses the version vectors in
heartbeats instead of per-message stability.
"""

from __future__ import annotations

from collections.abc import Iterable

from crdtsync.clocks.vector import Clock


def stable(clocks: list[Clock], actors: Iterable[int]) -> Clock:
    """Return the stable version vector: the pointwise minimum of `clocks` over `actors`, without zero entries.

    `clocks` holds one durable version vector per member, including this node, and {} for a member that has not reported
    one. If `clocks` is empty, nothing is stable.
    """
    if not clocks or not all(clocks):  # the common case until every member has reported
        return {}
    lowest = {actor: min(clock.get(actor, 0) for clock in clocks) for actor in actors}
    return {actor: seq for actor, seq in lowest.items() if seq}
