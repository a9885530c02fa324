"""Finds the edits in a snapshot that follows a gap.  It adds the steps of the recovery to the ordinary ones."""

from __future__ import annotations

from crdtsync.hub.config.routes import Route
from crdtsync.hub.mapping.pages import Arrival
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Work
from crdtsync.hub.recovery.loaded_rows import certain_part
from crdtsync.hub.recovery.open_gaps import OpenGap, open_gap
from crdtsync.hub.recovery.rows import Recovery
from crdtsync.hub.stages.edits.finder import EditFinder, Sighting
from crdtsync.hub.store.links import pending_writes
from crdtsync.hub.store.links.edit import EXISTS, Snapshot


class RecoveringFinder:
    """Finds the edits of one flow."""

    def __init__(self, route: Route, ordinary: EditFinder) -> None:
        self._route, self._ordinary = route, ordinary

    def screen(self, work: Work, record: Record, snapshot: Snapshot, arrival: Arrival) -> Snapshot | None:
        if (gap := open_gap(work.state, self._route.flow.name)) is None:
            return self._ordinary.screen(work, record, snapshot, arrival)
        if (removals := self._ordinary.removals) is not None:
            if not gap.has_unknown_writes or work.link(record, self._route.link_prefix).has_refused_creation:
                removals.take_back_return(work, record, arrival)
            if not arrival.origin.baseline:  # a row that was found may be from before its removal
                removals.check_key(work, record, snapshot, arrival)
        is_loaded = gap.loaded_at and self._route.exact and snapshot[EXISTS] and not arrival.event.own
        return certain_part(work, self._route, record, snapshot, arrival, gap) if is_loaded else snapshot

    def find(self, work: Work, record: Record, snapshot: Snapshot, arrival: Arrival) -> bool:
        ordinary = self._ordinary
        if not self._route.exact or (gap := open_gap(work.state, self._route.flow.name)) is None:
            return ordinary.find(work, record, snapshot, arrival)
        if (sighting := ordinary.prepare(work, record, snapshot, arrival, is_entered=not gap.loaded_at)) is None:
            return False
        _note_doubts(sighting, gap)
        row = None
        if ordinary.has_rivals(record):
            row = Recovery(work, self._route, ordinary.writer, record, arrival, gap)
            replaces_row = sighting.follows_deletion or sighting.is_reinserted
            sighting.snapshot = row.prepare(sighting.snapshot, replaces_row=replaces_row)
            ordinary.defaults.assume_in_returned_columns(
                work, record, sighting.link, sighting.snapshot, arrival.event.data
            )
        ordinary.take_first_values(sighting)
        with pending_writes.still_awaiting(sighting.link, sighting.snapshot):
            ordinary.take_echo(sighting)
        ordinary.compare(sighting)
        if row is not None and sighting.edited:
            row.mark(sighting.edited)
        return ordinary.finish(sighting)


def _note_doubts(sighting: Sighting, gap: OpenGap) -> None:
    """Withdraw what the ordinary steps take for granted."""
    sighting.may_be_filled_in = True
    sighting.is_next_state = not (gap.has_unknown_writes or gap.may_have_gone_back)
    sighting.are_all_rows_linked = not (gap.lacks_base or gap.may_have_gone_back)
    if gap.may_have_gone_back:  # nobody has entered the rows that a load has brought
        sighting.is_missed = False
