"""Notes what a database has while its table is compared.  Nothing of that is an edit, since `rule.py` decides."""

from __future__ import annotations

from crdtsync.hub.config.routes import Route
from crdtsync.hub.kit.equality import equal
from crdtsync.hub.mapping.pages import Arrival
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Work
from crdtsync.hub.recovery import held_rows
from crdtsync.hub.recovery.open_gaps import OpenGap
from crdtsync.hub.stages.edits.finder import Finder
from crdtsync.hub.store.links import corrections, gaps, observation
from crdtsync.hub.store.links.edit import EXISTS, Snapshot, next_edit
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


class ForgottenRows:
    """Stands in for the finder of a restored hub where the known rows have a base, as in a shop or a one-way source.

    A row that is newer than the backup has none.  Another system may have changed or deleted its copy of that row.
    """

    def __init__(self, route: Route, others: Finder) -> None:
        self._prefix, self._observer, self._others = route.link_prefix, Observer(route), others

    def screen(self, work: Work, record: Record, snapshot: Snapshot, arrival: Arrival) -> Snapshot | None:
        return self._finder(work, record, snapshot).screen(work, record, snapshot, arrival)

    def find(self, work: Work, record: Record, snapshot: Snapshot, arrival: Arrival) -> bool:
        return self._finder(work, record, snapshot).find(work, record, snapshot, arrival)

    def _finder(self, work: Work, record: Record, snapshot: Snapshot) -> Finder:
        link = work.link(record, self._prefix)
        return self._observer if link.found or (snapshot[EXISTS] and not link.may_exist) else self._others
