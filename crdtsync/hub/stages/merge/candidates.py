"""The edits that compete for a field."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from crdtsync.hub.records.merged import Merged, Winner
from crdtsync.hub.records.record import Record
from crdtsync.hub.stages.merge.policies import RESOLUTION, Candidate
from crdtsync.hub.store.links.edit import BLANK, EXISTS, NEVER, Edit, Time, is_dated
from crdtsync.hub.store.links.marks import Basis, Mark


class Editor(NamedTuple):
    """A link or the store, with its last edit of each field of one record."""

    system: str
    link: str
    edits: Mapping[str, Edit]
    marks: Mapping[str, Mark] = {}


def _candidate(system: str, link: str, edit: Edit) -> Candidate:
    return Candidate(system, link, edit.time, edit.value, edit.old, edit.after)


def candidates_of(merged: Merged, editors: list[Editor], name: str) -> list[Candidate]:
    """Oldest first.  Of equal times, an edit follows the value that it replaced; else the earlier editor comes last."""
    found = [_candidate(system, link, edits[name]) for system, link, edits, _ in reversed(editors) if name in edits]
    if (decision := merged.decisions.get(name)) is not None:
        found = [one for one in found if one.time > decision.replaced.get(one.link, NEVER)]
        found.append(_candidate(decision.system, RESOLUTION, decision.edit))
    if merged.deleted_at > NEVER and name != EXISTS:
        found = [one for one in found if one.time > merged.deleted_at]
    if len(found) > 1:
        marks = {(each.link, mark.time): mark for each in editors if (mark := each.marks.get(name))}
        bases = {edit: mark.basis for edit, mark in marks.items()}
        found.sort(key=lambda one: (one.time, bases.get((one.link, one.time), Basis.REPORTED)))
        found = [one for one in found if one.time > BLANK] or found[-1:]
        found = _without_outdated_cascades(found, marks) if marks else found
    if len(found) > 1 and name != EXISTS and _has_replaced(found[-2], found[-1]):
        found[-2:] = found[-1], found[-2]
    return found


def _without_outdated_cascades(found: list[Candidate], marks: Mapping[tuple[str, Time], Mark]) -> list[Candidate]:
    """Leave out a reference that has followed its parent's key, if another system had changed the reference itself."""
    followed = {one.link: mark.followed for one in found if (mark := marks.get((one.link, one.time))) and mark.followed}
    bases = ((one, marks.get((one.link, one.time))) for one in found if one.link not in followed)
    edits = [one for one, mark in bases if is_dated(one.time) and (mark is None or mark.basis >= Basis.REPORTED)]

    def is_outdated(cascade: Candidate) -> bool:
        time, value = followed[cascade.link]
        return bool(edits) and edits[-1].time > time and edits[-1].value != value

    return [one for one in found if not (one.link in followed and is_outdated(one))]


def _has_replaced(edit: Candidate, other: Candidate) -> bool:
    """Whether only their values show that `edit` came after `other`, as when a log has whole seconds."""
    if edit.time != other.time or not is_dated(edit.time) or other.link == RESOLUTION:
        return False
    return edit.old is not None and edit.old == other.value and other.old != edit.value


def set_winner(record: Record, name: str, candidate: Candidate) -> None:
    winner = Winner(RESOLUTION if candidate.link == RESOLUTION else candidate.system, candidate.time)
    if record.merged.winners.get(name) != winner:
        record.merged.winners[name], record.merged_changed = winner, True
