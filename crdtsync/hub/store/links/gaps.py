"""Notes in a link what a gap in its system's log has hidden.  `recovery/rows.py` decides when that applies."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from crdtsync.hub.store.links import pending_writes
from crdtsync.hub.store.links.edit import EXISTS, REMOVED, Snapshot, Time, fields_of, time_of
from crdtsync.hub.store.links.link import Link, Written
from crdtsync.hub.store.links.marks import Basis, Mark


def hide_fields(link: Link) -> None:
    """Note that no event since the gap has shown any of the row's fields."""
    link.versions = dict.fromkeys(fields_of(link.known), link.version) | link.versions


def note_absence(link: Link, time: Time) -> None:
    """Note that a verification has missed the row; see `Link.is_absent`."""
    link.doubted[EXISTS] = time


def note_restated(link: Link, names: Iterable[str], time: Time) -> None:
    """Note that an update has shown these fields unchanged, and may have taken back a delivery from before `time`."""
    link.restated |= dict.fromkeys(names, time)


def keep_restated_across_cascades(link: Link, edited: Iterable[str], earlier: Mapping[str, Time]) -> None:
    """Put back the `earlier` state of `restated` for those of the edits that have only followed a parent's key.

    A cascade cannot take a delivery back, and does not settle whether an update before it has.
    """
    for name in edited:
        if (mark := link.marks.get(name)) and mark.followed and mark.time == time_of(link.edits.get(name)):
            link.restated.pop(name, None)
            if name in earlier:
                link.restated[name] = earlier[name]


def note_reverted(link: Link, totals: Mapping[str, object], digests: Mapping[str, str]) -> None:
    """Note all that a restored row has in place of the known values: its counters, and digests of its other fields."""
    link.reverted, link.reverted_digests = dict(totals), dict(digests)


def take_reverted(link: Link, names: Iterable[str]) -> Snapshot:
    """Remove and return the reverted totals of these counters, which an event has shown again."""
    return {name: link.reverted.pop(name) for name in names if name in link.reverted}


def assume_creation(link: Link, values: Snapshot) -> None:
    """Take it that the hub's unanswered creation of the row was applied, with these values."""
    link.pending = {**values, EXISTS: True}
    link.synced = 0  # which tells it from a creation that was answered


def assume_return(link: Link, names: Iterable[str], created_at: Time) -> None:
    """Take it that the hub has set out to put a removed row back with these fields, and has lost its note of that."""
    link.written = {name: Written() for name in names}
    link.written[EXISTS] = Written(True, True, created_at, REMOVED)


def take_hidden_creation(link: Link) -> None:
    """Take it that the hub's insert has arrived, because the row's deletion has.  No echo is awaited any more."""
    pending_writes.take_echo(link, EXISTS, True)
    link.pending = {}


def doubt_deleted_row(link: Link) -> None:
    """Note that the row whose deletion is the link's last edit may have been the hub's copy of another system's."""
    link.marks[EXISTS] = Mark(Basis.FOUND, link.edits[EXISTS].after)


def doubt_created_value(link: Link, name: str) -> None:
    """Forget the value of a field, since it is unknown which of the record's values the hub's insert had."""
    del link.known[name]
    link.written[name].seen = link.created_at
