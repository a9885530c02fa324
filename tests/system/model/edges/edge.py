"""An edge node: it notes the cells that it sends, and replays its unsent writes into a fresh copy."""

from __future__ import annotations

from ..retirement.replica import implied
from ..rows import CELL, LATEST, Row, covers, has, join
from .replica import Replica, join_cells, joined, with_horizon

TARGETS = "targets"  # in place of a row key: the note of an actor's (target, end of the last gap)


def is_late_reset(key, row, known, retired):
    """Return whether a row is a retired actor's cell with a reset that `known` does not cover."""
    if row.kind != CELL or row.body[0] > retired.get(key[2], 0):
        return False
    by_others = any(not has(known, dot) for dot in row.ctx.items() if dot[0] != key[2])
    return row.body[4] > known.get(key[2], 0) or (row.body[4] > 0 and by_others)


def with_base(row, base):
    return Row(CELL, row.ctx, (*row.body[:4], *base))


class Edge(Replica):
    def restart(self):
        super().restart()
        self.fetched = None  # (a server's state, the local state when it was fetched), during a replay
        self.leased_at = set()  # for the oracle: servers whose lease must keep this edge within the horizon

    def is_own(self, actor):
        return actor.startswith(self.name + ".")

    def collect(self):
        """RULE: an edge collects only what the horizon that it has received covers."""
        self.collect_below(self.state.floor)

    # ---- sending

    def note_sent(self, delta):
        """Note the own cells in a delta, and for each actor with such notes the delta's target."""
        state, target, notes = self.state, delta.state.clock, dict(self.state.notes)

        def add(actor, key, entry):
            entries = sorted({*notes.get((actor, key), ()), entry})
            settled = sum(entry[0] <= state.acknowledged.get(actor, 0) for entry in entries)
            notes[actor, key] = entries[max(settled - 1, 0) :]

        for key, row in delta.state.rows.items():
            if row.kind == CELL and self.is_own(key[2]):
                add(key[2], key, row.body[1:4])
        actors = {actor for actor, _ in notes}
        for actor in actors & target.keys():
            last, gap = (deltas := notes.get((actor, TARGETS), [(0, 0)]))[-1]
            if target[actor] not in dict(deltas):
                # RULE: a base beyond the last target shows that a copy of this edge sent the events in between
                add(actor, TARGETS, (target[actor], delta.base[actor] if delta.base.get(actor, 0) > last else gap))
        self.put(state._replace(notes=notes))
        if any(state.clock[actor] > target.get(actor, 0) for actor in actors) and self.rules.note_durable:
            self.sync()  # RULE: no power cut may keep a later increment and lose the note

    def note_acknowledged(self, durable):
        """RULE: an acknowledgement counts once the edge covers it, and so has the resets that preceded it."""
        state = self.state
        if covers(state.clock, durable) or not self.rules.covered_acknowledgement:
            known = join(state.acknowledged, {actor: durable.get(actor, 0) for actor, _ in state.notes})
            needed = {actor for actor, seq in state.clock.items() if actor == self.actor or seq > known.get(actor, 0)}
            notes = {at: entries for at, entries in state.notes.items() if at[0] in needed}
            self.put(state._replace(notes=notes, acknowledged=known))

    # ---- receiving

    def apply(self, delta):
        """Join a server's delta, or mark the bucket for a replay. Return whether the delta was applied."""
        state, theirs = self.state, delta.state
        if state.marked or not covers(state.clock, delta.base) or not covers(theirs.clock, state.floor):
            return False
        if state.clock and not covers(state.clock, theirs.floor) and self.rules.refetch:
            self.world.behind(self)
            self.put(state._replace(marked=True))
            return False
        if self.rules.send_first and theirs.markers.keys() - state.markers.keys():
            # RULE: with the marker, the edge could send the reset after the fold
            retired = implied(theirs.markers, theirs.markers)
            if any(is_late_reset(key, row, theirs.clock, retired) for key, row in state.rows.items()):
                return False
        self.put(with_horizon(joined(state, theirs), theirs))
        return True

    def replay(self):
        """Join the unsent rows into the fetched copy, which takes the bucket's place in one step."""
        (fresh, earlier), self.fetched = self.fetched, None
        if not covers(fresh.clock, self.state.floor):
            return  # RULE: the copy must have every deletion that was collected here
        self.put(self.state._replace(stamp_floor=max(self.state.stamp_floor, fresh.stamp_floor)))
        retired, rows = implied(fresh.markers, fresh.markers), {}
        old = self.state if self.rules.late_writes else earlier
        for key, row in old.rows.items():
            # RULE: a register counts only if its winner is unsent. A sent one may have lost to a collected tombstone.
            if covers(fresh.clock, row.log_dots() if self.rules.only_winners else row.ctx) and self.rules.only_unsent:
                continue
            if row.kind == LATEST:
                self._restamp(key, row, fresh)
            rows[key] = self._cell(key, row, fresh, retired) if row.kind == CELL else self.state.rows.get(key, row)
        state = self.state._replace(rows=rows)
        merged = with_horizon(joined(fresh, state, None if self.rules.only_unsent else {}), state)
        self.put(merged._replace(notes=state.notes, acknowledged=state.acknowledged, marked=False))
        self.world.seen["replays"] += 1

    def _restamp(self, key, row, fresh):
        """RULE: another server may still hold a collected tombstone, so an unsent write must be later than all."""
        stamp, actor, seq, value = row.body
        theirs = fresh.rows.get(key)
        if value is None or has(fresh.clock, (actor, seq)) or not self.is_own(actor) or (theirs and not theirs.dead()):
            return
        origin = next((entry[1:] for entry in self.state.notes.get((actor, key), ()) if entry[0] == seq), (actor, seq))
        if has(fresh.clock, origin) and self.rules.restamp_follows_origin:
            self.write(key[0], None, stamp + 1)  # RULE: a restamp does not outlive its original
        elif stamp <= fresh.stamp_floor and (not theirs or row.body[:2] > theirs.body[:2]) and self.rules.restamp:
            actor, seq = self.write(key[0], value, fresh.stamp_floor + 1)
            self.put(self.state._replace(notes={**self.state.notes, (actor, key): [(seq, *origin)]}))
            self.world.seen["restamps"] += 1

    def _cell(self, key, row, fresh, retired):
        unsent = [actor for actor, seq in row.ctx.items() if not has(fresh.clock, (actor, seq))]
        if is_late_reset(key, row, fresh.clock, retired) and any(map(self.is_own, unsent)):
            exact, withheld = self._judge(key[0], fresh, retired)
            if not exact and self.rules.judge_resets:
                self.world.report(key[0])
            if key in withheld and self.rules.withhold:
                self.world.seen["withheld"] += 1
                return with_base(row, (0, 0, 0))
            if key in fresh.rows and fresh.markers.keys() - self.state.markers.keys() and self.rules.renew:
                self.event(key, lambda dot: row.body)  # RULE: a copy of this edge may withhold the first dot
        return self._rebased(key, self.state.rows.get(key, row), fresh)

    def _rebased(self, key, row, fresh):
        """RULE: of a cell that the cluster has collected, only the increments that it had not seen count."""
        start, seq, _, _, base_seq, _, _ = row.body
        seen = fresh.clock.get(key[2], 0)
        if not start <= seen < seq or base_seq >= seen or key in fresh.rows or not self.rules.rebase_cells:
            return row
        if not self.is_own(key[2]) or self.state.acknowledged.get(key[2], 0) > seen:
            return row  # it has come from a server that had the reset
        notes = self.state.notes
        sent = [entry for entry in notes.get((key[2], key), ()) if start <= entry[0] <= seen]
        gap = dict(notes.get((key[2], TARGETS), ())).get(seen, seen - 1) if self.rules.noted_targets else 0
        if sent and sent[-1][0] > gap:  # RULE: a note counts only if this copy noted everything from there to `seen`
            self.world.seen["rebased"] += 1
            return row if base_seq >= sent[-1][0] else with_base(row, sent[-1])
        self.world.note_missing(self, key[0])
        self.reset_cell(key)
        return self.state.rows[key]

    def _judge(self, counter, fresh, retired):
        """Return whether a counter's late resets are exact, and the cells on which they are withheld."""

        def cells(state):
            return {k: r for k, r in state.rows.items() if k[0] == counter and r.body[0] <= retired.get(k[2], 0)}

        def cleared(rows):
            return all(row.body[4] >= min(row.body[1], retired[key[2]]) for key, row in rows.items())

        old, markers = self.state, fresh.markers
        mine, live = cells(old), {key: row for key, row in cells(fresh).items() if not row.dead()}
        folds = {(key, dot[0]) for key, row in live.items() for dot in row.ctx.items() if not has(old.clock, dot)}
        folds = {(key, marker) for key, marker in folds if marker in markers}
        listed = {a: seq for a, seq in implied([marker for _, marker in folds], markers).items() if a not in markers}
        if folds and not (covers(old.clock, listed) and cleared(mine)):
            # RULE: only a reset that predates the marker is withheld, because no server can have applied it
            return False, {key for key, marker in folds if marker not in old.markers}
        return len(live) < 2 or cleared({key: join_cells(mine.get(key), row) for key, row in live.items()}), set()
