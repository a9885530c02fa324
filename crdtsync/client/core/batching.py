"""Sans-IO state of a write stream: the current batch, unacknowledged batches and rejections."""

from __future__ import annotations

from collections import deque
from typing import Any, NamedTuple

from crdtsync.client.core import encode
from crdtsync.client.core.effects import Steps
from crdtsync.client.core.failures import CallFailed, refused
from crdtsync.client.core.nodes import Instance
from crdtsync.client.core.retry import Call, Caller, locate
from crdtsync.errors import (
    TRANSIENT_ERRORS,
    BucketNotHeld,
    CrdtsyncError,
    DeadlineExceeded,
    Denied,
    OutcomeUnknown,
    Unreachable,
    WaitTimeout,
)
from crdtsync.rows import request_ids
from crdtsync.rows.keys import Place
from crdtsync.rows.txn import Verb
from crdtsync.transport.pb import data_pb2 as pb

REFUSED_KEPT = 1000  # rejected batches that a stream remembers
# Errors of the node rather than of the batch. The batch is kept, and the next flush retries it.
NODE_ERRORS = (*TRANSIENT_ERRORS, BucketNotHeld, Denied, DeadlineExceeded, OutcomeUnknown, Unreachable)
BATCH_OPERATIONS = 1000  # a stream sends a batch when it has this many operations
BATCH_BYTES = 256 * 1024  # or this size
WINDOW = 16  # unacknowledged batches at which writing blocks


class Batch(NamedTuple):
    """An encoded batch that is waiting for its response."""

    request_id: str
    operations: int
    request: bytes


class RefusedBatch(NamedTuple):
    """A batch that the node rejected. None of its operations were applied."""

    first: int  # zero-based index of its first operation within the stream
    operations: int
    error: Exception


class WriteStreamState:
    """The state of one write stream, shared by the blocking and asyncio clients."""

    def __init__(self, caller: Caller, bucket: str) -> None:
        self._caller, self._bucket = caller, bucket
        self.locate = locate(bucket)  # finds the node for a new stream
        caller.written.add(bucket)
        self._limit_operations = BATCH_OPERATIONS
        self._limit_bytes = min(BATCH_BYTES, caller.described.batch_bytes_max // 2)
        self.window = WINDOW
        self._operations: list[bytes] = []  # the encoded operations of the current batch
        self._bytes = 0
        self.waiting: deque[Batch] = deque()  # unacknowledged, oldest first
        self.answered = 0  # operations applied or rejected
        self.refused: list[RefusedBatch] = []
        self._raised = 0  # entries of `refused` that `check` has reported

    def add(self, verb: Verb, place: Place, argument: Any) -> bool:
        """Add an operation to the current batch. Return whether the batch is full."""
        encoded = encode.operations([(verb, place, argument)])
        operations = self._operations
        operations.append(encoded)
        self._bytes += len(encoded)
        return len(operations) >= self._limit_operations or self._bytes >= self._limit_bytes

    def cut(self) -> Batch | None:
        """Move the current batch to `waiting` and return it, or None if it is empty."""
        if not self._operations:
            return None
        self._caller.check()
        name = self._caller.next_id()
        batch = Batch(name, len(self._operations), encode.apply(self._bucket, b"".join(self._operations), name))
        self._operations, self._bytes = [], 0  # no call before the append: a Ctrl-C there would lose the batch
        self.waiting.append(batch)
        return batch

    def drop(self) -> None:
        """Discard the current batch."""
        self._operations, self._bytes = [], 0

    def take(self, instance: Instance, answer: bytes) -> Steps[None]:
        """Process the response to the oldest waiting batch.

        Raises CallFailed for a transient rejection. The node then also rejects all later batches of this stream, so
        they can be resent in order.
        """
        response = self._caller.read(pb.ApplyResponse, answer)
        if response.HasField("error"):
            failure = refused(response.error)
            if not failure.final or isinstance(failure.error, BucketNotHeld):
                raise failure
            assert failure.error is not None  # `refused` always sets it
            self._refuse(failure.error)
            return
        yield from self._accept(instance, response)

    def _accept(self, instance: Instance, response: pb.ApplyResponse) -> Steps[None]:
        self.answered += self.waiting.popleft().operations
        yield from self._caller.note(response.token, instance)

    def _refuse(self, error: Exception) -> None:
        self._caller.counters.of(error)
        batch = self.waiting.popleft()
        if len(self.refused) < REFUSED_KEPT:
            self.refused.append(RefusedBatch(self.answered, batch.operations, error))
        self.answered += batch.operations

    def lost(self, instance: Instance, failure: CallFailed) -> None:
        """Record which batches a broken stream may have applied. Call this at once, and then `settle`."""
        caller = self._caller
        caller.lost(instance.node, failure)
        caller.counters.count("stream_reconnects")
        # WaitTimeout means that the node could not deliver responses to batches that it has applied.
        if failure.maybe_applied or isinstance(failure.error, WaitTimeout):
            for batch in self.waiting:
                caller.unsettled.note(batch.request_id, instance)

    def settle(self) -> Steps[None]:
        """Resend the waiting batches of a broken stream one by one, each to the node that may have applied it.

        Batches that no node can have applied go to any node, in the same order. Raises OutcomeUnknown or Unreachable if
        the node stays down, or the node's transient error if it lasts for a call's timeout.
        """
        yield from self._send_again(len(self.waiting))

    def resume(self) -> Steps[None]:
        """Before opening a new stream, resend the batches that are pinned to the previous node.

        Raises the same errors as `settle`.
        """
        unsettled = self._caller.unsettled
        yield from self._send_again(sum(batch.request_id in unsettled for batch in self.waiting))

    def _send_again(self, count: int) -> Steps[None]:
        """Resend the `count` oldest batches as unary calls."""
        for _ in range(count):
            batch = self.waiting[0]
            try:
                yield from self._send_alone(batch)
            except NODE_ERRORS:
                raise
            except BaseException:  # Ctrl-C, possibly after the node applied it: pin the batch to that node
                unsettled = self._caller.unsettled
                if self.waiting and self.waiting[0] is batch and batch.request_id not in unsettled:
                    unsettled.note(batch.request_id, self._caller.routes.node_for(self._bucket).instance)
                raise

    def _send_alone(self, batch: Batch) -> Steps[None]:
        caller = self._caller
        try:
            call = Call("Apply", batch.request, True, self._bucket, batch.request_id)
            instance, [answer], _ = yield from caller.make(call)
        except (CrdtsyncError, KeyError) as error:
            if batch.request_id in caller.unsettled or isinstance(error, NODE_ERRORS):
                raise
            self._refuse(error)
        else:
            yield from self._accept(instance, caller.read(pb.ApplyResponse, answer))

    def check(self) -> None:
        """Raise the first rejection that has not been raised yet."""
        if self._raised < len(self.refused):
            error = self.refused[self._raised].error
            self._raised = len(self.refused)
            raise error

    def unanswered(self) -> list[tuple[str, int]]:
        """Return (request id, number of operations) of the waiting batches."""
        return [(self._pinned(batch.request_id), batch.operations) for batch in self.waiting]

    def _pinned(self, id: str) -> str:
        sent = self._caller.unsettled.find(id)
        return id if sent is None else request_ids.pinned(id, sent.store)
