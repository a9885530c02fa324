"""Decides when this hub's heartbeat is worth writing.

Each one costs a sync and a checkpoint, and travels to every node.  A hub that another could replace writes all of them.
One that is alone, or whose systems no other node can take, writes news at once, and otherwise rests.  The others then
know from the store's links that a site is alive, and name in their own heartbeats those that are `absent`.
"""

from __future__ import annotations

import math
from typing import Any

from crdtsync.hub.config.branches import branch_systems, may_merge
from crdtsync.hub.kit import codec
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.store import contacts, state
from crdtsync.hub.store.logs.heartbeats import NEWS_WANTED, Beat, Beats
from crdtsync.hub.store.logs.stats import Stats
from crdtsync.hub.store.state import State

IDLE_SHARE = 0.5  # of `failover_after`, after which a hub that is alone and idle repeats its heartbeat
# A spoke multiplies these two by the number of spokes, so that a line carries as many heartbeats in a star of any size.
REST_SECONDS = 120.0  # between two heartbeats of an idle site
BUSY_SECONDS = 1.0  # between two that differ only in their figures


class HeartbeatWriter:
    def __init__(self, store: State, stats: Stats) -> None:
        self._store, self._stats, self._me = store, stats, store.node.name
        self._news, self._figures, self._written_at = b"", b"", -math.inf
        last = store.rows.get(state.HEARTBEATS + self._me, {})
        self._absent: dict[str, float] = last.get("absent", {})
        self._reached_at: dict[str, float] = {}  # by node, the time of day
        self._ran_until: float = last.get("time", 0)
        self._missed_since: dict[str, float] = {}  # by node, monotonic
        self.is_holding_back = False  # the last heartbeat had new figures, and was not written

    def write(self, beat: Beat, config: HubConfig, *, is_alone: bool) -> None:
        """Complete the heartbeat, and store it if that is due.  `is_alone`: no other hub depends on it."""
        others = self._store.rows.remembered(state.HEARTBEATS)
        others.pop(self._me, None)
        pace = 0 if is_alone else self._pace(config)
        seen = {} if pace else {node: each["time"] for node, each in others.items()}
        beat = beat | {"seen": seen, "rests": pace * REST_SECONDS, "absent": self._find_absent(beat, others)}
        members = self._store.node.members() if seen else {}  # a client may not list them
        beat["evicted"] = [node for node in seen if members.get(node, {}).get("state") != "member"]
        if config.sites is not None and not (pace or config.site):  # the office has several nodes
            beat["serves"] = contacts.served(self._store)
        news, figures = self._news_in(beat), self._figures_in(beat, with_gauges=is_alone)
        pause = IDLE_SHARE * beat["failover_after"] if is_alone else beat["rests"]
        if figures != self._figures:
            pause = (pace - 1) * BUSY_SECONDS
        if news != self._news or not 0 <= beat["time"] - self._written_at < pause:
            if config.sites is not None and not config.site:
                beat["news"] = state.digest(self._news_in(beat | {"absent": {}}))[:8]  # see `relay/views.py`
            self._store.rows.put(state.HEARTBEATS + self._me, beat)
            self._news, self._figures, self._written_at = news, figures, beat["time"]
        self.is_holding_back = figures != self._figures

    def _pace(self, config: HubConfig) -> int:
        """Return the factor on this hub's pauses, or 0 if another hub needs each of its heartbeats."""
        if self._store.is_sites_copy:
            return max(len(config.sites.names if config.sites else ()), 1)
        lists = [system.nodes for system in config.whole.systems.values()]
        if config.hub.coordination != "majority" or config.partition is not None:
            return 0
        if any(not nodes or (self._me in nodes and len(nodes) > 1) for nodes in lists):
            return 0
        members = {name: each for name, each in self._store.node.members().items() if each["state"] == "member"}
        spokes = {name for name, each in members.items() if not each["address"]}
        if self._me in spokes and config.is_partial:
            return len(spokes)  # it never merges
        branches = branch_systems(config)
        offices = {node for nodes in lists for node in nodes}.difference(branches.values())
        has_rivals = len(branches) > 1 and may_merge(branches, members, members)
        if not branches or has_rivals or (self._me in offices and len(offices) > 1):
            return 0  # deliveries between systems depend on a quick failover of the merging
        return len(spokes) if self._me in spokes else 1

    def _find_absent(self, beat: Beat, others: Beats) -> dict[str, float]:
        """Return the resting hubs that have been out of reach for `failover_after`, with the time of the last contact.

        A spoke that has a link leaves the other spokes to the office, or each absence would be news from all sites.
        """
        resting = [node for node, each in others.items() if each.get("rests")]
        absences = contacts.absences(self._store) if resting else {}
        reached = {name for name, seconds in absences.items() if seconds is None}
        self._reached_at |= dict.fromkeys(reached, float(beat["time"]))
        if reached and beat["is_spoke"]:
            resting = [node for node in resting if not others[node].get("is_spoke")]
        now = self._store.clock.monotonic()
        self._missed_since = {node: self._missed_since.get(node, now) for node in resting if node not in reached}
        self._absent = {
            node: self._absent.get(node) or self._reached_at.get(node, self._ran_until)
            for node, since in self._missed_since.items()
            if node in self._absent or now - since >= beat["failover_after"]
        }
        return self._absent

    def _news_in(self, beat: Beat) -> bytes:
        """Return what the other nodes must learn at once.  Times count as far as somebody has asked for them."""
        asked = (self._store.rows.get(NEWS_WANTED + role, 0) for role in beat["roles"] if role and beat["rests"])
        wanted = max(asked, default=0)
        workers: dict[str, dict[str, Any]] = {
            name: {
                **_without_figures(each),
                "succeeded": bool(each["succeeded"]),
                "read_until": min(each.get("read_until", 0), wanted),
            }
            for name, each in beat["workers"].items()
        }
        return codec.pack(_without_figures(beat) | {"time": min(beat["time"], wanted), "workers": workers})

    def _figures_in(self, beat: Beat, *, with_gauges: bool) -> bytes:
        parts = (beat, *beat["workers"].values())
        gauges = [each.get("gauges") for each in parts if with_gauges]
        backlogs = [each["backlog"] for each in parts if each.get("backlog", {}).get("size")]  # an empty one has an age
        return codec.pack([self._stats.updates, gauges, backlogs])


def _without_figures(part: dict[str, Any]) -> dict[str, Any]:
    """Reduce the gauges of a heartbeat or of a task to whole percents, and leave out its backlog."""
    percents = [100 * each["used"] // each["limit"] for each in part.get("gauges", ()) if each["limit"]]
    return part | {"gauges": percents, "backlog": None}
