"""Logs the edits that a deletion has made void, if the system that deleted the record had not got them.

The deletion and the edit can be merged in either order.  An edit counts only while its own row still has the value, so
the ones that have been overwritten since, or deleted with their rows, are not logged.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

from crdtsync.hub.config.routes import Route
from crdtsync.hub.kit.equality import equal
from crdtsync.hub.records.merged import WHOLE_RECORD
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Work
from crdtsync.hub.spec import STORE
from crdtsync.hub.stages.merge.conflicts import Conflicts
from crdtsync.hub.stages.merge.policies import Candidate, Policies
from crdtsync.hub.store.links.edit import EXISTS, NEVER, REPLACING, Time, is_dated
from crdtsync.hub.store.links.link import Link, Written
from crdtsync.hub.store.links.marks import Basis


class VoidedEdits:
    """Looks at the records of one entity.  `routes` are those that read them."""

    def __init__(self, routes: Sequence[Route], policies: Policies, conflicts: Conflicts) -> None:
        self._routes, self._policies, self._conflicts = routes, policies, conflicts

    def log(self, record: Record, *, existed: bool) -> None:
        """Call it after a merge, before which the record has `existed` or not."""
        merged, has_returned = record.merged, record.merged.exists and not existed
        if not _has_plain_deletion(record):
            return
        deleter, deletion = self.deletion(record)
        for _, name, side in self.unseen(record):
            self._conflicts.log_voided(record, name, self._policies.field(name), side, deletion)
            if side.time != deletion.time:  # `log_unread` may have an entry for the same edit
                self._conflicts.withdraw_voided(record, name, side._replace(time=deletion.time))
        for _, name, side in self._edits_in_rows(record, deleter) if has_returned else ():
            # As when a person keeps the record, or a reload's deletions are merged before its inserts.
            if side.time > merged.deleted_at or _is_restored(record, name, side):
                self._conflicts.withdraw_voided(record, name, side)

    def unseen(self, record: Record) -> Iterator[tuple[Route, str, Candidate]]:
        """Yield the void edits that the deleting system had not got, each with its route and its field."""
        return self.unseen_by(record, self.deletion(record)[0], until=record.merged.deleted_at)

    def unseen_by(self, record: Record, deleter: Route | None, until: Time) -> Iterator[tuple[Route, str, Candidate]]:
        """Like `unseen`, for any system.  If the record exists, only its edits `until` that time count."""
        merged = record.merged
        for route, name, side in self._edits_in_rows(record, deleter):
            link, is_void = (
                _link(record, route),
                name != EXISTS and (side.time <= until or not merged.exists),
            )
            is_lost = is_void and self._is_in_row(link, name) and not _is_restored(record, name, side)
            if is_lost and not _was_known(record, link, deleter, name):
                yield route, name, side

    def _edits_in_rows(self, record: Record, deleter: Route | None) -> Iterator[tuple[Route, str, Candidate]]:
        for route in (each for each in self._routes if each.two_way and each is not deleter):
            link, flow = _link(record, route), route.flow
            for name, edit in link.edits.items() if link.exists else ():
                yield route, name, Candidate(flow.system, flow.link, edit.time, edit.value, edit.old, edit.after)

    def log_unread(self, work: Work, record: Record, route: Route, values: dict[str, Any]) -> None:
        """Log the values of a deleted record's row that no event has shown.  They get the time of the deletion."""
        for each in self._routes:
            work.link(record, each.link_prefix)
        if record.merged.exists or not _has_plain_deletion(record):
            return
        deleter, deletion = self.deletion(record)
        for name, value in values.items() if deleter is None or deleter.link_prefix != route.link_prefix else ():
            if (field := self._policies.field(name)).merge in REPLACING:
                side = Candidate(route.flow.system, route.flow.link, deletion.time, value, None, NEVER)
                self._conflicts.log_voided(record, name, field, side, deletion)

    def deletion(self, record: Record) -> tuple[Route | None, Candidate]:
        """Return the route of the system that has deleted the record, if any, and its side of a conflict."""
        deleted_at = record.merged.deleted_at
        deleter = next((each for each in self._routes if _deleted_at(_link(record, each)) == deleted_at), None)
        system, link_name = (deleter.flow.system, deleter.flow.link) if deleter else (STORE, STORE)
        return deleter, Candidate(system, link_name, deleted_at, None, None, NEVER)

    def _is_in_row(self, link: Link, name: str) -> bool:
        """Return whether the application has changed the field to the value that its row has now.

        The hub need not write a repeated value or a cascade elsewhere, so it could not tell whether they had arrived.
        """
        edit, mark = link.edits[name], link.marks.get(name)
        if equal(edit.value, edit.old) or (mark is not None and mark.time == edit.time and mark.followed):
            return False
        is_entered = is_dated(edit.time) and link.basis(name, edit.time) >= Basis.REPORTED
        return is_entered and self._policies.field(name).merge in REPLACING and link.has(name, edit.value)


def _has_plain_deletion(record: Record) -> bool:
    merged = record.merged
    return not (merged.deleted_at == NEVER or merged.moved or any(map(merged.open_conflict, (EXISTS, WHOLE_RECORD))))


def _is_restored(record: Record, name: str, edit: Candidate) -> bool:
    """Return whether a person's decision since the deletion has taken an edit into account."""
    decision = record.merged.decisions.get(name)
    return decision is not None and decision.replaced.get(edit.link) == edit.time


def _link(record: Record, route: Route) -> Link:
    return record.links[route.link_prefix]


def _deleted_at(link: Link) -> Time:
    """Return when the system has last deleted its row, also if it has inserted it again since."""
    edit = link.edits.get(EXISTS)
    if edit is None or (edit.value and edit.old is not False):
        return NEVER
    return edit.after if edit.value else edit.time


def _was_known(record: Record, link: Link, deleter: Route | None, name: str) -> bool:
    """Return whether the deleting system had got a link's edit, or had its value all along.

    A reload that fills several pages creates the record again, so each value that it enters passes for a new one.  But
    it is an old one if the hub has delivered it to either system.
    """
    edit, existence = link.edits[name], link.edits.get(EXISTS)
    if edit.time <= _last_received(record, deleter, name):
        return True
    if deleter is not None and _has_shown(_link(record, deleter), name, edit.value):
        return True
    if existence is None or existence.old is not False or edit.after > existence.after:
        return False
    writes = (each.written.get(name) for each in (link, _link(record, deleter) if deleter else link))
    return any(
        each is not None and each.seen == each.time > NEVER and equal(each.stored, edit.value) for each in writes
    )


def _last_received(record: Record, deleter: Route | None, name: str) -> Time:
    """Return the time of a field's last edit that the deletion was meant for.

    A system that the hub does not send the field to deletes the record whatever it has had until then.
    """
    if deleter is None or not deleter.two_way or not deleter.mapper.sends(name):
        return record.merged.deleted_at
    written = _link(record, deleter).written.get(name, Written())
    return written.time if deleter.rules.history else written.seen  # there, only a row that exists takes an update


def _has_shown(link: Link, name: str, value: Any) -> bool:
    """Return whether a system without an exact log had a value, or its form of it, in the last snapshot of its row."""
    moments = link.history.moments if link.history else []
    last = next((each for moment in reversed(moments) for each in reversed(moment.seen) if each[EXISTS]), None)
    written = link.written.get(name)
    own_form = written.stored if written is not None and equal(written.value, value) else value
    return last is not None and (equal(last.get(name), value) or equal(last.get(name), own_form))
