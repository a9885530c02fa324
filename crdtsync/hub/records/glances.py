"""Reads what one system has of a record, without expanding it.  The compiled shortcuts can still take the record."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from msgspec import Struct

from crdtsync.hub.config.routes import Route
from crdtsync.hub.records import stored
from crdtsync.hub.records.merged import Merged
from crdtsync.hub.records.settled import Creation, Pending, Settled
from crdtsync.hub.records.work import EntityWork
from crdtsync.hub.store.links.edit import EXISTS, NEVER, Edit, Time, Version
from crdtsync.hub.store.links.link import Link


class Glance(Struct, gc=False):
    """Holds the part of a link that describes the system's row.  It is a copy, which its reader may change."""

    version: Version
    exists: bool | None  # None if the system has never reported the row
    known: dict[str, Any]
    edits: Mapping[str, Edit]  # only their times are complete
    seen: dict[str, Time]  # see `Link.last_seen`
    pending: Mapping[str, Pending]

    def last_seen(self, name: str) -> Time:
        """A row that the hub has created has received all that its record had by then."""
        return max(self.seen.get(name, NEVER), self.seen.get(EXISTS, NEVER))


def glance_at(records: EntityWork, route: Route, key: str) -> Glance:
    """Return the route's link as it is stored.  The record has to be loaded."""
    if (own_row := records.link_row(key, route.link_prefix)) is not None:
        return _of_link(stored.read_link(own_row, Merged()))
    row = records.with_shared_links(records.row(key))
    if row is None or not stored.is_settled(row):
        return _of_link(stored.read_record(row)[1].get(route.flow.link) or Link())
    settled, name = Settled.unpack(row), route.flow.link
    for link in settled.links:
        if link.name == name and link.creation not in (Creation.SENT, Creation.ANSWERED, Creation.ELSEWHERE):
            if link.creation is not Creation.NONE:
                link.seen[EXISTS] = settled.created
            return Glance(link.version, True, link.known(settled.values), link.edits, link.seen, link.pending)
    return _of_link(Link())


def _of_link(link: Link) -> Glance:
    pending = {
        name: Pending(value, link.written[name].time, link.pending_versions.get(name))
        for name, value in link.pending.items()
        if name in link.written
    }
    seen = {name: written.seen for name, written in link.written.items()}
    return Glance(link.version, link.known.get(EXISTS), dict(link.known), link.edits, seen, pending)
