"""Says which other nodes this one is in contact with, be they members or the edge nodes of invited sites."""

from __future__ import annotations

import math

from crdtsync.hub.store import sites, state
from crdtsync.hub.store.logs.heartbeats import silence_allowed
from crdtsync.hub.store.state import State


def absences(store: State) -> dict[str, float | None]:
    """Return by node the seconds for which it has been out of reach, or None while it is in reach."""
    node = store.node
    members = [name for name, each in node.members().items() if each["state"] == "member" and name != store.writer]
    if node.config.is_edge:  # through any node of the office, a site reaches all of them
        if node.online:
            return dict.fromkeys(members)
        return dict.fromkeys(members, node.staleness(store.name) or node.status(count_lag=False)["up_seconds"])
    known = node.absences()
    joined = (name for name, site in store.rows.remembered(sites.SITES).items() if site["state"] == "joined")
    found = {name: known.get(name, math.inf) for name in (*joined, *members)}
    for beat in filter(None, (store.rows.get(state.HEARTBEATS + name) for name in members)):
        if store.clock.time() - beat["time"] < silence_allowed(beat):
            found |= dict.fromkeys(found.keys() & beat.get("serves", ()))
    return found


def served(store: State) -> list[str]:
    """Return the edge nodes that are connected to this node."""
    members = store.node.members()
    in_reach = (name for name, seconds in store.node.absences().items() if seconds is None)
    return sorted(name for name in in_reach if members.get(name, {}).get("state") != "member")
