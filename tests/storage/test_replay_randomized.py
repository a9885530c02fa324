"""Edge nodes that keep expiring end with the same data as twins whose server never collects or folds anything."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import pytest

from crdtsync.clocks.tokens import make_token
from crdtsync.datatypes import bounded, cursor, expiry, ledger, ranked, removal
from crdtsync.devtools.sim.disk import SimCrash
from crdtsync.errors import Insufficient, InvalidValue, ReservationElsewhere, ReservationEnded, RightsElsewhere
from crdtsync.kernels import row_dead
from crdtsync.rows import values
from crdtsync.rows.keys import top
from crdtsync.storage.txn import Txn
from tests.lengths import cases, long_cases
from tests.storage.edges import BUCKET, Machine, Time, agree, is_behind, refetch, send, sync
from tests.storage.helpers import (
    add,
    check_invariants,
    increment,
    register,
    remove,
    reset,
    rows_of,
    run_scenarios,
    set_register,
    set_values,
)

STEPS = 90
REFUSALS = (Insufficient, RightsElsewhere, ReservationEnded, ReservationElsewhere, InvalidValue)
STOCK, LEDGER, MAXIMUM = top("stock", bounded.CODE), top("ledger", ledger.CODE), top("max", b"X")


def operation(rng: random.Random, node: str) -> Callable[[Txn], Any]:
    """Return a random write. Each node has its own registers: a restamp may change the winner among nodes."""
    n, name = rng.randrange(1, 5), rng.choice("ab")
    encoded, position = values.encode, cursor.Cursor("", make_token(7, {BUCKET: {1: n}}), None)
    whole = rng.choice([STOCK, LEDGER, MAXIMUM, top("v", b"v")])
    return rng.choice([
        lambda txn: add(txn, "s", n),
        lambda txn: remove(txn, "s", n),
        lambda txn: set_values(txn, "v", n),
        lambda txn: set_register(txn, node + name, n),
        lambda txn: set_register(txn, node + name, None, delete=True),
        lambda txn: increment(txn, name, n),
        lambda txn: [increment(txn, "a", -n), increment(txn, "b", n)],
        lambda txn: reset(txn, name),
        lambda txn: ledger.post(txn, LEDGER, [encoded(name), encoded(n), encoded(None)]),
        lambda txn: ledger.count(txn, LEDGER, [encoded(n), encoded(None)]),
        lambda txn: ranked.MAX.set.run(txn, MAXIMUM, encoded(n)),
        lambda txn: expiry.expire(txn, LEDGER, encoded(3600 if n > 2 else None)),
        lambda txn: bounded.increment(txn, STOCK, 3 * n),
        lambda txn: bounded.DECREMENT.run(txn, STOCK, n),
        lambda txn: bounded.RESERVE.run(txn, STOCK, [encoded(name), encoded(1), encoded(3600)]),
        lambda txn: (bounded.COMMIT if n > 2 else bounded.RELEASE).run(txn, STOCK, encoded(name)),
        lambda txn: cursor.commit(txn, cursor.place_of(node), position.encode()),
        lambda txn: removal.DELETE.run(txn, whole, None),
    ])  # fmt: skip


class Twins:
    """A server and two edges, twice. Only the first server collects and folds, and only its edges have faults."""

    def __init__(self, seed: int) -> None:
        self.rng, self.time, self.met = random.Random(seed), Time(), Counter[str]()
        self.real, self.twin = ([Machine(name, self.time, seed) for name in ("server", "e1", "e2")] for _ in range(2))
        self.folds = seed % 2 == 0

    def write(self, at: int) -> None:
        run = operation(self.rng, self.real[at].name)
        self.time.tick()
        for machine in (self.real[at], self.twin[at]):
            with suppress(*REFUSALS):
                machine.store.transact(BUCKET, run)

    def refetch(self, at: int) -> None:
        """Replay with writes meanwhile, and perhaps a crash."""
        edge, rng = self.real[at], self.rng
        power, crashes = rng.random() < 0.5, rng.random() < 0.4

        def write_meanwhile() -> None:
            if edge.store.resync.is_pending(BUCKET) and rng.random() < 0.2:
                self.write(at)

        edge.store.flush()
        if crashes:
            edge.disk.end_after(rng.randrange(1, 30), power)
        else:
            edge.store.core.let_others_in = write_meanwhile  # type: ignore[method-assign]
        try:
            refetch(edge, self.real[0], by_snapshot=rng.random() < 0.5)
            edge.disk.end_after(0, False)
            self.met["replays"] += 1
        except SimCrash:
            self.restart(at, power)
            self.met["crashes"] += 1
        edge.store.core.let_others_in = lambda: None  # type: ignore[method-assign]

    def restart(self, at: int, power: bool) -> None:
        self.real[at].restart(power)
        self.twin[at].restart()

    def sync(self, at: int) -> None:
        deleted = {key for key, image in rows_of(self.twin[0].store).items() if row_dead(image)}
        if is_behind(self.real[at], self.real[0]):
            self.refetch(at)
        for server, *edges in (self.real, self.twin):
            sync(edges[at - 1], server)
        self.real[at].store.gc.collect(BUCKET, self.real[at].store.buckets.floor(BUCKET), 2**62)
        self.accept_held(at, deleted)

    def accept_held(self, at: int, deleted: set[bytes]) -> None:
        """Write the held registers again, as an operator would. Only one that the server had deleted may be held."""
        edge, written = self.real[at], self.twin[at].contents()
        held = {name.decode() for name in edge.rescued()}
        if not held or not all(name.startswith(edge.name) for name in held):
            return
        for name in sorted(held):
            assert register(name) in deleted
            if register(name) in written:
                edge.write(set_register, name, values.load(written[register(name)]))
        for file in [file for file in edge.disk.list() if file.startswith("rescue-")]:
            edge.disk.remove(file)
        sync(edge, self.real[0])

    def step(self) -> None:
        rng, at, server = self.rng, self.rng.choice([1, 2]), self.real[0]
        choice = rng.random()
        if choice < 0.65:
            self.write(rng.choice([0, at, at]))
        elif choice < 0.76:
            self.sync(at)
        elif choice < 0.82 and not is_behind(self.real[at], server):  # no acknowledgement comes back
            send(self.real[at], server)
            send(self.twin[at], self.twin[0])
        elif choice < 0.86:
            self.restart(rng.choice([0, at]), power=False)
        elif choice < 0.90 and self.folds and server.clock:
            server.fold()
        else:
            server.collect()

    def run(self) -> Counter[str]:
        for step in [self.step] * STEPS + [lambda at=at: self.sync(at) for at in (1, 2, 1)]:
            step()
            if any(edge.rescued() for edge in self.real):
                assert self.folds, "only a fold can make a replay inexact"
                self.met["inexact"] += 1
                break
            assert [machine.contents() for machine in self.real] == [machine.contents() for machine in self.twin]
        for at in (1, 2, 1):
            sync(self.real[at], self.real[0])
        assert agree(*self.real)
        check_invariants(self.real[1].store)
        return self.met


@pytest.mark.slow
@pytest.mark.long
def test_expired_edges_match_their_twins() -> None:
    met = run_scenarios(lambda seed: Twins(seed).run(), range(cases(60)))
    assert met["replays"] > 20 and met["crashes"] > 3


@pytest.mark.long
@pytest.mark.timeout(0)
def test_expired_edges_match_their_twins_on_many_seeds() -> None:
    assert run_scenarios(lambda seed: Twins(seed).run(), range(100, 100 + long_cases(1000)))["inexact"]
