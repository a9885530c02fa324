"""Receives webhooks at /hooks/<system>.  A request is answered once its events are on disk, here and at a standby."""

from __future__ import annotations

import asyncio
import logging
import time
from dataclasses import replace
from typing import TYPE_CHECKING, Any
from urllib.parse import parse_qsl

from crdtsync import errors
from crdtsync.hub.config.checks import new_connector
from crdtsync.hub.connector import Connector, Receipt, Request, Unavailable
from crdtsync.hub.kit import jsontext
from crdtsync.hub.kit.connector_faults import ConnectorBug, check_receipt, describe
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.core.signals import Backpressure
from crdtsync.hub.store.inventory import retirement
from crdtsync.hub.store.logs import queues
from crdtsync.hub.store.logs.standbys import await_standby
from crdtsync.listener import content_coding
from crdtsync.support import threads

if TYPE_CHECKING:
    from crdtsync.listener.asgi import Message, Receive, Send

log = logging.getLogger("crdtsync.hub")

BODY_SECONDS = 30
GATHER_SECONDS = 0.002
RETRY_AFTER = b"5"
STANDBY_SECONDS = 2.5  # for which an answer waits for a standby.  Senders give up after a few


def _refusal(status: int, text: str) -> Receipt:
    return Receipt(status=status, body=text.encode() + b"\n")


class Inbox:
    """Group commit: while one group of requests is being synced, the next one gathers."""

    def __init__(self, pipeline: Pipeline, backpressure: Backpressure) -> None:
        self._pipeline, self._backpressure, self._pool = pipeline, backpressure, threads.ThreadPool(1, "hub inbox")
        self._waiting: list[tuple[str, list[bytes], bool, asyncio.Future[None]]] = []
        self._writer: asyncio.Task[None] | None = None
        self._cpu = 0.0  # of the event loop's thread, after the last group
        self.depths: dict[str, int] = {}  # refreshed by `recount`, and raised in between

    def recount(self) -> None:
        for system in self._pipeline.config.systems:
            self.depths[system] = queues.depth(self._pipeline.state, queues.inbox(system))

    def add(self, system: str, packed: list[bytes], poll: bool) -> asyncio.Future[None]:
        loop = asyncio.get_running_loop()
        done: asyncio.Future[None] = loop.create_future()
        self._waiting.append((system, packed, poll, done))
        self.depths[system] = self.depths.get(system, 0) + len(packed)
        if self._writer is None:
            self._writer = loop.create_task(self._write_groups())
        return done

    async def _write_groups(self) -> None:
        while self._waiting:
            await self._gather()
            group, self._waiting, failure = self._waiting, [], None
            try:
                self._store(group)
                systems = {system for system, *_ in group}
                await asyncio.get_running_loop().run_in_executor(self._pool, self._sync, systems)
            except Exception as error:
                failure = error
            before, self._cpu = self._cpu, self._pipeline.clock.processor_time()
            self._backpressure.receiving_cpu += self._cpu - before
            for *_, done in group:
                if not done.done():
                    done.set_exception(failure) if failure else done.set_result(None)
        self._writer = None

    async def _gather(self) -> None:
        """Let the requests that have already arrived join the group.  A sync costs as much as ten of them."""
        size, deadline = 0, self._pipeline.clock.monotonic() + GATHER_SECONDS
        while size < len(self._waiting) and self._pipeline.clock.monotonic() < deadline:
            size = len(self._waiting)
            for _ in range(2):  # one turn of the loop reads a request, and the next one starts its task
                await asyncio.sleep(0)

    def _store(self, group: list[tuple[str, list[bytes], bool, asyncio.Future[None]]]) -> None:
        """Raises Unavailable if nothing would read the events, since the hub or their system has been removed."""
        store, config, events = self._pipeline.state, self._pipeline.config, dict[str, list[bytes]]()
        if retirement.is_retired(store):
            raise Unavailable("The hub was removed.")
        for system, packed, _, _ in group:
            if system not in config.systems:
                raise Unavailable(f"The hub file no longer has the system {system}.")
            events.setdefault(system, []).extend(packed)
        for system, packed in events.items():
            cipher = self._pipeline.cipher if config.has_personal_data(system) else None
            queues.put_events(store, system, packed, cipher, received=store.clock.time())
        for system in {system for system, _, poll, _ in group if poll}:
            queues.put(store, queues.inbox(system), {"poll": True})

    def _sync(self, systems: set[str]) -> None:
        """Raises Unavailable if no standby has the events.  They stay here, and their repeat does no harm."""
        store, config, clock = self._pipeline.state, self._pipeline.config, self._pipeline.clock
        store.node.sync()
        end = clock.monotonic() + STANDBY_SECONDS
        for system in () if self._pipeline.layouts.standing.alone else filter(None, map(config.systems.get, systems)):
            for rest in await_standby(store, system, store.logs.bucket.token(), lambda: clock.monotonic() > end):
                clock.sleep(rest)

    def close(self) -> None:
        self._pool.shutdown(wait=False)


class BodyTimeout:
    """Like `asyncio.timeout(BODY_SECONDS)`, but all requests share one timer: one each costs a tenth of a request."""

    def __init__(self) -> None:
        self._deadlines: dict[asyncio.Task[Any], float] = {}  # oldest first
        self._timer: asyncio.TimerHandle | None = None

    def start(self) -> asyncio.Task[Any]:
        """Return the current task, which is cancelled unless `stop` is called in time."""
        task = asyncio.current_task()
        assert task is not None
        self._deadlines[task] = time.monotonic() + BODY_SECONDS
        if self._timer is None:
            self._timer = task.get_loop().call_later(BODY_SECONDS, self._expire)
        return task

    def stop(self, task: asyncio.Task[Any]) -> None:
        self._deadlines.pop(task, None)

    def expired(self, task: asyncio.Task[Any]) -> bool:
        """Whether a cancelled task's time was up, and nothing else has cancelled it.  Call it once, before `stop`."""
        return task not in self._deadlines and not task.uncancel()

    def _expire(self) -> None:
        self._timer, now = None, time.monotonic()
        for task, deadline in list(self._deadlines.items()):
            if deadline > now:
                self._timer = task.get_loop().call_later(deadline - now, self._expire)
                return
            del self._deadlines[task]
            task.cancel()


class WebhookApp:
    """An ASGI application."""

    def __init__(self, pipeline: Pipeline, backpressure: Backpressure) -> None:
        self._pipeline, self.inbox = pipeline, Inbox(pipeline, backpressure)
        self._last_time, self._timeout = 0.0, BodyTimeout()
        self.configure()

    def configure(self) -> None:
        """Take the pipeline's present file.  Requests that are under way end with the connector that they have."""
        config = self._pipeline.config
        reading = {flow.system for flow in config.flows if flow.inbound}
        connectors = {name: new_connector(config, name) for name in config.systems if name in reading}
        for connector in connectors.values():
            connector.clock = self._pipeline.clock
        self._settings = config.hub
        self._connectors = {name: connector for name, connector in connectors.items() if connector.can("receive")}

    async def __call__(self, scope: Message, receive: Receive, send: Send) -> None:
        receipt = await self._answer(scope, receive)
        headers = [(b"content-type", receipt.content_type.encode()), (b"content-length", b"%d" % len(receipt.body))]
        if receipt.body:
            headers.append((b"x-content-type-options", b"nosniff"))
        if receipt.status == 503:
            headers.append((b"retry-after", RETRY_AFTER))
        await send({"type": "http.response.start", "status": receipt.status, "headers": headers})
        await send({"type": "http.response.body", "body": receipt.body})

    async def _answer(self, scope: Message, receive: Receive) -> Receipt:
        if scope["path"] == "/dapr/subscribe":
            return self._dapr_subscriptions(scope)
        _, root, system, rest = (*scope["path"].split("/", 3), "", "", "")[:4]
        if root != "hooks" or (connector := self._connectors.get(system)) is None:
            return _refusal(404, "Webhooks go to /hooks/<system>, for a system of the hub file that receives them.")
        body = await self._body(receive)
        receipt = body if isinstance(body, Receipt) else await self._receive(connector, _request(scope, rest, body))
        self._pipeline.stats.webhook(system, receipt.status)
        if scope["method"] == "POST":
            self._pipeline.stats.note_receipt(system, receipt.status, self._pipeline.clock.time())
        return receipt

    async def _body(self, receive: Receive) -> bytes | Receipt:
        parts, size, task = [], 0, self._timeout.start()
        try:
            while True:
                message = await receive()
                if message["type"] != "http.request":
                    return _refusal(400, "The connection ended before the body.")
                parts.append(message["body"])
                if (size := size + len(parts[-1])) > self._settings.body_bytes_max:
                    return _refusal(413, f"The body exceeds body_bytes_max, {self._settings.body_bytes_max:,}.")
                if not message.get("more_body"):
                    return b"".join(parts)
        except asyncio.CancelledError:
            if not self._timeout.expired(task):
                raise
            return _refusal(408, f"The body did not arrive within {BODY_SECONDS} seconds.")
        finally:
            self._timeout.stop(task)

    async def _receive(self, connector: Connector, request: Request) -> Receipt:
        system = connector.system.name
        try:
            receipt = self._translate(connector, request)
            check_receipt(receipt)
            if (count := len(receipt.events)) > (most := self._settings.inbox_max):
                return _refusal(413, f"The request has {count:,} events; inbox_max is {most:,}. Send fewer at a time.")
            for event in receipt.events:
                if event.time is None:  # its only order is that of arrival
                    event.time = self._last_time = max(self._pipeline.clock.time(), self._last_time + 1e-6)
            tracing = self._pipeline.spans
            spans = tracing.request(system, request.headers, receipt.events) if tracing else None
            packed = spans.packed() if spans else [queues.pack_event(event) for event in receipt.events]
        except content_coding.BadBody as error:
            return _refusal(error.status, str(error))
        except queues.TooLarge as error:
            return _refusal(413, str(error))
        except ConnectorBug as error:
            log.error("%s: the connector has a bug: %s", system, error)
            return _refusal(500, "The connector has a bug. The hub's log has the details.")
        except Exception as error:
            place = describe(error).partition(": ")[0]  # the message may quote personal data
            log.warning("%s: cannot read a webhook: %s", system, place)
            return _refusal(400, "The body does not have the form that this system sends.")
        receipt = await self._keep(system, packed, receipt)
        if spans:
            spans.end(receipt.status)
        return receipt

    def _translate(self, connector: Connector, request: Request) -> Receipt:
        """Give a request to its connector, with the body unpacked.  Raises BadBody."""
        if "content-encoding" not in request.headers:
            return connector.receive(request)
        # A connector may unpack the sent bytes itself, so they are tried too before the request is refused.
        try:
            receipt = self._translate_unpacked(connector, request)
        except Exception as error:
            is_too_large = isinstance(error, content_coding.BadBody) and error.status == 413
            if is_too_large or (as_sent := _accepted(connector, request)) is None:
                raise
            return as_sent
        return receipt if receipt.status < 400 else _accepted(connector, request) or receipt

    def _translate_unpacked(self, connector: Connector, request: Request) -> Receipt:
        headers = dict(request.headers)
        body = content_coding.unpack(request.body, headers.pop("content-encoding"), self._settings.body_bytes_max)
        if body is request.body:
            return connector.receive(request)
        headers["content-length"] = str(len(body))
        return connector.receive(replace(request, headers=headers, body=body, compressed=request.body))

    async def _keep(self, system: str, packed: list[bytes], receipt: Receipt) -> Receipt:
        """Return the receipt once its events are on disk, or else a refusal."""
        if packed or receipt.poll:
            if self.inbox.depths.get(system, 0) + max(len(packed), 1) > self._settings.inbox_max:
                return _refusal(503, "The inbox is full. Send it again later.")
            try:
                await self.inbox.add(system, packed, receipt.poll)
            except (errors.CrdtsyncError, Unavailable, OSError, RuntimeError) as error:  # the last after a stop
                log.warning("%s: cannot store a webhook: %s", system, error)
                return _refusal(503, "The event cannot be stored now. Send it again later.")
        return receipt

    def _dapr_subscriptions(self, scope: Message) -> Receipt:
        request = _request(scope, "dapr/subscribe", b"")
        receipts = [connector.receive(request) for connector in self._connectors.values() if scope["method"] == "GET"]
        lists = [jsontext.loads(r.body) for r in receipts if r.status == 200 and r.body.startswith(b"[")]
        return Receipt(body=jsontext.dumps([one for found in lists for one in found]), content_type="application/json")


def _accepted(connector: Connector, request: Request) -> Receipt | None:
    """The connector's receipt, unless it refuses the request or cannot read its events."""
    try:
        receipt = connector.receive(request)
    except Exception:
        return None
    return receipt if receipt.status < 400 and not any(event.error for event in receipt.events) else None


def _request(scope: Message, path: str, body: bytes) -> Request:
    headers = {name.decode("latin-1"): value.decode("latin-1") for name, value in scope["headers"]}
    query = dict(parse_qsl(scope["query_string"].decode("latin-1"))) if scope["query_string"] else {}
    return Request(scope["method"], path, headers, body, query)
