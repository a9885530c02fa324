"""When a device that is leaving may end its leases.

That its writes were confirmed is not enough, because the servers may have been restored or rolled back since. The
device then holds the only copy of them, and of other nodes' writes. So it first asks a server, if it can reach one.
"""

from __future__ import annotations

from crdtsync.replication.context import Context
from crdtsync.replication.edge.holdings import Holdings
from crdtsync.replication.edge.uplink import Uplink
from crdtsync.replication.edge.uplinks import Uplinks


class Departure:
    """One call of `leave`."""

    def __init__(self, ctx: Context, holdings: Holdings, uplinks: Uplinks) -> None:
        self._ctx, self._holdings, self._uplinks = ctx, holdings, uplinks
        self._events = {bucket: ctx.store.buckets.clock(bucket) for bucket in holdings.names()}
        # A link may be dead, so only a later answer counts. A new session has nothing older.
        self._asked = {number: uplink.reports.ask() for number, uplink in uplinks.open.items()}
        self._owed: set[str] = set()  # buckets of which a server has lacked some of these events
        for uplink in uplinks.open.values():
            uplink.session.wake()

    def is_ready(self) -> bool:
        """Return whether the servers have all that the device can send them, as far as it can find out."""
        answered = [uplink for uplink in self._uplinks.open.values() if self._has_answered(uplink)]
        self._events = {bucket: self._events[bucket] for bucket in self._holdings.names() if bucket in self._events}
        for uplink in answered:
            for bucket in filter(uplink.shares, self._events):
                (self._owed.add if self._lacks(uplink, bucket) else self._owed.discard)(bucket)
        if self._holdings.pending() or not self._owed.isdisjoint(self._events):
            return False
        return len(answered) == len(self._uplinks.open) and self._uplinks.has_tried_all()

    def _has_answered(self, uplink: Uplink) -> bool:
        return uplink.reports.complete and uplink.reports.answered >= self._asked.get(uplink.link.number, 0)

    def _lacks(self, uplink: Uplink, bucket: str) -> bool:
        replica = self._ctx.replica
        if not replica.has(bucket, self._events[bucket]):  # a corrupt row has cost the device some of them
            self._events[bucket] = self._ctx.store.buckets.clock(bucket)
        durable = uplink.reports.of(bucket).synced
        return uplink.may_send(bucket) and not replica.implies(bucket, durable, self._events[bucket])
