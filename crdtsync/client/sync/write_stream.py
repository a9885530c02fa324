"""Writing much: operations leave in batches of a stream, a window of them on the way, without a wait for each.

Every batch has a request id.  When the stream is lost, the batches without an answer are sent again one by one, in
their order, as single calls to the same node, which then tells those apart that it had carried out; after that a new
stream goes on.  So it is after a node has said that it cannot take a batch now, which holds for all later ones of the
stream: none overtakes another.  When the node stays away, OutcomeUnknown is raised, and `unanswered` lists what may or
may not have been carried out.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

from crdtsync.client.core.batching import Batching, RefusedBatch
from crdtsync.client.core.failures import CallFailed
from crdtsync.client.core.nodes import Instance
from crdtsync.client.core.retry import Call
from crdtsync.client.sync.bidi_stream import Flow
from crdtsync.client.sync.bucket import RemoteBucket
from crdtsync.client.sync.connection import Line
from crdtsync.errors import BatchMisuse
from crdtsync.handles.batches import BatchScope, Operation
from crdtsync.handles.bulk import operations_of
from crdtsync.rows.keys import Place
from crdtsync.rows.txn import Verb

if TYPE_CHECKING:
    from crdtsync.rows.columns import Arguments, Texts


class WriteStream(RemoteBucket):
    """Handles that write through a stream; made by `Client.stream`, for one thread.

    Writes return before they have left.  `flush`, and the end of `with`, return when all have been answered.
    """

    __slots__ = ("_add", "_batching", "_flow", "_there", "_torn")

    def __init__(self, line: Line, name: str) -> None:
        super().__init__(line, name)
        self._batching = Batching(line.caller, name)
        self._add = self._batching.add
        self._flow: Flow | None = None
        self._there: Instance  # whom the flow goes to
        self._torn = False  # something is being sent or taken in; at the next call: it was interrupted, as by ^C

    def write(self, verb: Verb, place: Place, argument: Any) -> None:
        """Put one operation into the current batch; every so many, it leaves."""
        if self._add(verb, place, argument):
            self.cut()

    def write_all(self, operations: list[Operation]) -> None:
        """As `write`; they stay in one batch."""
        if sum(self._add(*operation) for operation in operations):
            self.cut()

    def call(self, verb: Verb, place: Place, argument: Any) -> Any:
        """As `write`; raises BatchMisuse if the verb is called for its result, since a stream does not wait."""
        if verb.returns:
            raise self.refused(BatchMisuse(f"{verb.name} returns a result; a stream cannot.", hint="Use the client."))
        self.write(verb, place, argument)

    def write_columns(self, verb: Verb, code: bytes, keys: Texts, arguments: Arguments) -> None:
        """One operation for each key, in the stream's own batches."""
        for operation in operations_of(verb, code, keys, arguments):
            self.write(*operation)

    def batch(self, *, sync: bool = False, request_id: str | None = None) -> BatchScope:
        """Raises BatchMisuse: a stream makes its own batches, see `cut`."""
        raise self.refused(BatchMisuse("A stream makes its own batches.", hint="Use client.batch(), or stream.cut()."))

    def cut(self) -> None:
        """End the current batch here: what is in it takes effect together.  It leaves at once.

        Raises OutcomeUnknown, Unreachable when the node is gone.
        """
        self._mend()
        self._torn = True
        batch = self._batching.cut()
        if batch is None:
            self._torn = False
            return
        if self._flow is not None:
            self._flow.send(batch.request + self._there.stamp)
        else:
            self._begin()
        self._torn = False
        while len(self._batching.waiting) >= self._batching.window:
            self._await_one()

    def flush(self) -> None:
        """Return when everything written so far has been answered; then raises the error of the first refused batch.

        `refused_batches` has all of them.  Raises OutcomeUnknown, Unreachable when the node is gone.
        """
        self.cut()
        while self._batching.waiting:
            self._await_one()
        self._batching.check()

    @property
    def refused_batches(self) -> list[RefusedBatch]:
        """Batches that the node refused: the first thousand."""
        return self._batching.refused

    @property
    def unanswered(self) -> list[tuple[str, int]]:
        """(request id, number of operations) of the batches that have left and have no answer, in their order."""
        return self._batching.unanswered()

    @property
    def answered(self) -> int:
        """Operations that have been answered: carried out, or refused."""
        return self._batching.answered

    def _mend(self) -> None:
        """After an interruption a batch may not have left, or an answer be lost: the next would pass for it."""
        if self._torn and self._flow is not None:
            self._batching.lost(self._there, CallFailed("the stream was interrupted"))
            self._end()
        self._torn = False

    def _begin(self) -> None:
        """Open a stream to the node that calls go to, and send what has not been sent."""
        line = self._line
        line.run(self._batching.resume())
        self._there, _, _ = line.run(line.caller.make(Call("Describe", b"")))
        self._flow = Flow(partial(line.open, self._there.node, "ApplyStream", "stream_stream"))
        for batch in self._batching.waiting:
            self._flow.send(batch.request + self._there.stamp)

    def _await_one(self) -> None:
        """Take in one answer, or begin a stream, which may settle several batches."""
        flow = self._flow
        if flow is None:
            self._begin()
            return
        try:
            self._torn = True
            answer = flow.next(self._line.caller.attempt())
            self._line.run(self._batching.take(self._there, answer))
            self._torn = False
        except CallFailed as failure:
            self._batching.lost(self._there, failure)
            self._end()
            self._line.run(self._batching.settle())

    def close(self) -> None:
        """Flush, and end the stream."""
        try:
            self.flush()
        finally:
            self._end()

    def _end(self) -> None:
        if self._flow is not None:
            self._flow.close()
            self._flow = None

    def __enter__(self) -> WriteStream:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        """After an exception, what has not left is dropped; what has left may be carried out."""
        if kind is None:
            self.close()
        else:
            self._batching.drop()
            self._end()
