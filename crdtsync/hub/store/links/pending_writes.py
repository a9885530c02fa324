"""Keeps track of the hub's writes that a system with an exact log has answered, and has yet to echo.

The answer to an update has a version, which is its place in that log.  An event with a lower version has not seen the
update, and the first marked one from there on is its echo, whatever their values are.  Creations and deletions are
matched with their echoes by their order.
"""

from __future__ import annotations

from collections.abc import Container, Iterator
from contextlib import contextmanager
from typing import Any

from crdtsync.hub.kit.equality import equal
from crdtsync.hub.store.links.edit import EXISTS, UNKNOWN, Rules, Snapshot, Version, fields_of, moved
from crdtsync.hub.store.links.intent import Intent
from crdtsync.hub.store.links.link import Link


def place_update(link: Link, rules: Rules, intent: Intent, name: str, version: Version) -> None:
    """Note the place in the log of an update that has just been answered."""
    written, is_increment = link.written[name], intent.adds_to(rules, name)
    if is_increment and link.version != intent.since:  # the answer may include edits that have been read since
        written.stored = written.value
    reached = link.versions.get(name, link.version)
    if reached >= version and reached > intent.since:  # the echo has overtaken the answer
        written.seen = written.time
    elif is_increment:
        present = link.pending.get(name, link.known.get(name))
        link.pending[name] = moved(present, intent.known[name], written.value)
        link.pending_versions[name] = version
    elif not equal(link.present(name), written.stored) or name in link.pending:
        link.pending[name], link.pending_versions[name] = written.stored, version
    elif link.version == intent.since:  # the system has rounded or ignored the value
        written.seen = written.time
    else:
        expect_no_echo(link, name)


def count_unechoed(link: Link, rules: Rules, intent: Intent) -> None:
    """Note a creation or deletion that has just been answered.  Those have no place in the log, only an order."""
    follows_another = link.pending.get(EXISTS) is (not intent.values[EXISTS])
    if follows_another and not rules.history and link.version == intent.since:
        link.unechoed = (link.unechoed or 1) + 1
    else:
        link.unechoed = None


def is_earlier_echo(link: Link, snapshot: Snapshot, version: Version) -> bool:
    """Take the next echo, and return whether the hub has created or deleted the row again since that write."""
    if link.unechoed is None or EXISTS not in link.written:
        return False
    exists, ends_with_row = snapshot[EXISTS], link.written[EXISTS].value
    if ends_with_row and any(place <= version for place in link.pending_versions.values()):
        link.unechoed = None  # it is that of an update after them all, so a gap has swallowed theirs
        return False
    is_next = (ends_with_row == exists) == bool(link.unechoed % 2)
    if not is_next and exists and link.known.get(EXISTS):
        return True  # an update
    left = link.unechoed - (1 if is_next else 2)  # a deletion that found no row has no echo
    link.unechoed = left if left > 1 else None
    return left > 0


def take_earlier_echo(link: Link, snapshot: Snapshot) -> None:
    """The later writes stay pending.  After a deletion, `written` still has the fields of the row before it."""
    link.known |= snapshot
    for name, value in fields_of(snapshot).items() if link.was_deleted_by_hub else ():
        note_echo(link, name, value)


def take_echo(link: Link, name: str, value: Any) -> None:
    """Note that the system has a value from the hub, although no echo has said so."""
    link.known[name] = value
    if equal(link.pending.get(name, UNKNOWN), value):
        end_pending(link, name, is_echoed=True)
    note_echo(link, name, value)


def note_echo(link: Link, name: str, value: Any) -> None:
    """Note that the log has reached the field's last write, if this is its value."""
    written = link.written.get(name)
    if written is not None and equal(written.stored, value):
        written.seen = written.time


def end_pending(link: Link, name: str, *, is_echoed: bool) -> None:
    """Stop awaiting the field's write, because its echo has come or another change has replaced it."""
    link.pending.pop(name, None)
    if link.pending_versions.pop(name, None) is not None and is_echoed and name in link.written:
        link.written[name].seen = link.written[name].time


def expect_no_echo(link: Link, name: str) -> None:
    """Stop awaiting an update whose value the system had before, since the log may leave such an update out."""
    end_pending(link, name, is_echoed=False)
    if name in link.written:
        link.written[name].time = link.written[name].seen


@contextmanager
def still_awaiting(link: Link, certain: Container[str]) -> Iterator[None]:
    """Keep the fields pending that are not in the `certain` part of an echo, so that they are not written again."""
    values = {name: value for name, value in link.pending.items() if name not in certain}
    versions = {name: version for name, version in link.pending_versions.items() if name in values}
    yield
    link.pending |= values
    link.pending_versions |= versions


def note_missed_deletion(link: Link) -> None:
    """Take it that the row is still there, because it had left the key under which the hub has deleted it."""
    if link.pending.get(EXISTS) is False:
        del link.pending[EXISTS]


def note_missed_updates(link: Link, version: Version) -> None:
    """Stop awaiting the updates that were sent to the row's key after it had left that key in this version."""
    for name in [name for name in link.pending if link.is_written_after(name, version)]:
        expect_no_echo(link, name)


def deny_rounding(link: Link, name: str) -> None:
    """Take it that another change, and no rounding, explains the total in the answer to a counter's last write."""
    link.written[name].stored = link.written[name].value
