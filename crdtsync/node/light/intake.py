"""Applies the writes that a light client uploads. Each is one transaction, which also advances the sender's receipt.

A write whose number the receipt covers is not applied again. A refusal is stored too, so a retry gets the same answer,
and so is the fact that a write was superseded.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import closing
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Literal, NamedTuple

from msgspec.structs import replace

from crdtsync import errors
from crdtsync.datatypes import uploads
from crdtsync.datatypes.uploads import RECEIPTS, REFUSALS, Receipt, Refusal, Trace
from crdtsync.handles.base import Operation
from crdtsync.kernels import row_dead
from crdtsync.node.light.collected import CollectedDeletions, NotLoaded
from crdtsync.node.light.dated import DatedWrite
from crdtsync.rows.txn import Txn, first_live, put_value, remove_row, rows_below

if TYPE_CHECKING:
    from crdtsync.node.local import LocalReplica
    from crdtsync.storage.txn import Txn as StoreTxn

# The errors that lie in the write itself. Any other, including a subclass of these, may pass on a retry.
REFUSING = (
    errors.BadRequest,
    errors.BatchMisuse,
    errors.BatchTooLarge,
    errors.CounterOverflow,
    errors.Denied,
    errors.FieldTypeError,
    errors.InvalidKey,
    errors.InvalidValue,
    errors.ValueTooLarge,
)
DEVICES_MAX = 10_000  # receipts of one user in one bucket
REFUSALS_MAX = 1000  # stored for one sender; an upload has no more writes than this
SUPERSEDED = "Superseded"  # the name of the stored refusal that stands for that outcome
TEXT_BYTES = 800  # of a stored message or hint


class Write(NamedTuple):
    """An uploaded write. `check` is called within its transaction, and may refuse it. So does `error`."""

    number: int
    time_ms: int
    operations: Sequence[Operation] = ()
    existing: frozenset[tuple[str, ...]] = frozenset()  # the keys and fields that the sender's copy had
    check: Callable[[], None] | None = None
    error: errors.CrdtsyncError | None = None


class Outcome(NamedTuple):
    """What became of a write."""

    number: int
    status: Literal["applied", "superseded", "refused"]
    refusal: Refusal | None = None


class Intake:
    """One upload of a sender to a bucket."""

    def __init__(self, local: LocalReplica, bucket: str, sender: bytes) -> None:
        self._local, self._store, self._bucket, self._sender = local, local.store, bucket, sender

    def applied(self) -> int:
        """Return the number of the sender's last write that this replica has handled."""
        return self._receipt().applied

    def _receipt(self) -> Receipt:
        with self._store.lock:
            rows = self._local.read(self._bucket)
            return uploads.receipt_of(None if rows is None else rows.get(RECEIPTS + self._sender))

    def take(self, writes: Sequence[Write], previous: int, answered: int, may_write: bool) -> list[Outcome]:
        """Handle writes in order, and return their outcomes. The caller waits for the disk.

        Nothing is done unless the write `previous` has been handled. The sender has the outcomes up to `answered`.
        Unless `may_write`, every write has an `error`, and nothing is stored. Raises errors that are not in REFUSING.
        """
        if self._local.config.is_edge:
            raise errors.NotOffered("An edge node takes no uploads.", hint="Point the client at a server.")
        if self.applied() < previous:
            return []
        if not may_write:
            return [self._repeat(write) or self._refusal(write, write.error) for write in writes]
        self._local.change(self._bucket, partial(self._forget_refusals, answered), wait=False)
        names = {place.name.encode() for write in writes for _, place, _ in write.operations}
        with closing(CollectedDeletions(self._store, self._bucket, names)) as collected:
            return [self._handle(write, collected) for write in writes]

    def _handle(self, write: Write, collected: CollectedDeletions) -> Outcome:
        self._store.core.let_others_in()
        try:
            return self._local.change(self._bucket, partial(self._apply, write, collected), wait=False)
        except NotLoaded:
            collected.load()
            return self._handle(write, collected)
        except errors.CrdtsyncError as error:
            if type(error) not in REFUSING:
                raise
            return self._local.change(self._bucket, partial(self._refuse, write, error), wait=False)

    def _apply(self, write: Write, collected: CollectedDeletions, txn: StoreTxn) -> Outcome:
        if repeat := self._repeat(write):
            return repeat
        if write.error is not None:
            raise write.error
        if write.check is not None:
            write.check()
        receipt = self._receipt()
        dated = DatedWrite(self._local, self._bucket, txn, write.time_ms, receipt, collected)
        ran = [dated.run(operation, write.existing) for operation in write.operations]
        self._local.runner(self._bucket).validate(txn)
        self._trace(txn, write, Trace(self._store.core.now_ms(), False, dated.steps, dated.dots))
        self._advance(txn, write, replace(receipt, dated_us=dated.at_us, raised_ms=dated.raised_ms))
        if any(ran) or not ran:
            return Outcome(write.number, "applied")
        self._remember(txn, write, Refusal(SUPERSEDED, "", "", self._store.core.now_ms()))
        return Outcome(write.number, "superseded")

    def _remember(self, txn: Txn, write: Write, refusal: Refusal) -> None:
        put_value(txn, REFUSALS + self._sender + uploads.number_bytes(write.number), uploads.encode(refusal))

    def _trace(self, txn: StoreTxn, write: Write, trace: Trace) -> None:
        if not self._store.identity.cluster() or not (trace.steps or trace.dots):  # only a peer can repeat a write
            return
        payload, limit = uploads.encode(trace), self._local.config.cluster.value_bytes_max
        if len(payload) > limit:
            raise errors.ValueTooLarge(
                f"The keys and elements of a write take {len(payload):,} bytes; value_bytes_max is {limit:,}.",
                hint="Split it into several writes.",
            )
        self._store.traces.put(txn, uploads.traces_of(self._sender, write.number), payload)

    def _advance(self, txn: Txn, write: Write, receipt: Receipt) -> None:
        self._local.check_membership()
        if not receipt.applied:
            self._check_room(txn)
        claimed_ms = max(receipt.claimed_ms, write.time_ms)
        receipt = replace(receipt, applied=write.number, claimed_ms=claimed_ms, handled_ms=self._store.core.now_ms())
        put_value(txn, RECEIPTS + self._sender, uploads.encode(receipt))

    def _check_room(self, txn: Txn) -> None:
        rows = rows_below(txn, RECEIPTS + self._sender[: uploads.USER_BYTES])
        if next(islice((row for row in rows if not row_dead(row[1])), DEVICES_MAX - 1, None), None) is not None:
            raise errors.ServerBusy(
                f"This user has uploaded to bucket {self._bucket!r} from {DEVICES_MAX:,} devices, which is the limit.",
                hint="Keep a device's id between runs, and give each person a user of their own.",
            )

    def _repeat(self, write: Write) -> Outcome | None:
        """Return the outcome of a write that has been handled before, or None."""
        with self._store.lock:
            receipt, rows = self._receipt(), self._local.read(self._bucket)
            if rows is None or write.number > receipt.applied:
                return None
            if write.time_ms > receipt.claimed_ms:  # a sender's times never decrease, so this is another write
                error = errors.BatchMisuse(
                    f"Write {write.number} is new, but this device id has already sent {receipt.applied}.",
                    hint="The device's storage was copied or restored. Give it a new id, and repeat the write.",
                )
                return self._refusal(write, error)
            refusals = uploads.read(rows.get(REFUSALS + self._sender + uploads.number_bytes(write.number)), Refusal)
            if refusals and first_live(rows, uploads.traces_of(self._sender, write.number)) is None:
                if refusals[0].name == SUPERSEDED:
                    return Outcome(write.number, "superseded")
                return Outcome(write.number, "refused", refusals[0])
            return Outcome(write.number, "applied")

    def _refuse(self, write: Write, error: errors.CrdtsyncError, txn: StoreTxn) -> Outcome:
        if repeat := self._repeat(write):
            return repeat
        outcome = self._refusal(write, error)
        assert outcome.refusal is not None
        self._remember(txn, write, outcome.refusal)
        self._advance(txn, write, self._receipt())
        return outcome

    def _refusal(self, write: Write, error: errors.CrdtsyncError | None) -> Outcome:
        assert error is not None
        refusal = Refusal(type(error).__name__, _cut(error.message), _cut(error.hint), self._store.core.now_ms())
        return Outcome(write.number, "refused", refusal)

    def _forget_refusals(self, answered: int, txn: StoreTxn) -> None:
        """Remove the refusals that the sender has learned of. Others go only if it exceeds what one upload leaves."""
        self._local.check_membership()
        stored = [row for row in rows_below(txn, REFUSALS + self._sender) if not row_dead(row[1])]
        for position, (rowkey, image) in enumerate(stored):
            if uploads.number_in(rowkey) <= answered or position < len(stored) - REFUSALS_MAX:
                remove_row(txn, rowkey, image)


def _cut(text: str) -> str:
    return text.encode("utf-8", "backslashreplace")[:TEXT_BYTES].decode(errors="ignore")
