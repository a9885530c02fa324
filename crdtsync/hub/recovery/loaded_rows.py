"""Keeps an emptied or replaced table from changing a known record before `rollbacks.py` has judged the whole load."""

from __future__ import annotations

import math
from collections.abc import Sequence

from crdtsync.hub.config.routes import Route
from crdtsync.hub.mapping.pages import Arrival, Item
from crdtsync.hub.records.merged import Merged
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Work
from crdtsync.hub.recovery.open_gaps import OpenGap, is_compared, note_lacking_updates, note_logged_rows, open_gap
from crdtsync.hub.store.links import assumptions, gaps
from crdtsync.hub.store.links.edit import EXISTS, Snapshot
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.state import State


def certain_part(
    work: Work, route: Route, record: Record, row: Snapshot, arrival: Arrival, gap: OpenGap
) -> Snapshot | None:
    """Return what may be taken of a logged row, or None.  That is all of it if the table has never had its key."""
    link = work.link(record, route.link_prefix)
    if record.merged.is_vacated and not link.known:
        # The link has moved with the record, but a row under the former key returns just like a deleted one.
        assumptions.assume_form(link, EXISTS, False, False, record.merged.deleted_at)
        record.dirty[route.link_prefix] = route.rules
    if arrival.origin.kind == "scan" or arrival.origin.attempts or EXISTS not in link.known:
        return row
    changed = {name for name, value in row.items() if link.known.get(name, value) != value}
    if arrival.event.type != "insert":
        is_judged = not gap.is_replaced or is_compared(work.state, route.flow.name, route.fingerprint, gap)
        if link.known[EXISTS] and is_judged and gap.is_replaced and not gap.has_logged_rows:
            return row
        if link.known[EXISTS] and (is_judged or link.synced > gap.loaded_at):
            changed &= link.versions.keys()  # those that the load's insert had changed
        if changed and not is_judged:
            note_lacking_updates(work.state, route.flow.name, are_lacking=True)
    elif changed and not gap.has_logged_rows:
        note_logged_rows(work.state, route.flow.name)
    return None if EXISTS in changed else {name: value for name, value in row.items() if name not in changed}


def note_unseen_fields(work: Work, route: Route, answered: Sequence[Item]) -> None:
    """Note the fields of updated rows that no event has shown since a gap.  Call it before the answers are stored.

    An answer advances `Link.synced` as an event does, so the row's hidden values would then pass for logged edits.
    """
    gap = open_gap(work.state, route.reading.flow.name) if route.exact else None
    if gap is None or not (since := max(gap.loaded_at, gap.lost_at)):
        return
    updates = (item for item in answered if item.intent is not None and EXISTS not in item.intent.values)
    for record in work.records(route.flow.entity, [item.renamed_to or item.write.key for item in updates]):
        link = work.link(record, route.link_prefix)
        if link.known and link.synced <= since:
            gaps.hide_fields(link)
            record.dirty[route.link_prefix] = route.rules


def is_lost_row(store: State, route: Route, merged: Merged, link: Link) -> bool:
    """Return whether a deletion counts as applied, since all that it could hit is a new row with the lost one's id.

    A verification must have missed the row since the record's deletion, or since a load that is still open.
    """
    if not (link.is_absent and route.exact) or route.flow.dry_run:
        return False
    gap = open_gap(store, route.reading.flow.name)
    restored_at = gap.since if gap is not None and gap.may_have_gone_back else math.inf
    return link.doubted[EXISTS] >= min(restored_at, math.inf if merged.exists else merged.version / 1e6)
