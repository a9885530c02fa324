"""Notes what a database has while its table is compared.  Nothing of that is an edit, since `rule.py` decides."""

from __future__ import annotations

from crdtsync.hub.config.routes import Route
from crdtsync.hub.kit.equality import equal
from crdtsync.hub.mapping.pages import Arrival
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Work
from crdtsync.hub.recovery import held_rows
from crdtsync.hub.recovery.open_gaps import OpenGap
from crdtsync.hub.store.links import corrections, gaps, observation
from crdtsync.hub.store.links.edit import Snapshot, next_edit
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.links.marks import Basis


def is_observed(route: Route, gap: OpenGap | None) -> bool:
    """Return whether a table that this route reads has no trusted base, so that its rows go by `rule.py`.

    A restored hub can trust a table that it only reads, since that has none of the writes which it has forgotten.
    """
    return gap is not None and (gap.has_gone_back or (gap.lacks_base and route.exact and route.two_way))


class Observer:
    """Stands in for the finder of edits."""

    def __init__(self, route: Route, *, has_gone_back: bool = False, knows_base: bool = False) -> None:
        self._route, self._has_gone_back, self._knows_base = route, has_gone_back, knows_base

    def screen(self, work: Work, record: Record, snapshot: Snapshot, arrival: Arrival) -> Snapshot | None:
        return snapshot

    def find(self, work: Work, record: Record, snapshot: Snapshot, arrival: Arrival) -> bool:
        route, link = self._route, work.link(record, self._route.link_prefix)
        if arrival.version >= link.version:
            held_rows.end_finding(record, route, link)
            self._doubt_levels(record, link, snapshot, arrival)
            id = work.clock.unique_id()
            gaps.note_finding(link, snapshot, arrival.version, id, self._has_gone_back, self._knows_base)
            observation.note_event(link, arrival.origin.received, arrival.version, arrival.event.ref)
            record.dirty[route.link_prefix] = route.rules
            record.touch(())
        return False

    def _doubt_levels(self, record: Record, link: Link, snapshot: Snapshot, arrival: Arrival) -> None:
        """A ledger has movements that no row shows, so `doubted_counts.py` decides about a changed level."""
        for name, level in snapshot.items():
            if self._route.rules.policies.get(name) == "ledger" and not equal(level, link.present(name)):
                old, seen = link.known.get(name), link.last_seen(name)
                edit = next_edit("ledger", link.edits.get(name), old, level, arrival.time, seen)
                corrections.take_edit(link, name, edit)
                corrections.mark(link, name, Basis.FOUND, max(edit.time, arrival.time))
                corrections.attribute_edits(link, arrival.correlation)
                record.touch([name])
