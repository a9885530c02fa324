"""Separates the value that a sum had in a system at the start from the system's changes of it.

With `start = "added"`, a first value counts unless it is the record's total.  With `start = "shared"`, only the first
system's counts, and `merge/starts.py` compares the others with it.  `records/joining.py` has their state.

While a database joins, its backfill stays behind its log.  So the first sight of a row is either an update, which has
the opening as its old value, or a row that nobody has changed.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Event
from crdtsync.hub.mapping.pages import Arrival, Invalid
from crdtsync.hub.records.joining import AMOUNTS, OPENINGS, Joining, Opening, row_key, row_of, shared_counters
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Work
from crdtsync.hub.stages.edits.defaults import is_filled_in
from crdtsync.hub.store.links import assumptions, corrections
from crdtsync.hub.store.links.edit import BLANK, EXISTS, INITIAL, NEVER, UNKNOWN, Edit, Snapshot, moved
from crdtsync.hub.store.links.link import Link


def counters_before(route: Route, event: Event) -> dict[str, Any]:
    """Return by field what the counters had before an update, as far as the log says."""
    with suppress(Invalid):
        if event.old and (values := route.mapper.read({**event.data, **event.old})):
            return {name: value for name, value in values.items() if route.rules.policies.get(name) == "sum"}
    return {}


class Openings:
    """Finds the openings in the rows that one flow reads."""

    def __init__(self, route: Route, routes: Sequence[Route]) -> None:
        """`routes` are those of its entity."""
        self._route, self._flow, self._joining = route, route.flow, Joining(route.flow.entity, routes)
        sums = [name for name, policy in route.rules.policies.items() if policy == "sum"]
        self._sums = sums
        self._shared = [name for name in shared_counters(route.flow) if name in sums and not route.flow.dry_run]
        self._added = [name for name in sums if name not in self._shared and route.two_way]

    def needs_changes(self, work: Work) -> bool:
        """Return whether the system's changes have to come here, and so cannot take the compiled shortcut."""
        return self._joining.current(work.cached) is not None

    def assume_totals(self, record: Record, link: Link, snapshot: Snapshot) -> None:
        """A system whose first value of an added sum is the total only shows it, and does not add to it."""
        for name in self._added:
            if name not in link.known and snapshot.get(name, UNKNOWN) == record.merged.values.get(name):
                assumptions.assume(link, name, snapshot[name])

    def take(self, work: Work, record: Record, link: Link, snapshot: Snapshot, arrival: Arrival) -> None:
        """Note the openings and the changes of the shared counters.  Call it before the link observes the snapshot."""
        if not (self._sums and snapshot[EXISTS]) or arrival.event.own or arrival.version < link.version:
            return
        if self._route.exact and link.known.get(EXISTS):
            self._open_new_columns(work, record, link, snapshot, arrival)
        names = [name for name in self._shared if name in snapshot]
        unseen = [name for name in names if name not in link.known and name not in link.written]
        if unseen and self._is_old_row(work, record, link, arrival):
            first = snapshot | counters_before(self._route, arrival.event)
            self._open(work, record, link, {name: first[name] for name in unseen if first[name] is not None})
            self._backdate_row(record, link, arrival)
        if self._is_after_join(work, arrival):
            changed = [name for name in names if link.known.get(name, snapshot[name]) != snapshot[name]]
            for name in changed:
                self._note_amount(work, record, name, link.known[name], snapshot[name])

    def _open_new_columns(self, work: Work, record: Record, link: Link, snapshot: Snapshot, arrival: Arrival) -> None:
        """Each database's migration fills a new column, and only the first one's value counts.

        A link that has an edit of the field, and no value, has had the column before.  An opening that is not the
        column's default is left to be compared, as at the start.
        """
        for name in (name for name in self._sums if name in snapshot and name not in link.known):
            opening = counters_before(self._route, arrival.event).get(name, snapshot[name])
            has_total, has_returned = record.merged.values.get(name) is not None, name in link.edits
            if has_total and name in self._shared and opening is not None:
                row = {**arrival.event.data, **(arrival.event.old or {})}
                is_explained = name in link.written or is_filled_in(work, self._flow, name, row)
            else:
                is_explained = has_returned
            if is_explained:
                assumptions.assume(link, name, opening if has_total else None)
                self._touch(record, name)

    def _is_old_row(self, work: Work, record: Record, link: Link, arrival: Arrival) -> bool:
        """The value of a new row is a change.  But an insert can also replace an old row that the hub has not read."""
        if link.known.get(EXISTS, arrival.event.type != "insert"):
            return True
        if record.merged.deleted_at > NEVER:
            return False
        others = (work.link(record, each.link_prefix).edits.get(EXISTS) for each in self._joining.readers)
        return self._flow.name in arrival.origin.filling and any(edit and edit.time == INITIAL for edit in others)

    def _open(self, work: Work, record: Record, link: Link, values: dict[str, Any]) -> None:
        merged, key = record.merged, row_key(OPENINGS, self._route, record)
        for name, value in values.items():
            is_first = merged.values.get(name) is None or merged.time_of(name) <= BLANK
            if is_first and (merged.deleted_at > NEVER or link.history or name in link.edits):
                continue  # nothing is there to compare it with, and the link dates it as any other first value
            assumptions.assume(link, name, value)
            if is_first:
                corrections.take_edit(link, name, Edit(INITIAL, value, None, NEVER))
            record.rows[key] = row_of(work.state, record, key) | {name: list(Opening(value, is_first))}
            self._touch(record, name)

    def _backdate_row(self, record: Record, link: Link, arrival: Arrival) -> None:
        """An update that comes before the backfill shows a row that is as old as those which the backfill finds."""
        is_early = self._route.exact and arrival.event.type == "update" and self._flow.name in arrival.origin.filling
        if is_early and not (arrival.event.previous or link.may_exist or EXISTS in link.edits):
            assumptions.assume(link, EXISTS, True)
            corrections.take_edit(link, EXISTS, Edit(INITIAL, True, None, NEVER))
            self._touch(record, EXISTS)

    def _touch(self, record: Record, name: str) -> None:
        record.touch([name])
        record.dirty[self._route.link_prefix] = self._route.rules

    def _is_after_join(self, work: Work, arrival: Arrival) -> bool:
        """A backlog from before the join is part of what a dump has brought.  MySQL's log has whole seconds."""
        if (join := self._joining.current(work.cached)) is None:
            return False
        since = math.floor(join.since) if arrival.time % 1 == 0 else join.since
        return self._flow.name in join.flows or arrival.time >= since

    def _note_amount(self, work: Work, record: Record, name: str, old: Any, new: Any) -> None:
        key = row_key(AMOUNTS, self._route, record)
        amounts = row_of(work.state, record, key)
        record.rows[key] = amounts | {name: moved(amounts.get(name, 0), old, new)}
