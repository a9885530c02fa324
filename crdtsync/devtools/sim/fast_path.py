"""Single writes through the fast path that handles use: one compiled call, and lock-free counter increments.

The checkers need each event's row before and after the write, but reading the row would end a run of lock-free
increments. The expected rows are therefore computed separately, starting from a transaction that is never committed,
and the last one is compared with the store.
"""

from __future__ import annotations

import random
from typing import Any

from crdtsync.devtools.sim.checkers import Checkers
from crdtsync.devtools.sim.disk import SimCrash
from crdtsync.devtools.sim.history import Change
from crdtsync.devtools.sim.replica import SimReplica
from crdtsync.devtools.sim.workload import Operation
from crdtsync.devtools.sim.world import Violation, World
from crdtsync.handles import PNCounter
from crdtsync.handles.batches import CURRENT
from crdtsync.kernels import BY_STEP, SLOW_PATH, cell_add
from crdtsync.rows.keys import Place
from crdtsync.rows.txn import Verb
from crdtsync.storage.txn import Txn

SHARE = 0.6  # share of the eligible operations that take the fast path
STEPS = (1, 1, 2, 4, 9)  # number of consecutive updates of one counter


class FastPath:
    """The fast path of one simulated node. It implements as much of a bucket as a counter handle needs."""

    def __init__(self, node: SimReplica, world: World, checkers: Checkers) -> None:
        self.node, self.world, self.checkers = node, world, checkers
        self._rng = random.Random(f"{world.seed} {node.name}")  # separate, so that other draws are unaffected
        self.name = ""  # name of the bucket being written

    @property
    def writer(self) -> Any:
        """The fast-path writer of the node's current process."""
        return self.node.store.core.writer

    def takes(self, bucket: str, operations: list[Operation]) -> bool:
        """Decide whether these operations take the fast path."""
        verb, place = operations[0].plain, operations[0].place
        if len(operations) > 1 or verb is None or verb.fast_path == SLOW_PATH or place.levels:
            return False
        known = self.node.up and self.node.own_index() is not None and bucket in self.node.store.core.named
        return known and self._rng.random() < SHARE

    def perform(self, bucket: str, operation: Operation) -> None:
        """Perform the operation, repeating a counter update several times, and report each event to the checkers."""
        verb, place, argument = operation.plain, operation.place, operation.argument
        assert verb is not None
        self.name = bucket
        change = self._expected_change(bucket, verb, place, argument)
        self._write_and_record(bucket, change, verb, place, argument)
        if verb.fast_path <= BY_STEP:
            change = self._repeat(bucket, change, place, argument)
        rowkey, _, after = change
        found = self.node.image(bucket, rowkey)
        if found != after:
            raise Violation(f"fast path: {operation} should write {after!r} to {rowkey!r}, but the store has {found!r}")

    def write(self, verb: Verb, place: Place, argument: Any) -> None:
        """Write under the store's lock. The handle calls this when it cannot update a counter lock-free."""
        store = self.node.store
        if store.core.writer.write(self.name, verb, place, argument):
            self.world.count("written in one call")
        else:
            store.transact(self.name, lambda txn: verb.run(txn, place, argument))

    def _expected_change(self, bucket: str, verb: Verb, place: Place, argument: Any) -> Change:
        store = self.node.store
        with store.lock:
            txn = Txn(store.core.named[bucket], store.core.writer.own, store.core.hybrid)
            verb.run(txn, place, argument)
            ((rowkey, image),) = txn.rows.items()
            assert image is not None
            return rowkey, txn.before[rowkey], image

    def _write_and_record(self, bucket: str, change: Change, verb: Verb, place: Place, argument: Any) -> None:
        try:
            self.write(verb, place, argument)
        except SimCrash:
            self.checkers.in_doubt(self.node, bucket, [change])
            raise
        self.checkers.written(self.node, bucket, [change])

    def _repeat(self, bucket: str, change: Change, place: Place, step: int) -> Change:
        """Repeat a counter update through a handle, and return the last change."""
        own = self.node.store.core.writer.own
        self.writer.batches = CURRENT
        handle = PNCounter(self, place)
        seq = self.node.store.core.named[bucket].clock[own]
        for _ in range(self._rng.choice(STEPS) - 1):
            seq += 1
            rowkey, _, before = change
            change = rowkey, before, cell_add(before, own, seq, max(step, 0), max(-step, 0))
            try:
                handle.increment(step) if step > 0 else handle.decrement(-step)
            except SimCrash:
                self.checkers.in_doubt(self.node, bucket, [change])
                raise
            self.checkers.written(self.node, bucket, [change])
            self.world.count("steps in a row")
        return change
