"""One replica of a bucket. `State` is never mutated, so the disk, copies and messages just keep a reference."""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple

from ..retirement import replica as retirement
from ..rows import CELL, LATEST, Row, cell_value, covers, has, join, merge


@dataclass
class Rules:
    """All rules are on by default; tests disable one at a time to show that it is needed."""

    stand_in: bool = True  # a server announces no more than its leased edges have
    refuse_behind: bool = True  # a server refuses the delta of an edge that is behind its GC horizon
    refetch: bool = True  # an edge that is behind the horizon fetches the bucket again
    only_unsent: bool = True  # the fresh copy's vector decides which dots are replayed
    only_winners: bool = True  # a register whose unsent write has lost is not replayed
    late_writes: bool = True  # writes during the refetch are replayed too
    rebase_cells: bool = True  # a collected own cell gets the last state that the cluster saw as its base
    noted_targets: bool = True  # the notes say which deltas they cover, because a copy of the edge may send others
    note_durable: bool = True  # a note is synced if the edge has written since the delta was read
    covered_acknowledgement: bool = True  # notes are trimmed only by an acknowledgement that the edge covers
    restamp: bool = True  # an unsent register is lifted above the stamp floor
    restamp_follows_origin: bool = True  # a restamp is deleted if the cluster has deleted the original
    send_first: bool = True  # an edge takes no retirement while a reset of a retired cell is unsent
    judge_resets: bool = True  # a late reset that meets a fold is reported
    withhold: bool = True  # ... and left out, if it predates the marker
    renew: bool = True  # a late reset that is kept gets a second dot


class State(NamedTuple):
    clock: dict
    floor: dict  # the GC horizon
    stamp_floor: int
    rows: dict
    markers: dict  # marker -> the entries that it lists
    notes: dict  # on an edge: (actor, row key) -> entries
    acknowledged: dict  # on an edge: own events that are on a server's disk
    marked: bool  # on an edge: whether the bucket awaits a replay


EMPTY = State({}, {}, 0, {}, {}, {}, {}, False)


class Delta(NamedTuple):
    base: dict
    state: State  # the sender's, with only the rows that `base` lacks


def delta(state, base):
    return Delta(base, state._replace(rows={k: r for k, r in state.rows.items() if not covers(base, r.log_dots())}))


def join_row(key, current, incoming, clock):
    """Like `merge`, but a cell keeps its carry, and the result is `current` if nothing is new."""
    if incoming.kind != CELL:
        return merge(key, current, incoming, clock) or current
    if covers(clock, incoming.ctx) or (current is None and has(clock, (key[2], incoming.body[1]))):
        return current
    return join_cells(current, incoming)


def join_cells(current, incoming):
    return incoming if current is None else retirement.merge(current, incoming)


def joined(state, other, clock=None):
    """Return `state` with the rows, vector and markers of `other`."""
    rows = dict(state.rows)
    for key, row in other.rows.items():
        if row := join_row(key, rows.get(key), row, state.clock if clock is None else clock):
            rows[key] = row
    return state._replace(clock=join(state.clock, other.clock), rows=rows, markers=state.markers | other.markers)


def with_horizon(state, other):
    return state._replace(floor=join(state.floor, other.floor), stamp_floor=max(state.stamp_floor, other.stamp_floor))


class Replica:
    """One running copy of a node's directory."""

    def __init__(self, world, name, state):
        self.world, self.rules, self.name = world, world.rules, name
        self.journal = [state]  # the durable state, then each later one; a power cut returns to any of them
        self.restart()

    def restart(self):
        self.actor = f"{self.name}.{self.world.tick()}"

    @property
    def state(self):
        return self.journal[-1]

    @property
    def disk(self):
        return self.journal[0]

    def put(self, state):
        self.journal.append(state)

    def sync(self):
        del self.journal[:-1]

    def time(self):
        return 16 * (self.world.time + self.world.skew.get(self.name, 0))

    # ---- reads and writes

    def live(self, name):
        return {key: row for key, row in self.state.rows.items() if key[0] == name and not row.dead()}

    def value(self, name, kind):
        rows = self.live(name).values()
        if kind == CELL:
            return sum(map(cell_value, rows))
        return next((row.body if kind == LATEST else frozenset(row.body.items()) for row in rows), None)

    def event(self, key, body, actor=None, batch=False):
        """Write one row. `body` maps the event's dot to the row's new body. With `batch`, extend the last record."""
        state, actor = self.journal.pop() if batch else self.state, actor or self.actor
        dot = actor, state.clock.get(actor, 0) + 1
        row = (state.rows.get(key) or Row(key[1], {}, None)).touched(*dot, body(dot))
        self.put(state._replace(clock={**state.clock, actor: dot[1]}, rows={**state.rows, key: row}))
        return dot

    def set_dots(self, name, kind, value):
        """Add an element or write a multi-value register. The value None removes it."""
        key = name, kind, ""
        seen = set(self.state.rows[key].body) if key in self.state.rows else set()
        if seen or value is not None:
            dot = self.event(key, lambda dot: {} if value is None else {dot: value})
            self.world.record(name, dot, (value, seen))

    def write(self, name, value, stamp=None):
        key = name, LATEST, ""
        row = self.state.rows.get(key)
        if value is None and (row is None or row.dead()):
            return None
        if value is None and stamp is None:
            self.world.deleted(self, row.body[3], (self.actor, self.state.clock.get(self.actor, 0) + 1))
        stamp = stamp or max(self.time(), self.state.stamp_floor + 1, row.body[0] + 1 if row else 0)
        dot = self.event(key, lambda dot: (stamp, *dot, value))
        self.world.record(name, dot, (stamp, *dot, value))
        return dot

    def increment(self, name, by):
        key = name, CELL, self.actor
        row = self.state.rows.get(key)

        def body(dot):
            start, _, p, n, *base = row.body if row else (dot[1], 0, 0, 0, 0, 0, 0)
            return (start, dot[1], p + max(by, 0), n - min(by, 0), *base)

        self.world.record(name, self.event(key, body), by)

    def reset(self, name):
        seen = self.state.clock
        dots = [self.reset_cell(key, batch=at > 0) for at, key in enumerate(self.live(name))]
        if dots:
            self.world.record(name, dots[-1], seen)

    def reset_cell(self, key, actor=None, batch=False):
        start, last, p, n, *_ = self.state.rows[key].body
        own = key[2] == (actor or self.actor)
        return self.event(key, lambda dot: (start, *(dot[1] if own else last, p, n) * 2), actor, batch)

    def collect_below(self, stable):
        state, rows = self.state, {}
        for key, row in state.rows.items():
            stamp = row.body[0] if row.kind == LATEST else 0
            if row.dead() and covers(stable, row.ctx) and stamp <= self.time():
                state = state._replace(floor=join(state.floor, row.ctx), stamp_floor=max(state.stamp_floor, stamp))
            else:
                rows[key] = row
        if len(rows) < len(state.rows):
            self.world.seen["collections"] += 1
            self.put(state._replace(rows=rows))
