"""The attributes of an open batch that the compiled kernels use.

With them a handle notes a write of one row in the batch without a Python frame.  Here it always calls `Batch.add`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any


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
