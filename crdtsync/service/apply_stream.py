"""ApplyStream: pipelined batches.

Up to `WINDOW_BYTES` of requests are read ahead; they are applied and answered in order. A rejected batch gets its error
in its response and the stream continues. After a transient rejection (an overloaded node, a full resync), all later
batches are rejected too: the caller will resend the batch, and later ones must not overtake it. After BucketNotHeld,
that applies to the same bucket only. If the caller stops reading responses, the server stops reading requests.
"""

from __future__ import annotations

import asyncio
from collections import deque
from typing import TYPE_CHECKING, Any

from crdtsync.errors import TRANSIENT_ERRORS, BucketNotHeld, Unavailable
from crdtsync.handles.batches import DEFAULT_BUCKET
from crdtsync.service.interceptor import CallerGone, Interceptor, read_next, write
from crdtsync.service.workers import INLINE_BYTES
from crdtsync.transport.pb import data_pb2 as pb

if TYPE_CHECKING:
    from crdtsync.service.apply import Applier
    from crdtsync.service.workers import Workers

NOT_HELD_MAX = 1000  # buckets that one stream rejects individually; beyond that it rejects everything
WINDOW_BYTES = 1024 * 1024  # of the requests that are read ahead


class ApplyStream:
    """One ApplyStream call."""

    def __init__(self, applier: Applier, calls: Interceptor, workers: Workers, context: Any) -> None:
        self._applier, self._calls, self._workers = applier, calls, workers
        self._context = context
        self._queue: deque[bytes] = deque()
        self._queued = 0  # bytes in the queue
        self._ended = False  # no more requests will come
        self._refusal: bytes | None = None  # the response to all further requests
        self._not_held: dict[str, bytes] = {}  # the same, for single buckets
        self._changed = asyncio.Event()  # the queue or `_ended` has changed

    async def run(self) -> None:
        """Serve until the caller half-closes and has its last response.

        If the server stops, the requests in progress are answered and no more are started.
        """
        reading = asyncio.get_running_loop().create_task(self._read())
        self._calls.on_stop.add(self._changed.set)
        try:
            while batch := await self._take():
                await self._process(batch)
            if self._queue or not self._ended:
                raise Unavailable("The server is stopping.")
            reading.result()
        finally:
            self._calls.on_stop.discard(self._changed.set)
            reading.cancel()

    async def _read(self) -> None:
        """Queue incoming requests while the window has room."""
        try:
            while (data := await read_next(self._context)) is not None:
                self._queue.append(data)
                self._queued += len(data)
                self._changed.set()
                while self._queued >= WINDOW_BYTES:
                    self._changed.clear()
                    await self._changed.wait()
        finally:
            self._ended = True
            self._changed.set()

    async def _take(self) -> list[bytes]:
        """Take all queued requests. Return none at the end of the stream or once the server is stopping."""
        while not self._queue and not self._ended and not self._calls.stopping:
            self._changed.clear()
            await self._changed.wait()
        if self._calls.stopping:
            return []
        batch = list(self._queue)
        self._queue.clear()
        self._queued = 0
        self._changed.set()
        return batch

    async def _process(self, batch: list[bytes]) -> None:
        """Apply and answer requests, with one disk sync for all of them."""
        done: list[tuple[bytes, bool]] = []
        size = 0
        for data in batch:
            done.append(await self._apply_one(data))
            size += len(data)
            if size > INLINE_BYTES:
                size = 0
                await asyncio.sleep(0)  # yield to other tasks
        failure = await self._durable() if any(waits for _, waits in done) else None
        for response, waits in done:
            await write(self._context, failure if waits and failure is not None else response)

    async def _apply_one(self, data: bytes) -> tuple[bytes, bool]:
        if self._refusal is not None:
            return self._refusal, False
        try:
            if self._not_held:
                bucket = self._calls.read(pb.ApplyRequest, data).bucket or DEFAULT_BUCKET
                if bucket in self._not_held:
                    return self._not_held[bucket], False
            return await self._applier.apply(data, self._context)
        except CallerGone:
            raise
        except Exception as error:
            return self._refused(error), False

    def _refused(self, error: Exception) -> bytes:
        response: bytes = pb.ApplyResponse(error=self._calls.record_error(error)).SerializeToString()
        if isinstance(error, BucketNotHeld) and len(self._not_held) < NOT_HELD_MAX:
            self._not_held[error.bucket] = response
        elif isinstance(error, (*TRANSIENT_ERRORS, BucketNotHeld)):
            self._refusal = response
        return response

    async def _durable(self) -> bytes | None:
        """Wait for the disk. Return an error response if that fails."""
        try:
            await self._applier.durable()
        except Exception as error:
            return self._refused(error)
        return None
