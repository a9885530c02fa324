"""The connection that the buckets of an asyncio client share, and the batches that are sent through it."""

from __future__ import annotations

from types import TracebackType
from typing import Any

from crdtsync.client.aio.driver import AsyncDriver
from crdtsync.client.core import rpcs
from crdtsync.handles.backoff import retry_insufficient_async
from crdtsync.handles.batches import DEFAULT_BUCKET, BatchScope, Operation


class AsyncConnection(AsyncDriver):
    """The driver that a client's buckets share, acting as the `Writer` of their batches."""

    @property
    def batch_bytes_max(self) -> int:
        """The node's `ClusterSettings.batch_bytes_max`."""
        return int(self.caller.described.batch_bytes_max)

    def apply_batch(self, bucket: str, operations: list[Operation], request_id: str | None, *, sync: bool) -> Any:
        raise NotImplementedError  # AsyncBatch sends the batch itself, since it has to await it

    def token_after(self, bucket: str, answer: Any) -> str:
        """Return the token of a batch, or "" if it changed nothing."""
        return "" if answer is None else str(answer.token)

    def wait_durable(self) -> None:
        """Do nothing: the node syncs before it responds."""


class AsyncBatch:
    """The async context manager behind `batch()`. After it exits, `repeated` and `token` give the outcome."""

    def __init__(self, conn: AsyncConnection, bucket: str | None, sync: bool, request_id: str | None) -> None:
        self._conn = conn
        self._scope = BatchScope(conn, bucket, sync, request_id)

    async def __aenter__(self) -> BatchScope:
        return self._scope.__enter__()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        batch = self._scope.leave(failed=kind is not None)
        if batch is None:
            return
        if not batch.empty:
            write = self._conn.caller, batch.bucket or DEFAULT_BUCKET, batch.operations, batch.request_id, batch.sync
            batch.answer = await retry_insufficient_async(lambda: self._conn.run(rpcs.write(*write)), batch.timeout)
            self._conn.caller.unsettled.settle(batch.request_id)
        batch.ended = True
