"""Adapts a link to a column that a migration or a changed hub file has dropped, converted or mapped differently."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

from crdtsync.hub.store.links import assumptions
from crdtsync.hub.store.links.edit import UNKNOWN
from crdtsync.hub.store.links.link import Link


def forget(link: Link, name: str) -> None:
    """Forget what the system has in a field, and what the hub has written to it.  The system's edit stays."""
    for by_field in link.known, link.written, link.pending:
        by_field.pop(name, None)
    link.stamped_write = None


def convert(link: Link, name: str, known: Any, converted: Callable[[Any], Any]) -> None:
    """Follow a column to its new type.  A known value becomes `known`, and the field's other values are `converted`.

    A value that is only pending stays unknown.  Otherwise its echo would show nothing new, and the system's next edit
    would seem to be made without it.
    """
    if name in link.known:
        assumptions.assume(link, name, known)
    link.stamped_write = None
    if name in link.pending:
        link.pending[name] = converted(link.pending[name])
    if (written := link.written.get(name)) is not None:
        written.value, written.stored = converted(written.value), converted(written.stored)
    if (edit := link.edits.get(name)) is not None:
        edit.value = converted(edit.value)


def remap(link: Link, names: Iterable[str], converted: Callable[[str, Any], Any]) -> None:
    """Start again from the known values, after the hub file has changed how these fields are read.

    `converted` gets a field and a value, and returns UNKNOWN if that has no new form.
    """
    link.history = link.stamped_write = None
    for name in link.known.keys() & names:
        link.written.pop(name, None)
        link.pending.pop(name, None)
        edit = link.edits.get(name)
        has_plain_edit = edit is not None and not isinstance(edit.value, dict)
        known = converted(name, link.known[name])
        edited = converted(name, link.edits[name].value) if has_plain_edit else None
        if known is UNKNOWN or edited is UNKNOWN:
            del link.known[name]
            continue
        link.known[name] = known
        if has_plain_edit:
            link.edits[name].value, link.edits[name].old = edited, None
