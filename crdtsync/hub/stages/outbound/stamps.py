"""Makes an edit of what a trigger has set in a row that the hub has written, if no other system has such a trigger.

Otherwise the value would pass for the system's form of the written one, and the systems would differ for good.  The
edit is dated just after the values that were written, so every later edit of the field wins against it.

The answer to the write shows the value.  Since that can be lost, the link notes beforehand how the write should leave
the stamped fields.  The next plan waits until the log is read, and compares the note with what the echo has shown.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

from crdtsync.hub.kit.triggers import ANY_COLUMN
from crdtsync.hub.mapping.sameness import is_stored_form, same
from crdtsync.hub.records.merged import Merged
from crdtsync.hub.store.links import assumptions, corrections, own_writes
from crdtsync.hub.store.links.edit import EXISTS, INITIAL, TICK, UNKNOWN, Edit, Rules, Snapshot, Time, time_of
from crdtsync.hub.store.links.intent import Intent, StampedWrite
from crdtsync.hub.store.links.link import Link, Written


def reentered_values(merged: Merged, link: Link, rules: Rules, changed: Snapshot, stamped: Collection[str]) -> Snapshot:
    """Return the unchanged values that an update has to name too, so that a trigger with UPDATE OF runs.

    A row that another system has deleted and inserted again arrives as an update, which replaces its stamps.
    """
    insertion = merged.winners.get(EXISTS)
    if insertion is None or insertion.time <= link.created_at or EXISTS in changed:
        return {}
    entered = {name for name, winner in merged.winners.items() if winner.system == insertion.system}
    stamps = entered.intersection(_stamped_fields(link, rules, changed, stamped))
    # An edit is dated after the value that it replaces, even if its system's clock is behind.
    if all(merged.time_of(name) > max(insertion.time, link.last_certain(name) + TICK) for name in stamps):
        return {}
    return {
        name: value
        for name, value in merged.values.items()
        if name in entered and name in link.known and link.has(name, value)
        if rules.policies.get(name, "lww") == "lww" and not merged.held(name)
    }


def expect_stamps(
    link: Link, rules: Rules, intent: Intent, planned: Snapshot, stamped: Collection[str], now: float
) -> None:
    """Call it before the write is sent.  `planned` is the row as the write should leave it."""
    expected = {name: planned[name] for name in _stamped_fields(link, rules, planned, stamped)}
    before = {name: _values_before(link, name) for name in expected}
    own_writes.expect_stamps(link, StampedWrite(expected, before, _time_of_write(intent), now))


def take_stamps(
    link: Link, rules: Rules, intent: Intent, planned: Snapshot, after: Snapshot, stamped: Collection[str]
) -> list[str]:
    """Call it before the link gets the answer.  Returns the edited fields.

    `planned` is the row as the write should have left it, and `after` as it has.
    """
    edited = [
        name
        for name in _stamped_fields(link, rules, planned, stamped)
        if name in after and not _is_form_of(after[name], planned[name])
        if not _is_overtaken(link, intent, name, (planned[name], after[name], intent.known.get(name, UNKNOWN)))
    ]
    written_at = _time_of_write(intent)
    for name in edited:
        edit = _edit(link, name, after[name], planned[name], written_at)
        corrections.take_edit(link, name, edit)
        intent.amend(name, edit.value, edit.time)  # so the link does not ask for the value
    return edited


def take_unanswered_stamps(link: Link, write: StampedWrite) -> list[str]:
    """Take what the log has shown in place of the answer.  Call it once the log is read.  Returns the edited fields."""
    edited = [name for name in write.planned if _is_unexplained(link, write, name)]
    for name in edited:
        edit = _edit(link, name, link.known[name], write.planned[name], write.time)
        corrections.take_edit(link, name, edit)
        assumptions.assume_written(link, name, Written(edit.value, edit.value, edit.time, edit.time))
    return edited


def _stamped_fields(link: Link, rules: Rules, planned: Snapshot, stamped: Collection[str]) -> list[str]:
    return [
        name
        for name in planned
        if name != EXISTS and (ANY_COLUMN in stamped or name.lower() in stamped)
        if name not in link.refused and rules.policies.get(name, "lww") == "lww"
    ]


def _time_of_write(intent: Intent) -> Time:
    return max(INITIAL, *intent.times.values())


def _is_form_of(found: Any, written: Any) -> bool:
    return same(found, written) or is_stored_form(found, written)


def _edit(link: Link, name: str, value: Any, planned: Any, written_at: Time) -> Edit:
    seen = max(written_at, link.written.get(name, Written()).time, time_of(link.edits.get(name)))
    return Edit(seen + TICK, value, planned, seen)


def _is_overtaken(link: Link, intent: Intent, name: str, expected: tuple[object, ...]) -> bool:
    """Whether the system's log has shown another value since the write was planned, which is an edit already."""
    return link.version != intent.since and name in link.known and link.known[name] not in expected


def _values_before(link: Link, name: str) -> list[Any]:
    """The values that the field may have in the system: the known one, and that of a write without an echo.

    `pending` may lack the latter, since the echo of an earlier write empties it.
    """
    present, written = link.known | link.pending, link.written.get(name, Written())
    values = [present[name]] if name in present else []
    return values if written.seen == written.time else [*values, written.stored]


def _is_unexplained(link: Link, write: StampedWrite, name: str) -> bool:
    """Whether the system has a value that comes neither from this write, nor from before it, nor from an edit."""
    value = link.known.get(name, UNKNOWN)
    if value is UNKNOWN or name in link.pending or value in write.before[name]:
        return False
    edit = link.edits.get(name)
    is_edit = edit is not None and edit.value == value and edit.time >= link.written.get(name, Written()).time
    return not (is_edit or _is_form_of(value, write.planned[name]))
