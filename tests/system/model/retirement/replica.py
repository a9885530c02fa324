"""One replica of a bucket of counters. A row key is (counter, CELL, owner), and `State` is never mutated."""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple

from ..rows import CELL, Row, cell_value, covers, join


@dataclass
class Rules:
    """All rules are on by default; tests disable one at a time to show that it is needed."""

    expand: bool = True  # a received vector stands for the entries that its markers imply
    complete_for_tokens: bool = True  # a token is checked against the complete vector
    listed_stable: bool = True  # a retirement lists only stable events
    stable_activation: bool = True  # only a stable marker enters the GC horizon
    horizon: bool = True  # an active marker is part of the GC horizon, so deltas from senders without it are dropped
    seal: bool = True  # folding waits until the seal is stable
    sole_marker: bool = True  # an author stops folding once it holds another unretired marker
    listed_cells_only: bool = True  # a cell with an event beyond the listed ones is not folded
    latest_target: bool = True  # the cell that was retired last takes the carry
    resume_unfinished: bool = True  # a fold also visits the actors of superseded markers that did not finish
    durable_folds: bool = True  # a fold is on its author's disk before it is sent


class State(NamedTuple):
    clock: dict  # the complete version vector
    floor: dict  # the GC horizon
    cells: dict  # row key -> Row
    markers: dict  # marker -> the entries that it lists
    finished: frozenset  # markers whose fold is complete


EMPTY = State({}, {}, {}, {}, frozenset())


class Delta(NamedTuple):
    base: dict  # `base`, `target` and `floor` are short vectors
    target: dict
    floor: dict
    cells: dict
    markers: dict
    finished: frozenset


def implied(start, markers):
    """Return the entries that the markers among `start` imply."""
    found, todo = {}, [actor for actor in start if actor in markers]
    seen = set(todo)
    while todo:
        entries = markers[todo.pop()]
        found = join(found, entries)
        todo += (inner := [actor for actor in entries if actor in markers and actor not in seen])
        seen.update(inner)
    return found


def merge(current, incoming):
    """Join two versions of a cell. RULE: bases with the same base_seq join by maximum, which keeps a carry."""
    bodies = current.body, incoming.body
    counts = max(bodies, key=lambda body: body[1])[:4]
    bases = [body[4:] for body in bodies if max(body[4], body[0]) >= counts[0]]  # not from before a re-creation
    base_seq = max(base[0] for base in bases)
    base = tuple(map(max, zip(*(base for base in bases if base[0] == base_seq), strict=True)))
    return Row(CELL, join(current.ctx, incoming.ctx), counts + base)


class Replica:
    """One running copy of a node's directory."""

    def __init__(self, world, name, state, view):
        self.world, self.rules, self.name = world, world.rules, name
        self.state, self.view = state, view  # `view` is the index of its member list in `world.lists`
        self.epoch = world.lists[view][name]
        self.sync()
        self.restart()

    def restart(self):
        """Begin an incarnation from what is on disk."""
        self.state, self.view, self.epoch = self.disk
        self.start = self.world.tick()
        self.actor = f"{self.name}{self.start}"
        # RULE: a marker belongs to one incarnation, like any actor
        self.marker, self.work = None, None
        self.announced, self.heard = {}, {}

    def sync(self):
        self.disk = self.state, self.view, self.epoch

    # ---- short vectors

    def short(self, vector):
        """Return a vector without the entries that its active markers imply."""
        state = self.state
        active = {*state.floor, *implied(state.floor, state.markers)}
        omitted = implied(active.intersection(vector), state.markers)
        return {actor: seq for actor, seq in vector.items() if seq > omitted.get(actor, 0)}

    def expand(self, vector, arriving=None):
        return join(vector, implied(vector, self.state.markers | (arriving or {}))) if self.rules.expand else vector

    def satisfies(self, token):
        return covers(self.state.clock if self.rules.complete_for_tokens else self.short(self.state.clock), token)

    # ---- reads and writes

    def live(self, counter):
        return {key: row for key, row in self.state.cells.items() if key[0] == counter and not row.dead()}

    def value(self, counter):
        return sum(map(cell_value, self.live(counter).values()))

    def _event(self, actor):
        seq = self.state.clock.get(actor, 0) + 1
        self.state = self.state._replace(clock={**self.state.clock, actor: seq})
        return seq

    def _put(self, key, actor, seq, body):
        row = self.state.cells.get(key) or Row(CELL, {}, None)
        self.state = self.state._replace(cells={**self.state.cells, key: row.touched(actor, seq, body)})

    def increment(self, counter, by):
        key, seq = (counter, CELL, self.actor), self._event(self.actor)
        start, _, p, n, *base = self.state.cells[key].body if key in self.state.cells else (seq, 0, 0, 0, 0, 0, 0)
        self._put(key, self.actor, seq, (start, seq, p + max(by, 0), n - min(by, 0), *base))
        self.world.counts[counter].append((self.actor, seq, by))

    def reset(self, counter):
        seen, keys = self.state.clock, list(self.live(counter))
        for key in keys:
            self._reset_cell(key, self.actor)
        if keys:
            self.world.resets[counter].append((self.actor, self.state.clock[self.actor], seen))

    def _reset_cell(self, key, actor):
        seq = self._event(actor)
        start, last, p, n, *_ = self.state.cells[key].body
        last = seq if key[2] == actor else last
        self._put(key, actor, seq, (start, last, p, n, last, p, n))

    # ---- deltas

    def delta(self, base):
        state, known = self.state, self.expand(base)
        cells = {key: row for key, row in state.cells.items() if not covers(known, row.ctx)}
        markers = {marker: entries for marker, entries in state.markers.items() if marker not in known}
        return Delta(base, self.short(state.clock), self.short(state.floor), cells, markers, state.finished)

    def apply(self, delta):
        """Join a delta. Return "applied", "dropped", or "behind" if this replica needs a full resync."""
        state, target = self.state, self.expand(delta.target, delta.markers)
        if not covers(state.clock, delta.base):
            return "dropped"
        if not covers(target, self._horizon(state.floor, state.markers)):
            return "dropped"
        if not covers(state.clock, self._horizon(delta.floor, state.markers | delta.markers)):
            return "behind"
        cells = dict(state.cells)
        for key, row in delta.cells.items():
            if key in cells:
                cells[key] = cells[key] if covers(state.clock, row.ctx) else merge(cells[key], row)
            elif row.body[1] > state.clock.get(key[2], 0):  # else it was seen, reset and collected
                cells[key] = row
        markers, finished = state.markers | delta.markers, state.finished | delta.finished
        self.state = State(join(state.clock, target), join(state.floor, delta.floor), cells, markers, finished)
        return "applied"

    def _horizon(self, floor, markers):
        return floor if self.rules.horizon else {a: seq for a, seq in floor.items() if a not in markers or seq > 1}

    # ---- stability

    def hear(self, name, epoch, synced):
        if self.world.lists[self.view].get(name) == epoch and covers(self.state.clock, synced):
            self.announced[name, epoch] = join(self.announced.get((name, epoch), {}), self.expand(synced))

    def stable(self):
        others = (member for member in self.world.lists[self.view].items() if member[0] != self.name)
        clocks = [self.disk[0].clock, *(self.announced.get(member, {}) for member in others)]
        return {actor: min(clock.get(actor, 0) for clock in clocks) for actor in self.state.clock}

    def collect(self):
        stable, cells, floor = self.stable(), {}, self.state.floor
        for key, row in self.state.cells.items():
            if row.dead() and covers(stable, row.ctx):
                floor = join(floor, row.ctx)
            else:
                cells[key] = row
        self.state = self.state._replace(cells=cells, floor=floor)

    # ---- retirement

    def heads(self):
        """Return the markers that no retirement lists."""
        markers = self.state.markers
        return [marker for marker in markers if not any(marker in entries for entries in markers.values())]

    def propose(self, actors):
        """Retire some actors and all current markers. Does nothing unless their events are stable."""
        state = self.state
        entries = {actor: state.clock[actor] for actor in sorted({*actors, *self.heads()})}
        if entries and (covers(self.stable(), entries) or not self.rules.listed_stable):
            self.marker, self.work = f"M{self.world.tick()}", None
            self.state = state._replace(markers={**state.markers, self.marker: entries})
            self._event(self.marker)
            self.world.proposed[self.marker] = self.world.tick()

    def activate(self):
        """Add the stable markers to the GC horizon. Any replica may."""
        stable = self.stable() if self.rules.stable_activation else self.state.clock
        reached = {marker: 1 for marker in self.state.markers if stable.get(marker)}
        self.state = self.state._replace(floor=join(self.state.floor, reached))

    def advance(self):
        """Take the next step of this incarnation's retirement, if it is allowed."""
        marker, state = self.marker, self.state
        if marker is None or marker in state.finished or (self.heads() != [marker] and self.rules.sole_marker):
            return
        if state.clock[marker] == 1:
            self.activate()
            if marker in self.state.floor:
                self._event(marker)  # the seal
        elif self.stable()[marker] >= 2 or not self.rules.seal:
            if self.work is None:
                earliest_first = [*implied([marker], state.markers)][::-1]
                actors = self._unfolded(marker)[::-1] if self.rules.latest_target else earliest_first
                self.work = [(counter, CELL, actor) for actor in actors for counter in self.world.counts]
            while self.work and not self._fold(self.work.pop(0)):
                pass
            if not self.work:
                self._event(marker)
                self.state = self.state._replace(finished=state.finished | {marker})

    def _unfolded(self, marker):
        """Return the actors that no finished fold has visited, the earliest retired first."""
        state = self.state
        inner = [actor for actor in state.markers[marker] if actor in state.markers and actor not in state.finished]
        found = [actor for one in inner for actor in self._unfolded(one)] if self.rules.resume_unfinished else []
        return [*found, *state.markers[marker]]

    def _fold(self, target):
        """Move the amounts of a counter's other retired cells into `target`. Return whether there were any."""
        marker = self.marker
        retired = implied([marker], self.state.markers)
        cells = {key: row for key, row in self.live(target[0]).items() if key[2] in retired}
        if self.rules.listed_cells_only:
            cells = {key: row for key, row in cells.items() if row.body[1] <= retired[key[2]]}
        if target not in cells or len(cells) < 2:
            return False
        seen = {key[2]: row.body[1] for key, row in cells.items()}
        *counts, base_p, base_n = cells.pop(target).body
        for key, row in cells.items():
            base_p, base_n = base_p - min(cell_value(row), 0), base_n + max(cell_value(row), 0)
            self._reset_cell(key, marker)
        self._put(target, marker, self._event(marker), (*counts, base_p, base_n))
        self.world.folds[target[0]].append((marker, self.state.clock[marker], seen, self.state.clock))
        if self.rules.durable_folds:
            self.sync()
        return True
