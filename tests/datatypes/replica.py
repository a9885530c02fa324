"""An in-memory replica for data type tests: rows in a dict, exact version vectors, and the kernels' joins.

It implements the Txn and Scanner protocols. All replicas share the same small actor numbers, so rows need no
translation between them.
"""

from __future__ import annotations

import copy
import random
from collections.abc import Callable, Iterable
from itertools import permutations
from typing import Any

from crdtsync.clocks.vector import join
from crdtsync.datatypes import expiry
from crdtsync.datatypes.registry import TYPES
from crdtsync.devtools.sim.decode import row_meaning
from crdtsync.kernels import LATEST, row_covered, row_dead, row_join, row_kind, row_latest
from crdtsync.rows import values
from crdtsync.rows.keys import Place
from crdtsync.rows.packed import Row
from crdtsync.rows.txn import ARGUMENTS, ELEMENT, VALUE, Verb

IDS = list(range(16))  # actor index -> actor id; identical in these tests
SENT_KEPT = 8  # number of recently sent states that can still be delivered


class Replica:
    """One bucket of one replica. Tests may set `now`, the wall clock in microseconds that stamps are based on."""

    def __init__(self, actor: int) -> None:
        self.actor, self.node, self.now = actor, f"n{actor}", 1000
        self.clock: dict[int, int] = {}
        self.rows: dict[bytes, bytes] = {}
        self.events: list[tuple[int, int]] = []  # every event created by this replica
        self.heard: dict[int, dict[int, int]] = {}  # actor -> its replica's version vector at the last merge
        self.stamp_floor = self.collected = 0

    def do(self, verb: Verb, place: Place, argument: Any = None) -> Any:
        """Run one operation atomically, applying expiry as a node does if the key has deadlines."""

        def run(txn: Replica) -> Any:
            if not any(not row_dead(image) for _, image in txn.scan(expiry.HEAD + place.name.encode() + b"\0")):
                return verb.run(txn, place, argument)
            expiry.settle(txn, place, verb)
            return expiry.run(verb, txn, place, argument)

        return self.transact(run)

    def call(self, verb: Verb, place: Place, argument: Any = None) -> Any:
        """Like `do`, but encode the argument first."""
        if verb.takes == ARGUMENTS:
            return self.do(verb, place, [values.encode(each) for each in argument])
        return self.do(verb, place, values.encode(argument) if verb.takes in (VALUE, ELEMENT) else argument)

    def transact(self, run: Callable[[Replica], Any]) -> Any:
        rows, clock, events = dict(self.rows), dict(self.clock), list(self.events)
        try:
            return run(self)
        except BaseException:
            self.rows, self.clock, self.events = rows, clock, events
            raise

    def value(self, place: Place) -> Any:
        return TYPES[place.code].value(self.scan(place.prefix, limit=1 << 60), len(place.prefix))

    def live(self) -> dict[bytes, bytes]:
        return {rowkey: image for rowkey, image in sorted(self.rows.items()) if not row_dead(image)}

    def meaning(self) -> dict[bytes, Any]:
        """Return the live rows without their causal contexts, which depend on the timing of garbage collection."""
        return {rowkey: row_meaning(image, IDS.__getitem__) for rowkey, image in self.live().items()}

    def copy(self) -> Replica:
        """Return a copy of the current state, to be merged later."""
        state = copy.copy(self)
        state.rows, state.clock, state.heard = dict(self.rows), dict(self.clock), dict(self.heard)
        state.events = list(self.events)
        return state

    def joined(self, other: Replica) -> Replica:
        state = self.copy()
        state.merge(other)
        return state

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Replica) and (self.rows, self.clock) == (other.rows, other.clock)

    __hash__ = None  # type: ignore[assignment]

    def merge(self, other: Replica) -> None:
        """Merge the full state of another replica."""
        for rowkey, image in other.rows.items():
            joined = row_join(self.rows.get(rowkey), image, self.clock, IDS)
            if joined is not None:
                self.rows[rowkey] = joined
        self.clock = join(self.clock, other.clock)
        self.heard[other.actor] = join(self.heard.get(other.actor, {}), other.clock)
        self.stamp_floor = max(self.stamp_floor, other.stamp_floor)

    def collect(self, members: Iterable[int]) -> None:
        """Garbage-collect the tombstones that all members, given by their actors, are known to have."""
        clocks = [self.heard.get(actor, {}) for actor in members if actor != self.actor]
        for rowkey, image in list(self.rows.items()):
            if row_dead(image) and all(row_covered(image, clock) for clock in clocks):
                del self.rows[rowkey]
                self.collected += 1
                if row_kind(image) == LATEST:
                    self.stamp_floor = max(self.stamp_floor, row_latest(image)[0])

    # -- Txn

    def get(self, rowkey: bytes) -> bytes | None:
        return self.rows.get(rowkey)

    def scan(self, prefix: bytes, after: bytes = b"", limit: int = 1000) -> list[Row]:
        found = sorted(row for row in self.rows.items() if row[0].startswith(prefix) and row[0] > after)
        return found[:limit]

    def summary(self, prefix: bytes) -> None:
        return None

    def timed_scopes(self, prefix: bytes) -> list[bytes]:
        return [rowkey[len(expiry.HEAD) :] for rowkey, _ in self.scan(expiry.HEAD + prefix, limit=1 << 60)]

    def put(self, rowkey: bytes, image: bytes) -> None:
        self.rows[rowkey] = image

    def next_event(self) -> tuple[int, int]:
        self.clock[self.actor] = self.clock.get(self.actor, 0) + 1
        self.events.append((self.actor, self.clock[self.actor]))
        return self.events[-1]

    def stamp(self, after: int) -> int:
        return max(self.now, after + 1, self.stamp_floor + 1)

    is_edge = False

    def now_us(self) -> int:
        return self.now

    def sync_before_publishing(self) -> None:
        """Do nothing, because there is no disk."""


class Network:
    """Replicas whose states reach each other late, out of order, repeatedly or never, which covers any partition."""

    def __init__(self, rng: random.Random, count: int) -> None:
        self.rng, self.replicas = rng, [Replica(actor) for actor in range(1, count + 1)]
        self._sent: list[Replica] = []

    def step(self, collect: bool = True) -> None:
        """Have one random replica send its state, and one receive a recently sent state."""
        self._sent = [*self._sent[-SENT_KEPT:], self.rng.choice(self.replicas).copy()]
        receiver = self.rng.choice(self.replicas)
        receiver.merge(self.rng.choice(self._sent))
        if collect and self.rng.random() < 0.3:
            receiver.collect(replica.actor for replica in self.replicas)

    def converge(self) -> None:
        """Exchange all states, garbage-collect every tombstone, and then redeliver the old states."""
        for receiver, sender in 2 * list(permutations(self.replicas, 2)):
            receiver.merge(sender)
        for replica in self.replicas:
            replica.collect(member.actor for member in self.replicas)
            for state in self._sent:
                replica.merge(state)
