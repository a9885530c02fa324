"""Makes an edit of what a trigger has set in a row that the hub has written, if no other system has such a trigger.

Otherwise the value would pass for the system's form of the written one, and the systems would differ for good.  The
edit is dated just after the values that were written, so every later edit of the field wins against it.
"""

from __future__ import annotations

from collections.abc import Collection

from crdtsync.hub.kit.triggers import ANY_COLUMN
from crdtsync.hub.stages.mapping.sameness import is_stored_form, same
from crdtsync.hub.store.links.edit import EXISTS, INITIAL, TICK, UNKNOWN, Edit, Rules, Snapshot, time_of
from crdtsync.hub.store.links.intent import Intent
from crdtsync.hub.store.links.link import Link, Written


def take_stamps(
    link: Link, rules: Rules, intent: Intent, planned: Snapshot, after: Snapshot, stamped: Collection[str]
) -> list[str]:
    """Call it before the link gets the answer.  Returns the edited fields.

    `planned` is the row as the write should have left it, and `after` as it has.
    """
    names = [name for name in planned if name != EXISTS and (ANY_COLUMN in stamped or name.lower() in stamped)]
    names = [name for name in names if name in after and name not in link.refused]
    edited = [
        name
        for name in names
        if rules.policies.get(name, "lww") == "lww"
        if not (same(after[name], planned[name]) or is_stored_form(after[name], planned[name]))
        if not _is_overtaken(link, intent, name, (planned[name], after[name], intent.known.get(name, UNKNOWN)))
    ]
    written_at = max(INITIAL, *intent.times.values())
    for name in edited:
        seen = max(written_at, link.written.get(name, Written()).time, time_of(link.edits.get(name)))
        link.edits[name] = Edit(seen + TICK, after[name], planned[name], seen)
        intent.values[name], intent.times[name] = after[name], seen + TICK  # so the link does not ask for the value
    return edited


def _is_overtaken(link: Link, intent: Intent, name: str, expected: tuple[object, ...]) -> bool:
    """Whether the system's log has shown another value since the write was planned, which is an edit already."""
    return link.version != intent.since and name in link.known and link.known[name] not in expected
