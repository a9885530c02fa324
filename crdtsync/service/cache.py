"""The method for cache backends, which only a directory's socket offers. `node/cache` does the work."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from msgspec import DecodeError, msgpack

from crdtsync.access import RESERVED_BUCKETS
from crdtsync.errors import BadRequest, JournalFailed, NotDurable
from crdtsync.handles.cache_calls import READS, AnyCall, CacheCall
from crdtsync.service.workers import Workers

if TYPE_CHECKING:
    from crdtsync.node.node import Node
    from crdtsync.service.gate import Gate
    from crdtsync.service.interceptor import Interceptor

NAME = "Local.Cache"
_decode = msgpack.Decoder(AnyCall).decode


class CacheMethod:
    """Answers the cache calls of one server."""

    def __init__(self, node: Node, calls: Interceptor, workers: Workers, gate: Gate) -> None:
        self._node, self._workers, self._gate = node, workers, gate
        self._always_sync = node.config.durability == "each"
        self.handler = calls.unary(NAME, self._answer)

    def at_once(self, may_write: bool, data: bytes) -> bytes | None:
        """Answer a call, unless it writes and has come by the method for reads. See `local.at_once`."""
        call = _read(data)
        if type(call) not in READS and not may_write:
            return None
        return msgpack.encode(self._node.caches.answer(call))

    async def _answer(self, data: bytes, context: Any) -> bytes:
        call = _read(data)
        answer = await self._workers.run(self._node.caches.answer, call)
        if type(call) not in READS:
            if (who := self._gate.caller(context)) is not None:
                await self._workers.run(self._gate.guard.wrote, who, call.bucket, "cache:")
            if self._always_sync:
                try:
                    await self._workers.durable()
                except JournalFailed as error:  # JournalFailed would imply that the write was rejected
                    raise NotDurable(error.message) from error
        return msgpack.encode(answer)


def _read(data: bytes) -> CacheCall:
    try:
        call: CacheCall = _decode(data)
    except DecodeError as error:
        raise BadRequest(f"A cache call is malformed: {error}.") from None
    if call.bucket in RESERVED_BUCKETS:
        raise BadRequest(f"The bucket {call.bucket!r} is the node's own.", hint="Give the cache another bucket.")
    return call
