"""The reference model: every event, its author, and what the author had observed.

A replica is always at a causally closed cut, so a bucket's value is a function of the events that its version vector
covers. This module computes that value from the events alone, with plain sets and sums and without causal contexts or
joins:

- A presence row holds the adds that no remove or later add has observed. A multi-value row works likewise.
- A register holds the write with the greatest (stamp, actor).
- A counter cell is the sum of its owner's updates that no reset has observed.
- A fold moves amounts between the cells of a counter, so from then on only their total is defined: the sum of the
  updates that were in the version vector of no client's reset. The events of a fold count for nothing.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import reduce
from typing import Any, NamedTuple

import msgspec

from crdtsync.clocks.vector import join
from crdtsync.devtools.sim.world import Violation
from crdtsync.kernels import CELL, LATEST, PRESENCE, VALUES

Clock = dict[int, int]
Change = tuple[bytes, bytes | None, bytes]  # row key, encoded row before, encoded row after
Dot = tuple[int, int]
Meaning = Any  # a row's logical value, comparable with ==; None if the row is absent


class RowEvent(msgspec.Struct):
    """One event. `observed` holds the row's dots that it replaced, and `payload` depends on the row's kind."""

    actor: int
    seq: int
    row: bytes  # row name: see `decode.row_name`
    kind: int
    observed: frozenset[Dot]
    payload: Any  # PRESENCE: is an add; VALUES: bytes | None; LATEST: (stamp, value | None, expiry); CELL: step | None
    batch_end: int = 0  # last seq of the batch it belongs to
    seen: Clock = {}  # for a client's reset of a cell: the writer's version vector
    fold: bool = False  # the node wrote it to fold the cells of retired actors


class HandBack(NamedTuple):
    """An edge node has written again the deletions that every server had lost."""

    event: Dot  # its first one
    seen: Clock  # the version vector of its author
    kept: Clock  # that of the server's copy

    def is_within(self, clock: Clock) -> bool:
        """Return whether a replica with this version vector has it."""
        actor, seq = self.event
        return seq <= clock.get(actor, 0)

    def returns(self, event: RowEvent) -> bool:
        """Return whether the author had an event that the server's copy lacked."""
        return self.kept.get(event.actor, 0) < event.seq <= self.seen.get(event.actor, 0)


class History:
    """All events of one bucket, in each actor's sequence order."""

    def __init__(self, bucket: str) -> None:
        self.bucket = bucket
        self.by_actor: dict[int, list[RowEvent]] = {}
        self.by_row: dict[bytes, list[RowEvent]] = {}
        self.folds: dict[bytes, list[RowEvent]] = {}  # by counter: see `counter_of`
        self.inexact: set[bytes] = set()  # counters that an edge node has reported as not replayed exactly
        self.retirements: dict[int, Clock] = {}  # marker -> the entries that it lists
        self.hand_backs: list[HandBack] = []
        self._final_meanings: dict[bytes, Meaning] = {}  # cache: row -> meaning of all its events
        self.excused: dict[int, list[tuple[int, int]]] = {}  # actor -> inclusive ranges of events that may be lost

    def record(self, event: RowEvent) -> None:
        """Add an event. Raises Violation if its sequence number is reused or leaves a gap."""
        events = self.by_actor.setdefault(event.actor, [])
        if event.seq != len(events) + 1:
            raise Violation(f"dots: {self.bucket}: actor {event.actor:x} wrote event {event.seq} after {len(events)}")
        events.append(event)
        self.by_row.setdefault(event.row, []).append(event)
        self._final_meanings.pop(event.row, None)
        if event.fold:
            self.folds.setdefault(counter_of(event.row), []).append(event)

    def truncate(self, actor: int, above: int) -> None:
        """Drop a private actor's events after `above`. No other node saw them, and their numbers will be reused."""
        self._final_meanings.clear()
        for event in self.by_actor.get(actor, [])[above:]:
            self.by_row[event.row].remove(event)
        del self.by_actor.get(actor, [])[above:]
        if actor in self.excused:
            self.excused[actor] = [(first, min(last, above)) for first, last in self.excused[actor] if first <= above]

    def rename(self, old: int, new: int) -> None:
        """Rename a private actor in all events, now that it has an id."""
        if old not in self.by_actor:
            return
        if new in self.by_actor:
            raise Violation(f"dots: {self.bucket}: actor {new:x} was created twice")
        self._final_meanings.clear()
        self.by_actor[new] = self.by_actor.pop(old)
        for events in list(self.by_row.values()):
            for event in events:
                if event.actor == old:
                    event.actor = new
                event.observed = frozenset((new if actor == old else actor, seq) for actor, seq in event.observed)
                event.seen = {new if actor == old else actor: seq for actor, seq in event.seen.items()}
        if old in self.excused:
            self.excused[new] = self.excused.pop(old)
        self._rename_rows(old, new)

    def _rename_rows(self, old: int, new: int) -> None:
        ending, renamed = old.to_bytes(8, "big", signed=old < 0), new.to_bytes(8, "big")
        for row in [row for row, events in self.by_row.items() if events[0].kind == CELL and row.endswith(ending)]:
            events = self.by_row[row[:-8] + renamed] = self.by_row.pop(row)
            for event in events:
                event.row = row[:-8] + renamed

    def is_cell(self, row: bytes) -> bool:
        """Return whether a row is a counter cell."""
        events = self.by_row.get(row)
        return events[0].kind == CELL if events else False

    def is_folded(self, row: bytes, clock: Clock) -> bool:
        """Return whether a row is a cell of a counter that has been folded within `clock`."""
        folds = self.folds.get(counter_of(row), ())
        return any(event.seq <= clock.get(event.actor, 0) for event in folds) and self.is_cell(row)

    def has_reset(self, cell: bytes, within: Clock, beyond: Clock) -> bool:
        """Return whether a client's reset of a cell lies between two version vectors."""
        resets = (event for event in self.by_row.get(cell, ()) if event.seen)
        return any(beyond.get(event.actor, 0) < event.seq <= within.get(event.actor, 0) for event in resets)

    def has_deletion(self, row: bytes, clock: Clock) -> bool:
        """Return whether a row is a register with a deletion that `clock` covers."""
        events = (event for event in self.by_row.get(row, ()) if event.seq <= clock.get(event.actor, 0))
        return any(event.kind == LATEST and event.payload[1] is None for event in events)

    def cells(self, counter: bytes) -> list[bytes]:
        """Return the names of all cells that a counter has ever had."""
        return [row for row in self.by_row if counter_of(row) == counter and self.is_cell(row)]

    def total(self, cells: Iterable[bytes], clock: Clock) -> int:
        """Return the value of a counter, folded or not, at a replica that holds the events that `clock` covers."""
        events = [e for row in cells for e in self.by_row[row] if not e.fold and e.seq <= clock.get(e.actor, 0)]
        reset: Clock = reduce(join, (event.seen for event in events), {})
        return sum(e.payload for e in events if e.payload is not None and e.seq > reset.get(e.actor, 0))

    def expanded(self, clock: Clock) -> Clock:
        """Return a version vector with the entries that its markers list, directly or through other markers."""
        listed = clock
        while listed := reduce(join, (self.retirements.get(actor, {}) for actor in listed), Clock()):
            clock = join(clock, listed)
        return clock

    def excuse(self, actor: int, above: int) -> None:
        """Allow the loss of the events of `actor` after `above` that exist now, because no remaining disk has them."""
        last = len(self.by_actor.get(actor, ()))
        if above < last:
            self.excused.setdefault(actor, []).append((above + 1, last))

    def lost(self, top: Clock) -> tuple[int, list[str]]:
        """Return the number of events that `top` does not cover, and a message per actor with unexcused losses."""
        count, wrong = 0, []
        for actor, events in self.by_actor.items():
            held = top.get(actor, 0)
            count += len(events) - held
            excuses = self.excused.get(actor, ())
            gone = range(held + 1, len(events) + 1)
            missed = [seq for seq in gone if not any(first <= seq <= last for first, last in excuses)]
            if missed:
                wrong.append(f"{self.bucket}: events {missed[0]} to {missed[-1]} of actor {actor:x} are lost")
        return count, wrong

    def between(self, before: Clock, after: Clock) -> Iterable[RowEvent]:
        """Yield the events that `after` adds to `before`. Raises Violation for an unknown event or a split batch."""
        for actor, seq in after.items():
            known = before.get(actor, 0)
            if seq <= known:
                continue
            events = self.by_actor.get(actor, [])
            if seq > len(events):
                raise Violation(f"clock: {self.bucket}: event {seq} of actor {actor:x} was never written")
            end = events[seq - 1].batch_end
            if end > seq:
                raise Violation(f"batch: {self.bucket}: event {seq} of actor {actor:x} splits a batch ending at {end}")
            yield from events[known:seq]

    def overwritten(self, event: RowEvent, clock: Clock) -> bool:
        """Return whether a register write has lost to another that `clock` covers, and so need leave no trace."""
        if event.kind != LATEST:
            return False
        events = [other for other in self.by_row[event.row] if other.seq <= clock.get(other.actor, 0)]
        return any((other.payload[0], other.actor) > (event.payload[0], event.actor) for other in events)

    def outlives_lost_deletion(self, row: bytes, found: Meaning, clock: Clock) -> bool:
        """Return whether a register shows a write that only deletions beat whose timestamps a hand-back did not have.

        A hand-back removes what its author had seen, so a write that it had not seen stays, even if it is older.
        """
        events = [event for event in self.by_row.get(row, ()) if event.seq <= clock.get(event.actor, 0)]
        if found is None or not events or events[0].kind != LATEST:
            return False
        _, actor, seq, _, _ = found
        unaware = [one for one in self.hand_backs if one.is_within(clock) and seq > one.seen.get(actor, 0)]
        seen: Clock = reduce(join, (one.seen for one in unaware), {})
        known = [event for event in events if event.seq <= seen.get(event.actor, 0)]
        unknown = [event for event in events if event.seq > seen.get(event.actor, 0)]
        return bool(known and unknown) and meaning_of(known) is None and bool(meaning_of(unknown) == found)

    def expected(self, row: bytes, clock: Clock) -> Meaning:
        """Return the meaning of a row at a replica that holds exactly the events that `clock` covers."""
        known = self.by_row.get(row, ())
        events = [event for event in known if event.seq <= clock.get(event.actor, 0)]
        if not events:
            return None
        if len(events) < len(known):
            return meaning_of(events)
        if row not in self._final_meanings:  # cached, because every up-to-date replica needs it
            self._final_meanings[row] = meaning_of(events)
        return self._final_meanings[row]


def counter_of(cell: bytes) -> bytes:
    """Return the name of a cell without its owner."""
    return cell[:-8]


def meaning_of(events: list[RowEvent]) -> Meaning:
    """Return the meaning of a row's events, which are all of one kind, or None if the row is absent."""
    kind = events[0].kind
    if kind == LATEST:
        top = max(events, key=lambda event: (event.payload[0], event.actor))
        stamp, value, expiry = top.payload
        return None if value is None else (stamp, top.actor, top.seq, value, expiry)
    if kind == CELL:
        seen = max((seq for event in events if event.payload is None for _, seq in event.observed), default=0)
        return sum(event.payload for event in events if event.payload is not None and event.seq > seen) or None
    gone = {dot for event in events for dot in event.observed}
    if kind == PRESENCE:
        return {(event.actor, event.seq) for event in events if event.payload} - gone or None
    assert kind == VALUES
    alive = {(event.actor, event.seq, event.payload) for event in events if event.payload is not None}
    return {entry for entry in alive if entry[:2] not in gone} or None
