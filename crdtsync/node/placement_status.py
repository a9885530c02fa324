"""The "placement" section of a node's status: what each member holds, and the buckets with too few holders."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

from crdtsync.membership.placement import Placement, matches, subsumes
from crdtsync.membership.records import MEMBER, Holding
from crdtsync.membership.workers import parent_of
from crdtsync.rows.keys import RESERVED_BUCKETS

if TYPE_CHECKING:
    from crdtsync.node.local import LocalReplica

# The fields that a member's engine adds.
NO_CHANGE: dict[str, Any] = {"to_copy": [], "to_hand_over": [], "waits_for": [], "lost": {}, "setting_problem": ""}


def placement_status(local: LocalReplica, from_engine: dict[str, Any] | None = None) -> dict[str, Any]:
    """Return the status's section on placement."""
    holdings, least = local.holdings, local.config.holders_min
    placement = holdings.placement()
    holders = _holders_by_pattern(placement)
    names = [name for name in local.store.buckets.names() if name not in RESERVED_BUCKETS]
    needed = min(least, _machines(placement.others(""))) if placement.partial else 0
    buckets = {name: placement.ready_holders(name) for name in names}
    # "*" stands for whatever no other pattern names, which may be nothing, so only its existing buckets are judged.
    named = {pattern: found for pattern, found in holders.items() if pattern != "*"}
    judged = named | {name: found for name, found in buckets.items() if not matches(named, name)}
    own = _holding(holdings.own())
    if holdings.has_all_it_can_get():
        own["loading"] = []
    return {
        "partial": placement.partial or not holdings.all,
        "holders_min": least,
        "own": own,
        "members": {name: _holding(holding) for name, holding in placement.holdings.items()},
        "patterns": holders,
        "buckets": {name: {"access": holdings.access(name), "holders": found} for name, found in buckets.items()},
        "under_replicated": {name: found for name, found in judged.items() if _machines(found) < needed},
        **(NO_CHANGE | (from_engine or {})),
    }


def _machines(members: Iterable[str]) -> int:
    """Count a node and its workers as one, since they fail together."""
    return len({parent_of(name) for name in members})


def _holding(holding: Holding) -> dict[str, list[str]]:
    return {
        "buckets": list(holding.wanted),
        "loading": [pattern for pattern in holding.wanted if not subsumes(holding.ready, pattern)],
        "dropping": [pattern for pattern in holding.ready if not subsumes(holding.wanted, pattern)],
    }


def _holders_by_pattern(placement: Placement) -> dict[str, list[str]]:
    """Return, for each pattern of any member, the members that serve all of its buckets."""
    every = placement.holdings
    patterns = sorted({pattern for holding in every.values() for pattern in holding.wanted})
    serving = {name: holding for name, holding in every.items() if placement.members[name].state == MEMBER}
    return {
        pattern: [name for name, it in serving.items() if subsumes(it.ready, pattern) and subsumes(it.wanted, pattern)]
        for pattern in patterns
    }
