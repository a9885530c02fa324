"""The change feed as server-sent events.

An event's id is a token, so a client resumes with Last-Event-ID on any node. Nothing is buffered for a slow client:
the watcher remembers only which objects changed, up to `watch_pending_max`.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator
from typing import Annotated, Any

import msgspec
from msgspec import Meta, Raw, Struct
from starlette.responses import StreamingResponse

from crdtsync.access import READ, Scope
from crdtsync.errors import Closed, CrdtsyncError, ServerBusy
from crdtsync.handles.batches import DEFAULT_BUCKET
from crdtsync.listener.asgi import Message, Receive, Send
from crdtsync.node import Change, Watcher
from crdtsync.node.aio import WakeEvent
from crdtsync.web.api.places import BucketName, Prefix, to_json
from crdtsync.web.context import Call
from crdtsync.web.failures import describe
from crdtsync.web.routing import Header, Routes

STREAMS_MAX = 256
CHANGES_MAX, CHUNK_BYTES = 1000, 256 * 1024  # read at a time
RECHECK_SECONDS = 1.0  # between checks that an idle stream's caller may still read
EVENT_STREAM = "text/event-stream"

routes = Routes("data")


class Changed(Struct, omit_defaults=True):
    """The data of a `change` event. `omitted` is set if the value is too large."""

    key: str
    field: tuple[str, ...]
    type: str
    value: Raw
    deleted: bool
    node: str | None
    time_ms: int | None
    omitted: bool = False


@routes.get("/changes", READ, per_key=True, media_type=EVENT_STREAM)
async def watch_changes(
    call: Call,
    bucket: BucketName = DEFAULT_BUCKET,
    prefix: Prefix = "",
    after: Annotated[str, Meta(description="A token: first send the changes since then.")] = "",
    last_event_id: Annotated[str, Header, Meta(description="Replaces `after` when a client reconnects.")] = "",
    values: Annotated[bool, Meta(description="Whether events have values.")] = True,
    records: Annotated[bool, Meta(description="Send a map as one change, instead of one for each field.")] = False,
    follow: Annotated[bool, Meta(description="If false, end once the changes so far have been sent.")] = True,
    heartbeat: Annotated[float, Meta(ge=0.1, le=300, description="Seconds between heartbeats.")] = 15,
) -> StreamingResponse:
    """Stream the changes that the caller may read, as server-sent events.

    The events are `change`, `heartbeat` and, last of all, `failure`. Changes carry the current state and are delivered
    at least once.
    """
    call.readable(bucket, prefix)
    wake, streams = WakeEvent(asyncio.get_running_loop()), call.context.streams
    if len(streams) >= STREAMS_MAX:
        raise ServerBusy(f"{STREAMS_MAX} change feeds are open already.", hint="Close one, or use another node.")
    streams.add(wake.set)
    try:
        start = last_event_id or after or None
        watcher = await call.run(call.node.watch, prefix, after=start, bucket=bucket, values=values, records=records)
    except BaseException:
        streams.discard(wake.set)
        raise
    watcher.wake = wake.set
    return Feed(call, bucket, watcher, wake, follow and call.request.method != "HEAD", heartbeat)


class Feed(StreamingResponse):
    """One open stream. It closes its watcher however it ends."""

    def __init__(
        self, call: Call, bucket: str, watcher: Watcher, wake: WakeEvent, follow: bool, heartbeat: float
    ) -> None:
        self._call, self._bucket, self._watcher, self._wake = call, bucket, watcher, wake
        headers = {"X-Accel-Buffering": "no"}  # or nginx holds events back
        super().__init__(self._events(follow, heartbeat), headers=headers, media_type=EVENT_STREAM)

    async def __call__(self, scope: Message, receive: Receive, send: Send) -> None:
        try:
            await super().__call__(scope, receive, send)
        finally:
            self._call.context.streams.discard(self._wake.set)
            await self._call.run(self._watcher.close)

    async def _events(self, follow: bool, heartbeat: float) -> AsyncIterator[bytes]:
        call, watcher, due = self._call, self._watcher, 0.0
        try:
            while True:
                self._wake.clear()
                scope = self._scope()
                ending = not follow and not watcher.ready
                if ending or time.monotonic() >= due:
                    yield await call.run(lambda: event("heartbeat", {}, watcher.token))
                    due = time.monotonic() + heartbeat
                    if ending:
                        return
                elif not watcher.ready:
                    await self._wake.next(min(RECHECK_SECONDS, due - time.monotonic()))
                elif chunk := await call.run(self._gather, scope):
                    self._scope()  # it may follow a revocation
                    yield chunk
        except CrdtsyncError as error:
            yield event("failure", describe(error)[1])

    def _scope(self) -> Scope:
        self._call.authorize()
        return self._call.readable(self._bucket, self._watcher.prefix)

    def _gather(self, scope: Scope) -> bytes:
        """Return the events of the pending changes. Raises SlowConsumer, TokenTooOld or Closed."""
        chunk = bytearray()
        for _ in range(CHANGES_MAX):
            if len(chunk) > CHUNK_BYTES or (change := self._watcher.next(0)) is None:
                break
            if scope.allows(change.key):
                chunk += event("change", _changed(change), change.token)
        if self._watcher.closed and not chunk:
            raise Closed("The node has been closed.", hint="Resume at another node from the last event's id.")
        return bytes(chunk)


def _changed(change: Change) -> Changed:
    value = to_json(change.value, change.type)
    return Changed(
        change.key, change.path, change.type, value or Raw(b"null"), change.deleted, change.node, change.time_ms,
        value is None,
    )  # fmt: skip


def event(name: str, data: Any, token: str = "") -> bytes:
    """Return one server-sent event."""
    head = f"event: {name}\nid: {token}\n" if token else f"event: {name}\n"
    return b"%sdata: %s\n\n" % (head.encode(), msgspec.json.encode(data))
