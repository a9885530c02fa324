"""What the heartbeats say about the hubs that could take a system over.

Each heartbeat repeats the times of the others that its node has.  Heartbeats are in the records' bucket, so a node that
has one also has all that its writer had stored before.  The hub of a site `rests` between its heartbeats, and repeats
no times; see `runtime/heartbeat_writer.py`.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from typing import Any

from crdtsync.hub.spec import System
from crdtsync.hub.store import sites, state
from crdtsync.hub.store.state import State

AWAITED_SECONDS = 60  # for which a hub that has fallen silent makes the databases keep their logs
TAKEOVER_TIMES = 4  # `failover_after`, within which a node that is cut off has given its roles up
NEWS_WANTED = state.ROOT + "news-wanted/"  # + system: the time up to which its hub should report its reading
HAS_LOOKED = "has_looked"  # in the details of a stream: it has stored what migrations did before its start

Beat = dict[str, Any]
Beats = dict[str, Beat]  # by node


def silence_allowed(beat: Beat) -> float:
    """Return the seconds after which a hub that has written no further heartbeat counts as failed."""
    return float(beat["failover_after"] + beat.get("rests", 0))


def is_resting(store: State) -> bool:
    """Return whether this node's hub is a site that rests between its heartbeats."""
    return bool(store.rows.get(state.HEARTBEATS + store.writer, {}).get("rests"))


def absences(beats: Beats, here: str, now: float) -> dict[str, float]:
    """Return the resting hubs that are out of reach, as seen from the node `here`, with the time of the last contact.

    A spoke takes the office's word for the other spokes.
    """
    own = beats.get(here, {})
    absent: dict[str, float] = dict(own.get("absent", {})) if not own.get("stopped") else {}
    for beat in beats.values() if own.get("is_spoke", True) else ():
        if beat.get("absent") and not beat["is_spoke"] and now - beat["time"] < 2 * silence_allowed(beat):
            absent |= beat["absent"]
    absent.pop(here, None)
    return absent


def ask_for_news(store: State, systems: Iterable[str], moment: float) -> None:
    """Have resting hubs write heartbeats until they show that they have read these systems up to a time.

    Call it with each look, since the wish of another node may replace this one.
    """
    if unasked := {system for system in systems if store.rows.get(NEWS_WANTED + system, 0) < moment}:
        resting = (beat for _, beat in store.rows.items(state.HEARTBEATS) if beat.get("rests"))
        for system in (role for beat in resting for role in beat["roles"] if role in unasked):
            store.rows.put(NEWS_WANTED + system, moment)


def ask_for_looks(store: State, systems: set[str], since: float) -> set[str]:
    """Return the systems whose tables another node has looked at, according to a heartbeat from after a time.

    A resting hub whose heartbeat is older is asked for a new one.
    """
    looked_at = set()
    for node, beat in store.rows.items(state.HEARTBEATS):
        for system in systems.intersection(beat["roles"]) if node != store.node.name else ():
            if beat["time"] < since:
                if beat.get("rests") and store.rows.get(NEWS_WANTED + system, 0) < since:
                    store.rows.put(NEWS_WANTED + system, since)
            elif beat["workers"].get(f"stream/{system}", {}).get(HAS_LOOKED):
                looked_at.add(system)
    return looked_at


def adopt_former_cluster(store: State) -> None:
    """Drop the heartbeats that a backup has brought into a new cluster.  Their nodes will never come back.

    The latest becomes this node's own, since it says when the state was last current.
    """
    beats, members = dict(store.rows.items(state.HEARTBEATS)), store.node.members()
    is_member = members.get(store.node.name, {}).get("state") == "member"  # one that is joining knows no others yet
    if is_member and (former := beats.keys() - members.keys() - sites.load_all(store).keys()):
        if store.node.name not in beats:
            latest = max((beats[node] for node in former), key=lambda beat: beat["time"])
            store.rows.put(state.HEARTBEATS + store.node.name, latest | {"stopped": True, "roles": []})
        store.rows.delete_all([state.HEARTBEATS + node for node in former])


def standbys(store: State, system: System) -> dict[str, dict[str, Any]]:
    """By node, the last heartbeats of the other nodes that may run a system."""
    beats = store.rows.items(state.HEARTBEATS) if system.nodes != [store.node.name] else ()
    return {node: beat for node, beat in beats if node != store.node.name and node in (system.nodes or [node])}


def has_failed_holder(store: State, system: System) -> bool:
    """Whether another node has run a system and has not handed it over, so that its last work may be missing here.

    A node that has been silent for long enough may have taken the system over, although no heartbeat has said so.
    """
    now = store.clock.time()
    return any(_has_failed(beat, system, now) for beat in standbys(store, system).values())


def replaced_nodes(store: State) -> list[str]:
    """Return the members that have failed, and whose roles another node has taken.  Their last work may be missing."""
    beats, now = dict(store.rows.items(state.HEARTBEATS)), store.clock.time()
    silent = {
        node for node, beat in beats.items() if not beat["stopped"] and beat["time"] < now - silence_allowed(beat)
    }
    running = [beat for node, beat in beats.items() if node not in silent]
    taken = {role for beat in running for role in beat["roles"]}
    absent = silent.difference(*(beat.get("evicted", ()) for beat in running))
    return sorted(node for node in absent if not beats[node].get("rests") and taken.intersection(beats[node]["roles"]))


def unknown_work_until(store: State, system: System) -> float:
    """The time up to which such a node may have read the system, or -inf."""
    beats = [beat for beat in standbys(store, system).values() if _has_failed(beat, system, store.clock.time())]
    return max((beat["time"] + TAKEOVER_TIMES * beat.get("failover_after", 0) for beat in beats), default=-math.inf)


def _has_failed(beat: dict[str, Any], system: System, now: float) -> bool:
    is_silent = beat["time"] < now - beat.get("failover_after", math.inf)
    return not beat["stopped"] and (system.name in beat["roles"] or is_silent)


def seen_by_standbys(store: State, system: System, seconds_min: float = 0) -> dict[str, float]:
    """By node, the time of this node's last heartbeat that a standby has.

    One that is silent counts for as long as it may be taking over, and at least for `seconds_min`.
    """
    seen, now = {}, store.clock.time()
    for node, beat in standbys(store, system).items():
        moment = beat.get("seen", {}).get(store.node.name, -math.inf)
        if not beat["stopped"] and moment > now - max(TAKEOVER_TIMES * beat.get("failover_after", 0), seconds_min):
            seen[node] = moment
    return seen


def replicated_until(store: State, system: System) -> float:
    """See `Connector.replicated_until`."""
    return min(seen_by_standbys(store, system, AWAITED_SECONDS).values(), default=math.inf)
