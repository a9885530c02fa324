"""Batches: operations that are recorded in order and applied atomically when the batch ends.

The rules:
- Reads inside a batch see the state before it. Errors that depend on the state (removing an absent element, a field of
  another type, counter overflow) are raised at the end, and take the batch's earlier operations into account.
- A batch belongs to the thread and asyncio task that opened it, and is found through a context variable. A thread or
  task started inside it writes outside the batch, even if it inherits the context.
- A batch is bound to one bucket, by `bucket.batch()` or by its first write.
- A batch inside another batch of the same node joins the outer one. An exception that leaves the inner batch discards
  the writes recorded inside it; one that leaves the outer batch discards all.
- A batch with a request id (an idempotency key) is applied once per bucket. It cannot join a batch without that id,
  because every retry of the outer batch would apply it again.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextvars import ContextVar, Token
from functools import partial
from threading import get_ident
from types import TracebackType
from typing import Any, Protocol
from weakref import ref

from crdtsync.datatypes.conditions import at_node
from crdtsync.datatypes.registry import RECORDS
from crdtsync.errors import BatchMisuse, BatchTooLarge, CrdtsyncError
from crdtsync.handles.backoff import retry_refused
from crdtsync.handles.base import Operation
from crdtsync.handles.records import FAST
from crdtsync.kernels import BatchState, fast_enter, fast_exit, operations_size
from crdtsync.rows import request_ids
from crdtsync.rows.keys import REQUEST_MAX, Place, check_name
from crdtsync.rows.txn import Verb

ASSIGN = RECORDS.assign
DEFAULT_BUCKET = "default"
OPERATION_BYTES = 64  # estimated size of an operation apart from its value; the store checks the real size


class BatchResult(Protocol):
    """The result of an applied batch."""

    @property
    def repeated(self) -> bool: ...


class BatchWriter(Protocol):
    """Applies batches: a node's local replica, or a client's connection."""

    @property
    def batch_bytes_max(self) -> int: ...

    def refused(self, error: CrdtsyncError) -> CrdtsyncError: ...

    def apply_batch(
        self, bucket: str, operations: list[Operation], request_id: str | None, *, sync: bool
    ) -> BatchResult:
        """Apply operations atomically. With `sync`, `wait_durable` is called next, unless this already waited."""

    def token_after(self, bucket: str, answer: Any) -> str:
        """Return the token of a batch's result, or of the bucket's current state if `answer` is None."""

    def wait_durable(self) -> None: ...


class Batch(BatchState):
    """One open batch. The compiled `fast_enter` creates it without `__init__`, and must set the same attributes."""

    __slots__ = ("answer", "ended", "endings", "outer", "request_id", "sync", "timeout")
    writer: BatchWriter
    endings: list[Callable[[], Any]]  # unset unless there are any

    def __init__(
        self, writer: BatchWriter, bucket: str | None, sync: bool, outer: Batch | None, request_id: str | None = None
    ) -> None:
        self.writer, self.bucket, self.sync, self.outer = writer, bucket, sync, outer
        self.request_id = request_id
        self.ended = False  # whether it ended successfully
        self.answer: BatchResult | None = None  # its result; None if it was empty
        self.operations: list[Operation] = []
        self.bytes = 0
        self.open = True
        self.timeout: float | None = None  # for its bounded counters, see `retry_refused`
        self.scope: Callable[[], object] = bool  # a weak reference to the BatchScope, which alone can end the batch
        self.bytes_max = writer.batch_bytes_max
        self.thread, self.task = get_ident(), self.running_task()

    def of(self, writer: object) -> Batch | None:
        """Return the open batch that a write through `writer` belongs to. `self` is the context's current batch."""
        batch: Batch | None = self
        while batch is not None and batch.scope() is None:  # ^C between entering and the `with` body left it open
            batch = batch.outer
            CURRENT.set(batch)
        while batch is not None:
            same_task = batch.thread == get_ident() and batch.task is self.running_task()
            if same_task and batch.writer is writer and batch.open:
                return batch
            batch = batch.outer
        return None

    @staticmethod
    def running_task() -> object:
        """Return the running asyncio task, if any."""
        asyncio = sys.modules.get("asyncio")
        if asyncio is None or asyncio._get_running_loop() is None:  # without asyncio loaded, there is no task
            return None
        return asyncio.current_task()

    def bind(self, bucket: str | None) -> None:
        """Bind the batch to a bucket. Raises BatchMisuse if it is bound to a different one."""
        if self.bucket is None:
            self.bucket = bucket
        elif bucket is not None and bucket != self.bucket:
            raise BatchMisuse(
                f"A batch in bucket {self.bucket!r} writes to bucket {bucket!r}.", hint="Use one batch for each bucket."
            )

    def add(self, bucket: str, verb: Verb, place: Place, argument: Any) -> None:
        """Record one operation. Raises as `add_all`."""
        self.add_all(bucket, [(verb, place, argument)])

    def add_all(self, bucket: str, operations: list[Operation]) -> None:
        """Record operations.

        Raises BatchMisuse, ValueTooLarge if an element does not fit in its row key, and BatchTooLarge if the batch is
        full. After an error the batch is unchanged and still usable.
        """
        size, is_durable = operations_size(operations)
        if self.bytes + size > self.bytes_max:
            count, size = len(FAST.expanded(self.operations)), self.bytes
            for operation in operations:
                if (size := size + operations_size([operation])[0]) > self.bytes_max:
                    raise BatchTooLarge.fitting(f"A batch of over {count:,} operations takes {size:,} bytes.", count)
                count += 1
        if bucket != self.bucket and (operations or self.bucket is not None):
            self.bind(bucket)
        self.bytes += size
        self.sync = self.sync or is_durable
        self.operations += operations

    def at_end(self, call: Callable[[], Any]) -> None:
        """Call something once the batch has been applied or has failed. An asyncio client awaits the result.

        The batch must have a condition, which keeps it off the compiled `fast_exit`.
        """
        self.endings = getattr(self, "endings", [])
        self.endings.append(call)

    @property
    def empty(self) -> bool:
        """Whether there is nothing to apply."""
        return self.request_id is None and not self.operations

    def apply_batch(self, apply: Callable[..., BatchResult] | None = None) -> None:
        """Apply the recorded operations with `apply`, which defaults to the writer's `apply_batch`."""
        if not self.empty:
            apply = apply or self.writer.apply_batch
            self.answer = apply(self.bucket or DEFAULT_BUCKET, self.operations, self.request_id, sync=self.sync)
        self.ended = True


CURRENT: ContextVar[Batch | None] = ContextVar("crdtsync_batch", default=None)


class BatchScope:
    """The single-use context manager that `batch()` returns. After the block it holds the batch's outcome."""

    _apply: Callable[..., BatchResult] | None = None  # replaces the writer's `apply_batch`

    def __init__(self, writer: BatchWriter, bucket: str | None, sync: bool, request_id: str | None = None) -> None:
        """Raises InvalidKey for an invalid request id."""
        self._writer, self._bucket, self._sync, self._request_id = writer, bucket, sync, request_id
        if request_id is not None:
            try:
                check_request_id(request_id)
            except CrdtsyncError as error:
                raise writer.refused(error) from None
            self._request_id = request_ids.chosen(request_id)
        self._batch: Batch | None = None
        # (operations, bytes, bucket) of the outer batch that this one joined
        self._before: tuple[int, int, str | None] | None = None
        self._token: Token[Batch | None] | None = None

    @property
    def repeated(self) -> bool:
        """Whether the bucket had already applied this request id, so that nothing was written.

        Raises BatchMisuse unless the batch has ended successfully. A nested batch ends with the outer one.
        """
        answer = self._ended().answer
        return answer is not None and answer.repeated

    @property
    def token(self) -> str:
        """A token for `wait_for` on any node. It covers this batch and everything the bucket held here before it.

        A repeated batch returns the token of its first application, and one that changed nothing returns the token of
        the bucket's current state. Raises BatchMisuse unless the batch has ended successfully.
        """
        batch = self._ended()
        return self._writer.token_after(batch.bucket or DEFAULT_BUCKET, batch.answer)

    def _ended(self) -> Batch:
        if self._batch is None or not self._batch.ended:
            raise self._writer.refused(BatchMisuse("The batch has no outcome because it has not ended successfully."))
        return self._batch

    @fast_enter(Batch, CURRENT)
    def __enter__(self) -> BatchScope:
        try:
            self._enter()
        except CrdtsyncError as error:
            raise self._writer.refused(error) from None
        return self

    def _enter(self) -> None:
        if self._batch is not None:
            raise BatchMisuse("A batch cannot be entered a second time.", hint="Call batch() for each `with` block.")
        current = CURRENT.get()
        joined = None if current is None else current.of(self._writer)
        if joined is None:
            self._batch = Batch(self._writer, self._bucket, self._sync, current, self._request_id)
            self._batch.scope = ref(self)
            self._token = CURRENT.set(self._batch)
            return
        if self._request_id not in (None, joined.request_id):
            raise BatchMisuse(
                f"The batch with request id {self._request_id!r} is nested in a batch without that id.",
                hint="Give the request id to the outer batch.",
            )
        before = len(joined.operations), joined.bytes, joined.bucket
        joined.bind(self._bucket)
        joined.sync = joined.sync or self._sync
        self._batch, self._before = joined, before

    @fast_exit
    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self.finish(failed=kind is not None):
            self._writer.wait_durable()

    def finish(self, failed: bool) -> bool:
        """End and apply the batch. Returns whether the caller must now wait for the disk."""
        batch = self.leave(failed)
        try:
            if batch is None:
                return False
            retry_refused(partial(batch.apply_batch, self._apply), batch.timeout)
            return batch.sync and not batch.empty
        finally:
            for ending in self.endings():
                ending()

    def endings(self) -> list[Callable[[], Any]]:
        """Return the calls of `Batch.at_end`, or none if the batch is nested."""
        return [] if self._before is not None else getattr(self._batch, "endings", [])

    def leave(self, failed: bool) -> Batch | None:
        """Stop recording. Returns the batch to apply, or None if it failed or is nested."""
        batch = self._batch
        if batch is None:
            raise BatchMisuse("The batch cannot end because it was never entered.")
        if self._before is not None:
            if failed:
                count, batch.bytes, bucket = self._before
                batch.operations[count:] = [each for each in batch.operations[count:] if each[0].run is at_node]
                batch.bucket = batch.bucket if batch.operations else bucket
            return None
        batch.open = False
        if self._token is not None:
            CURRENT.reset(self._token)
        return None if failed else batch


def is_batched(writer: BatchWriter, verb: Verb) -> bool:
    """Return whether a batch is open. Raises BatchMisuse if one is and the operation returns a result."""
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
    """Raise InvalidKey for an invalid request id."""
    if type(id) is not str or not request_ids.generated(id):
        check_name(id, "A request id", REQUEST_MAX)
