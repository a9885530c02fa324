"""Recognises a new row under the key of a deleted record while a table is read again.

In a first backfill, such a row is an old one, and the record's deletion is still due there.  But once a table has been
read completely, every row of a record has a link.  A row without one has only taken a free key, and creates the record
again.  Links say nothing of a key that its record has left, or whose record was deleted before it was delivered.
"""

from __future__ import annotations

from crdtsync.hub.config.routes import Route
from crdtsync.hub.mapping.pages import Arrival
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Work
from crdtsync.hub.store.inventory import decisions
from crdtsync.hub.store.links import assumptions
from crdtsync.hub.store.links.edit import EXISTS, NEVER


def note_free_key(work: Work, route: Route, record: Record, arrival: Arrival) -> None:
    """Note in a new row's link that the system has had the record's deletion.  Call it before `observe`."""
    link, merged = work.link(record, route.link_prefix), record.merged
    if merged.exists or merged.deleted_at == NEVER or link.known or link.written:
        return
    is_news = route.exact and not arrival.event.own and arrival.version > link.version
    if is_news and route.flow.name in arrival.origin.filling and _has_linked_all_rows(work, route):
        assumptions.assume_form(link, EXISTS, False, False, merged.deleted_at)


def _has_linked_all_rows(work: Work, route: Route) -> bool:
    """A former copy has no links."""
    holder = decisions.holder_of(work.state, route.flow)
    return holder.was_read_completely and holder.copy is None
