"""One bucket of an asyncio client: the backend of its handles, and its key listings."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterable
from typing import Any, Concatenate, ParamSpec, TypeVar

from crdtsync.client.aio.bulk import AsyncBulkCalls
from crdtsync.client.aio.connection import AsyncBatch, AsyncLine
from crdtsync.client.aio.consumer import AsyncConsumer
from crdtsync.client.aio.handles import AsyncObjects
from crdtsync.client.aio.watcher import AsyncWatcher
from crdtsync.client.core import rpcs
from crdtsync.client.core.effects import Steps
from crdtsync.client.core.retry import Caller
from crdtsync.datatypes.registry import DELETE, everything_under
from crdtsync.datatypes.removal import DELETE_STEP
from crdtsync.errors import BatchTooLarge, CrdtsyncError
from crdtsync.handles import Item
from crdtsync.handles.batches import CURRENT, Operation, is_batched
from crdtsync.handles.feed import ConsumerOptions
from crdtsync.handles.removal import stepwise
from crdtsync.rows import keys, values
from crdtsync.rows.keys import Place
from crdtsync.rows.txn import Verb

P = ParamSpec("P")
T = TypeVar("T")


class AsyncBucket(AsyncObjects, AsyncBulkCalls):
    """A named group of keys: all handles, in this bucket.  It comes into being with its first write."""

    __slots__ = ("_line", "depth_max", "key_bytes_max", "name", "value_bytes_max")

    def __init__(self, line: AsyncLine, name: str) -> None:
        self.name = name
        self._line = line
        described = line.caller.described
        self.depth_max: int = described.depth_max
        self.key_bytes_max: int = described.key_bytes_max
        self.value_bytes_max: int = described.value_bytes_max

    def _at(self, name: str, code: bytes) -> tuple[AsyncBucket, Place]:
        return self, self._checked(keys.top, name, code, self.key_bytes_max)

    def _checked(self, check: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        try:
            return check(*args, **kwargs)
        except CrdtsyncError as error:
            raise self.refused(error) from None

    def refused(self, error: CrdtsyncError) -> CrdtsyncError:
        """Count a refusal; gives it back, to be raised."""
        return self._line.refused(error)

    async def ask(self, verb: Callable[Concatenate[Caller, str, P], Steps[T]], *args: P.args, **kwargs: P.kwargs) -> T:
        """Ask the node something of this bucket."""
        return await self._line.run(verb(self._line.caller, self.name, *args, **kwargs))

    async def write(self, operation: Operation) -> None:
        """Do it now, or, inside a batch, note it down for the batch's end."""
        batch = CURRENT.get()
        if batch is not None and (batch := batch.of(self._line)) is not None:
            self._checked(batch.add, self.name, *operation)
        else:
            try:
                await self.ask(rpcs.write, [operation], None, False)
            except BatchTooLarge as error:
                with stepwise(error, operation) as place:
                    cursor = None
                    while (cursor := await self.call(DELETE_STEP, place, values.encode(cursor))) is not None:
                        pass

    async def call(self, verb: Verb, place: Place, argument: Any) -> Any:
        """Run a verb and return its result.  See Backend.call."""
        if is_batched(self._line, verb):
            await self.write((verb, place, argument))
            return None
        return (await self.ask(rpcs.write, [(verb, place, argument)], None, False)).result

    async def write_all(self, operations: Iterable[Operation]) -> None:
        """Write them in a batch of their own, or in the one that is open."""
        async with self.batch():
            for operation in operations:
                await self.write(operation)

    @property
    def _bulk(self) -> AsyncBucket:
        return self

    def batch(self, *, sync: bool = False, request_id: str | None = None) -> AsyncBatch:
        """An async context manager: all writes in it take effect together at its end, or none.  See Client.batch."""
        self._line.caller.check()
        return AsyncBatch(self._line, self.name, sync, request_id)

    async def delete(self, key: str, type: str | None = None) -> None:
        """Remove every object under a key that the node knows, or only that of one type; nothing happens if absent."""
        await self.write((DELETE, self._checked(everything_under, key, type), None))

    def keys(self, prefix: str = "") -> AsyncIterator[str]:
        """Names that start with `prefix` and hold something, each once, in the order of their UTF-8 bytes."""
        self._checked(keys.check_prefix, prefix)
        return self._pages(prefix, True)

    def items(self, prefix: str = "") -> AsyncIterator[Item]:
        """(key, type, value) of every object whose key starts with `prefix`, in the order of keys, then of types."""
        self._checked(keys.check_prefix, prefix)
        return self._pages(prefix, False)

    async def _pages(self, prefix: str, keys_only: bool) -> AsyncIterator[Any]:
        cursor = b""
        while True:
            items, cursor = await self.ask(rpcs.page, prefix, cursor, keys_only)
            for item in items:
                yield item
            if not cursor:
                return

    async def clock(self) -> dict[int, int]:
        """{actor id: number of its events} that the node holds of the bucket."""
        found = await self.ask(rpcs.bucket_position)
        return dict(zip(found.actors, found.seqs, strict=True))

    async def digest(self) -> str:
        """32 hex digits: equal for equal contents, whoever wrote them in whatever order."""
        return (await self.ask(rpcs.bucket_position)).digest.hex().rjust(32, "0")

    async def token(self) -> str:
        """Where the node stands in this bucket, for `wait_for` and `watch` on any node."""
        return (await self._line.run(rpcs.position(self._line.caller, [self.name]))).token

    def watch(
        self, prefix: str = "", *, after: str | None = None, values: bool = True, records: bool = False
    ) -> AsyncWatcher:
        """Changes in this bucket.  See Client.watch."""
        return AsyncWatcher(self._line, self.name, prefix, after, values, records)

    def consumer(self, name: str, prefix: str = "", **options: Any) -> AsyncConsumer:
        """A durable cursor over this bucket's changes.  See Client.consumer."""
        return AsyncConsumer(self._line, self, ConsumerOptions(self.name, name, prefix, **options))

    def __repr__(self) -> str:
        return f"<async bucket {self.name!r} of {self._line.caller.nodes.now}>"
