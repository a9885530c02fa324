"""What each member of a cluster writes, and what all must hold afterwards. Both follow from a seed."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from random import Random
from typing import Any, NamedTuple

from crdtsync.devtools.bench.datasets import zipfian
from crdtsync.devtools.bench.results import Check
from crdtsync.devtools.bench.timing import same

DECREMENT_EVERY = 4  # every fourth write to a PN-counter is a decrement


class Write(NamedTuple):
    """One call of a handle's method. `key` is an index into `Load.names()`."""

    key: int
    method: str
    argument: int | str


class Load(NamedTuple):
    """Each member makes `writes` writes to objects of one type, under `keys` keys that start with `prefix`."""

    type: str
    writes: int
    keys: int
    skew: float
    seed: int
    prefix: str = ""

    def names(self) -> list[str]:
        """Return the keys, of which the first is the most likely."""
        return [f"{self.prefix}key:{number:06}" for number in range(self.keys)]

    def of(self, member: int) -> Iterator[Write]:
        """Yield the writes of one member in their order. No element or register value occurs twice."""
        rng = Random(f"{self.seed}:{member}")
        chosen = rng.choices(range(self.keys), cum_weights=zipfian(self.keys, self.skew), k=self.writes)
        for number, key in enumerate(chosen, 1):
            if self.type in ("orset", "lwwregister"):
                yield Write(key, "add" if self.type == "orset" else "set", f"{member}:{number}")
            else:
                down = self.type == "pncounter" and number % DECREMENT_EVERY == 0
                yield Write(key, "decrement" if down else "increment", 1)


def checks(load: Load, held: Sequence[list[Any]]) -> list[Check]:
    """Check the values that each member holds, in the order of `Load.names()`, against the writes of all members."""
    members = range(len(held))
    agreed = Check("all members hold the same values", all(values == held[0] for values in held))
    if load.type == "lwwregister":
        return [agreed, _check_registers(load, members, held[0])]
    writes = (write for member in members for write in load.of(member))
    if load.type == "orset":
        sets: list[set[int | str]] = [set() for _ in range(load.keys)]
        for write in writes:
            sets[write.key].add(write.argument)
        return [agreed, same("each set has exactly the added elements", held[0], sets)]
    totals = [0] * load.keys
    for write in writes:
        totals[write.key] += 1 if write.method == "increment" else -1
    return [agreed, same("each counter is the sum of its writes", held[0], totals)]


def _check_registers(load: Load, members: range, values: list[Any]) -> Check:
    """Check that a member's last write has won in each register. Which member that is depends on the timing."""
    last = [{write.key: write.argument for write in load.of(member)} for member in members]
    allowed = [[each[key] for each in last if key in each] for key in range(load.keys)]
    right = [value in written if written else value is None for value, written in zip(values, allowed, strict=True)]
    return same("each register has the last write of a member", right, [True] * load.keys)
