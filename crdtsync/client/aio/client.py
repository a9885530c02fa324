"""`AsyncClient`: the asyncio client, whose handles have awaitable operations.

async with crdtsync.aio.connect("127.0.0.1:7500") as client:
    await client.pncounter("stock").increment(12)
    async with client.batch(sync=True):
        await client.orset("seen").add("x")                     # buffered until the batch ends
    async for change in client.watch("product:"): ...
"""

from __future__ import annotations

import random
from collections.abc import AsyncIterator, Awaitable, Callable, Generator
from contextlib import AbstractContextManager
from typing import Any, Unpack

from crdtsync.client.aio.bucket import AsyncBucket
from crdtsync.client.aio.bulk import AsyncBulkCalls
from crdtsync.client.aio.connection import AsyncBatch, AsyncConnection
from crdtsync.client.aio.consumer import AsyncConsumer
from crdtsync.client.aio.handles import AsyncObjects
from crdtsync.client.aio.local_driver import AsyncLocalDriver
from crdtsync.client.aio.watcher import AsyncWatcher
from crdtsync.client.aio.write_stream import AsyncWriteStream
from crdtsync.client.core import feed, rpcs, spanning, sync_state
from crdtsync.client.core.nodes import Addresses, Nodes
from crdtsync.client.core.retry import Caller
from crdtsync.client.local import DirectoryConnections
from crdtsync.config import ConnectConfig, make_connect_config
from crdtsync.errors import CrdtsyncError
from crdtsync.handles import Item
from crdtsync.handles.batches import DEFAULT_BUCKET
from crdtsync.handles.feed import BATCH_SIZE, ConsumerInfo, ConsumerOptions
from crdtsync.handles.progress import SyncProgress
from crdtsync.query.live import AsyncLive
from crdtsync.query.request import Parameters
from crdtsync.query.results import Rows
from crdtsync.rows import keys
from crdtsync.rows.keys import Place
from crdtsync.settings.keywords import ConnectSettings


def connect(addresses: Addresses, **settings: Unpack[ConnectSettings]) -> Connecting:
    """Like `crdtsync.connect`, for asyncio. Await the result, or use it with `async with`."""
    config = make_connect_config(settings)
    return Connecting(lambda: AsyncClient(addresses, config)._connect())


class AsyncClient(AsyncObjects, AsyncBulkCalls):
    """A connection to one of several nodes, for one event loop. Create it with `crdtsync.aio.connect`.

    Its handles and listings use the default bucket; `bucket(name)` offers the same methods for another bucket.
    """

    def __init__(self, addresses: Addresses, config: ConnectConfig) -> None:
        rng = random.Random()
        caller = Caller(Nodes(addresses, config, rng), config, rng)
        if caller.nodes.directory:
            self._use(AsyncLocalDriver(caller, DirectoryConnections(caller.nodes.directory, config)))
        else:
            from crdtsync.client.aio.driver import AsyncDriver  # which loads gRPC

            self._use(AsyncDriver(caller))

    @classmethod
    def _of_directory(cls, caller: Caller, local: DirectoryConnections) -> AsyncClient:
        """Return the asyncio form of a blocking client that is connected to the node of a directory."""
        client = cls.__new__(cls)
        client._use(AsyncLocalDriver(caller, local))
        return client

    def _use(self, conn: AsyncConnection) -> None:
        self._conn, self._caller, self.config = conn, conn.caller, conn.caller.config
        self._buckets: dict[str, AsyncBucket] = {}

    async def _connect(self) -> AsyncClient:
        try:
            await self._conn.run(self._caller.connect())
        except BaseException:
            await self._conn.close()
            raise
        return self

    @property
    def name(self) -> str:
        """The name of the current node."""
        return self._caller.nodes.current.name

    @property
    def address(self) -> str:
        """The address of the current node."""
        return self._caller.nodes.current.address

    @property
    def closed(self) -> bool:
        """Whether the client has been closed."""
        return self._caller.closed

    def __repr__(self) -> str:
        return f"<crdtsync async client of {self._caller.nodes.current}{' closed' if self.closed else ''}>"

    def bucket(self, name: str) -> AsyncBucket:
        """Return the bucket `name`, a group of keys with the same data methods as the client. Raises InvalidKey."""
        bucket = self._buckets.get(name)
        if bucket is None:
            try:
                bucket = AsyncBucket(self._conn, keys.check_bucket(name))
            except CrdtsyncError as error:
                raise self._conn.refused(error) from None
            self._buckets[name] = bucket
        return bucket

    @property
    def _default(self) -> AsyncBucket:
        return self.bucket(DEFAULT_BUCKET)

    @property
    def _bulk(self) -> AsyncBucket:
        return self._default

    async def buckets(self) -> list[str]:
        """Return the sorted names of the buckets that have been written to."""
        return await self._conn.run(spanning.buckets(self._caller))

    def _at(self, name: str, code: bytes) -> tuple[AsyncBucket, Place]:
        return self._default._at(name, code)

    def keys(self, prefix: str = "") -> AsyncIterator[str]:
        """As Client.keys, for `async for`."""
        return self._default.keys(prefix)

    def items(self, prefix: str = "", *, start: str = "", stop: str = "", reverse: bool = False) -> AsyncIterator[Item]:
        """As Client.items, for `async for`."""
        return self._default.items(prefix, start=start, stop=stop, reverse=reverse)

    async def sql(self, query: str, parameters: Parameters = (), *, timeout: float | None = None) -> Rows:
        """As Client.sql."""
        return await self._default.sql(query, parameters, timeout=timeout)

    async def index(self, table: str, *fields: str, drop: bool = False) -> None:
        """As Client.index."""
        await self._default.index(table, *fields, drop=drop)

    def live(self, query: str, parameters: Parameters = (), *, timeout: float | None = None) -> AsyncLive:
        """As Client.live, for `async for`."""
        return self._default.live(query, parameters, timeout=timeout)

    async def delete(self, key: str, type: str | None = None) -> None:
        """As Client.delete."""
        await self._default.delete(key, type)

    def batch(self, *, sync: bool = False, request_id: str | None = None) -> AsyncBatch:
        """As Client.batch, for `async with`; it belongs to the task that opened it."""
        self._caller.check()
        return AsyncBatch(self._conn, None, sync, request_id)

    def stream(self, bucket: str = DEFAULT_BUCKET) -> AsyncWriteStream:
        """As Client.stream, for `async with` and one task."""
        self._caller.check()
        return AsyncWriteStream(self._conn, self.bucket(bucket).name)

    def deadline(self, seconds: float) -> AbstractContextManager[None]:
        """As Client.deadline, with a plain `with`."""
        return self._caller.deadline(seconds)

    async def clock(self) -> dict[int, int]:
        """As Client.clock."""
        return await self._default.clock()

    async def digest(self) -> str:
        """As Client.digest."""
        return rpcs.digest_of(await self._conn.run(rpcs.position(self._caller)))

    async def sync(self) -> None:
        """As Client.sync."""
        await self._conn.run(spanning.sync(self._caller))

    async def token(self) -> str:
        """As Client.token."""
        return await self._conn.run(spanning.token(self._caller))

    async def wait_for(self, token: str, timeout: float | None = None) -> None:
        """As Client.wait_for."""
        await self._conn.run(rpcs.wait_for(self._caller, token, timeout))

    def watch(
        self,
        prefix: str = "",
        *,
        after: str | None = None,
        bucket: str | None = DEFAULT_BUCKET,
        values: bool = True,
        records: bool = False,
    ) -> AsyncWatcher:
        """As Client.watch, for `async for`. The watch starts at `async with` or at the first read."""
        return AsyncWatcher(self._conn, bucket, prefix, after, values, records)

    def consumer(
        self,
        name: str,
        prefix: str = "",
        *,
        bucket: str = DEFAULT_BUCKET,
        records: bool = False,
        values: bool = True,
        snapshot: bool = True,
        batch_size: int = BATCH_SIZE,
    ) -> AsyncConsumer:
        """As Client.consumer, for `async with` and `async for`."""
        options = ConsumerOptions(bucket, name, prefix, records, values, snapshot, batch_size)
        return AsyncConsumer(self._conn, self.bucket(bucket), options)

    async def consumers(self, *, bucket: str | None = None) -> list[ConsumerInfo]:
        """As Client.consumers."""
        name = None if bucket is None else self.bucket(bucket).name
        return await self._conn.run(spanning.consumers(self._caller, name))

    async def delete_consumer(self, name: str, *, bucket: str = DEFAULT_BUCKET) -> None:
        """As Client.delete_consumer."""
        await self.bucket(bucket).write(feed.deletion(self._caller, name))

    async def online(self) -> bool:
        """As Client.online."""
        return await self._conn.run(sync_state.online(self._caller))

    async def pending(self, bucket: str | None = None) -> int:
        """As Client.pending."""
        return await self._conn.run(
            sync_state.pending(self._caller, "" if bucket is None else self.bucket(bucket).name)
        )

    async def unsent(self, bucket: str = DEFAULT_BUCKET) -> list[str]:
        """As Client.unsent."""
        return await self._conn.run(sync_state.unsent(self._caller, self.bucket(bucket).name))

    async def staleness(self, bucket: str = DEFAULT_BUCKET) -> float | None:
        """As Client.staleness."""
        return await self._conn.run(sync_state.staleness(self._caller, self.bucket(bucket).name))

    async def sync_now(
        self, timeout: float | None = None, *, progress: Callable[[SyncProgress], object] | None = None
    ) -> SyncProgress:
        """As Client.sync_now."""
        return await self._conn.run(sync_state.sync_now(self._caller, timeout, progress))

    def session(self) -> str:
        """As Client.session."""
        return self._caller.session.token()[0]

    def forget(self) -> None:
        """As Client.forget."""
        self._caller.session.forget()

    def status(self) -> dict[str, Any]:
        """As Client.status."""
        return self._caller.status()

    async def close(self) -> None:
        """As Client.close."""
        await self._conn.close()

    async def __aenter__(self) -> AsyncClient:
        self._caller.check()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


class Connecting:
    """A pending connection. Await it, or use it with `async with`, which also closes the client."""

    def __init__(self, connect: Callable[[], Awaitable[AsyncClient]]) -> None:
        self._open = connect
        self._client: AsyncClient | None = None

    async def _connect(self) -> AsyncClient:
        self._client = await self._open()
        return self._client

    def __await__(self) -> Generator[Any, None, AsyncClient]:
        return self._connect().__await__()

    async def __aenter__(self) -> AsyncClient:
        return await self._connect()

    async def __aexit__(self, *_: object) -> None:
        if self._client is not None:
            await self._client.close()
