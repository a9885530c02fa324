"""Keeps everything out of a database's share of a counter but the application's changes of the present row.

A link's edit of a counter is the total of those changes, and each is the difference between two states in the log.
A mistake in that total stays for good, whereas the next delivery corrects any other.
"""

from __future__ import annotations

from collections.abc import Sequence

from crdtsync.hub.config.routes import Route
from crdtsync.hub.stages.core.pages import Arrival
from crdtsync.hub.store.links.edit import EXISTS, INITIAL, NEVER, TICK, Snapshot
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.logs import verifications
from crdtsync.hub.store.logs.verifications import OpenGap
from crdtsync.hub.store.records.record import Record
from crdtsync.hub.store.records.work import Work


class Counters:
    """Looks after the counters that one flow reads.  `readers` are all routes that read its entity."""

    def __init__(self, route: Route, readers: Sequence[Route]) -> None:
        self._route = route
        self._others = [each for each in readers if each.exact and each is not route and not each.flow.movements]
        self._names = {name for name, policy in route.rules.policies.items() if policy == "sum"}

    def prepare(
        self, work: Work, record: Record, snapshot: Snapshot, arrival: Arrival, gap: OpenGap | None
    ) -> Snapshot:
        """Call it before the link takes a snapshot.  Returns the part of the snapshot to take."""
        if not (self._names and self._route.exact and snapshot[EXISTS]):
            return snapshot
        link = work.link(record, self._route.link_prefix)
        if record.merged.deleted_at > NEVER:
            self._forget_deleted_rows(work, record, link)
        if gap is not None and gap.has_unknown_writes:
            self._take_lost_increments(link, arrival, gap)
        elif self._is_ahead_of_log(arrival):
            mixed = self._names & link.written.keys() & link.known.keys()
            return {name: value for name, value in snapshot.items() if name not in mixed}
        return snapshot

    def _is_ahead_of_log(self, arrival: Arrival) -> bool:
        """Return whether a backfill has read the row, in which the hub's increments would pass for edits.

        Verification waits for the log.  Without verification, a backfill is the only way to find what a log has lost.
        """
        is_backfill = arrival.origin.baseline and arrival.correlation != verifications.CORRELATION
        return is_backfill and bool(self._route.flow.verify)

    def _take_lost_increments(self, link: Link, arrival: Arrival, gap: OpenGap) -> None:
        """A row has the increments that were answered before its version, even if the log has lost their echoes."""
        if gap.may_have_gone_back or "failover" in gap.kinds:
            return
        for name in self._names & link.pending.keys() & link.pending_versions.keys():
            if not link.is_written_after(name, arrival.version):
                link.take_echo(name, link.pending[name])

    def _forget_deleted_rows(self, work: Work, record: Record, link: Link) -> None:
        """A record that is created again starts from nothing, also in a database that never got the deletion."""
        merged = record.merged
        for name in self._names & link.edits.keys():
            if link.edits[name].time <= merged.deleted_at:
                del link.edits[name]
        writes_all_links = work.entity(record.entity).layout.renames
        for other in self._others if writes_all_links and not (merged.exists or self._route.flow.dry_run) else ():
            old_row = work.link(record, other.link_prefix)
            if old_row.created_at <= merged.deleted_at and not self._names.isdisjoint(old_row.edits):
                old_row.edits = {name: edit for name, edit in old_row.edits.items() if name not in self._names}
                record.dirty[other.link_prefix] = other.rules

    def date_edits(self, record: Record, link: Link, edited: list[str]) -> None:
        """Date a change after the counter's earlier ones, so that the new total is attributed to its system."""
        merged = record.merged
        for name in () if self._route.rules.history else self._names.intersection(edited):
            if max(INITIAL, merged.deleted_at) < link.edits[name].time <= merged.time_of(name):
                link.edits[name].time = merged.time_of(name) + TICK
