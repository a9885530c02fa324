"""The rule that a key which was renewed in time keeps its contents.

A renewal is in time unless the clock of every member that holds the bucket has passed the deadline. The background
removal of an expired key must not be concurrent with one. A client's deletion, and a write where the key was hidden,
may remove the contents. So may the background job if the renewer was evicted, or lacked a lease after the deadline.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable
from typing import NamedTuple

from crdtsync.datatypes import expiry
from crdtsync.devtools.sim.history import Clock, Dot
from crdtsync.devtools.sim.node import SimNode
from crdtsync.devtools.sim.world import Violation
from crdtsync.kernels import row_dead, row_live_dots
from crdtsync.rows.txn import Txn, rows_below


class Renewal(NamedTuple):
    """A client has given a visible key a new deadline."""

    node: SimNode
    event: Dot
    at: int
    contents: set[Dot]
    times: dict[str, int]  # the latest time that each node's clock had shown, in microseconds


class Removal(NamedTuple):
    """A node's background job has removed an expired key."""

    node: SimNode
    seen: Clock
    at: int
    contents: set[Dot]
    holders: Collection[str]
    leased: dict[str, int]  # the edge nodes with a lease at one of those, and when they had regained it, or 0


class RenewalAudit:
    """Collects the renewals and removals of a run, and compares them at its end."""

    def __init__(self) -> None:
        self.renewals: defaultdict[tuple[str, bytes], list[Renewal]] = defaultdict(list)  # by bucket and scope
        self.removals: defaultdict[tuple[str, bytes], list[Removal]] = defaultdict(list)

    def check(self, is_excused: Callable[[str, Renewal, Removal], bool]) -> None:
        """Raise Violation if a removal has taken contents from a renewal that it had not seen."""
        for (bucket, scope), removals in self.removals.items():
            for renewal in self.renewals[bucket, scope]:
                for removal in removals:
                    if _defeats(removal, renewal) and not is_excused(bucket, renewal, removal):
                        names = f"{removal.node.name} removed {scope!r} of {bucket}, which {renewal.node.name}"
                        raise Violation(f"expiry: {names} had renewed in time")


def renewal_in(txn: Txn, scope: bytes, node: SimNode, nodes: Iterable[SimNode]) -> Renewal | None:
    """Describe the deadline that a transaction has just written, or return None if it has removed the deadline."""
    image = txn.get(expiry.HEAD + scope)
    if (deadline := expiry.deadline_of(image)) is None:
        return None
    times = {each.identity: 1000 * each.latest_wall_ms for each in sorted(nodes, key=lambda it: it.latest_wall_ms)}
    return Renewal(node, dots_of(node, [image]).pop(), deadline.at, contents_of(txn, scope, node), times)


def contents_of(txn: Txn, scope: bytes, node: SimNode) -> set[Dot]:
    """Return the events that make up the value of a key or field."""
    return dots_of(node, (image for _, image in rows_below(txn, scope)))


def dots_of(node: SimNode, images: Iterable[bytes | None]) -> set[Dot]:
    """Return the live events of some rows."""
    live = (image for image in images if image is not None and not row_dead(image))
    return {(node.replica.actor_id(actor), seq) for image in live for actor, seq in row_live_dots(image)}


def _defeats(removal: Removal, renewal: Renewal) -> bool:
    actor, seq = renewal.event
    is_unseen = actor >= 0 and seq > removal.seen.get(actor, 0)  # a negative actor wrote before it had a cluster
    is_in_time = any(renewal.times.get(holder, removal.at) < removal.at for holder in removal.holders)
    return is_unseen and is_in_time and renewal.at > removal.at and not renewal.contents.isdisjoint(removal.contents)
