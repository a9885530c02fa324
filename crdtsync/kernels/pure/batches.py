"""The attributes of an open batch that the compiled kernels use.

They let a compiled handle add a single-row write to the batch without a Python frame. The pure handles always call
`Batch.add`.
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
