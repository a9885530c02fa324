"""The fast paths of batches: opening one, adding an operation, and applying a small one.

`BatchState` lets a compiled handle add a single-row write to the batch without a Python frame. The pure handles always
call `Batch.add`.
"""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, TypeVar

from crdtsync.kernels.pure.records import FastRecords

F = TypeVar("F", bound=Callable[..., Any])


class BatchState:
    """See crdtsync.handles.batches.Batch, which also has the method `running_task()`."""

    __slots__ = ("bucket", "bytes", "bytes_max", "open", "operations", "scope", "task", "thread", "writer")

    writer: Any
    bucket: str | None
    operations: list[Any]
    bytes: int
    bytes_max: int
    open: bool
    scope: Callable[[], object]
    thread: int
    task: object


def write_batch(writer: Any, name: str, operations: list[Any]) -> tuple[int, int, int, int] | None:
    """Apply a small batch to the bucket `name`, like `Writer.write_all`.

    Returns its WAL record number, its actor index and the seqs of its last and first event; or None if nothing has
    changed and the slow path is needed.
    """
    return None


def write_request(writer: Any, name: str, operations: list[Any], request_id: str) -> tuple[int, int, Any] | None:
    """Apply a small batch with a new request id, like `transact_once` without waiting for the disk.

    Besides the operations of a `Draft`, it runs a counter's `add_and_get`, sets the time to live of a key, and writes
    to keys whose only deadline is their own and lies ahead. Returns the actor index, the seq of the last event and the
    result of the last operation; or None if nothing has changed and the slow path is needed.

    It calls Python code between the WAL and the memtable, so it is not for the main thread, where a signal handler
    could raise in between.
    """
    return None


def batch_registers(backend: Any, verb: Any, keys: Any, values: Any) -> bool:
    """Add an operation that sets an lwwregister for each key to a node's open batch, as the handles would.

    Takes two lists, of keys and of scalars. Returns False if nothing has changed and the slow path is needed.
    """
    return False


def batch_records(backend: Any, records: Any, fast: FastRecords, nested: bool) -> bool:
    """Like `batch_registers`, for a dict of records by key, each of which is flat or can be converted by `fast`.

    `nested` is as in `update_many`.
    """
    return False


def fast_enter(kind: type[BatchState], current: ContextVar[Any]) -> Callable[[F], F]:
    """Decorate `BatchScope.__enter__`. Outside any other batch, it creates a `kind` and makes it the `current` one."""
    return lambda method: method


def fast_exit(method: F) -> F:
    """Decorate `BatchScope.__exit__`. It applies a node's small batch, and waits for the disk if it has to.

    The batch's answer is `writer.outcome(actor, last seq, False, None, first seq)`.
    """
    return method
