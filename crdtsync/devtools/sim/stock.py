"""The audit of bounded counters that are never deleted: nothing is oversold, and no amount appears or vanishes.

At every node, whenever such a counter changes there:

- Rights plus reservations equal the increments minus the sales among the events that the node holds.
- No node's rights or reservations are negative.

And over the whole cluster, the acknowledged sales never exceed the increments.

Two things are excused.  A node that lost durable state (an old copy, a clone, a lost or damaged disk, a full resync)
may spend rights twice.  A node whose power cut took an unacknowledged decrement may be overdrawn by that amount.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

import msgspec

from crdtsync.datatypes import bounded
from crdtsync.datatypes.escrow import Accounts
from crdtsync.devtools.sim.history import Change, Clock, Fact
from crdtsync.devtools.sim.replica import SimReplica
from crdtsync.devtools.sim.world import Violation, World
from crdtsync.rows.keys import MAP, top
from crdtsync.rows.packed import Row

AUDITED = (top("tickets", bounded.CODE), top("concert", MAP).inside("tickets", bounded.CODE))


class Booking(msgspec.Struct):
    """What one operation did to a counter."""

    prefix: bytes
    added: int = 0
    taken: int = 0  # from the writer's rights: by a decrement or a reservation
    sold: int = 0  # for good: by a decrement or a commit
    lost: bool = False  # its writer restarted without it


class StockAudit:
    """Follows the bookings of one run."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.amnesic: set[str] = set()  # names of the nodes that lost durable state
        self._announced: list[tuple[bytes, Booking]] = []  # of the transaction under way, each with a row image of its
        self._bookings: dict[str, list[tuple[SimReplica, Fact, Booking]]] = {}  # by bucket
        self._unacknowledged: list[tuple[SimReplica, str, Fact, Booking]] = []
        self._unsold: Counter[tuple[str, bytes]] = Counter()  # increments minus acknowledged sales

    def announce(self, image: bytes, booking: Booking) -> None:
        """An operation has put `image`; the booking counts if its transaction commits."""
        self._announced.append((image, booking))

    def written(self, node: SimReplica, bucket: str, changes: Sequence[Change], facts: Sequence[Fact]) -> None:
        """A transaction has committed, or may have."""
        announced, self._announced = self._announced, []
        for image, booking in announced:
            for (_, _, after), fact in zip(changes, facts, strict=True):
                if after is image:  # not merely equal: a refused transaction may have put the same bytes
                    self._bookings.setdefault(bucket, []).append((node, fact, booking))
                    self._unsold[bucket, booking.prefix] += booking.added
                    if booking.sold:
                        self._unacknowledged.append((node, bucket, fact, booking))

    def restarted(self, node: SimReplica) -> None:
        """Note what a node has lost.  Callers who were waiting for its disk get no answer."""
        self._unacknowledged = [sale for sale in self._unacknowledged if sale[0] is not node]
        for bucket, bookings in self._bookings.items():
            clock = node.clock(bucket)
            for writer, fact, booking in bookings:
                booking.lost |= writer is node and not _holds(clock, fact)

    def acknowledge(self) -> None:
        """Count the sales that have reached their writer's disk, which is when their callers get an answer."""
        waiting, self._unacknowledged = self._unacknowledged, []
        for sale in waiting:
            node, bucket, fact, booking = sale
            if not (node.up and _holds(node.synced_clock(bucket), fact)):
                self._unacknowledged.append(sale)
                continue
            self.world.count("sale acknowledged")
            self._unsold[bucket, booking.prefix] -= booking.sold
            if (left := self._unsold[bucket, booking.prefix]) < 0:
                self._overdrawn(bool(self.amnesic), "oversold", f"{booking.prefix!r} of {bucket} by {-left}")

    def check(self, node: SimReplica, bucket: str, prefix: bytes, rows: Sequence[Row]) -> None:
        """Check the rows of one audited counter at one node."""
        accounts, clock = Accounts(rows, len(prefix)), node.clock(bucket)
        bookings = [
            (writer, booking)
            for writer, fact, booking in self._bookings.get(bucket, ())
            if booking.prefix == prefix and _holds(clock, fact)
        ]
        where = f"{prefix!r} of {bucket} at {node.name}"
        held = accounts.rights.total() + accounts.reserved.total()
        expected = sum(booking.added - booking.sold for _, booking in bookings)
        if held != expected:
            raise Violation(f"stock: {where} holds {held}, its increments and sales leave {expected}")
        for name, amount in accounts.reserved.items():
            if amount < 0:
                self._overdrawn(name in self.amnesic, "ended twice", f"{where}: {name} has {amount} reserved")
        for name, amount in accounts.rights.items():
            if amount < 0:
                lost = sum(booking.taken for writer, booking in bookings if booking.lost and writer.identity == name)
                excused = name in self.amnesic or amount + lost >= 0
                self._overdrawn(excused, "overdrawn", f"{where}: {name} has the rights to {amount}")

    def _overdrawn(self, excused: bool, what: str, details: str) -> None:
        if not excused:
            raise Violation(f"stock: {what}: {details}")
        self.world.count(f"{what} after {'lost state' if self.amnesic else 'a power cut'}")


def _holds(clock: Clock, fact: Fact) -> bool:
    return clock.get(fact.actor, 0) >= fact.seq
