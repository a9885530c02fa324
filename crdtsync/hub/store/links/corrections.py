"""Changes a link's edits and their marks, where the differences between its events are not the whole truth."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from crdtsync.hub.kit.equality import equal
from crdtsync.hub.store.links.edit import EXISTS, Edit, Rules, Time, next_edit, time_of, without_reinsertions
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.links.marks import Basis, Mark


def take_edit(link: Link, name: str, edit: Edit) -> None:
    """Give the system an edit that no event has shown as such.  It replaces the field's last one."""
    link.edits[name] = edit


def drop_edits(link: Link, names: Iterable[str]) -> None:
    """Take back the system's edits of these fields."""
    for name in list(names):
        link.edits.pop(name, None)


def date_edit(link: Link, name: str, time: Time, *, after: Time | None = None) -> None:
    """Move the field's last edit to the time at which it has to count, and correct `Edit.after` if it is given."""
    edit = link.edits[name]
    edit.time, edit.after = time, edit.after if after is None else after


def mark(link: Link, name: str, basis: Basis, time: Time | None = None, *, share: Any = None) -> None:
    """Say what the field's last edit rests on, and give it another time if that follows.  See `Mark`."""
    if time is not None:
        date_edit(link, name, time)
    link.marks[name] = Mark(basis, link.edits[name].time, share)


def mark_cascade(link: Link, name: str) -> None:
    """Say that the field's last edit has only followed another row to its new key."""
    edit, earlier = link.edits[name], link.marks.get(name)
    followed = earlier.followed if earlier is not None and earlier.time == edit.after else None
    link.marks[name] = Mark(Basis.REPORTED, edit.time, followed=followed or (edit.after, edit.old))


def repeat_edit(link: Link, rules: Rules, name: str, time: Time) -> None:
    """Take a field's present value as an edit, because the application has entered it again."""
    value, written = link.known[name], link.written.get(name)
    if written is not None and equal(written.stored, value):  # the system's form must not replace the original
        value = written.value
    previous = link.edits.get(name)
    link.edits[name] = next_edit(
        rules.policies.get(name), previous, value, value, time, link.last_seen(name), at_branch=rules.at_branch
    )
    if name == EXISTS:  # see `is_reinsertion`
        link.edits[name].after = time_of(without_reinsertions(previous))


def attribute_edits(link: Link, correlation: str) -> None:
    """Name the event that has brought the last edits."""
    link.correlation = correlation


def await_merge(link: Link, id: str, traces: Sequence[str] | None = None) -> None:
    """Leave the edits, under a new id, to the node that merges.  An empty id says that none is left to it."""
    link.unmerged = id
    if traces is not None:
        link.traces = list(traces)
