"""Keeps track of the fields that a hub file leaves out, and of those that a flow reads again afterwards.

The links have old values of a returning field until the backfill reaches them.  If an echo shows another value first,
the application has written that, since the hub has not written the field meanwhile.
"""

from __future__ import annotations

from msgspec import Struct

from crdtsync.hub.config.routes import Route
from crdtsync.hub.kit import codec
from crdtsync.hub.records.work import Work
from crdtsync.hub.store import state
from crdtsync.hub.store.links import pending_writes
from crdtsync.hub.store.links.edit import EXISTS, Version, fields_of, time_of
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.state import State

MAPPED = state.ROOT + "mapped/"  # + digest of a flow: its `Mapped`, once it has had a `map`


class Mapped(Struct, array_like=True):
    """The fields in a flow's `map`, now and before its last change.  An empty list stands for all fields."""

    fingerprint: str
    fields: list[str]
    before: list[str]


_decode = codec.decoder(Mapped)


def _key(route: Route) -> str:
    return MAPPED + state.digest(route.flow.name)


def note_mapped_fields(store: State, route: Route) -> None:
    """Store the fields that a two-way flow reads.  Call it before the flow's first event."""
    last, fields = store.rows.load(_key(route), _decode), sorted(route.flow.map) if route.two_way else []
    if last.fingerprint != route.fingerprint if last else fields:
        store.rows.put(_key(route), Mapped(route.fingerprint, fields, last.fields if last else []))


def formerly_mapped(work: Work, route: Route) -> list[str]:
    """Return the fields that the flow read before its last change, or none if it has left out no field."""
    mapped: Mapped | None = work.cached(_key(route), _decode)
    return mapped.before if mapped else []


def returning_fields(work: Work, route: Route, link: Link) -> set[str]:
    """Return the link's fields that the flow did not read before its last change."""
    before = formerly_mapped(work, route)
    return fields_of(link.known).keys() - before if before else set()


def take_unread_echoes(route: Route, link: Link, version: Version) -> bool:
    """Note the updates that an echo would show if the flow still read their fields.  Return whether there are any.

    Otherwise a field that returns would be compared with its value from before the update.
    """
    if not route.flow.map or route.flow.transform:
        return False
    awaited = fields_of(link.known).keys() & link.pending.keys() & link.pending_versions.keys()
    echoed = [name for name in awaited - route.flow.map.keys() if not link.is_written_after(name, version)]
    for name in echoed:
        pending_writes.take_echo(link, name, link.pending[name])
    return bool(echoed)


def take_unread_first_writes(route: Route, link: Link, version: Version) -> bool:
    """Note the writes, such as an insert's, whose fields were left out before any event showed them.

    Return whether there are any.  Call it after the link has observed the row.  Otherwise an edit of a field that
    returns would be a first value, and lose to the value that it has replaced.
    """
    flow = route.flow
    if not (flow.map and flow.outbound and route.exact and link.known.get(EXISTS)) or flow.transform:
        return False
    inserted_at = time_of(link.edits.get(EXISTS))  # by the application, whose row lacks all earlier writes
    taken = False
    for name in link.written.keys() - link.known.keys() - flow.map.keys():
        written = link.written[name]
        if written.time > max(written.seen, inserted_at) and not link.is_written_after(name, version):
            if route.rules.policies.get(name) == "sum":  # the answer's total may include the application's increments
                pending_writes.deny_rounding(link, name)
            pending_writes.take_echo(link, name, written.stored)
            taken = True
    return taken
