"""Watch: streams state changes at the caller's pace, resumable from a token.

While a slow caller blocks the stream, the node's watcher records only which objects changed, up to `watch_pending_max`.
No values are buffered.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

from crdtsync.access import READ
from crdtsync.access.policy import EVERYTHING
from crdtsync.errors import BadRequest, Closed, SlowConsumer, Unavailable, WaitTimeout
from crdtsync.handles import Change
from crdtsync.handles.batches import DEFAULT_BUCKET
from crdtsync.node.aio import WakeEvent
from crdtsync.node.watcher import Watcher
from crdtsync.rows.keys import check_bucket
from crdtsync.rows.packed import Row
from crdtsync.service.encode import PACKED, PLAIN, RowEncoder
from crdtsync.service.gate import RECHECK_INTERVAL, Gate
from crdtsync.service.interceptor import Interceptor, write
from crdtsync.transport.pb import data_pb2 as pb

if TYPE_CHECKING:
    from crdtsync.config import ServeConfig
    from crdtsync.node.node import Node
    from crdtsync.service.workers import Workers

CHANGES_MAX = 1000  # per response
HEARTBEAT_MIN = 0.1  # seconds; shorter requested intervals are raised to this
Visible = Callable[[Change], bool] | None  # which changes the caller may see; None: all
HEARTBEAT = 10.0  # seconds without changes after which a watcher gets its position, unless it asks for an interval
BACKLOG_MAX = 1_000_000  # objects that a watch remembers while it catches up, to send each once; 100 bytes each


class Rows(NamedTuple):
    """The rows of a changed object, as a change's value. They are encoded later, in the form that the caller chose."""

    code: bytes
    rows: list[Row]
    skip: int


def encode_change(message: pb.Change, change: Change, encoder: RowEncoder, config: ServeConfig) -> None:
    """Fill a message from a change whose value, if it has one, is `Rows`."""
    message.bucket, message.deleted = change.bucket, change.deleted
    message.node, message.time_ms, message.time_exact = change.node or "", change.time_ms or 0, change.time_exact
    message.place.key, message.place.type = change.key, change.type
    message.place.path.extend(change.path)
    rows = change.value
    if isinstance(rows, Rows):
        value = encoder.value_within(rows.code, list(rows.rows), rows.skip, config.message_bytes_max // 2)
        if value is None:
            message.omitted = True
        else:
            message.value.ParseFromString(value)


class Watches:
    """All watches of one server."""

    def __init__(self, node: Node, config: ServeConfig, calls: Interceptor, workers: Workers, gate: Gate) -> None:
        self._gate = gate
        self._node, self._config, self._calls, self._workers = node, config, calls, workers
        self._make_watcher = partial(Watcher, value_of=Rows, seen_max=BACKLOG_MAX)
        self.running = 0

    async def run(self, request: pb.WatchRequest, context: Any) -> None:
        """Stream changes until the caller, the node or the server ends the watch."""
        if request.all_buckets and request.bucket:
            raise BadRequest("all_buckets and bucket are both set.", hint="Set one of them.")
        self.running += 1
        try:
            with self._calls.watching():
                await self._watch(request, context)
        finally:
            self.running -= 1

    async def _watch(self, request: pb.WatchRequest, context: Any) -> None:
        self._visible(request, context)
        watcher = await self._begin(request)
        sender = WatchSender(watcher, request, self._config)
        wake = WakeEvent(asyncio.get_running_loop())
        watcher.wake = wake.set
        self._calls.on_stop.add(wake.set)
        self._node.local.holdings.listeners[wake.set] = None
        try:
            await sender.send(context, await self._heartbeat(watcher))
            due = time.monotonic() + sender.heartbeat
            while True:
                wake.clear()
                if not watcher.ready and not self._calls.stopping:
                    left = due - time.monotonic()
                    await wake.next(min(left, RECHECK_INTERVAL) if self._gate.guard.enabled else left)
                if self._calls.stopping:
                    raise Unavailable("The server is stopping.")
                visible = self._visible(request, context)
                if watcher.ready or time.monotonic() >= due:
                    response = await self._next(sender, watcher, visible)
                    self._visible(request, context)  # again: a change may be newer than a revocation
                    if response.changes or not sender.filtered or time.monotonic() >= due:
                        await sender.send(context, response)
                        due = time.monotonic() + sender.heartbeat
        except SlowConsumer as slow:
            slow.token = sender.token
            raise
        except WaitTimeout as stalled:
            raise sender.slow(stalled) from None
        finally:
            self._calls.on_stop.discard(wake.set)
            del self._node.local.holdings.listeners[wake.set]
            watcher.close()

    def _visible(self, request: pb.WatchRequest, context: Any) -> Visible:
        """Return the filter for the caller's changes. Raises Denied once it may read none, or BucketNotHeld."""
        holdings = self._node.local.holdings
        if not request.all_buckets:
            scope = self._gate.readable(context, request.bucket or DEFAULT_BUCKET, request.prefix)
            holdings.check_read(check_bucket(request.bucket or DEFAULT_BUCKET))
            return None if scope is EVERYTHING else lambda change: scope.allows(change.key)
        self._gate.admit("Data.Watch", context)
        holdings.check_all()
        guard, who = self._gate.guard, self._gate.caller(context)
        if who is None:
            return None
        guard.check_reader(who)
        return lambda change: guard.allows(who, READ, change.bucket, change.key)

    async def _begin(self, request: pb.WatchRequest) -> Watcher:
        bucket = None if request.all_buckets else request.bucket or DEFAULT_BUCKET
        options = request.prefix, request.after or None, not request.no_values, request.records
        starting = self._workers.run(self._node.start_watcher, self._make_watcher, bucket, *options)
        watcher: Watcher = await self._workers.create(starting, Watcher.close)
        return watcher

    async def _next(self, sender: WatchSender, watcher: Watcher, visible: Visible) -> pb.WatchResponse:
        """Return the pending changes, or a heartbeat if there are none."""
        if not watcher.ready:
            return await self._heartbeat(watcher)
        return await self._workers.run(sender.gather, visible)

    async def _heartbeat(self, watcher: Watcher) -> pb.WatchResponse:
        """Return a response with only the token. Reading the token needs the store's lock."""
        return await self._workers.run_short(lambda: pb.WatchResponse(token=watcher.token))


class WatchSender:
    """Builds and sends the responses of one watch."""

    def __init__(self, watcher: Watcher, request: pb.WatchRequest, config: ServeConfig) -> None:
        self._watcher, self._config = watcher, config
        self._encoder: RowEncoder = PACKED if request.packed else PLAIN
        requested = request.heartbeat_ms / 1000
        self.heartbeat = max(requested, HEARTBEAT_MIN) if requested else HEARTBEAT
        self.token = ""  # the last one sent
        self.filtered = 0  # changes that the last `gather` left out

    def gather(self, visible: Visible = None) -> pb.WatchResponse:
        """Collect about a page of pending changes. Raises SlowConsumer, or Closed if the node has been closed."""
        response = pb.WatchResponse()
        size = self.filtered = 0
        while size < self._config.page_bytes and len(response.changes) + self.filtered < CHANGES_MAX:
            change = self._watcher.next(0)
            if change is None:
                if self._watcher.closed:
                    raise Closed("The node has been closed.", hint="Resume at another node from the last token.")
                break
            response.token = change.token
            if visible is not None and not visible(change):
                self.filtered += 1
                continue
            message = response.changes.add()
            encode_change(message, change, self._encoder, self._config)
            size += message.ByteSize()
        response.token = response.token or self._watcher.token
        return response

    async def send(self, context: Any, response: pb.WatchResponse) -> None:
        """Send a response. Raises WaitTimeout if the caller does not read."""
        await write(context, response.SerializeToString())
        self.token = response.token

    def slow(self, stalled: WaitTimeout) -> SlowConsumer:
        """Return the error for a caller that has stopped reading."""
        error = SlowConsumer(stalled.message)
        error.token = self.token
        return error
