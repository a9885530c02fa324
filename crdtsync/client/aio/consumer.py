"""The asyncio consumer. It holds no task or stream between calls."""

from __future__ import annotations

from crdtsync.client.aio.backend import AsyncBackend
from crdtsync.client.aio.connection import AsyncConnection
from crdtsync.client.core.feed import RemoteFeed
from crdtsync.handles.feed import ChangeBatch, ConsumerOptions
from crdtsync.support.iterators import AsyncClosingIterator


class AsyncConsumer(AsyncClosingIterator[ChangeBatch]):
    """The asyncio variant of `RemoteConsumer`. It opens at `async with` or at the first call."""

    def __init__(self, conn: AsyncConnection, bucket: AsyncBackend, options: ConsumerOptions) -> None:
        self._conn, self._bucket, self._feed = conn, bucket, RemoteFeed(conn.caller, options)
        self.bucket, self.name, self.prefix = options[:3]

    async def _opened(self) -> RemoteFeed:
        if self._feed.position is None:
            await self.rewind()
        return self._feed

    async def next(self, timeout: float | None = None) -> ChangeBatch | None:
        """As RemoteConsumer.next. Cancelling it loses no change."""
        return None if self.closed else await self._conn.run((await self._opened()).next(timeout))

    async def commit(self, batch: ChangeBatch | None = None) -> None:
        """As RemoteConsumer.commit."""
        await self._bucket.write((await self._opened()).commit(batch))

    async def rewind(self) -> None:
        """As RemoteConsumer.rewind."""
        await self._conn.run(self._feed.open())

    async def lag(self) -> int:
        """As RemoteConsumer.lag."""
        return await self._conn.run((await self._opened()).lag())

    @property
    def closed(self) -> bool:
        """Whether the consumer or its client has been closed."""
        return self._feed.closed

    def close(self) -> None:
        """As RemoteConsumer.close."""
        self._feed.close()

    async def __aenter__(self) -> AsyncConsumer:
        await self._opened()
        return self
