"""Decides which node runs each system, and which one merges.

Every hub writes a heartbeat that lists the roles it holds.  A role belongs to the first of its nodes whose heartbeat is
alive, provided that node reaches a majority of them; exactly half is enough with the first node.  A node in the list
that has no hub is a witness.  Without a list, the hubs count in the order of their names.
A node takes a role only after the previous holder has released it or fallen silent.
Heartbeats are in the records' bucket, so a node that has seen a release has also seen the work before it.

A branch merges only while the office is away, and only if it has a port or several databases.  Otherwise its edits
wait in its links, and nothing has to be joined when it meets the office again.

With leases no majority is needed, and `crdtsync.hub.runtime.coordination` gets a lease for each wanted role.
"""

from __future__ import annotations

from collections.abc import Set
from typing import Any

from crdtsync.hub.config.branches import branch_systems, may_merge
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.store import state
from crdtsync.hub.store.logs.heartbeats import absences
from crdtsync.hub.store.state import State

MERGE = ""  # the role of merging; the others are named like their systems


def heartbeat_interval(config: HubConfig) -> float:
    return min(1.0, config.hub.failover_after / 5)


class Roles:
    def __init__(self, store: State, config: HubConfig) -> None:
        self._state, self._me = store, store.node.name
        self._heard: dict[str, tuple[float, float, bool]] = {}  # node -> (its time, when that was new here, it moved)
        self._eligible_since: dict[str, float] = {}
        self._looked_at = 0.0
        self.configure(config)
        self.alone = True  # no other node has, or is meant to have, a hub
        # As of the last call of `wanted`:
        self.alive: dict[str, dict[str, Any]] = {}  # by node, the other hubs' heartbeats, unless stopped or silent
        self.highest_token = 0  # in any heartbeat

    def configure(self, config: HubConfig) -> None:
        """Take the roles of a file.  What this node has heard of the others still counts."""
        self._config = config
        listed = list(dict.fromkeys(node for system in config.systems.values() for node in system.nodes))
        self._nodes = {name: system.nodes for name, system in config.systems.items()} | {MERGE: listed}
        self._quorum = {name: system.quorum for name, system in config.systems.items()}
        self._quorum[MERGE] = False
        self._branches = branch_systems(config)
        # Those that this node could get, which is one or two also with hundreds of sites.
        self._open_roles = {
            role: nodes for role, nodes in self._nodes.items() if role == MERGE or not nodes or self._me in nodes
        }
        self._eligible_since = {role: since for role, since in self._eligible_since.items() if role in self._open_roles}

    def listen_again(self) -> None:
        """Wait for new heartbeats as after a start.  What this node has heard before a freeze is out of date."""
        self._heard, self._eligible_since = {}, {}

    def wanted(self, held: Set[str], *, is_able: bool = True, needs_majority: bool = True) -> set[str]:
        """The roles that this node should hold now.  That is none unless it `is_able`."""
        now, beats = self._state.clock.monotonic(), self._state.rows.remembered(state.HEARTBEATS)
        self.highest_token = max((beat.get("token", 0) for beat in beats.values()), default=0)
        absent = absences(beats, self._me, self._state.clock.time())
        beats.pop(self._me, None)
        alive = {node: beat for node, beat in beats.items() if self._alive(node, beat, now) and node not in absent}
        self.alone = not beats and set(self._nodes[MERGE]) <= {self._me}
        self.alive = alive
        if not is_able or now - self._looked_at > self._config.hub.failover_after:  # a freeze is no time of listening
            self._eligible_since = {}
        self._looked_at = now
        if not is_able:
            return set()
        reached = {self._me, *alive, *(self._reachable() if needs_majority else ())}
        wanted = set()
        for role, listed in self._open_roles.items():
            nodes = listed or self._in_turn(sorted({self._me, *alive}))
            if role == MERGE:
                # Of the nodes that run a system, so that the side of a partition that runs none does not merge.
                running = {node for node, beat in alive.items() if any(beat["roles"])}
                running |= {self._me} if self._eligible_since.keys() - {MERGE} or not self._config.systems else set()
                nodes = [node for node in dict.fromkeys([*nodes, *sorted(running)]) if node in running]
                nodes = [] if self._leaves_merging_to_office() else nodes
            voters = listed or self._unlisted_voters(role, beats)
            votes = 2 * len(reached.intersection(voters)) + bool(reached.intersection(voters[:1]))
            first = next((node for node in nodes if node == self._me or self._takes(alive.get(node), role)), None)
            if first != self._me or (needs_majority and self._quorum[role] and votes <= len(voters)):
                self._eligible_since.pop(role, None)
                continue
            # After a start or a partition, the others' heartbeats need a moment to arrive.
            waited = now - self._eligible_since.setdefault(role, now) >= 2 * heartbeat_interval(self._config)
            free = all(self._heard[node][2] and role not in beat["roles"] for node, beat in alive.items())
            if role in held or self.alone or (waited and free and not self._awaits_branch()):
                wanted.add(role)
        return wanted - {MERGE} if self._config.is_partial else wanted  # merging needs all entities and flows

    def _unlisted_voters(self, role: str, beats: dict[str, dict[str, Any]]) -> list[str]:
        """Without `nodes`, all hubs that have the system vote, until they stop or are evicted.

        A partition of an entity moves only between the workers of one machine, so it needs no majority.
        """
        hubs = (node for node, beat in beats.items() if not beat["stopped"] and role in beat["systems"])
        others = [node for node in hubs if node not in self._branches.values()]
        if not others or self._config.partition is not None:
            return [self._me]
        members = self._state.node.members()
        return sorted([self._me, *(node for node in others if members.get(node, {}).get("state") == "member")])

    def _leaves_merging_to_office(self) -> bool:
        if self._me not in self._branches.values():
            return False
        office = set(self._nodes[MERGE]).difference(self._branches.values())
        if len(office) == 1 and self._takes(self.alive.get(office.pop()), MERGE):
            return True
        return not may_merge(self._branches, {self._me, *self.alive}, self._state.node.members())

    def _awaits_branch(self) -> bool:
        """An office that returns reads its backlog only once it merges, since only a branch's links add up changes."""
        branches = set(self._branches.values())
        if set(self._nodes[MERGE]) - branches != {self._me}:
            return False
        beats = (self.alive[node] for node in branches & self.alive.keys())
        return any(MERGE in beat["roles"] for beat in beats)

    def _in_turn(self, nodes: list[str]) -> list[str]:
        """Each partition prefers another of the nodes that hold it, which spreads the work."""
        first = (self._config.partition or 0) % len(nodes)
        return nodes[first:] + nodes[:first]

    def _takes(self, beat: dict[str, Any] | None, role: str) -> bool:
        """Whether a hub's file has the role; during a change of the file it may not."""
        return beat is not None and beat.get("able", True) and (role == MERGE or role in beat["systems"])

    def _alive(self, node: str, beat: dict[str, Any], now: float) -> bool:
        """By this node's clock, so that the clocks of the nodes need not agree."""
        rests: float = beat.get("rests", 0)  # such a hub has taken no system from this one
        if node not in self._heard or self._heard[node][0] != beat["time"]:
            self._heard[node] = (beat["time"], now, node in self._heard or bool(rests))
        return not beat["stopped"] and now - self._heard[node][1] < self._config.hub.failover_after + rests

    def _reachable(self) -> set[str]:
        if all(len(nodes) < 2 for role, nodes in self._nodes.items() if self._quorum[role]):
            return set()
        members = self._state.node.status(count_lag=False)["members"]
        return {name for name, member in members.items() if member["state"] == "member" and member["absent"] is None}
