"""Says which other nodes this one is in contact with, be they members or the edge nodes of invited sites."""

from __future__ import annotations

import math

from crdtsync.hub.store import sites, state
from crdtsync.hub.store.logs.heartbeats import silence_allowed
from crdtsync.hub.store.state import State


def absences(store: State) -> dict[str, float | None]:
    """Return by node the seconds for which it has been out of reach, or None while it is in reach."""
    status = store.node.status(count_lag=False)
    members = {name: each["absent"] for name, each in status["members"].items() if each["state"] == "member"}
    members.pop(store.writer, None)
    if status["edge"] is not None:  # through any node of the office, a site reaches all of them
        seconds = store.node.staleness(store.name) or status["up_seconds"]
        return dict.fromkeys(members, None if status["edge"]["online"] else seconds)
    leases = status["edges"]["nodes"] if status["edges"] else {}
    edges = {name: None if each["online"] else each["offline_for"] for name, each in leases.items()}
    joined = (name for name, site in store.rows.items(sites.SITES) if site["state"] == "joined")
    found = {name: edges.get(name, math.inf) for name in joined} | members
    for beat in filter(None, (store.rows.get(state.HEARTBEATS + name) for name in members)):
        if store.clock.time() - beat["time"] < silence_allowed(beat):
            found |= dict.fromkeys(found.keys() & beat.get("serves", ()))
    return found


def served(store: State) -> list[str]:
    """Return the edge nodes that are connected to this node."""
    edges = store.node.status(count_lag=False)["edges"]
    return [name for name, each in edges["nodes"].items() if each["online"]] if edges else []
