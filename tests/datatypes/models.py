"""Reference models of the extension types. They use plain values, with no rows, causal contexts or joins.

An object is a set of *slots*. An operation writes entries to slots, replacing those that its author has seen, or clears
slots by writing None. `visible` maps each slot to its entries that have not been replaced or removed. A model defines
which slots an operation writes (if none, it must create no event) and the value of the visible entries.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable
from decimal import Decimal
from typing import Any, NamedTuple, Protocol

from crdtsync.rows import times

Visible = dict[Any, list[Any]]
Slots = dict[Any, Any]


class Caller(NamedTuple):
    """The node that runs an operation, and the time at which it does."""

    node: str
    now: int  # microseconds
    number: int  # unique to the operation


class Refused(Exception):
    """The operation must raise Insufficient."""


class Model(Protocol):
    """The reference model of one type."""

    arguments: dict[str, Callable[[random.Random], Any]]  # argument generators by operation name, without the type

    def effect(self, verb: str, argument: Any, visible: Visible, caller: Caller) -> Slots: ...

    def value(self, visible: Visible) -> Any: ...


def instant(rng: random.Random) -> Any:
    """Pick one of a few times in every replica's past, so that ties are common."""
    return times.datetime_of(-rng.randint(1, 4) * 10**6)


def instant_or_now(rng: random.Random) -> Any:
    return rng.choice([None, instant(rng), instant(rng)])


class Ranked:
    """Model of the four ranked registers: one slot of (rank, value).

    Values and numeric ranks stay below 128, where their encodings sort in numeric order.
    """

    def __init__(self, best: Callable[..., Any], rank: Callable[[random.Random], Any] | None) -> None:
        """Create the model. If `rank` is None, each value is its own rank."""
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
        if rank is None:  # a first-write-wins write at the current time
            return {} if winner else {"": (times.datetime_of(caller.now), value)}
        if winner is None or self.best(rank, winner[0]) != winner[0]:
            return {"": (rank, value)}
        replaces = self.paired and self.best is max and rank == winner[0] and value != winner[1]
        return {"": (rank, value)} if replaces else {}

    def value(self, visible: Visible) -> Any:
        return self.best(visible.get("", ()), default=(None, None))[1]


class Ledger:
    """Model of a ledger. Slot None holds counts (time, level); each id's slot holds (revision, time, amount)."""

    def __init__(self) -> None:
        self.arguments: dict[str, Callable[[random.Random], Any]] = {
            "post": lambda rng: (rng.choice("abc"), rng.choice([1, -2, 10**12]), instant_or_now(rng)),
            "count": lambda rng: (rng.randrange(3), instant_or_now(rng)),
            "fold": lambda rng: (instant(rng), None, 0),
            "load": lambda rng: [{"id": rng.choice("abc"), "amount": 7, "at": instant(rng)}],
        }

    def effect(self, verb: str, argument: Any, visible: Visible, caller: Caller) -> Slots:
        count, movements = self._read(visible)
        now = max(caller.now, count[0] + 1)
        if verb == "count":
            new = (now if argument[1] is None else times.instant_us(argument[1]), argument[0])
            return {None: new} if new[0] >= count[0] and new != count else {}
        if verb == "fold":
            until = min(times.instant_us(argument[0]), count[0])
            return dict.fromkeys(id for id, movement in movements.items() if movement[1] <= until)
        id, amount, at = argument if verb == "post" else argument[0].values()
        revision, known_at, known_amount = movements.get(id, (-1, now, None))
        at = known_at if at is None else times.instant_us(at)
        return {} if (at, amount) == (known_at, known_amount) else {id: (revision + 1, at, amount)}

    def value(self, visible: Visible) -> Any:
        (counted_at, level), movements = self._read(visible)
        return level + sum(amount for _, at, amount in movements.values() if at > counted_at)

    def _read(self, visible: Visible) -> tuple[Any, dict[str, Any]]:
        """Return the latest count, and each id's winning version: highest revision, then earliest time."""
        movements = {
            id: min(versions, key=lambda version: (-version[0], version[1], -version[2]))
            for id, versions in visible.items()
            if id is not None
        }
        return max(visible.get(None, ()), default=(-(10**18), 0)), movements


class Bounded:
    """Model of a bounded counter: one slot of (node, amount) per step.

    Transfers and reservations are covered by test_bounded_laws.py.
    """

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


class DecimalCounter:
    """The model of a decimal counter has one slot for each step."""

    def __init__(self) -> None:
        self.arguments: dict[str, Callable[[random.Random], Any]] = {
            "add": lambda rng: rng.choice([0, 0.1, -2.5, 1e-11, 10**12 + 1]),
            "load": lambda rng: [Decimal("-0.75")],
        }

    def effect(self, verb: str, argument: Any, visible: Visible, caller: Caller) -> Slots:
        return {caller.number: Decimal(str(argument if verb == "add" else argument[0]))}

    def value(self, visible: Visible) -> Any:
        return sum(amount for (amount,) in visible.values())


class SortedSet:
    """The model of a sorted set has the slot (member, None) for (time, score), and (member, number) for each step."""

    def __init__(self) -> None:
        self.arguments: dict[str, Callable[[random.Random], Any]] = {
            "add": lambda rng: (rng.choice(["a", "ab"]), rng.randrange(4)),
            "increment": lambda rng: (rng.choice(["a", "ab"]), rng.choice([0, 1.5, -0.25])),
            "discard": lambda rng: rng.choice(["a", "ab"]),
            "load": lambda rng: [["a", 7.5]],
        }

    def effect(self, verb: str, argument: Any, visible: Visible, caller: Caller) -> Slots:
        member, number = (argument, None) if verb == "discard" else argument[0] if verb == "load" else argument
        if verb == "increment":
            start = {} if (member, None) in visible else {(member, None): (-(2**63), 0)}
            return start | {(member, caller.number): (0, number)}
        cleared = dict.fromkeys(slot for slot in visible if slot[0] == member)
        return cleared if verb == "discard" else cleared | {(member, None): (caller.now, number)}

    def value(self, visible: Visible) -> Any:
        scores: Counter[str] = Counter()
        for (member, _), entries in visible.items():
            scores[member] += max(entries)[1]
        return sorted(map(list, scores.items()), key=lambda entry: entry[::-1])


MODELS: dict[str, Model] = {
    "rankedregister": Ranked(max, lambda rng: rng.randrange(4)),
    "maxregister": Ranked(max, None),
    "minregister": Ranked(min, None),
    "fwwregister": Ranked(min, instant_or_now),
    "ledger": Ledger(),
    "boundedcounter": Bounded(),
    "decimalcounter": DecimalCounter(),
    "sortedset": SortedSet(),
}
