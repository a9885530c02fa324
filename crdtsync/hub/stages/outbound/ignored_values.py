"""Finds the values that a system has accepted in a write, and has not stored.

Such a value is sent once more as an update, since many APIs take a field in an update that they ignore in a creation.
If that does not store it either, it is refused like any other, and the record keeps it.

A database is not judged.  It stores a value in its column's type or refuses it, and `stamps.py` takes what a trigger
has made of it.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from msgspec.structs import replace

from crdtsync.hub.config.routes import Route
from crdtsync.hub.kit import expressions
from crdtsync.hub.mapping.own_forms import is_own_form
from crdtsync.hub.mapping.sameness import is_stamp
from crdtsync.hub.store.links import assumptions
from crdtsync.hub.store.links.edit import ACCUMULATING, EXISTS, IGNORED, NULLS_ONLY, UNKNOWN, Snapshot, Time
from crdtsync.hub.store.links.intent import Intent
from crdtsync.hub.store.links.link import Link

# The policies under which a system changes a written value by itself.
UNJUDGED = ("ledger", IGNORED, NULLS_ONLY, *ACCUMULATING)


def ignored_in(route: Route, intent: Intent, after: Snapshot) -> Snapshot:
    """Return the values of an applied write in whose place the system's record `after` it has others."""
    now, ignored = route.clock.time(), {}
    for name, value in intent.sent(intent.values).items():
        if name != EXISTS and (found := after.get(name, value)) != value:
            # What the system had before a repeat may be its form of the first attempt.
            has_changed = intent.failed or found != intent.known.get(name, UNKNOWN)
            if not _is_stored(route, name, found, value, now if has_changed else None):
                ignored[name] = value
    return ignored


def ignored_in_answer(route: Route, written: dict[str, Any], answer: dict[str, Any]) -> list[str]:
    """Like `ignored_in`, for a system that is only written to.  Both records are in the system's shape.

    The hub does not know what the system had before, so each value may have changed its field.
    """
    flow, now = route.flow, route.clock.time()
    if flow.map and not route.mapper.transforms_out:
        getters = {name: expressions.getter(text) for name, text in flow.map.items()}
        pairs = {name: (get(answer), get(written)) for name, get in getters.items()}
    else:
        pairs = {name: (answer[name], value) for name, value in written.items() if name in answer}
    return [
        name
        for name, (found, value) in pairs.items()
        if found is not expressions.MISSING and value is not expressions.MISSING and found != value
        if _is_judged(route, name) and not _is_form(route, found, value, now)
    ]


def sent_before(link: Link, intent: Intent, ignored: Snapshot) -> Snapshot:
    """Return those of the values that an earlier write has brought too.  Ask before the link takes the answer."""
    earlier = {} if intent.creates else link.written
    return {
        name: value for name, value in ignored.items() if name in earlier and earlier[name].time == intent.times[name]
    }


def note_ignored(link: Link, name: str) -> None:
    """Make the link lack the value that was last written to a field.  What the system has instead is still no edit."""
    if (written := link.written.get(name)) is not None:
        assumptions.assume_written(link, name, replace(written, value=written.stored))


def has_false_form(route: Route, link: Link, name: str) -> bool:
    """Return whether the link takes another value for the system's form of a written one, as releases up to 0.4 did."""
    written = link.written.get(name)
    if written is None or written.stored == written.value:
        return False
    return not _is_stored(route, name, written.stored, written.value, written.time)


def explanation(route: Route, ignored: Iterable[str]) -> str:
    """Return the reason for a dead letter."""
    system, names = route.flow.system, ", ".join(f"`{name}`" for name in sorted(ignored))
    return (
        f"{system} has accepted {names} twice, but shows another value. Other fields were written. Correct the value, "
        f"or list the field in the flow's `may_differ` to accept what {system} has."
    )


def _is_stored(route: Route, name: str, found: Any, written: Any, changed_after: Time | None) -> bool:
    """The values are sealed.  `changed_after` is a time before the write, or None if that has not changed the field."""
    if not _is_judged(route, name):
        return True
    try:
        found, written = route.mapper.fields.unseal({"found": found, "written": written}).values()
    except ValueError:  # the pieces of a large value are gone, so nothing shows a difference
        return True
    return _is_form(route, found, written, changed_after)


def _is_judged(route: Route, name: str) -> bool:
    return not (route.is_database or route.rules.policies.get(name) in UNJUDGED or route.tolerates(name))


def _is_form(route: Route, found: Any, written: Any, changed_after: Time | None) -> bool:
    if changed_after is not None and is_stamp(found, written, changed_after, route.clock.time()):
        return True
    return is_own_form(found, written, has_changed=changed_after is not None)
