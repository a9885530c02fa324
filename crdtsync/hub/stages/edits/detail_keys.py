"""Finds the record of a row that holds another row's id in place of a key, such as a product's row of stock.

Its event has the key that the other row had at that point of the log.  Only the other table's log shows changes of
that key, so the places of that table's link say which record is meant.
"""

from __future__ import annotations

from collections.abc import Sequence

from crdtsync.hub.config.adapting import key_owner
from crdtsync.hub.config.routes import Route
from crdtsync.hub.mapping.pages import Arrival
from crdtsync.hub.records.places import Places
from crdtsync.hub.records.work import Work
from crdtsync.hub.stages.edits.key_changes import Located
from crdtsync.hub.store.links.edit import EXISTS


def owner_of(route: Route, routes: Sequence[Route]) -> Route | None:
    """Return the route of the table that has the keys of a route's rows, if that is another."""
    owner = key_owner(route.flow, [each.flow for each in routes])
    return next((each for each in routes if each.flow is owner), None)


def locate_detail(work: Work, owner: Route, key: str, arrival: Arrival) -> Located:
    """It may also give the arrival a later time."""
    places = Places(work, owner)
    if arrival.origin.kind == "stream" and places.last_change is not None and arrival.version < places.last_change:
        return Located([])  # it is read again, and its key may have passed to another record
    if (record := places.record_key(key)) is None:
        return Located([])
    if creation := work.link(work.record(owner.flow.entity, record), owner.link_prefix).edits.get(EXISTS):
        # One transaction can free a key and use it again.  With its time, the row would pass for the former record's.
        arrival.time = max(arrival.time, creation.time)
    return Located([record])
