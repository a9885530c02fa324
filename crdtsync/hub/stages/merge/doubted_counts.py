"""Asks a person about a level that was found after a gap, and may be a count or the hub's own write.

Taken for a count, the hub's write would supersede sales that it lacks.  Taken for the hub's, a count would be lost.  So
the ledger goes on without it, and the database keeps the level until the conflict is closed.  Its kind is
`unexplained`, and it has the `link`.  The record's mark of it outlasts it, so that the edit is not asked about again.
"""

from __future__ import annotations

import logging
from typing import Any

from crdtsync.hub.config.routes import Route
from crdtsync.hub.records.ledger_reads import counted_at, level_at
from crdtsync.hub.records.merged import ConflictMark, doubt_name
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Work
from crdtsync.hub.stages.merge import level_conflicts
from crdtsync.hub.stages.merge.conflicts import Conflicts
from crdtsync.hub.stages.merge.level_conflicts import Row
from crdtsync.hub.stages.merge.policies import Candidate

log = logging.getLogger("crdtsync.hub")


class DoubtedCounts:
    """Of one entity.  `routes` are the flows that read its records."""

    def __init__(self, routes: list[Route], conflicts: Conflicts) -> None:
        self._routes, self._conflicts = {route.flow.link: route for route in routes}, conflicts

    def split(self, record: Record, name: str, edits: list[Candidate]) -> tuple[list[Candidate], list[Candidate]]:
        """The edits of a ledger that are counts, and those that are doubted."""
        times = {link: record.links[route.link_prefix].doubted.get(name) for link, route in self._routes.items()}
        doubted = [one for one in edits if times.get(one.link) == one.time]
        return [one for one in edits if one not in doubted], doubted

    def review(self, work: Work, record: Record, name: str, doubted: list[Candidate]) -> None:
        """Open and close the conflicts about a ledger, once its level is published."""
        edits = {one.link: one for one in doubted if one.value is not None}
        for link in self._routes if edits or record.merged.conflicts else ():
            edit, slot = edits.get(link), doubt_name(name, link)
            mark = record.merged.conflicts.get(slot)
            if edit is None or (mark is not None and mark.since != edit.time):
                self._lapse(record, name, slot, "The level has changed there since.")
                mark = None
            if edit is None or (mark is not None and not mark.kind):
                continue
            if reason := self._why_settled(work, record, name, edit):
                self._lapse(record, name, slot, reason)
                record.merged.conflicts[slot] = ConflictMark(mark.id if mark else "", "", edit.time)
                record.merged_changed = True
            elif mark is None:
                self._open(work, record, name, edit)

    def _why_settled(self, work: Work, record: Record, name: str, edit: Candidate) -> str:
        if counted_at(work, record, [name]) >= edit.time:
            return "The stock was counted since."
        return "The ledger had that level too." if self._level_then(work, record, name, edit) == edit.value else ""

    def _level_then(self, work: Work, record: Record, name: str, edit: Candidate) -> int:
        """What the hub would have written at the time of the edit, given the movements that it has now."""
        level, least = level_at(work, record, name, edit.time), self._routes[edit.link].flow.fields[name].min
        return level if least is None else max(level, least)

    def _lapse(self, record: Record, name: str, slot: str, reason: str) -> None:
        self._conflicts.close(record, slot, "lapsed", record.merged.values[name], reason=reason)

    def _open(self, work: Work, record: Record, name: str, edit: Candidate) -> None:
        flow = self._routes[edit.link].flow
        cause = (
            f"The log of {flow.system} has a gap, so the hub cannot tell whether somebody has counted {edit.value:,} "
            f"there (side {flow.system}), or whether the hub has written that itself (the other side)."
        )
        ours = self._level_then(work, record, name, edit)
        row = level_conflicts.new_row(record, flow.system, name, flow.fields[name], ours, edit.value, cause)
        row["sides"][0]["time"], row["link"] = edit.time, edit.link
        self._conflicts.add(record, doubt_name(name, edit.link), row, edit.time)
        log.warning("%s: %s Decide with: crdtsync hub conflicts show %s", record.name, cause, row["id"])


def is_doubt(row: Row) -> bool:
    return "link" in row


def resolve(conflicts: Conflicts, record: Record, row: Row, value: Any, by: str, reason: str) -> float | None:
    """Close the conflict.  Returns the time at which `value` is to be counted, unless the ledger stays as it is."""
    slot, (theirs, ours) = doubt_name(row["field"], row["link"]), row["sides"]
    if type(value) is not int:
        conflicts.refuse(record, slot, f"The resolution by {by} was refused: a level needs a whole number.")
        return None
    conflicts.close(record, slot, "resolved", value, by=by, reason=reason)
    record.touch(())
    if value == ours["value"]:
        return None
    return float(theirs["time"]) if value == theirs["value"] else record.clock.time()
