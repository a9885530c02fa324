"""Consumers of remote nodes, for threads and for asyncio.  They hold no thread, task or stream between calls."""

from __future__ import annotations

from typing import TYPE_CHECKING

from crdtsync.client.core.feed import RemoteFeed
from crdtsync.handles.feed import ChangeBatch, ConsumerOptions

if TYPE_CHECKING:
    from crdtsync.client.aio.client import AsyncBucket, AsyncLine
    from crdtsync.client.sync.bucket import RemoteBucket
    from crdtsync.client.sync.connection import Line


class RemoteConsumer:
    """An iterator over batches of changes, with the methods of crdtsync.Consumer; made by `consumer`."""

    def __init__(self, line: Line, bucket: RemoteBucket, options: ConsumerOptions) -> None:
        self._line, self._bucket, self._feed = line, bucket, RemoteFeed(line.caller, options)
        self.bucket, self.name, self.prefix = options[:3]
        self.rewind()

    def next(self, timeout: float | None = None) -> ChangeBatch | None:
        """The next batch; None when `timeout` seconds bring none, and at the end.  An error loses no change."""
        return None if self.closed else self._line.run(self._feed.next(timeout))

    def commit(self, batch: ChangeBatch | None = None) -> None:
        """As Consumer.commit; inside `client.batch()` it is part of that batch."""
        self._bucket.write(*self._feed.commit(batch))

    def rewind(self) -> None:
        """Go back to the last commit: the changes since are returned again."""
        self._line.run(self._feed.open())

    def lag(self) -> int:
        """The number of objects that changed after the last commit."""
        return self._line.run(self._feed.lag())

    @property
    def closed(self) -> bool:
        """Whether it or its client has been closed."""
        return self._feed.closed

    def close(self) -> None:
        """End it without committing; a reader that waits returns within a second."""
        self._feed.close()

    def __iter__(self) -> RemoteConsumer:
        return self

    def __next__(self) -> ChangeBatch:
        batch = self.next()
        if batch is None:
            raise StopIteration
        return batch

    def __enter__(self) -> RemoteConsumer:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class AsyncConsumer:
    """The same for asyncio.  It is opened by `async with`, or by the first call."""

    def __init__(self, line: AsyncLine, bucket: AsyncBucket, options: ConsumerOptions) -> None:
        self._line, self._bucket, self._feed = line, bucket, RemoteFeed(line.caller, options)
        self.bucket, self.name, self.prefix = options[:3]

    async def _opened(self) -> RemoteFeed:
        if self._feed.position is None:
            await self.rewind()
        return self._feed

    async def next(self, timeout: float | None = None) -> ChangeBatch | None:
        """As RemoteConsumer.next.  Cancelling it loses no change."""
        return None if self.closed else await self._line.run((await self._opened()).next(timeout))

    async def commit(self, batch: ChangeBatch | None = None) -> None:
        """As RemoteConsumer.commit."""
        await self._bucket.write((await self._opened()).commit(batch))

    async def rewind(self) -> None:
        """As RemoteConsumer.rewind."""
        await self._line.run(self._feed.open())

    async def lag(self) -> int:
        """As RemoteConsumer.lag."""
        return await self._line.run((await self._opened()).lag())

    @property
    def closed(self) -> bool:
        """Whether it or its client has been closed."""
        return self._feed.closed

    def close(self) -> None:
        """As RemoteConsumer.close."""
        self._feed.close()

    def __aiter__(self) -> AsyncConsumer:
        return self

    async def __anext__(self) -> ChangeBatch:
        batch = await self.next()
        if batch is None:
            raise StopAsyncIteration
        return batch

    async def __aenter__(self) -> AsyncConsumer:
        await self._opened()
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()
