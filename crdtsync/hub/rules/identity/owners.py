"""Finds which of the hub's systems a database is or has been, when a site wants to join with it."""

from __future__ import annotations

import msgspec

from crdtsync.hub.kit.identities import Identity
from crdtsync.hub.rules.identity import known
from crdtsync.hub.rules.identity.known import Known
from crdtsync.hub.store.inventory import removed_sites
from crdtsync.hub.store.state import State


def present_systems(store: State, found: Identity) -> dict[str, Known]:
    """Return the hub's systems of which this is the database or a copy."""
    return {name: each for name, each in known.load_others(store, "").items() if _has_been(each, found)}


def removed_systems(store: State, found: Identity) -> dict[str, Known]:
    """Return the same for the systems of removed sites.  Of one site's systems, the latest comes last."""
    sites = removed_sites.load_all(store).values()
    rows = ((name, site.identities[name]) for site in sites for name in site.systems if name in site.identities)
    systems = ((name, msgspec.convert(row, Known)) for name, row in rows)
    return {name: each for name, each in systems if _has_been(each, found)}


def is_no_copy(system: Known, found: Identity) -> bool:
    """Return whether the very server or file of a system has answered."""
    return bool(found.instance) and (found.instance, found.ids) == (system.instance, system.ids)


def _has_been(system: Known, found: Identity) -> bool:
    """A mark shows it.  Only for a database in which the hub could leave none, the identifiers have to do."""
    if system.counter_in(found):
        return True
    return not system.left and bool(found.ids) and found.are_ids_unique and found.ids == system.ids
