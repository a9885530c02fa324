"""Makes an edit of what a trigger has set in a row that the hub has written, if no other system has such a trigger.

Otherwise the value would pass for the system's form of the written one, and the systems would differ for good.  The
edit is dated just after the values that were written, so every later edit of the field wins against it.

The answer to the write and its echo both show the value.  Either can come first, and a crash loses the answer.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Any

from crdtsync.hub.config.routes import Route
from crdtsync.hub.kit.triggers import ANY_COLUMN
from crdtsync.hub.stages.mapping.sameness import is_stored_form, same
from crdtsync.hub.store.links.edit import EXISTS, INITIAL, TICK, UNKNOWN, Edit, Snapshot, Time, time_of
from crdtsync.hub.store.links.intent import Intent
from crdtsync.hub.store.links.link import Link, Written
from crdtsync.hub.store.records.merged import Merged


def take_from_answer(route: Route, link: Link, intent: Intent, planned: Snapshot, after: Snapshot) -> list[str]:
    """Call it before the link gets the answer.  Returns the edited fields.

    `planned` is the row as the write should have left it, and `after` as it has.
    """
    edited = [
        name
        for name in _stamped_among(route, link, planned.keys() & after.keys())
        if not _is_form_of(after[name], planned[name])
        if not _is_overtaken(link, intent, name, (planned[name], after[name], intent.known.get(name, UNKNOWN)))
    ]
    written_at = max(INITIAL, *intent.times.values())
    for name in edited:
        edit = link.edits[name] = _edit(link, name, after[name], planned[name], written_at)
        intent.values[name], intent.times[name] = edit.value, edit.time  # so the link does not ask for the value
    return edited


def find_in_echo(route: Route, link: Link, rivals: Sequence[Link], merged: Merged, echo: Snapshot) -> dict[str, Edit]:
    """Return the stamps that no answer has shown.  Call it before the link gets the echo.

    `rivals` are the links of the other systems that are read.
    """
    names = [
        name
        for name in _stamped_among(route, link, echo.keys() & link.written.keys() & merged.values.keys())
        if echo[name] != link.known.get(name, UNKNOWN) and not _awaits_echo(link, name)
        if not any(_is_form_of(echo[name], value) for value in _may_have_been_written(link, rivals, merged, name))
    ]
    if not names:
        return {}
    delivered = [
        winner.time
        for name, winner in merged.winners.items()
        if winner.system != route.flow.system and name in merged.values
        if any(name in row and _is_form_of(row[name], merged.values[name]) for row in (echo, link.known))
    ]
    return {name: _edit(link, name, echo[name], merged.values[name], max([INITIAL, *delivered])) for name in names}


def take_from_echo(link: Link, stamps: dict[str, Edit]) -> None:
    """Leave the link as the answer and the echo together would have."""
    for name, edit in stamps.items():
        link.edits[name], link.written[name] = edit, Written(edit.value, edit.value, edit.time, edit.time)


def _stamped_among(route: Route, link: Link, names: Collection[str]) -> list[str]:
    stamped = route.mapper.stamped_fields
    return [
        name
        for name in sorted(names)
        if name != EXISTS and (ANY_COLUMN in stamped or name.lower() in stamped)
        if name not in link.refused and route.rules.policies.get(name, "lww") == "lww"
    ]


def _is_form_of(found: Any, written: Any) -> bool:
    return same(found, written) or is_stored_form(found, written)


def _edit(link: Link, name: str, value: Any, replaced: Any, written_at: Time) -> Edit:
    seen = max(written_at, link.written.get(name, Written()).time, time_of(link.edits.get(name)))
    return Edit(seen + TICK, value, replaced, seen)


def _is_overtaken(link: Link, intent: Intent, name: str, expected: tuple[object, ...]) -> bool:
    """Whether the system's log has shown another value since the write was planned, which is an edit already."""
    return link.version != intent.since and name in link.known and link.known[name] not in expected


def _awaits_echo(link: Link, name: str) -> bool:
    """Whether the log has yet to reach the last answered value of the field.  The echo is then of no later write.

    The answer to a creation may have come without the row.
    """
    written = link.written[name]
    return written.seen != written.time and written.time > link.created_at


def _may_have_been_written(link: Link, rivals: Sequence[Link], merged: Merged, name: str) -> list[Any]:
    """The record's value, and those of the edits that have come since the last answered write of the field."""
    edits = [*(rival.edits.get(name) for rival in rivals), merged.store_edits.get(name)]
    recent = [edit for edit in edits if edit is not None and edit.time > link.written[name].time]
    return [merged.values[name], *(edit.value for edit in recent), *(edit.old for edit in recent)]
