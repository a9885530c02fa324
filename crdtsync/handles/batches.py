"""Batches: operations noted down in their order, carried out together at the end, all or none.

The rules:
- Reads inside a batch see the state before it.  What depends on the state, such as `remove` of an absent element, a map
  field of another type, or a full counter, is judged at the end, in order, with what the batch itself has done before.
- A batch belongs to the thread and asyncio task that opened it (a context variable finds it); a thread or task started
  inside it writes on its own, even where Python hands the context on.
- It is bound to one bucket: by `bucket.batch()`, or by the first write.
- A batch inside a batch of the same node joins it.  An exception that leaves the inner one takes back what was noted
  inside it, one that leaves the outer one takes back all.
- A batch with a request id takes effect once in its bucket.  It cannot be made part of one without that id, which would
  take effect again with every retry.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextvars import ContextVar, Token
from threading import get_ident
from types import TracebackType
from typing import Any, Protocol
from weakref import ref

from crdtsync.datatypes.registry import RECORDS
from crdtsync.errors import BatchMisuse, BatchTooLarge, CrdtsyncError
from crdtsync.handles.backoff import patiently
from crdtsync.kernels import BatchState
from crdtsync.rows.keys import REQUEST_MAX, Place, check_name
from crdtsync.rows.txn import ELEMENT, ELEMENTS, Verb

Operation = tuple[Verb, Place, Any]
ASSIGN = RECORDS.assign
DEFAULT_BUCKET = "default"
OPERATION_BYTES = 64  # what a noted operation counts beyond its value; what its rows really take, the store counts


class Answer(Protocol):
    """What a writer says of a batch that it has carried out."""

    @property
    def repeated(self) -> bool: ...


class Writer(Protocol):
    """Who carries batches out: the node's writing half, or a client."""

    @property
    def batch_bytes_max(self) -> int: ...

    def refused(self, error: CrdtsyncError) -> CrdtsyncError: ...

    def carry_out(
        self, bucket: str, operations: list[Operation], request_id: str | None, *, sync: bool
    ) -> Answer:
        """All or none.  With `sync`, `wait_durable` is called next, unless this has waited already."""

    def token_after(self, bucket: str, answer: Any) -> str:
        """The token of an answer, or, for None, of where the bucket stands."""

    def wait_durable(self) -> None: ...


class Batch(BatchState):
    """One open batch."""

    __slots__ = ("answer", "ended", "outer", "request_id", "sync", "timeout")
    writer: Writer

    def __init__(
        self, writer: Writer, bucket: str | None, sync: bool, outer: Batch | None, request_id: str | None = None
    ) -> None:
        self.writer, self.bucket, self.sync, self.outer = writer, bucket, sync, outer
        self.request_id = request_id
        self.ended = False  # well
        self.answer: Answer | None = None  # what became of it then; None: it had nothing to do
        self.operations: list[Operation] = []
        self.bytes = 0
        self.open = True
        self.timeout: float | None = None  # for its bounded counters, see `patiently`
        self.scope: Callable[[], object] = bool  # gives None once nobody is left who could end the batch
        self.bytes_max = writer.batch_bytes_max
        self.thread, self.task = get_ident(), self.running_task()

    def of(self, writer: object) -> Batch | None:
        """The open batch that a write through `writer` belongs to; `self` is that of the context."""
        batch: Batch | None = self
        while batch is not None and batch.scope() is None:  # ^C between the batch and its `with` has left it open
            batch = batch.outer
            CURRENT.set(batch)
        while batch is not None:
            here = batch.thread == get_ident() and batch.task is self.running_task()
            if here and batch.writer is writer and batch.open:
                return batch
            batch = batch.outer
        return None

    @staticmethod
    def running_task() -> object:
        """The running asyncio task, if any."""
        asyncio = sys.modules.get("asyncio")
        if asyncio is None or asyncio._get_running_loop() is None:  # not loaded: no task
            return None
        return asyncio.current_task()

    def bind(self, bucket: str | None) -> None:
        """Bind to a bucket, or check that it is the one bound to.  Raises BatchMisuse."""
        if self.bucket is None:
            self.bucket = bucket
        elif bucket is not None and bucket != self.bucket:
            raise BatchMisuse(
                f"A batch in bucket {self.bucket!r} writes to bucket {bucket!r}.", hint="Use one batch for each bucket."
            )

    def add(self, bucket: str, verb: Verb, place: Place, argument: Any) -> None:
        """Note one operation down.

        Raises BatchMisuse, ValueTooLarge for an element that its row key has no room for, and BatchTooLarge when it
        cannot fit any more; then the batch is as before, and may go on.
        """
        kind, size = type(argument), self.bytes
        if kind is bytes:
            size += len(argument) + OPERATION_BYTES
            if verb.takes == ELEMENT:
                place.element(argument)
        elif kind is list:
            size += sum(map(len, argument)) + OPERATION_BYTES * len(argument)
            for element in argument if verb.takes == ELEMENTS else ():
                place.element(element)
        else:
            size += OPERATION_BYTES
        if size > self.bytes_max:
            count = len(self.operations)
            raise BatchTooLarge.fitting(f"A batch of over {count:,} operations takes {size:,} bytes.", count)
        if bucket != self.bucket:
            self.bind(bucket)
        self.bytes = size
        if verb.durable:
            self.sync = True
        self.operations.append((verb, place, argument))

    def add_all(self, bucket: str, operations: list[Operation]) -> None:
        """As `add`, for several operations: all of them or none."""
        self.bind(None if self.bucket is None else bucket)
        payloads = [argument for verb, _, argument in operations if verb is ASSIGN]
        size = self.bytes + sum(map(len, payloads)) + OPERATION_BYTES * len(payloads)
        if payloads and len(payloads) == len(operations) and size <= self.bytes_max:  # the fields of records
            self.bucket, self.bytes = bucket, size
            self.operations += operations
            return
        before = len(self.operations), self.bytes, self.bucket
        try:
            for operation in operations:
                self.add(bucket, *operation)
        except BaseException:
            count, self.bytes, self.bucket = before
            del self.operations[count:]
            raise

    @property
    def empty(self) -> bool:
        """Whether there is nothing to do."""
        return self.request_id is None and not self.operations

    def carry_out(self, carry: Callable[..., Answer] | None = None) -> None:
        """Do what was noted down, by the writer's `carry_out` or by one that is called as that is."""
        if not self.empty:
            carry = carry or self.writer.carry_out
            self.answer = carry(self.bucket or DEFAULT_BUCKET, self.operations, self.request_id, sync=self.sync)
        self.ended = True


class BatchScope:
    """The context manager behind `batch()`, good for one use; tells afterwards what became of the batch."""

    def __init__(self, writer: Writer, bucket: str | None, sync: bool, request_id: str | None = None) -> None:
        """Raises InvalidKey for a request id that cannot be one."""
        self._writer, self._bucket, self._sync, self._request_id = writer, bucket, sync, request_id
        if request_id is not None:
            try:
                check_request_id(request_id)
            except CrdtsyncError as error:
                raise writer.refused(error) from None
        self._batch: Batch | None = None
        # (operations, bytes, bucket) of the outer batch that this one joined
        self._before: tuple[int, int, str | None] | None = None
        self._token: Token[Batch | None] | None = None

    @property
    def repeated(self) -> bool:
        """Whether the bucket had answered this request id before, so that nothing was written.

        Raises BatchMisuse unless the batch has ended well; one inside another ends with the outer one.
        """
        answer = self._ended().answer
        return answer is not None and answer.repeated

    @property
    def token(self) -> str:
        """A token for `wait_for` on any node: this batch, and all that this replica held of its bucket before it.

        A repeated batch gives the token of its first time.  One that changed nothing gives where the bucket stands now.
        Raises BatchMisuse as `repeated` does.
        """
        batch = self._ended()
        return self._writer.token_after(batch.bucket or DEFAULT_BUCKET, batch.answer)

    def _ended(self) -> Batch:
        if self._batch is None or not self._batch.ended:
            raise self._writer.refused(BatchMisuse("A batch is asked how it ended, and has not ended well."))
        return self._batch

    def __enter__(self) -> BatchScope:
        try:
            self._enter()
        except CrdtsyncError as error:
            raise self._writer.refused(error) from None
        return self

    def _enter(self) -> None:
        if self._batch is not None:
            raise BatchMisuse("A batch is entered a second time.", hint="Call batch() for each.")
        current = CURRENT.get()
        joined = None if current is None else current.of(self._writer)
        if joined is None:
            self._batch = Batch(self._writer, self._bucket, self._sync, current, self._request_id)
            self._batch.scope = ref(self)
            self._token = CURRENT.set(self._batch)
            return
        if self._request_id not in (None, joined.request_id):
            raise BatchMisuse(
                f"Request {self._request_id!r} is part of a batch that is not under this id.",
                hint="Give the request id to the outer batch.",
            )
        before = len(joined.operations), joined.bytes, joined.bucket
        joined.bind(self._bucket)
        joined.sync = joined.sync or self._sync
        self._batch, self._before = joined, before

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self.finish(failed=kind is not None):
            self._writer.wait_durable()

    def finish(self, failed: bool) -> bool:
        """End the batch; True when its caller asked to wait for the disk, and there is something to wait for."""
        batch = self.leave(failed)
        if batch is None:
            return False
        patiently(batch.carry_out, batch.timeout)
        return batch.sync and not batch.empty

    def leave(self, failed: bool) -> Batch | None:
        """End the noting down; the batch that is now to be carried out, if any."""
        batch = self._batch
        if batch is None:
            raise BatchMisuse("A batch ends that was never entered.")
        if self._before is not None:
            if failed:
                count, batch.bytes, batch.bucket = self._before
                del batch.operations[count:]
            return None
        batch.open = False
        if self._token is not None:
            CURRENT.reset(self._token)
        return None if failed else batch


CURRENT: ContextVar[Batch | None] = ContextVar("crdtsync_batch", default=None)


def is_batched(writer: Writer, verb: Verb) -> bool:
    """Whether a batch is open.  Raises BatchMisuse then for a verb that is called for its result."""
    batch = CURRENT.get()
    batched = batch is not None and batch.of(writer) is not None
    if batched and verb.returns:
        raise writer.refused(
            BatchMisuse(
                f"{verb.name} returns a result, so it cannot be part of a batch.", hint="Call it outside the batch."
            )
        )
    return batched


def check_request_id(id: str) -> None:
    """Refuse what cannot be a request id.  Raises InvalidKey."""
    check_name(id, "A request id", REQUEST_MAX)
