"""Counts the openings of a shared counter once, and asks a person if they differ.

The record starts from the first opening that the hub has read.  Another one opens a conflict of the kind `start`, whose
sides are the openings, and whose `value` is the one that the record has started from.  Meanwhile all changes are added
up as usual, but the counter is not written to a system that differs.  The answer moves the total by its distance from
that `value`, so it keeps every later change.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from crdtsync.hub.config.routes import Route
from crdtsync.hub.records.joining import AMOUNTS, OPENINGS, Join, Joining, Opening, row_key, row_of
from crdtsync.hub.records.merged import ConflictMark, Merged, doubt_name
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Work
from crdtsync.hub.spec import Entity
from crdtsync.hub.stages.merge.candidates import Editor, candidates_of
from crdtsync.hub.stages.merge.conflicts import Conflicts, sides_of
from crdtsync.hub.stages.merge.corrections import correct
from crdtsync.hub.stages.merge.policies import RESOLUTION, Candidate
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import BLANK, INITIAL, NEVER, TICK, moved, total

KIND = "start"
REASON = (
    "This counter had different values when the hub began to follow these systems. Choose the one that was right then. "
    "All changes since are added to it."
)

Row = dict[str, Any]


class Starts:
    """Compares the openings of one entity's counters."""

    def __init__(self, entity: Entity, routes: Sequence[Route], conflicts: Conflicts) -> None:
        """`routes` are those that read its records."""
        self._routes, self._conflicts, self._joining = routes, conflicts, Joining(entity.name, routes)
        self._fields = entity.fields
        self._counters = [name for name, field in entity.fields.items() if field.start == "shared"]

    def review(self, work: Work, record: Record, editors: list[Editor], *, has_remote_edits: bool) -> None:
        """Take the new openings, and open, update or close their conflicts.  Call it before the fields are merged."""
        if record.merged.conflicts:
            asked = {slot.rpartition("@")[0] for slot, mark in record.merged.conflicts.items() if mark.kind == KIND}
            plain = [name for name in asked if name not in self._fields or self._fields[name].merge != "sum"]
            self.lapse(record, plain, "The field is no longer a counter.")
        if not self._counters:
            return
        rows = {route.flow.link: self._take_openings(work, record, route, has_remote_edits) for route in self._routes}
        for name in self._counters:
            openings = {link: Opening(*row[name]) for link, row in rows.items() if name in row}
            if record.edited is None and name not in record.merged.store_edits:
                openings = self._counted_apart(work, record, name) | openings
            if not (openings or open_marks(record.merged, name)):
                continue
            _count_once(record, name, openings, candidates_of(record.merged, editors, name))
            candidates = candidates_of(record.merged, editors, name)
            if candidates and (open_marks(record.merged, name) or not _is_only_start(openings, candidates)):
                self._compare(work, record, name, openings, total([one.value or 0 for one in candidates]))

    def resolve(self, work: Work, record: Record, row: Row, value: Any, by: str, reason: str) -> None:
        """Let the counter have started from a person's value.  Merge the record afterwards."""
        name, now = row["field"], work.clock.time()
        if (value or 0) != row["value"]:
            correct(record, name, row["value"], value, max(now, record.merged.time_of(name) + TICK))
        record.cause.system, record.cause.time = RESOLUTION, now
        record.cause.resolved.append(name)
        record.touch([name])
        for slot in open_marks(record.merged, name):
            self._conflicts.close(record, slot, "resolved", value, by=by, reason=reason)

    def lapse(self, record: Record, names: Iterable[str], reason: str) -> None:
        """Close the conflicts about these counters, which need no answer any more."""
        for slot in [slot for name in names for slot in open_marks(record.merged, name)]:
            self._conflicts.close(record, slot, "lapsed", None, reason=reason)

    def _take_openings(self, work: Work, record: Record, route: Route, has_remote_edits: bool) -> Row:
        if not (record.rows or has_remote_edits):
            return {}
        key = row_key(OPENINGS, route, record)
        found: Row = record.rows.pop(key, None) or {}
        if has_remote_edits and (stored := work.state.rows.get(key)):
            record.rows[key] = None
            return {**stored, **found}
        return found

    def _counted_apart(self, work: Work, record: Record, name: str) -> dict[str, Opening]:
        """Return the openings from which several nodes have each started the record, while they all merged."""
        found, join = {}, self._joining.current(work.cached)
        for route in self._routes:
            link = work.link(record, route.link_prefix)
            edit = link.edits.get(name)
            if edit is None or edit.value is None or name in link.written or edit.value != link.known.get(name):
                continue
            if INITIAL in (edit.time, edit.after):
                found[route.flow.link] = Opening(edit.value if edit.time == INITIAL else edit.old, True)
            elif join and route.flow.name in join.flows and link.created_at == INITIAL:
                added = row_of(work.state, record, row_key(AMOUNTS, route, record)).get(name, 0)
                if value := moved(0, added, edit.value):
                    found[route.flow.link] = Opening(value, True)
        return found if len(found) > 1 else {}

    def _compare(self, work: Work, record: Record, name: str, openings: dict[str, Opening], present: Any) -> None:
        join, slots = self._joining.current(work.cached), open_marks(record.merged, name)
        start = expected = moved(present, total(self._amounts(work, record, name, join)), 0)
        differing, since = {}, join.since if join else NEVER
        if slots:
            mark = record.merged.conflicts[slots[0]]
            if not (row := row_of(work.state, record, state.OPEN_CONFLICTS + mark.id)):
                return
            differing = {side["system"]: side["value"] for side in row["sides"] if side["value"] != row["value"]}
            if join is None or mark.since != since:  # only within its own join can a backlog still move the start
                start, since = row["value"], mark.since or NEVER
            if start == row["value"] and not openings:
                return
        for route in (each for each in self._routes if each.flow.link in openings):
            differing[self._side_of(route)] = moved(openings[route.flow.link].value, expected, start)
        if any(value != start for value in differing.values()):
            self._ask(work, record, name, start, differing, since)
        else:
            self.lapse(record, [name], "Earlier changes have explained the difference.")

    def _amounts(self, work: Work, record: Record, name: str, join: Join | None) -> list[Any]:
        """Return what each link has added to the counter since the join began."""
        keys = [row_key(AMOUNTS, route, record) for route in self._routes] if join else []
        return [row_of(work.state, record, key).get(name, 0) for key in keys]

    def _side_of(self, route: Route) -> str:
        is_only = sum(each.flow.system == route.flow.system for each in self._routes) == 1
        return route.flow.system if is_only else route.flow.link

    def _ask(self, work: Work, record: Record, name: str, start: Any, differing: Row, since: float) -> None:
        """Open or update the one conflict.  It has a mark for each link that keeps its own value meanwhile."""
        having = (route for route in self._routes if name in work.link(record, route.link_prefix).known)
        links = {self._side_of(route): route.flow.link for route in having}
        sides = [Candidate(side, links[side], INITIAL, differing.get(side, start), None, NEVER) for side in links]
        agreeing = [side for side in sides if side.value == start]
        # Systems that agree with each other go on exchanging their changes.
        held = [doubt_name(name, side.link) for side in sides if side not in agreeing or len(agreeing) == 1]
        if not agreeing:
            sides.append(Candidate("hub", "", INITIAL, start, None, NEVER))
        if not held:
            return
        marks, slots = record.merged.conflicts, open_marks(record.merged, name)
        if not slots:
            self._conflicts.open(record, held[0], self._fields[name], KIND, sides, REASON)
        id = marks[(slots or held)[0]].id
        key = state.OPEN_CONFLICTS + id
        record.rows[key] = row_of(work.state, record, key) | {"field": name, "value": start, "sides": sides_of(sides)}
        marks |= {slot: ConflictMark(id, KIND if slot in held else "", since) for slot in (*slots, *held)}
        record.merged_changed = True


def open_marks(merged: Merged, name: str) -> list[str]:
    """Return the names of the marks of a counter's open conflict."""
    return [slot for slot, mark in merged.conflicts.items() if mark.kind == KIND and slot.rpartition("@")[0] == name]


def _is_only_start(openings: dict[str, Opening], candidates: list[Candidate]) -> bool:
    """Return whether the total is just one system's opening and its own changes, so that nothing can differ."""
    links = {*openings, *(one.link for one in candidates if one.time > BLANK)}
    return len(links) == 1 and all(opening.is_counted for opening in openings.values())


def _count_once(record: Record, name: str, openings: dict[str, Opening], candidates: list[Candidate]) -> None:
    """Take back the surplus if several nodes have each read what they took for the first opening."""
    valued = [one.link for one in candidates if one.time > BLANK]
    counted = [opening.value for link, opening in openings.items() if opening.is_counted and link in valued]
    has_start = any(link not in openings for link in valued)
    for value in counted if has_start else counted[1:]:
        correct(record, name, value, 0, max(INITIAL, record.merged.deleted_at + TICK))
