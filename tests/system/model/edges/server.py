"""A server: it holds leases, stands in for its edges in stability, collects tombstones and folds counters."""

from __future__ import annotations

from ..retirement.replica import implied
from ..rows import CELL, cell_value, covers, join
from .replica import Replica, joined, with_horizon


def minimum(first, *others):
    return {actor: min(seq, *(other.get(actor, 0) for other in (first, *others))) for actor, seq in first.items()}


class Server(Replica):
    def __init__(self, world, name, state):
        self.leases = {}  # edge -> its counted vector; only the names survive a restart
        super().__init__(world, name, state)

    def restart(self):
        super().restart()
        self.leases = {edge: {} for edge in self.leases}
        self.announced, self.marker = {}, None

    def apply(self, delta):
        """Join another server's delta."""
        state, theirs = self.state, delta.state
        assert covers(state.clock, theirs.floor), "a server is behind a GC horizon"
        if covers(state.clock, delta.base) and covers(theirs.clock, state.floor):
            self.put(with_horizon(joined(state, theirs), theirs))

    def accept(self, delta):
        """Join an edge's delta. RULE: an edge raises no horizon, and must cover the server's."""
        state = self.state
        if covers(state.clock, delta.base) and (covers(delta.state.clock, state.floor) or not self.rules.refuse_behind):
            self.put(joined(state, delta.state))

    # ---- stability

    def hear_edge(self, name, synced):
        """RULE: like a member's, an edge's durable vector counts once the server covers it."""
        if name in self.leases and covers(self.state.clock, synced):
            self.leases[name] = join(self.leases[name], synced)

    def stand_in(self):
        """RULE: a server announces the minimum of its durable vector and those of its leased edges."""
        return minimum(self.disk.clock, *(self.leases.values() if self.rules.stand_in else ()))

    def hear(self, name, synced, stand_in):
        """RULE: it counts once the receiver covers `synced`, which has the edges' concurrent writes."""
        if covers(self.state.clock, synced):
            self.announced[name] = join(self.announced.get(name, {}), stand_in)

    def stable(self):
        others = (self.announced.get(server.name, {}) for server in self.world.servers if server is not self)
        return minimum(self.stand_in(), *others)

    def collect(self):
        stable = self.stable()
        self.collect_below(stable)
        active = {marker: 1 for marker in self.state.markers if stable.get(marker)}
        if not covers(self.state.floor, active):
            self.put(self.state._replace(floor=join(self.state.floor, active)))

    # ---- retirement, as in the package of that name

    def heads(self):
        markers = self.state.markers
        return [marker for marker in markers if not any(marker in entries for entries in markers.values())]

    def propose(self, actors):
        state = self.state
        entries = {actor: state.clock[actor] for actor in (*self.heads(), *actors)}
        if entries and covers(self.stable(), entries):
            marker = self.marker = f"M.{self.world.tick()}"
            self.put(state._replace(clock={**state.clock, marker: 1}, markers={**state.markers, marker: entries}))

    def advance(self):
        """Seal this incarnation's marker once it is active, and fold once the seal is stable."""
        marker, state = self.marker, self.state
        if marker is None or self.heads() != [marker] or marker not in state.floor:
            return
        if state.clock[marker] == 1:
            self.put(state._replace(clock={**state.clock, marker: 2}))
        elif self.stable()[marker] >= 2:
            for counter in sorted({key[0] for key in state.rows if key[1] == CELL}):
                self._fold(counter, marker)
            self.marker = None

    def _fold(self, counter, marker):
        retired, own = implied([marker], self.state.markers), self.state.markers[marker]
        cells = {key: row for key, row in self.live(counter).items() if row.body[1] <= retired.get(key[2], 0)}
        target = max((key for key in cells if key[2] in own), default=None)
        if target is None or len(cells) < 2:
            return
        *counts, base_p, base_n = cells.pop(target).body
        down, up = (sum(max(sign * cell_value(row), 0) for row in cells.values()) for sign in (-1, 1))
        self.event(target, lambda dot: (*counts, base_p + down, base_n + up), marker)
        for key in cells:
            self.reset_cell(key, marker, batch=True)
        self.world.seen["folds"] += 1
