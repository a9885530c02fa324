"""Takes back what several nodes did for the same uploaded write, once their traces have met on one replica.

Whatever someone has removed of one application counts as removed of all, so a duplicate revives nothing.

- A set element or a ledger's row loses the duplicates' dots. Any number of nodes may do that at once.
- A counter gets the amount that makes all applications and earlier corrections add up to one application. Two nodes
  that correct it at once overshoot, and the next look at the traces corrects that in turn.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from crdtsync.datatypes import pncounter, uploads
from crdtsync.datatypes.uploads import Step, Trace
from crdtsync.kernels import (
    PRESENCE,
    VALUES,
    presence_add,
    presence_remove,
    row_cell,
    row_kind,
    row_live_dots,
    row_repair,
    values_set,
)
from crdtsync.rows import keys
from crdtsync.rows.amounts import STEP_MAX
from crdtsync.rows.txn import remove_below, rows_below

if TYPE_CHECKING:
    from crdtsync.storage.bucket import Bucket
    from crdtsync.storage.store import Store
    from crdtsync.storage.txn import Txn as StoreTxn


class Traced(NamedTuple):
    """A trace, with the index of its actor."""

    actor: int
    trace: Trace


class Correction(NamedTuple):
    """The amount that a counter needs. With `reset`, it was deleted, and would be back as 0."""

    prefix: bytes
    amount: int
    reset: bool


class Duplicates:
    """The traces of one write, and the repair that they call for. Valid while the store's lock is held."""

    def __init__(self, store: Store, bucket: Bucket, write: bytes) -> None:
        """`write` is the common prefix of the traces."""
        self._store, self._bucket, self._write = store, bucket, write
        self.rows = list(rows_below(bucket, write))
        index = store.core.actors.index
        self._traces = [
            Traced(index[uploads.actor_in(rowkey)], trace)
            for rowkey, image in self.rows
            for trace in uploads.read(image, Trace)
            if uploads.actor_in(rowkey) in index
        ]
        self._applications = [each for each in self._traces if not each.trace.is_correction]
        self.corrections_made = len(self._traces) - len(self._applications)

    @property
    def exist(self) -> bool:
        """Whether the write has been applied more than once."""
        return len(self._applications) > 1

    def need_repair(self) -> bool:
        """Return whether `repair` has anything to do."""
        return self.exist and bool(self._revived() or self._corrections())

    def repair(self, txn: StoreTxn) -> None:
        """Remove the dots that revived something, and correct the counters. Raises CounterOverflow."""
        corrections = self._corrections()
        for rowkey, actor, seq in self._revived():
            self._remove_dot(txn, rowkey, actor, seq)
        if corrections:
            steps = [step for correction in corrections for step in _correct(txn, correction)]
            self._store.traces.put(txn, self._write, uploads.encode(Trace(self._store.core.now_ms(), True, steps, [])))

    # -- sets and ledgers

    def _revived(self) -> list[tuple[bytes, int, int]]:
        """Return (row key, actor, seq) of each live dot whose twin from another application has been removed."""
        twins: dict[bytes, set[tuple[int, int]]] = {}
        for actor, trace in self._applications:
            for dot in trace.dots:
                twins.setdefault(dot.rowkey, set()).add((actor, dot.seq))
        found = []
        for rowkey, dots in twins.items():
            image = self._bucket.get(rowkey)
            if image is None or row_kind(image) not in (PRESENCE, VALUES):
                continue
            live = dots.intersection(row_live_dots(image))
            found += [(rowkey, actor, seq) for actor, seq in sorted(live) if live != dots]
        return found

    def _remove_dot(self, txn: StoreTxn, rowkey: bytes, actor: int, seq: int) -> None:
        """Remove one dot, by joining the row with a removal that has seen only that."""
        image = txn.get(rowkey)
        assert image is not None
        live = dict(row_live_dots(image))
        if live.get(actor) != seq or (actor != txn.actor and txn.actor in live):
            return  # an event of this actor would remove its own dot too, so another node has to do it
        if row_kind(image) == PRESENCE:
            removal = presence_remove(presence_add(None, actor, seq), *txn.next_event())
        else:
            removal = values_set(values_set(None, actor, seq, b"\xc0"), *txn.next_event(), None)
        txn.put(rowkey, row_repair(image, removal, self._store.core.actors.ids))

    # -- counters

    def _corrections(self) -> list[Correction]:
        """Return what the counters need. The first verdict is stored even if that is nothing; see `_counts`."""
        prefixes = dict.fromkeys(step.prefix for _, trace in self._applications for step in trace.steps)
        found = [each for prefix in prefixes if (each := self._correction(prefix)) is not None]
        return [each for each in found if each.amount or each.reset or not self.corrections_made]

    def _correction(self, prefix: bytes) -> Correction | None:
        live, applications = list[int](), []
        for actor, trace in self._traces:
            steps = [(step.amount, self._counts(actor, step)) for step in trace.steps if step.prefix == prefix]
            if any(counts is None for _, counts in steps):
                return None
            amounts = [amount for amount, counts in steps if counts]
            live += amounts
            if steps and not trace.is_correction:
                applications.append(amounts)
        least = min(applications, key=len)
        amount = sum(least) - sum(live)
        revived = bool(live) and not least
        return Correction(
            prefix, amount, revived and pncounter.value(list(rows_below(self._bucket, prefix)), 0) == -amount
        )

    def _counts(self, actor: int, step: Step) -> bool | None:
        """Return whether a step is still part of its counter's value, or None if that is unknown.

        A retired actor's cell looks the same after a fold as after a reset. A fold starts only after every member has
        had the traces for a while, so a verdict from before it stands.
        """
        image = self._bucket.get(keys.place_of(step.prefix).cell(actor))
        if image is not None:
            _, start, _, _, _, base_seq, _, _ = row_cell(image)
            if start <= step.seq and base_seq < step.seq:
                return True
        retired = self._store.buckets.retired(self._bucket.name).implied
        if retired.get(self._store.core.actors.ids[actor], 0) < step.seq:
            return False
        return None if self.corrections_made else True


def _correct(txn: StoreTxn, correction: Correction) -> list[Step]:
    if correction.reset:
        remove_below(txn, correction.prefix)
    if correction.reset or not correction.amount:
        return []
    amount = max(-STEP_MAX, min(correction.amount, STEP_MAX))  # the next look adds the rest
    step = Step(correction.prefix, amount, txn.next)
    pncounter.add(txn, keys.place_of(correction.prefix), amount)
    return [step]
