"""The connection that the buckets of an asyncio client share, and the batches that are sent through it."""

from __future__ import annotations

from types import TracebackType
from typing import Any

from crdtsync.client.aio.driver import Awaiting
from crdtsync.client.core import rpcs
from crdtsync.handles.backoff import patiently_async
from crdtsync.handles.batches import DEFAULT_BUCKET, BatchScope, Operation


class AsyncLine(Awaiting):
    """What the buckets of one client share."""

    @property
    def batch_bytes_max(self) -> int:
        """ClusterSettings.batch_bytes_max of the node."""
        return int(self.caller.described.batch_bytes_max)

    def carry_out(self, bucket: str, operations: list[Operation], request_id: str | None, *, sync: bool) -> Any:
        raise NotImplementedError  # AsyncBatch does it, and awaits it

    def token_after(self, bucket: str, answer: Any) -> str:
        """The token of a batch; empty when it changed nothing."""
        return "" if answer is None else str(answer.token)

    def wait_durable(self) -> None:
        """The node has waited."""


class AsyncBatch:
    """The async context manager behind `batch()`; afterwards `repeated` and `token` tell what became of it."""

    def __init__(self, line: AsyncLine, bucket: str | None, sync: bool, request_id: str | None) -> None:
        self._line = line
        self._scope = BatchScope(line, bucket, sync, request_id)

    async def __aenter__(self) -> BatchScope:
        return self._scope.__enter__()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        batch = self._scope.leave(failed=kind is not None)
        if batch is None:
            return
        if not batch.empty:
            write = self._line.caller, batch.bucket or DEFAULT_BUCKET, batch.operations, batch.request_id, batch.sync
            batch.answer = await patiently_async(lambda: self._line.run(rpcs.write(*write)), batch.timeout)
            self._line.caller.unsettled.settle(batch.request_id)
        batch.ended = True
