"""What the heartbeats say about the hubs that could take a system over.

Each heartbeat repeats the times of the others that its node has.  Heartbeats are in the records' bucket, so a node that
has one also has all that its writer had stored before.
"""

from __future__ import annotations

import math
from typing import Any

from crdtsync.hub.spec import System
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State

AWAITED_SECONDS = 60  # for which a hub that has fallen silent makes the databases keep their logs


def times_seen(store: State) -> dict[str, float]:
    """By node, the time of its last heartbeat that has come here.  It is the `seen` of this node's heartbeat."""
    return {node: beat["time"] for node, beat in store.rows.items(state.HEARTBEATS) if node != store.node.name}


def standbys(store: State, system: System) -> list[dict[str, Any]]:
    """The last heartbeats of the other nodes that may run a system."""
    beats = store.rows.items(state.HEARTBEATS) if len(system.nodes) != 1 else ()
    return [beat for node, beat in beats if node != store.node.name and (not system.nodes or node in system.nodes)]


def replicated_until(store: State, system: System) -> float:
    """See `Connector.replicated_until`.  A hub of release 0.2 does not say what it has seen, and is not waited for."""
    beats = [beat for beat in standbys(store, system) if not beat["stopped"]]
    seen = [beat.get("seen", {}).get(store.node.name, -math.inf) for beat in beats]
    return min((moment for moment in seen if moment > store.clock.time() - AWAITED_SECONDS), default=math.inf)
