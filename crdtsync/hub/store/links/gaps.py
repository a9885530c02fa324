"""Notes in a link what a gap in its system's log has hidden.  The recovery decides when that applies."""

from __future__ import annotations

from crdtsync.hub.kit.equality import equal
from crdtsync.hub.store.links import observation, pending_writes
from crdtsync.hub.store.links.edit import AS_IT_IS, EXISTS, Snapshot, Time, Version, fields_of
from crdtsync.hub.store.links.link import Finding, Link, Written


def note_finding(
    link: Link, snapshot: Snapshot, version: Version, id: str, has_gone_back: bool, knows_base: bool
) -> None:
    """Take what the system has as no edit, and keep what the hub had thought."""
    had = {EXISTS: False} | link.known | link.pending
    row = had | snapshot if snapshot[EXISTS] else {EXISTS: False}
    base = {name: had.get(name) for name in had | row if not equal(had.get(name), row.get(name))}
    earlier = link.found or Finding("", {}, False, True)
    has_gone_back |= earlier.has_gone_back
    link.found = Finding(id, base | earlier.base, has_gone_back, knows_base and earlier.knows_base)
    take_row(link, snapshot, version)


def take_row(link: Link, snapshot: Snapshot, version: Version) -> None:
    """Take what the system has as no edit.  No echo is awaited any more."""
    row = link.known | link.pending | snapshot if snapshot[EXISTS] else {EXISTS: False}
    for name in link.pending.keys() & link.written.keys():  # only an echo shows that a counter's answer was rounded
        link.written[name].stored = link.pending[name]
    link.version, link.history = version, None  # a shop's next event starts one from this row
    observation.rewind(link, AS_IT_IS, row)
    is_same_row = row[EXISTS] and not link.was_deleted_by_hub
    written = link.written.items() if is_same_row else ()
    link.written = {name: Written(each.value, each.stored, each.time, each.time) for name, each in written}


def doubt_row(link: Link, id: str, *, knows_base: bool) -> None:
    """Note that the row under this key, or its absence, may be older than the record."""
    link.found = Finding(id, link.found.base if link.found else {}, True, knows_base)


def end_finding(link: Link, deleted_at: Time) -> None:
    """The edits up to the record's deletion go too, or a counter's share would return with its next change."""
    link.found = None
    link.edits = {name: edit for name, edit in link.edits.items() if name == EXISTS or edit.time > deleted_at}


def hide_fields(link: Link) -> None:
    """Note that no event since the gap has shown any of the row's fields."""
    link.versions = dict.fromkeys(fields_of(link.known), link.version) | link.versions


def note_absence(link: Link, time: Time) -> None:
    """Note that a verification has missed the row; see `Link.is_absent`."""
    link.doubted[EXISTS] = time


def take_hidden_creation(link: Link) -> None:
    """Take it that the hub's insert has arrived, because the row's deletion has.  No echo is awaited any more."""
    pending_writes.take_echo(link, EXISTS, True)
    for name, value in link.pending.items():  # or the deletion would seem to be concurrent with their edits
        pending_writes.note_echo(link, name, value)
    link.pending = {}
