"""Pipelined writes: operations are sent in batches on one stream, with a window of batches in flight.

Every batch has a request id. If the stream breaks, the unacknowledged batches are resent in order, as unary calls to
the same node, which deduplicates them; then a new stream is opened. The same happens after a transient rejection, which
also rejects all later batches of the stream, so batches are never reordered. If the node stays down, OutcomeUnknown is
raised and `unanswered` lists the batches that may or may not have been applied.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Any

from crdtsync.client.core.batching import RefusedBatch, WriteStreamState
from crdtsync.client.core.failures import CallFailed
from crdtsync.client.core.nodes import Instance
from crdtsync.client.sync.bucket import RemoteBucket
from crdtsync.client.sync.connection import Connection, Pipeline
from crdtsync.errors import BatchMisuse, Forked
from crdtsync.handles.base import Operation
from crdtsync.handles.batches import BatchScope
from crdtsync.handles.bulk import operations_of
from crdtsync.rows.keys import Place
from crdtsync.rows.txn import Verb

if TYPE_CHECKING:
    from crdtsync.rows.columns import Arguments, Texts


class WriteStream(RemoteBucket):
    """A bucket whose writes are batched and pipelined. Created by `Client.stream`, for one thread.

    Writes return before they are sent. `flush` and the end of the `with` block wait for all responses.
    """

    __slots__ = ("_add", "_bidi", "_instance", "_mid_transfer", "_pid", "_state")

    def __init__(self, conn: Connection, name: str) -> None:
        super().__init__(conn, name)
        self._state = WriteStreamState(conn.caller, name)
        self._add = self._state.add
        self._pid = os.getpid()
        self._bidi: Pipeline | None = None
        self._instance: Instance  # the incarnation that the stream goes to
        self._mid_transfer = False  # set during a send or receive; if still set at the next call, that was interrupted

    def write(self, verb: Verb, place: Place, argument: Any) -> None:
        """Add an operation to the current batch, and send the batch if it is full."""
        if self._add(verb, place, argument):
            self.cut()

    def write_all(self, operations: list[Operation]) -> None:
        """Like `write`, keeping the operations in one batch."""
        if sum(self._add(*operation) for operation in operations):
            self.cut()

    def call(self, verb: Verb, place: Place, argument: Any) -> Any:
        """Like `write`. Raises BatchMisuse if the operation returns a result, since a stream does not wait."""
        if verb.returns:
            raise self.refused(BatchMisuse(f"{verb.name} returns a result; a stream cannot.", hint="Use the client."))
        self.write(verb, place, argument)

    def write_columns(self, verb: Verb, code: bytes, keys: Texts, arguments: Arguments) -> None:
        """Write one operation per key, in the stream's own batches."""
        for operation in operations_of(verb, code, keys, arguments):
            self.write(*operation)

    def batch(self, *, sync: bool = False, request_id: str | None = None) -> BatchScope:
        """Raise BatchMisuse: a stream makes its own batches. See `cut`."""
        raise self.refused(BatchMisuse("A stream makes its own batches.", hint="Use client.batch(), or stream.cut()."))

    def cut(self) -> None:
        """End the current batch and send it now. Its operations are applied atomically.

        Raises OutcomeUnknown or Unreachable if the node is down.
        """
        if os.getpid() != self._pid:
            text = "This process was forked after the stream was made; only the parent may use it."
            raise self.refused(Forked(text, hint="Make a new stream."))
        self._recover()
        self._mid_transfer = True
        batch = self._state.cut()
        if batch is None:
            self._mid_transfer = False
            return
        if self._bidi is not None:
            self._bidi.send(batch.request + self._instance.stamp)
        else:
            self._begin()
        self._mid_transfer = False
        while len(self._state.waiting) >= self._state.window:
            self._await_one()

    def flush(self) -> None:
        """Wait for the responses to all writes so far, then raise the error of the first newly rejected batch.

        `refused_batches` lists the rejections. Raises OutcomeUnknown or Unreachable if the node is down.
        """
        self.cut()
        while self._state.waiting:
            self._await_one()
        self._state.check()

    @property
    def refused_batches(self) -> list[RefusedBatch]:
        """The first 1,000 batches that the node rejected."""
        return self._state.refused

    @property
    def unanswered(self) -> list[tuple[str, int]]:
        """(request id, number of operations) of the batches that were sent and not yet acknowledged, in order."""
        return self._state.unanswered()

    @property
    def answered(self) -> int:
        """The number of operations that the node has applied or rejected."""
        return self._state.answered

    def _recover(self) -> None:
        """Drop the stream after an interruption: a lost request or response would mismatch all later responses."""
        if self._mid_transfer and self._bidi is not None:
            self._state.lost(self._instance, CallFailed("the stream was interrupted"))
            self._end()
        self._mid_transfer = False

    def _begin(self) -> None:
        """Open a stream to the current node and send the pending batches."""
        conn = self._conn
        conn.run(self._state.resume())
        self._instance, _, _ = conn.run(conn.caller.make(self._state.locate))
        self._bidi = conn.pipeline(self._instance.node)
        for batch in self._state.waiting:
            self._bidi.send(batch.request + self._instance.stamp)

    def _await_one(self) -> None:
        """Process one response, or open a stream, which may settle several batches."""
        bidi = self._bidi
        if bidi is None:
            self._begin()
            return
        try:
            self._mid_transfer = True
            answer = bidi.next(self._conn.caller.response_timeout())
            self._conn.run(self._state.take(self._instance, answer))
            self._mid_transfer = False
        except CallFailed as failure:
            self._state.lost(self._instance, failure)
            self._end()
            self._conn.run(self._state.settle())

    def close(self) -> None:
        """Flush and close the stream."""
        try:
            self.flush()
        finally:
            self._end()

    def _end(self) -> None:
        if self._bidi is not None and os.getpid() == self._pid:
            self._bidi.close()
            self._bidi = None

    def __enter__(self) -> WriteStream:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        """After an exception, unsent operations are dropped. Those already sent may still be applied."""
        if kind is None:
            self.close()
        else:
            self._state.drop()
            self._end()
