"""Turns the roles that a node should have into terms: by the majority rule alone, or with a lease for each.

With leases:

- A hub that cannot renew its session stops its roles, and tells the others to count it out.
- One that stores no heartbeat for a long time, as when its disk fails, lets its session expire.
- So does one that is cut off: it does not hear a hub that has a session and hears more hubs than it does.  Between
  equal sides, the roles stay where they are.
- A hub takes a lease once it has seen the work of the last holder, unless that has no session or is cut off.
- While another hub may follow a different rule, the majority rule applies as well.
"""

from __future__ import annotations

import math
from collections.abc import Set
from typing import Any, Protocol

from msgspec.structs import replace

from crdtsync.hub.connectors.leases.coordinator import Lease, Session, View
from crdtsync.hub.connectors.leases.keeper import Keeper
from crdtsync.hub.connectors.leases.settings import coordinator_for
from crdtsync.hub.kit.terms import Term, token_after
from crdtsync.hub.rules.roles import Roles, heartbeat_interval
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.store import sites, state
from crdtsync.hub.store.state import State
from crdtsync.hub.tasks.steps import Scheduler, Steps, Task

RESTART_SECONDS = 3600  # for which a hub that has stopped may come back with its old file


class Coordination(Protocol):
    roles: Roles

    def start(self, scheduler: Scheduler) -> None: ...

    def terms(self, running: Set[str], ending: Set[str]) -> dict[str, Term]:
        """The roles to run now.  Call it before every heartbeat.

        A running role keeps its term or is left out.  One whose tasks are still ending stays this node's meanwhile.
        """

    def heartbeat(self) -> dict[str, Any]:
        """What it adds to the heartbeat, or replaces there."""

    def workers(self) -> dict[str, dict[str, Any]]:
        """The state of its tasks, in the form of `Worker.status`."""

    def stop(self) -> None:
        """End all terms."""


def coordination_for(store: State, config: HubConfig) -> Coordination:
    """Raises ConfigError."""
    return ByMajority(store, config) if config.hub.coordination == "majority" else ByLeases(store, config)


class ByMajority:
    """A term ends when the process has stood still for so long that another node may have taken over.

    A task of its own extends the terms.  If heartbeats did, roles that are slow to start would lapse again and again.
    """

    def __init__(self, store: State, config: HubConfig) -> None:
        self.roles, self._store, self._seconds = Roles(store, config), store, config.hub.failover_after
        self._terms: dict[str, Term] = {}
        self._without_cluster: set[str] = set()  # roles whose terms began before the cluster had an id
        self._token, self._interval = 0, heartbeat_interval(config)
        self._task = Task("terms", self._run(), store.clock)

    def start(self, scheduler: Scheduler) -> None:
        self._task.start(scheduler)

    def _run(self) -> Steps[None]:
        while not self._task.stopping:
            self._extend()
            yield self._interval

    def _extend(self) -> None:
        for term in list(self._terms.values()):
            term.extend(math.inf if self.roles.alone else self._store.clock.monotonic() + self._seconds)

    def terms(self, running: Set[str], ending: Set[str]) -> dict[str, Term]:
        for role in self._terms.keys() - running - ending:
            self._terms.pop(role).end()
            self._without_cluster.discard(role)
        lapsed = {role for role in running if self._terms[role].is_over}
        if lapsed:
            self.roles.listen_again()
        wanted = self.roles.wanted(running - lapsed) - lapsed - ending
        if self._without_cluster and not self.roles.alone and self._cluster():
            wanted -= self._without_cluster  # to start again under the name by which a successor finds their sessions
        for role in wanted - running:
            self._begin_term(role)
        self._extend()
        return {role: self._terms[role] for role in wanted}

    def _begin_term(self, role: str) -> None:
        if not (cluster := self._cluster()):
            self._without_cluster.add(role)
        self._token = token_after(self._token, self.roles.highest_token, clock=self._store.clock)
        name = f"{cluster or self._store.clock.unique_id()}/{self._store.name}/{role}"
        self._terms[role] = Term(name, self._token, is_lone=self.roles.alone, clock=self._store.clock)

    def _cluster(self) -> str:
        """Its id, which is empty until a second node joins, and different after a restore from a backup."""
        return self._store.node.status(count_lag=False)["cluster"] or ""

    def heartbeat(self) -> dict[str, Any]:
        return {"token": max(self._token, self.roles.highest_token)}

    def workers(self) -> dict[str, dict[str, Any]]:
        return {}

    def stop(self) -> None:
        self._task.stop()
        self._task.join(self._seconds)
        for term in self._terms.values():
            term.end()


class ByLeases:
    def __init__(self, store: State, config: HubConfig) -> None:
        self.roles, self._store, self._me = Roles(store, config), store, store.node.name
        self._rule, self._seconds = f"{config.hub.coordination}/{config.hub.leases.name}", config.hub.failover_after
        self._keeper = Keeper(
            coordinator_for(config),
            Session(self._me, store.clock.unique_id()),
            name=f"{config.hub.leases.name}/{store.name}",
            seconds=self._seconds,
            interval=heartbeat_interval(config),
            redact=config.redact,
        )
        self._is_able = False
        self._unheard_since: dict[str, float] = {}  # by node, of those that have a session
        self._outnumbered_at = -math.inf
        self._with_other_rule: list[str] = []  # nodes
        self._renewed = 0.0
        self._heartbeat_time = 0.0  # of this node's last one in the store

    def start(self, scheduler: Scheduler) -> None:
        self._keeper.start()

    def terms(self, running: Set[str], ending: Set[str]) -> dict[str, Term]:
        keeper, roles = self._keeper, self.roles
        self._note_heartbeat()
        self._is_able = keeper.is_alive and not keeper.session.is_cut_off
        self._renewed = self._store.clock.time() if keeper.is_alive else self._renewed
        self._with_other_rule = self._nodes_with_other_rule()
        wanted = roles.wanted(running, is_able=self._is_able, needs_majority=bool(self._with_other_rule)) - ending
        view = keeper.view
        keeper.session = replace(keeper.session, reach=len(roles.alive) + 1, is_cut_off=self._is_cut_off(view))
        keeper.token_floor = max(keeper.token_floor, roles.highest_token)
        last = {role: view.leases.get(role, Lease()) for role in wanted - running}
        terms = keeper.hold(running | ending, {role: each for role, each in last.items() if self._follows(each, view)})
        keeper.token_floor = max([keeper.token_floor, *(term.token for term in terms.values())])
        return {role: term for role, term in terms.items() if role in wanted and not term.is_over}

    def _note_heartbeat(self) -> None:
        beat = self._store.rows.get(state.HEARTBEATS + self._me)
        if beat is not None and beat["time"] != self._heartbeat_time:
            self._heartbeat_time = beat["time"]
            self._keeper.note_heartbeat()

    def _follows(self, lease: Lease, view: View) -> bool:
        """Whether this node has all that it can get of the work which was done under a lease."""
        if lease.node in ("", self._me):
            return True
        if (beat := self.roles.alive.get(lease.node)) is not None:
            return bool(beat["time"] >= lease.released)
        session = view.sessions.get(lease.node)
        return session is None or session.is_cut_off

    def _is_cut_off(self, view: View) -> bool:
        """It stays so for a while after the better side has shrunk, whose other hubs know more than this one."""
        now, heard = self._store.clock.monotonic(), {self._me, *self.roles.alive}
        self._unheard_since = {node: self._unheard_since.get(node, now) for node in view.sessions.keys() - heard}
        if any(view.sessions[node].reach > len(heard) for node in self._long_unheard()):
            self._outnumbered_at = now
        return bool(self._unheard_since) and now - self._outnumbered_at < self._seconds

    def _long_unheard(self) -> list[str]:
        """The session of a node that has died can outlast its heartbeat for a moment."""
        now = self._store.clock.monotonic()
        return sorted(node for node, since in self._unheard_since.items() if now - since >= self._seconds)

    def _nodes_with_other_rule(self) -> list[str]:
        """One that is silent counts, because it may be running on the other side of a partition."""
        nodes = [
            node
            for node, beat in self._store.rows.items(state.HEARTBEATS)
            if node != self._me
            and beat.get("coordination") != self._rule
            and sites.load(self._store, node) is None  # an invited site competes for no role
            and not (beat["stopped"] and self._store.clock.time() - beat["time"] > RESTART_SECONDS)
        ]
        members = self._store.node.status(count_lag=False)["members"] if nodes else {}
        return [node for node in nodes if node in members and members[node]["state"] == "member"]

    def heartbeat(self) -> dict[str, Any]:
        beat = {"coordination": self._rule, "token": self._keeper.token_floor, "able": self._is_able}
        return beat if self._is_able else beat | {"systems": []}  # which hubs of every version understand

    def workers(self) -> dict[str, dict[str, Any]]:
        keeper, warnings = self._keeper, []
        error = keeper.error if keeper.failures > 1 or not keeper.is_alive else ""  # one slow answer stops nothing
        if unheard := ", ".join(self._long_unheard()):
            warnings.append(
                f"{self._me} does not hear the hubs on {unheard}, which reach the coordinator. Check the network. "
                "If they belong to another cluster, give each hub its own `name` in [hub.leases]."
            )
        if others := ", ".join(self._with_other_rule):
            warnings.append(
                f"The hubs on {others} have another `coordination` or lease `name`, so the majority rule applies too. "
                "Start them with the same hub file, or evict their nodes."
            )
        status = {"state": "retrying" if error else "running", "error": error, "failures": keeper.failures}
        return {"leases": status | {"succeeded": self._renewed, "warnings": warnings}}

    def stop(self) -> None:
        self._keeper.stop()
