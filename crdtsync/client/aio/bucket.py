"""One bucket of an asyncio client: the backend of its handles, and its key listings."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterable
from typing import Any, Concatenate, ParamSpec, TypeVar

from crdtsync.client.aio.bulk import AsyncBulkCalls
from crdtsync.client.aio.connection import AsyncBatch, AsyncConnection
from crdtsync.client.aio.consumer import AsyncConsumer
from crdtsync.client.aio.handles import AsyncObjects
from crdtsync.client.aio.watcher import AsyncWatcher
from crdtsync.client.core import rpcs, sql
from crdtsync.client.core.effects import Steps
from crdtsync.client.core.retry import Caller
from crdtsync.datatypes.registry import DELETE, everything_under
from crdtsync.datatypes.removal import DELETE_STEP
from crdtsync.errors import BatchTooLarge, CrdtsyncError
from crdtsync.handles import Item
from crdtsync.handles.base import Operation
from crdtsync.handles.batches import CURRENT, is_batched
from crdtsync.handles.feed import ConsumerOptions
from crdtsync.handles.removal import stepwise
from crdtsync.query.live import AsyncLive
from crdtsync.query.request import Parameters
from crdtsync.query.results import Rows
from crdtsync.rows import keys, values
from crdtsync.rows.keys import Place
from crdtsync.rows.txn import Verb

P = ParamSpec("P")
T = TypeVar("T")


class AsyncBucket(AsyncObjects, AsyncBulkCalls):
    """A named group of keys, with handles for all types. The first write creates it."""

    __slots__ = ("_conn", "batch_bytes_max", "depth_max", "key_bytes_max", "name", "value_bytes_max")

    def __init__(self, conn: AsyncConnection, name: str) -> None:
        self.name = name
        self._conn = conn
        described = conn.caller.described
        self.depth_max: int = described.depth_max
        self.key_bytes_max: int = described.key_bytes_max
        self.value_bytes_max: int = described.value_bytes_max
        self.batch_bytes_max: int = min(described.batch_bytes_max, self._conn.caller.message_bytes_max)

    def _at(self, name: str, code: bytes) -> tuple[AsyncBucket, Place]:
        return self, self._checked(keys.top, name, code, self.key_bytes_max)

    def _checked(self, check: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        try:
            return check(*args, **kwargs)
        except CrdtsyncError as error:
            raise self.refused(error) from None

    def refused(self, error: CrdtsyncError) -> CrdtsyncError:
        """Count an error and return it for the caller to raise."""
        return self._conn.refused(error)

    @property
    def batch_writer(self) -> AsyncConnection:
        """What applies this bucket's batches."""
        return self._conn

    async def rpc(self, verb: Callable[Concatenate[Caller, str, P], Steps[T]], *args: P.args, **kwargs: P.kwargs) -> T:
        """Run one of the generators of `core.rpcs` on this bucket."""
        return await self._conn.run(verb(self._conn.caller, self.name, *args, **kwargs))

    async def write(self, operation: Operation) -> None:
        """Send an operation now, or add it to the open batch."""
        batch = CURRENT.get()
        if batch is not None and (batch := batch.of(self._conn)) is not None:
            self._checked(batch.add, self.name, *operation)
        else:
            try:
                await self.rpc(rpcs.write, [operation], None, False, needs_token=False)
            except BatchTooLarge as error:
                with stepwise(error, operation) as place:
                    cursor = None
                    while (cursor := await self.call(DELETE_STEP, place, values.encode(cursor))) is not None:
                        pass

    async def call(self, verb: Verb, place: Place, argument: Any) -> Any:
        """Run an operation and return its result. See Backend.call."""
        if is_batched(self._conn, verb):
            await self.write((verb, place, argument))
            return None
        return (await self.rpc(rpcs.write, [(verb, place, argument)], None, False, needs_token=False)).result

    async def write_all(self, operations: Iterable[Operation]) -> None:
        """Write operations atomically: in the open batch, or else in a new one."""
        async with self.batch():
            for operation in operations:
                await self.write(operation)

    @property
    def _bulk(self) -> AsyncBucket:
        return self

    def batch(self, *, sync: bool = False, request_id: str | None = None) -> AsyncBatch:
        """Return an async context manager whose writes are applied atomically when it exits. See Client.batch."""
        self._conn.caller.check()
        return AsyncBatch(self._conn, self.name, sync, request_id)

    async def delete(self, key: str, type: str | None = None) -> None:
        """Delete the objects that the node has under a key, or only the one of `type`. A missing key is ignored."""
        await self.write((DELETE, self._checked(everything_under, key, type), None))

    def keys(self, prefix: str = "") -> AsyncIterator[str]:
        """Iterate over the non-empty keys that start with `prefix`, once each, in UTF-8 byte order."""
        self._checked(keys.check_prefix, prefix)
        return self._pages(prefix, True)

    def items(self, prefix: str = "", *, start: str = "", stop: str = "", reverse: bool = False) -> AsyncIterator[Item]:
        """Iterate over (key, type, value) of the objects whose key starts with `prefix`. See Client.items."""
        self._checked(keys.check_prefix, prefix)
        self._checked(keys.check_range, start, stop)
        return self._pages(prefix, False, rpcs.KeyRange(start, stop, bool(reverse)))

    async def _pages(self, prefix: str, keys_only: bool, within: rpcs.KeyRange = rpcs.ALL_KEYS) -> AsyncIterator[Any]:
        cursor = b""
        while True:
            items, cursor = await self.rpc(rpcs.page, prefix, cursor, keys_only, within)
            for item in items:
                yield item
            if not cursor:
                return

    async def sql(self, query: str, parameters: Parameters = (), *, timeout: float | None = None) -> Rows:
        """Run a `select` over this bucket's records. See Client.sql."""
        caller = self._conn.caller
        return await self._conn.run(sql.run(caller, sql.request_of(caller, self.name, query, parameters, timeout)))

    async def index(self, table: str, *fields: str, drop: bool = False) -> None:
        """Create or drop an index of a table in this bucket. See Client.index."""
        await self.rpc(sql.index, table, fields, drop)

    def live(self, query: str, parameters: Parameters = (), *, timeout: float | None = None) -> AsyncLive:
        """Follow the result of a query over this bucket's records, with `async for`. See Client.live."""
        conn, caller = self._conn, self._conn.caller
        caller.check()
        request = sql.request_of(caller, self.name, query, parameters, timeout)
        return AsyncLive(lambda seen, wait: conn.run(sql.poll(caller, request, seen, wait)), lambda: caller.closed)

    async def clock(self) -> dict[int, int]:
        """Return the node's version vector for this bucket: {actor id: number of events}."""
        found = await self.rpc(rpcs.bucket_position)
        return dict(zip(found.actors, found.seqs, strict=True))

    async def digest(self) -> str:
        """Return a hash of the contents as 32 hex digits. It does not depend on who wrote them, or in what order."""
        return rpcs.digest_of(await self.rpc(rpcs.bucket_position))

    async def token(self) -> str:
        """Return a token for the node's current state of this bucket, for `wait_for` and `watch` on any node."""
        return (await self._conn.run(rpcs.position(self._conn.caller, [self.name]))).token

    def watch(
        self, prefix: str = "", *, after: str | None = None, values: bool = True, records: bool = False
    ) -> AsyncWatcher:
        """Watch changes in this bucket. See Client.watch."""
        return AsyncWatcher(self._conn, self.name, prefix, after, values, records)

    def consumer(self, name: str, prefix: str = "", **options: Any) -> AsyncConsumer:
        """Return a durable cursor over this bucket's changes. See Client.consumer."""
        return AsyncConsumer(self._conn, self, ConsumerOptions(self.name, name, prefix, **options))

    def __repr__(self) -> str:
        return f"<async bucket {self.name!r} of {self._conn.caller.nodes.current}>"
