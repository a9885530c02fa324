"""Pipelined writes for asyncio. See `crdtsync.client.sync.write_stream` for the rules."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from types import TracebackType

from crdtsync.client.aio.bucket import AsyncBucket
from crdtsync.client.aio.connection import AsyncBatch, AsyncConnection, Stream
from crdtsync.client.core.batching import RefusedBatch, WriteStreamState
from crdtsync.client.core.failures import CallFailed
from crdtsync.client.core.nodes import Instance
from crdtsync.errors import BatchMisuse
from crdtsync.handles.base import Operation


class AsyncWriteStream(AsyncBucket):
    """A bucket whose writes are batched and pipelined. Created by `AsyncClient.stream`, for one task."""

    __slots__ = ("_bidi", "_state")

    def __init__(self, conn: AsyncConnection, name: str) -> None:
        super().__init__(conn, name)
        self._state = WriteStreamState(conn.caller, name)
        self._bidi: AsyncBidiStream | None = None

    async def write(self, operation: Operation) -> None:
        """Add an operation to the current batch, and send the batch if it is full."""
        if self._state.add(*operation):
            await self.cut()

    async def write_all(self, operations: Iterable[Operation]) -> None:
        """Add operations to the stream's own batches."""
        for operation in operations:
            await self.write(operation)

    def batch(self, *, sync: bool = False, request_id: str | None = None) -> AsyncBatch:
        """Raise BatchMisuse: a stream makes its own batches. See `cut`."""
        raise self.refused(BatchMisuse("A stream makes its own batches.", hint="Use client.batch(), or stream.cut()."))

    async def cut(self) -> None:
        """As WriteStream.cut."""
        batch = self._state.cut()
        if batch is None:
            return
        if self._bidi is not None:
            self._bidi.send(batch.request)
        else:
            await self._begin()
        while len(self._state.waiting) >= self._state.window:
            await self._await_one()

    async def flush(self) -> None:
        """As WriteStream.flush."""
        await self.cut()
        while self._state.waiting:
            await self._await_one()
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

    async def _begin(self) -> None:
        """Open a stream to the current node and send the pending batches."""
        conn = self._conn
        await conn.run(self._state.resume())
        instance, _, _ = await conn.run(conn.caller.make(self._state.locate))
        self._bidi = AsyncBidiStream(instance, await conn.open(instance.node, "ApplyStream", "stream_stream", None))
        for batch in self._state.waiting:
            self._bidi.send(batch.request)

    async def _await_one(self) -> None:
        bidi = self._bidi
        if bidi is None:
            await self._begin()
            return
        try:
            answer = await bidi.next(self._conn.caller.response_timeout())
            await self._conn.run(self._state.take(bidi.instance, answer))
        except CallFailed as failure:
            self._state.lost(bidi.instance, failure)
            await self._end()
            await self._conn.run(self._state.settle())

    async def close(self) -> None:
        """Flush and close the stream."""
        try:
            await self.flush()
        finally:
            await self._end()

    async def _end(self) -> None:
        bidi, self._bidi = self._bidi, None
        if bidi is not None:
            await bidi.close()

    async def __aenter__(self) -> AsyncWriteStream:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """After an exception, unsent operations are dropped. Those already sent may still be applied."""
        if kind is None:
            await self.close()
        else:
            self._state.drop()
            await self._end()


class AsyncBidiStream:
    """A bidirectional stream, with one task that sends requests and one that receives responses."""

    def __init__(self, instance: Instance, stream: Stream) -> None:
        self.instance = instance
        self._stream = stream
        self._requests: asyncio.Queue[bytes] = asyncio.Queue()
        self._answers: asyncio.Queue[bytes | CallFailed] = asyncio.Queue()
        self._tasks = [asyncio.create_task(self._send()), asyncio.create_task(self._receive())]

    def send(self, request: bytes) -> None:
        """Queue a request. It is sent when flow control allows."""
        self._requests.put_nowait(request)

    async def _send(self) -> None:
        while await self._stream.write(await self._requests.get() + self.instance.stamp):
            pass

    async def _receive(self) -> None:
        try:
            while (answer := await self._stream.read()) is not None:
                self._answers.put_nowait(answer)
            self._answers.put_nowait(CallFailed("the node has ended the stream"))
        except CallFailed as failure:
            self._answers.put_nowait(failure)

    async def next(self, timeout: float) -> bytes:
        """Return the next response. Raises CallFailed."""
        try:
            async with asyncio.timeout(timeout):
                answer = await self._answers.get()
        except TimeoutError:
            raise CallFailed("no answer in time") from None
        if isinstance(answer, CallFailed):
            raise answer
        return answer

    async def close(self) -> None:
        """Cancel the stream, discarding messages in flight."""
        self._stream.cancel()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
