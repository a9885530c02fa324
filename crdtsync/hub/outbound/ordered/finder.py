"""Finds the changes that a group's flows deliver in a turn.

One-way flows take a window of the change log.  Two-way flows write differences from the present, so they take all that
is due at a moment at which no source is inside a transaction.

A flow that has been left out, or makes its first copy, can be far behind the others.  In one window with them, its old
changes would hold up their new ones.  So such flows have a window of their own until they have caught up.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping

from crdtsync.hub.core.pipeline import Pipeline
from crdtsync.hub.outbound.ordered.member import Due, Member
from crdtsync.hub.outbound.ordered.pieces import pieces_of
from crdtsync.hub.outbound.ordered.rewinding import Rewinder
from crdtsync.hub.outbound.ordered.window import CHANGES_MIN, RECORDS_MAX, Ends, Window

OPEN_SECONDS = 30.0  # for which the rest of a source's transaction is awaited

Dues = dict[Member, Due]


class Finder:
    """Use it under the pipeline's lock."""

    def __init__(self, pipeline: Pipeline) -> None:
        self._pipeline = pipeline
        self.takes_all = False  # of a backlog, as far as one transaction can
        self._ends: dict[str, Ends] = {}  # of the change log, by entity
        self._open_spans: dict[str, float] = {}  # that are still awaited, by entity
        self._open_since: dict[float, float] = {}  # by when a span began, since when it is known to be open
        self._was_whole_at = pipeline.clock.monotonic()  # when no span was open
        self._last_turn: set[Member] = set()
        self._behind: set[Member] = set()

    def find(self, dues: Dues) -> bool:
        """Fill in the changes that are due.  Returns whether more are waiting."""
        self._look(dues)
        logged = {member: due for member, due in dues.items() if member.cursor is not None}
        self._behind |= {member for member in logged if member not in self._last_turn or not member.first_copy.is_done}
        self._last_turn = set(dues)
        if self._behind >= logged.keys():
            self._behind.clear()
        more = self._take_window({member: due for member, due in logged.items() if member not in self._behind})
        if self._take_window({member: due for member, due in logged.items() if member in self._behind}):
            more = True
        else:
            self._behind.clear()
        room = RECORDS_MAX
        for member, due in dues.items():
            if member not in logged and not self._awaits_span(member):
                member.take_rows(due, room if member.first_copy.is_done else min(room, CHANGES_MIN))
                room -= len(due.keys)
                more |= due.has_rows and not due.is_all
        return more

    def stay(self, dues: Dues) -> None:
        """Take no changes, so that requests get the state that the flows have delivered last."""
        self._look(dues)
        self._share_out({member: due for member, due in dues.items() if member.cursor is not None}, 0)

    def _look(self, dues: Dues) -> None:
        """Read the ends of the log and the open spans, as of one moment."""
        log, entities = self._pipeline.change_log, {member.flow.entity for member in dues}
        logged = {member.flow.entity for member in dues if member.cursor is not None}
        while True:  # the lock does not hold back what other nodes write
            self._ends = {entity: log.ends(entity) for entity in logged}
            spans = self._pipeline.boundaries.open_spans(entities)
            if self._pipeline.layouts.standing.alone or all(log.ends(each) == self._ends[each] for each in logged):
                break
        now = self._pipeline.clock.monotonic()
        since = self._open_since = {began: self._open_since.get(began, now) for began in spans.values()}
        self._open_spans = {entity: began for entity, began in spans.items() if now < since[began] + OPEN_SECONDS}
        if not self._open_spans:
            self._was_whole_at = now

    def _take_window(self, dues: Dues) -> bool:
        """Returns whether more changes are waiting."""
        if not dues:
            return False
        window = self._share_out(dues, sys.maxsize if self.takes_all else None)
        while window.spans > 1 and len(pieces_of(self._pipeline.state.rows, dues)) > 1:
            window = self._share_out(dues, max(window.changes // 4, 1))
        overtaken = [member for member in dues if window.has_lost_its_place(member.flow.name)]
        for member in overtaken:
            member.leave_log(dues[member])
        return window.is_full or bool(overtaken)

    def _share_out(self, dues: Mapping[Member, Due], changes_max: int | None) -> Window:
        cursors = {member.flow.name: member.cursor for member in dues if member.cursor is not None}
        window = Window(self._pipeline.change_log, cursors, self._ends, self._open_spans, changes_max)
        for member, due in dues.items():
            share = due.share = window.shares[member.flow.name]
            due.keys, due.is_all, due.rewinder = list(share.versions), not share.unread, Rewinder(self._pipeline, share)
        return window

    def _awaits_span(self, member: Member) -> bool:
        """A two-way flow must also get its turn beside sources that are always inside some transaction."""
        if not (member.route.two_way and member.flow.entity in self._open_spans):
            return False
        return self._pipeline.clock.monotonic() < self._was_whole_at + OPEN_SECONDS
