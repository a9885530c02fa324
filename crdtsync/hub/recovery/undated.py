"""Compares the sides of a field after a gap, and asks a person where more than one may have moved on.

`recovery/rows.py` marks the edits that only a row has shown.  Such a value was there by its time, but may be older.

- A side whose value another system has replaced is only behind.  So is one that has the value which was replaced.
- An edit that a log shows after that time wins, and so does a found value whose system had all others.
- Without any gap, a shop's times may leave the order open; see `stages/merge/coarse_times.py`.

The field is then held in every system.  Its conflict is a part of the one question of `operations/incidents.py`.
"""

from __future__ import annotations

from typing import Any

from crdtsync.hub.config.routes import Route
from crdtsync.hub.records.flow_conflicts import result
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.settling import without_doubts
from crdtsync.hub.records.work import EntityWork
from crdtsync.hub.recovery.open_gaps import OpenGap, open_gap
from crdtsync.hub.spec import Field
from crdtsync.hub.stages.merge.coarse_times import possibly_later
from crdtsync.hub.stages.merge.conflicts import Conflicts
from crdtsync.hub.stages.merge.contested_deletions import is_about_edits
from crdtsync.hub.stages.merge.policies import RESOLUTION, Candidate
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import BLANK, EXISTS, NEVER, is_dated, moved, total
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.links.marks import Basis
from crdtsync.hub.store.logs import verifications

UNDATED = (
    "The hub cannot tell which of these values is the later one. It has missed an edit, or was restored, or a shop has "
    "only told when the whole record last changed."
)
REINSERTED = "One system has deleted this row and another has inserted it again, and a gap hides which came last."
SUM = "sum"  # the side of a counter that has all changes


class UndatedEdits:
    """Compares the sides of one entity's records.  `routes` are those that read them."""

    def __init__(self, routes: list[Route], conflicts: Conflicts) -> None:
        self._routes, self._conflicts = {route.flow.link: route for route in routes}, conflicts

    def without_outdated(self, record: Record, name: str, candidates: list[Candidate]) -> list[Candidate]:
        """Leave out the found values that another system or the hub has replaced since."""

        def is_outdated(found: Candidate) -> bool:
            if self._basis(record, name, found) is not Basis.FOUND or not self._routes[found.link].two_way:
                return False
            if found.value not in (self._link(record, found.link).present(name), record.merged.values.get(name)):
                return True
            rivals = (one for one in candidates if one.time > found.after and one.value not in (found.value, found.old))
            return found.value is not None and any(one.old == found.value for one in rivals)

        return [one for one in candidates if not is_outdated(one)] or candidates

    def asks(self, record: Record, name: str, field: Field, candidates: list[Candidate]) -> bool:
        """Open or update the field's question if it needs one.  Returns whether it does."""
        if field.merge == "sum":
            return self._asks_about_counter(record, name, field, candidates)
        rivals = self._rivals(record, name, field, candidates)
        if not rivals and field.merge == "lww":
            rivals = possibly_later(record, self._routes, name, candidates)
        if rivals:
            self._ask(record, name, field, [*rivals, candidates[-1]], UNDATED)
        return bool(rivals)

    def asks_about_row(self, record: Record, candidates: list[Candidate]) -> bool:
        """Open or update the question whether a record exists, if it needs one.  Returns whether it does."""
        if sides := self._undated_insert(record, candidates):
            self._ask(record, EXISTS, Field(), sides, REINSERTED)
        elif sides := self._reinserted(record, candidates):
            if not record.merged.exists:  # the deletion must not void the values of the row that may stay
                record.merged.deleted_at = min(record.merged.deleted_at, self._last_received(record, sides[-1]))
            self._ask(record, EXISTS, Field(), sides, REINSERTED)
        elif not is_about_edits(self._conflicts.open_row(record, EXISTS)):
            self._conflicts.close(record, EXISTS, "lapsed", None, reason="A later edit settled it.")
        return bool(sides)

    def _undated_insert(self, record: Record, candidates: list[Candidate]) -> list[Candidate]:
        """Return the sides if a new row was found, and may be older than a deletion that its system has not seen."""
        last = candidates[-1]
        if not last.value or self._basis(record, EXISTS, last) is not Basis.FOUND:
            return []
        deletions = [one for one in candidates if not one.value and one.time > last.after]
        return [deletions[-1], last] if deletions else []

    def _reinserted(self, record: Record, candidates: list[Candidate]) -> list[Candidate]:
        """Return the sides if a row was found missing, and another system may have inserted its own again since."""
        last = candidates[-1]
        if last.value or self._basis(record, EXISTS, last) is not Basis.FOUND:
            return []
        unseen = (
            one for one in candidates if one.time > self._last_received(record, last) and one.link in self._routes
        )
        rows = [one for one in unseen if one.value and one.old is not None and self._has_row(record, one)]
        return [*rows, last] if rows else []

    def _last_received(self, record: Record, deletion: Candidate) -> float:
        """Return the time of the last edit that a system has certainly had before it deleted the row."""
        return max([deletion.after, *(each.seen for each in self._link(record, deletion.link).written.values())])

    def _link(self, record: Record, name: str) -> Link:
        return record.links[self._routes[name].link_prefix]

    def _has_row(self, record: Record, edit: Candidate) -> bool:
        return edit.link in self._routes and self._link(record, edit.link).exists

    def _basis(self, record: Record, name: str, edit: Candidate) -> Basis:
        return self._link(record, edit.link).basis(name, edit.time) if edit.link in self._routes else Basis.REPORTED

    def _gaps(self) -> list[OpenGap]:
        gaps = (open_gap(self._conflicts.store, route.flow.name) for route in self._routes.values())
        return [gap for gap in gaps if gap is not None]

    def _rivals(self, record: Record, name: str, field: Field, candidates: list[Candidate]) -> list[Candidate]:
        """Return the edits with other values that may be later than the last one."""
        last, since = candidates[-1], self._earliest_time(record, name, field, candidates)
        rivals = []
        for one in reversed(candidates[:-1]) if since < last.time else ():
            basis = self._basis(record, name, one)
            is_unseen = one.time > max(since, BLANK) and one.value != last.old
            # A first null may only mean that the value which the hub has written elsewhere is yet to come.
            is_edit = basis >= Basis.REPORTED or (basis is Basis.ECHOED and last.value is last.old is None)
            if is_unseen and is_edit and one.value != last.value:
                rivals.append(one)
            if basis is Basis.REPORTED and one.link in self._routes and self._routes[one.link].exact:
                break  # it has certainly followed all before it
        return rivals[::-1]

    def _earliest_time(self, record: Record, name: str, field: Field, candidates: list[Candidate]) -> float:
        """Return a time that the last edit has certainly followed, or its own if that is known."""
        last, mark = candidates[-1], record.merged.conflicts.get(name)
        if last.link == RESOLUTION and field.merge in ("lww", "manual") and mark and mark.since is not None:
            return BLANK if any(is_dated(one.time) for one in candidates[:-1]) else last.time  # it has not seen those
        route = self._routes.get(last.link)
        if route is None or field.merge not in (("lww", "rank") if route.two_way else ("lww",)):
            return last.time
        asked = self._conflicts.open_row(record, name) or {}
        is_asked = asked.get("kind") == "manual" and asked["policy"] == field.merge
        if self._basis(record, name, last) is Basis.FOUND:
            if route.two_way:  # a row that has just entered a subset has seen nothing, unlike the one that it equals
                equal = (one for one in candidates if one.value == last.value)
                return max([last.after, *(one.after for one in equal if self._basis(record, name, one) is Basis.FOUND)])
            report = verifications.load_report(self._conflicts.store, route.flow.name, route.fingerprint)
            return last.after if is_asked or report is None else max(last.after, report.finished or report.since)
        if is_asked and (route.rules.history or "incident" not in asked):  # earlier releases left no marks
            return last.after
        # A shop marks no writes, so what it has got since a restored hub's backup may be from that hub.
        may_be_written = route.rules.history and route.two_way and field.merge == "lww" and len(candidates) > 1
        is_hidden = may_be_written and any(0 < gap.state_time < candidates[-2].time for gap in self._gaps())
        return last.after if is_hidden else last.time

    def _asks_about_counter(self, record: Record, name: str, field: Field, candidates: list[Candidate]) -> bool:
        """Add later changes to all sides of a question from before the field became a counter, or from 0.7.0."""
        asked = self._conflicts.open_row(record, name) or {}
        if not (asked.get("incident") and asked["kind"] == "manual"):
            return False
        totals = {side["system"]: side["value"] for side in asked["sides"]}
        then, now = totals.setdefault(SUM, record.merged.values.get(name)), total([one.value for one in candidates])
        sides = [candidates[-1]._replace(system=each, value=moved(value, then, now)) for each, value in totals.items()]
        self._ask(record, name, field, sides, asked["reason"])
        return True

    def _ask(self, record: Record, name: str, field: Field, sides: list[Candidate], reason: str) -> None:
        """Every system that has the field is a side, so that one answer can choose it for all records."""
        now: dict[str, Any] = {}
        for link, route in self._routes.items():
            if name in (each := self._link(record, link)).known:
                value = now[route.flow.system] = each.present(name)
                if route.two_way and all(side.system != route.flow.system for side in sides):
                    sides = [Candidate(route.flow.system, link, NEVER, value, None, NEVER), *sides]
        results = [result(record.name, name, now, side.value) for side in sides]
        self._conflicts.open(record, name, field, "manual", sides, reason, results)


def without_compared_marks(
    records: EntityWork, record: Record, links: dict[str, Link], branches: dict[str, Link]
) -> dict[str, Link]:
    """Return the links, by name, without their doubts if no gap is open and each two-way system has the values."""
    values, layout, every = record.merged.values, records.layout, links | branches
    names = {name for link in every.values() for name in link.marks if name in values}
    writers = (every[name] for name in layout.writers if name in every)
    agree = all(link.has(name, values[name]) for link in writers for name in names & link.known.keys())
    if not agree or next(records.state.bucket.keys(state.GAPS), None) is not None:
        return links
    return {name: without_doubts(link, record.merged, layout.counters) for name, link in links.items()}
