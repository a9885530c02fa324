"""Says whether a system is out of reach, so that the others need not wait for it."""

from __future__ import annotations

import math

from crdtsync.hub.config.reach import reaches
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.store import contacts, state
from crdtsync.hub.store.logs.heartbeats import Beat
from crdtsync.hub.store.state import State

FRESH_SECONDS = 1.0  # for which one look at the members serves
UNHEARD_SECONDS = 25.0  # for which a node goes on sending to one that no longer answers, by default
SERVED = "served systems"  # in `State.shared_objects`: the time of the last look, and what it has found


def is_away(config: HubConfig, store: State, system: str) -> bool:
    """Return whether its node is out of contact or has stopped its hub, or its database does not answer there."""
    if reaches(config, system, store) or not store.hub_node:
        return False
    shared, now = store.shared_objects.setdefault("", {}), store.clock.monotonic()
    if now > shared.get(SERVED, (-math.inf,))[0] + FRESH_SECONDS:
        shared[SERVED] = now, contacts.absences(store), {}
    _, absences, answers = shared[SERVED]
    if system not in answers:
        nodes = (node for node in config.whole.systems[system].nodes if node in absences)
        near = (node for node in nodes if (absences[node] or 0) < config.hub.failover_after)
        answers[system] = any(_serves(store, node, system) for node in near)
    return not answers[system]


def is_down(config: HubConfig, store: State, system: str) -> bool:
    """Return whether it is away, or is a database that this node connects to and that does not answer."""
    if not reaches(config, system, store):
        return is_away(config, store, system)
    beat = store.rows.get(state.HEARTBEATS + store.hub_node) if store.hub_node else None
    return beat is not None and _fails(beat, system)


def last_contact(store: State) -> float:
    """Return the latest time at which another node may have got this one's writes."""
    silences = (seconds or 0 for seconds in contacts.absences(store).values())
    return float(store.clock.time() - min(silences, default=0) + UNHEARD_SECONDS)


def _serves(store: State, node: str, system: str) -> bool:
    beat = store.rows.get(state.HEARTBEATS + node)
    if beat is None or beat["stopped"] or system not in beat["roles"]:
        return False
    return not _fails(beat, system)


def _fails(beat: Beat, system: str) -> bool:
    return any(beat["workers"].get(f"{task}/{system}", {}).get("failures") for task in ("sequences", "tables"))
