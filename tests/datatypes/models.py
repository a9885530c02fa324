"""Reference models of the extension types, on plain values: they know nothing of rows, contexts or joins.

An object is a set of *slots*.  An operation writes entries to slots, replacing those that its author has seen, or
empties slots (None).  `visible` is {slot: the entries that nothing has replaced or removed}.  A model says which slots
an operation writes (none: it must make no event), and what the visible entries mean.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable
from typing import Any, NamedTuple, Protocol

from crdtsync.rows import times

Visible = dict[Any, list[Any]]
Slots = dict[Any, Any]


class Caller(NamedTuple):
    """Who runs an operation, and when."""

    node: str
    now: int  # microseconds
    number: int  # unique to the operation


class Refused(Exception):
    """The operation must raise Insufficient."""


class Model(Protocol):
    """One type."""

    arguments: dict[str, Callable[[random.Random], Any]]  # by the second half of a verb's name

    def effect(self, verb: str, argument: Any, visible: Visible, caller: Caller) -> Slots: ...

    def value(self, visible: Visible) -> Any: ...


def instant(rng: random.Random) -> Any:
    """One of a few times in the past of every replica, so that ties are common."""
    return times.datetime_of(-rng.randint(1, 4) * 10**6)


def instant_or_now(rng: random.Random) -> Any:
    return rng.choice([None, instant(rng), instant(rng)])


class Ranked:
    """The four ranked registers: one slot of (rank, value).  Values and numeric ranks are below 128, where the order
    of their encodings is that of the numbers."""

    def __init__(self, best: Callable[..., Any], rank: Callable[[random.Random], Any] | None) -> None:
        """Without `rank` a value is its own rank."""
        self.best, self.paired = best, rank is not None
        self.arguments: dict[str, Callable[[random.Random], Any]] = {"clear": lambda rng: None}
        if rank is None:
            self.arguments |= {"set": lambda rng: rng.randrange(9), "load": lambda rng: [{"value": rng.randrange(9)}]}
        else:
            self.arguments |= {
                "set": lambda rng: (rng.randrange(4), rank(rng)),
                "load": lambda rng: [{"value": rng.randrange(4), "rank": rank(rng)}],
            }

    def effect(self, verb: str, argument: Any, visible: Visible, caller: Caller) -> Slots:
        winner = self.best(visible.get("", ()), default=None)
        if verb == "clear":
            return {"": None} if winner else {}
        if verb == "load":
            value, rank = argument[0]["value"], argument[0].get("rank", argument[0]["value"])
        else:
            value, rank = argument if self.paired else (argument, argument)
        if rank is None:  # a first write, now
            return {} if winner else {"": (times.datetime_of(caller.now), value)}
        if winner is None or self.best(rank, winner[0]) != winner[0]:
            return {"": (rank, value)}
        replaces = self.paired and self.best is max and rank == winner[0] and value != winner[1]
        return {"": (rank, value)} if replaces else {}

    def value(self, visible: Visible) -> Any:
        return self.best(visible.get("", ()), default=(None, None))[1]


class Ledger:
    """Slot None holds counts (time, level); the slot of an id holds its versions (revision, time, amount)."""

    def __init__(self) -> None:
        self.arguments: dict[str, Callable[[random.Random], Any]] = {
            "post": lambda rng: (rng.choice("abc"), rng.choice([1, -2, 10**12]), instant_or_now(rng)),
            "count": lambda rng: (rng.randrange(3), instant_or_now(rng)),
            "fold": lambda rng: (instant(rng), None),
            "load": lambda rng: [{"id": rng.choice("abc"), "amount": 7, "at": instant(rng)}],
        }

    def effect(self, verb: str, argument: Any, visible: Visible, caller: Caller) -> Slots:
        count, movements = self._read(visible)
        now = max(caller.now, count[0] + 1)
        if verb == "count":
            new = (now if argument[1] is None else times.instant_us(argument[1]), argument[0])
            return {None: new} if new[0] >= count[0] and new != count else {}
        if verb == "fold":
            until = times.instant_us(argument[0])
            old = {id: movement for id, movement in movements.items() if movement[1] <= until}
            amounts = [amount for _, at, amount in old.values() if at > count[0]]
            return dict.fromkeys(old) | ({None: (until, count[1] + sum(amounts))} if amounts else {})
        id, amount, at = argument if verb == "post" else argument[0].values()
        revision, known_at, known_amount = movements.get(id, (-1, now, None))
        at = known_at if at is None else times.instant_us(at)
        return {} if (at, amount) == (known_at, known_amount) else {id: (revision + 1, at, amount)}

    def value(self, visible: Visible) -> Any:
        (counted_at, level), movements = self._read(visible)
        return level + sum(amount for _, at, amount in movements.values() if at > counted_at)

    def _read(self, visible: Visible) -> tuple[Any, dict[str, Any]]:
        """The latest count, and of each id the version that was revised most often, then the earliest."""
        movements = {
            id: min(versions, key=lambda version: (-version[0], version[1], -version[2]))
            for id, versions in visible.items()
            if id is not None
        }
        return max(visible.get(None, ()), default=(-(10**18), 0)), movements


class Bounded:
    """A slot for each step (node, amount).  test_bounded_laws.py has transfers and reservations."""

    def __init__(self) -> None:
        self.arguments: dict[str, Callable[[random.Random], Any]] = {
            "increment": lambda rng: rng.randint(1, 6),
            "decrement": lambda rng: rng.randint(1, 3),
            "load": lambda rng: [rng.randint(1, 6)],
        }

    def effect(self, verb: str, argument: Any, visible: Visible, caller: Caller) -> Slots:
        if verb != "decrement":
            return {caller.number: (caller.node, argument if verb == "increment" else argument[0])}
        if argument > min(self._rights(visible)[caller.node], self.value(visible)):
            raise Refused
        return {caller.number: (caller.node, -argument)}

    def value(self, visible: Visible) -> Any:
        return max(0, self._rights(visible).total())

    def _rights(self, visible: Visible) -> Counter[str]:
        rights: Counter[str] = Counter()
        for ((node, amount),) in visible.values():
            rights[node] += amount
        return rights


MODELS: dict[str, Model] = {
    "rankedregister": Ranked(max, lambda rng: rng.randrange(4)),
    "maxregister": Ranked(max, None),
    "minregister": Ranked(min, None),
    "fwwregister": Ranked(min, instant_or_now),
    "ledger": Ledger(),
    "boundedcounter": Bounded(),
}
