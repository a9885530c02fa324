"""Tells a link what its system has had or was given, so that the next event shows no edit of that."""

from __future__ import annotations

from typing import Any

from crdtsync.hub.store.links.edit import EXISTS, Snapshot, Time
from crdtsync.hub.store.links.link import Link, Written


def assume(link: Link, name: str, value: Any) -> None:
    """Take it that the system had this value before its first snapshot, so that the value is no edit."""
    link.known[name] = value
    if link.history is not None:
        link.history.base.values[name] = [value]


def pass_over(link: Link, values: Snapshot) -> None:
    """Take these values as the known ones for the event that is about to show them.  A history stays as it is."""
    link.known |= values


def assume_form(link: Link, name: str, value: Any, stored: Any, time: Time) -> None:
    """Take it that the hub has written `value`, and that `stored` is the system's form of it."""
    assume(link, name, stored)
    assume_written(link, name, Written(value, stored, time, time))


def assume_shared_writes(link: Link, former: Link) -> None:
    """Take it that the writes for the row that had this row's key may have reached this one."""
    link.written |= {name: Written() for name in former.written.keys() - link.written.keys() - {EXISTS}}
    if former.was_deleted_by_hub and former.known.get(EXISTS):
        link.written.setdefault(EXISTS, Written(False, False))  # older than the row, whose edits therefore outlast it


def assume_written(link: Link, name: str, written: Written | None) -> None:
    """Correct the note of the hub's last write of a field.  With None, the field is no longer the hub's."""
    if written is None:
        del link.written[name]
    else:
        link.written[name] = written
