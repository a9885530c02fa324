"""The stream by which light clients follow their subscriptions. docs/design/light-clients.md explains the protocol."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Annotated, Any

from msgspec import Meta, Raw, Struct
from starlette.responses import StreamingResponse

from crdtsync.access import READ, Scope
from crdtsync.errors import Closed, CrdtsyncError, ServerBusy, TokenLost, Unauthenticated, WaitTimeout
from crdtsync.handles.batches import DEFAULT_BUCKET
from crdtsync.listener.asgi import Message, Receive, Send
from crdtsync.node.aio import WakeEvent
from crdtsync.node.light import Object, Page, Subscription
from crdtsync.web.api.changes import EVENT_STREAM, RECHECK_SECONDS, STREAMS_MAX, event
from crdtsync.web.api.places import to_json
from crdtsync.web.api.uploads import now_ms, sender_for
from crdtsync.web.context import Call
from crdtsync.web.failures import bad_request, describe
from crdtsync.web.routing import Routes

SUBSCRIPTIONS_MAX = 64
POLLS_MAX = 64  # beyond STREAMS_MAX, so that devices for which no stream is left can poll
CATCH_UP_SECONDS = 1.0  # that a node waits for what the client has seen elsewhere, before it starts a new copy
RETRY_SECONDS = 0.005  # between rounds while there is work, but nothing to send

routes = Routes("data")


class Subscribed(Struct, forbid_unknown_fields=True):
    """`id` names it in the events. `position` is that of the last page that the client stored."""

    id: Annotated[str, Meta(max_length=1024)]
    bucket: str = DEFAULT_BUCKET
    prefix: str = ""
    position: str | None = None


class Subscriptions(Struct, forbid_unknown_fields=True):
    """`heartbeat` is in seconds. Without `follow`, the stream ends once every subscription has caught up."""

    device: str
    subscriptions: Annotated[list[Subscribed], Meta(min_length=1, max_length=SUBSCRIPTIONS_MAX)]
    heartbeat: Annotated[float, Meta(ge=0.1, le=300)] = 15
    follow: bool = True


@routes.post("/sync/feed", READ, per_key=True, media_type=EVENT_STREAM)
async def follow_subscriptions(call: Call, body: Subscriptions) -> StreamingResponse:
    """Stream a copy of some prefixes to a light client, and then their changes, as server-sent events.

    The events are `heartbeat`, `reset` before each copy, `page`, `ended` for one subscription and, last of all,
    `failure`. Each object says which of the device's uploads it includes.
    """
    names = [each.id for each in body.subscriptions]
    if len(set(names)) < len(names) or not all(name.isprintable() for name in names):
        raise bad_request("Each subscription needs an `id` of its own, of printable characters.")
    sender = sender_for(call, body.device)
    most = STREAMS_MAX if body.follow else STREAMS_MAX + POLLS_MAX
    if len(call.context.streams) >= most:
        hint = "Use another node, or poll with `follow`: false." if body.follow else "Try again in a moment."
        raise ServerBusy(f"{most} change feeds are open already.", hint=hint)
    return SubscriptionFeed(call, body, sender)


class SubscriptionFeed(StreamingResponse):
    """One open stream. It closes its subscriptions however it ends."""

    def __init__(self, call: Call, body: Subscriptions, sender: bytes) -> None:
        self._call, self._body, self._sender = call, body, sender
        self._wake = WakeEvent(asyncio.get_running_loop())
        self._open: dict[str, Subscription] = {}
        self._reading: asyncio.Future[Any] | None = None
        call.context.streams.add(self._wake.set)
        headers = {"X-Accel-Buffering": "no"}  # or nginx holds events back
        super().__init__(self._events(), headers=headers, media_type=EVENT_STREAM)

    async def __call__(self, scope: Message, receive: Receive, send: Send) -> None:
        try:
            await super().__call__(scope, receive, send)
        finally:
            self._call.context.streams.discard(self._wake.set)
            if self._reading is not None:  # it may yet start a watcher
                await asyncio.wait([self._reading])
            await self._call.run(self._close)

    def _close(self) -> None:
        for subscription in self._open.values():
            subscription.close()

    async def _events(self) -> AsyncIterator[bytes]:
        yield event("heartbeat", {"now_ms": now_ms(self._call)})
        try:
            for wanted in self._body.subscriptions:
                if refusal := self._subscribe(wanted):
                    yield refusal
            await self._catch_up()
            async for chunk in self._rounds():
                yield chunk
        except CrdtsyncError as error:
            yield event("failure", describe(error)[1])

    def _subscribe(self, wanted: Subscribed) -> bytes:
        """Open a subscription, or return the event that ends it."""
        try:
            self._open[wanted.id] = Subscription(
                self._call.node.local, wanted.bucket, wanted.prefix, self._sender, wanted.position, self._wake.set
            )
        except CrdtsyncError as error:
            return _ended(wanted.id, error)
        return b""

    async def _catch_up(self) -> None:
        deadline = time.monotonic() + CATCH_UP_SECONDS
        for subscription in self._open.values():
            wanted = await self._call.run(subscription.wanted)
            with suppress(WaitTimeout, TokenLost):
                await self._call.node.aio.wait_until(wanted, max(deadline - time.monotonic(), 0))

    async def _rounds(self) -> AsyncIterator[bytes]:
        """Send one page of each subscription in turn, so that a large copy does not hold up the others."""
        due = time.monotonic() + self._body.heartbeat
        while self._open and (self._body.follow or not all(each.caught_up for each in self._open.values())):
            self._wake.clear()
            beat, sent = time.monotonic() >= due, False
            for name in list(self._open):
                if chunk := await self._next(name, beat):
                    sent = True
                    yield chunk
            if beat:
                yield event("heartbeat", {"now_ms": now_ms(self._call)})
                due = time.monotonic() + self._body.heartbeat
            if any(each.busy for each in self._open.values()):
                await asyncio.sleep(0 if sent else RETRY_SECONDS)
            elif self._body.follow and self._open:
                await self._wake.next(min(RECHECK_SECONDS, due - time.monotonic()))

    async def _next(self, name: str, refresh: bool) -> bytes:
        """Return the next events of a subscription. Raises the errors that end the whole stream."""
        call, subscription = self._call, self._open[name]
        call.authorize()
        try:
            scope = self._scope(subscription)
            self._reading = call.run(_read, name, subscription, scope, refresh)
            chunk: bytes = await asyncio.shield(self._reading)
            if chunk:
                self._scope(subscription)  # the page may follow a revocation
            return chunk
        except (Unauthenticated, Closed):
            raise
        except CrdtsyncError as error:
            await call.run(subscription.close)
            del self._open[name]
            return _ended(name, error)

    def _scope(self, subscription: Subscription) -> Scope:
        return self._call.readable(subscription.bucket, subscription.prefix)


def _read(name: str, subscription: Subscription, scope: Scope, refresh: bool) -> bytes:
    page = subscription.read(scope.within(subscription.prefix), scope.allows, refresh)
    return b"" if page is None else _page_events(name, page)


def _page_events(name: str, page: Page) -> bytes:
    events = event("reset", {"id": name, "reason": page.reset}) if page.reset else b""
    if page.objects or page.position is not None:
        objects = [_object(each) for each in page.objects]
        events += event("page", {"id": name, "objects": objects, "position": page.position, "applied": page.applied})
    return events


def _object(found: Object) -> dict[str, Any]:
    value = to_json(found.value, found.type)
    optional = {
        "time_ms": found.time_ms,
        "parts": [{name: item for name, item in part._asdict().items() if item is not None} for part in found.parts],
        "deleted": found.deleted,
        "omitted": found.omitted or value is None,
    }
    fields = {"key": found.key, "type": found.type, "value": value or Raw(b"null"), "applied": found.applied}
    return fields | {name: item for name, item in optional.items() if item}


def _ended(name: str, error: CrdtsyncError) -> bytes:
    status, failure = describe(error)
    return event("ended", {"id": name, "status": status, "error": failure.error})
