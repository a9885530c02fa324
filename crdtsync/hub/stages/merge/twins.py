"""Finds the moves of counters that two systems may have made for one reason.  It reads and writes nothing.

Two moves of a counter are *twins* if neither database had received the other's change, and one of these holds:

- Their amounts are equal, and their transactions have another change in common, such as an order's new state.
- Each came alone and has led to the same number, and neither system has made others of about that size meanwhile.
- Each has replaced the counter's row, and the earlier one has changed the number to one that the later did not start
  from.  Otherwise the later one stands.

If three systems make one change, two pairs are found, so that taking back one move of each leaves one.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Any, NamedTuple

from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.store.logs.counter_log import Manner, Move, Step, Transaction

STEPS_PER_FIELD = 50  # the latest ones are compared


@dataclass(slots=True, eq=False)
class Made:
    """Holds a move with the system that has made it."""

    system: str
    move: Move
    twins: list[Made] | None = None  # all that stand for the same event, including itself.  They share the list

    @property
    def systems(self) -> set[str]:
        return {each.system for each in self.twins or [self]}


@dataclass(slots=True, eq=False)
class Entry:
    """Holds one transaction of the counter log."""

    system: str
    moves: list[Made]
    changes: list[Step]

    @classmethod
    def of(cls, system: str, transaction: Transaction) -> Entry:
        return cls(system, [Made(system, move) for move in transaction.moves], transaction.changes)

    @property
    def size(self) -> int:
        return len(self.moves) + len(self.changes)

    def steps(self) -> Iterator[_Indexed]:
        """Yield the steps by which a twin can be found."""
        yield from (_Indexed(step, self, None) for step in self.changes)
        yield from (_Indexed(each.move, self, each) for each in self.moves if each.move.manner)


class _Indexed(NamedTuple):
    step: Step
    entry: Entry
    made: Made | None  # if the step is a move


class Pair(NamedTuple):
    first: Made
    second: Made
    common: Step | None  # the other change that both transactions have made
    units: float = 0  # if both moves came alone, the amounts of all such pairs in their column and transactions


class Twins:
    """Indexes transactions by the fields that they have changed.  Add those of each system in their order."""

    def __init__(self) -> None:
        self._steps: dict[tuple[str, str, str], list[_Indexed]] = {}

    def add(self, entry: Entry) -> None:
        """A step that its system has taken back is dropped, since the others may never receive either."""
        for new in entry.steps():
            steps = self._steps.setdefault(_field_of(new.step), [])
            own = [each for each in steps if each.entry.system == entry.system]
            if (
                own
                and new.step.old != new.step.new
                and (own[-1].step.old, own[-1].step.new) == (new.step.new, new.step.old)
            ):
                steps.remove(own[-1])
            elif len(own) >= STEPS_PER_FIELD:
                steps.remove(own[0])
            steps.append(new)

    def remove(self, entry: Entry) -> None:
        for field in {_field_of(each.step) for each in entry.steps()}:
            if rest := [each for each in self._steps.pop(field, ()) if each.entry is not entry]:
                self._steps[field] = rest

    def pair(self, entry: Entry) -> Iterator[Pair]:
        """Yield the new pairs that a transaction's moves belong to.  It has to be added already."""
        compared, alone = set[Entry](), defaultdict[tuple[Entry, str], list[Pair]](list)
        for own in entry.steps():
            steps = self._steps.get(_field_of(own.step), [])
            others = [each for each in steps if each.entry.system != entry.system]
            if not (others and any(each.step is own.step for each in steps)):
                continue
            for other in (each for each in others if each.step.is_concurrent_with(own.step)):
                if own.made and other.made:
                    if _may_both_set(own, other, steps) and _join(own.made, other.made):
                        alone[other.entry, own.step.field].append(Pair(own.made, other.made, None))
                elif own.step.new == other.step.new and other.entry not in compared:
                    compared.add(other.entry)
                    yield from (Pair(*both, own.step) for both in _equal_moves(entry.moves, other.entry.moves))
        for pairs in alone.values():
            units = sum(float(abs(each.first.move.amount)) for each in pairs if _are_updates(each))
            yield from (each._replace(units=units) if _are_updates(each) else each for each in pairs)


def _are_updates(pair: Pair) -> bool:
    return pair.first.move.manner is pair.second.move.manner is Manner.ALONE


def _field_of(step: Step) -> tuple[str, str, str]:
    return step.entity, step.key, step.field


def _may_both_set(one: _Indexed, other: _Indexed, steps: list[_Indexed]) -> bool:
    """Return whether two moves look like two stock-takes.  `steps` are all of their counter."""
    manners = {each.made.move.manner for each in (one, other) if each.made}
    if Manner.RECREATED in manners:  # two new rows are a matter of `creations.py`
        return Manner.REPLACED in manners
    if manners == {Manner.REPLACED}:
        earlier, later = sorted((one.step, other.step), key=lambda step: step.time)
        return bool(earlier.amount) and later.old != earlier.new
    if not (one.step.amount and other.step.amount):
        return False
    return one.step.new == other.step.new and _stands_out(one, other, steps) and _stands_out(other, one, steps)


def _stands_out(move: _Indexed, rival: _Indexed, steps: list[_Indexed]) -> bool:
    """An application that always moves a counter alone passes through the same numbers at both sites."""
    own = (each.step for each in steps if each.made and each.entry.system == move.entry.system)
    meanwhile = (each for each in own if each is not move.step and each.is_concurrent_with(rival.step))
    return all(2 * abs(each.amount) < abs(move.step.amount) for each in meanwhile)


def _equal_moves(moves: Iterable[Made], others: Iterable[Made]) -> Iterator[tuple[Made, Made]]:
    def likeness(made: Made) -> tuple[Any, ...]:
        return *_field_of(made.move), made.move.amount

    alike = grouped(others, likeness)
    for made in (each for each in moves if each.move.amount and each.move.manner is not Manner.RECREATED):
        if twin := next((each for each in alike.get(likeness(made), ()) if _join(made, each)), None):
            yield made, twin


def _join(one: Made, other: Made) -> bool:
    """Make two moves twins, unless that would give one system two moves for the same event."""
    if not one.systems.isdisjoint(other.systems):
        return False
    twins = [*(one.twins or [one]), *(other.twins or [other])]
    for each in twins:
        each.twins = twins
    return True
