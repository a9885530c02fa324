"""Runs one API request: the access check, the arguments, the handler, the audit record and the JSON response."""

from __future__ import annotations

import inspect
import logging
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any

import msgspec
from starlette.requests import Request
from starlette.responses import Response

from crdtsync.access import WRITE
from crdtsync.errors import CrdtsyncError, JournalFailed, NotDurable, ServerBusy, TooManyRequests
from crdtsync.listener.asgi import Message, Receive, Send
from crdtsync.web.arguments import arguments, read_body
from crdtsync.web.context import Call, Context
from crdtsync.web.failures import describe
from crdtsync.web.routing import PUBLIC, Route

log = logging.getLogger("crdtsync.http")

CALLS_MAX = 128  # concurrent; further ones get status 503
INLINE_BYTES = 4096  # a larger body is parsed off the event loop
ERROR_HEADERS = {401: {"WWW-Authenticate": "Bearer"}, 503: {"Retry-After": "1"}}


class Dispatcher:
    """The API calls of one server."""

    def __init__(self, context: Context) -> None:
        self._context, self._running = context, 0

    async def serve(self, route: Route, matched: Message, scope: Message, receive: Receive, send: Send) -> None:
        """Answer a request. `matched` has the parameters in its path."""
        with ExitStack() as until_sent:
            response = await self._respond(route, Request({**scope, **matched}, receive), until_sent)
            await response(scope, receive, send)

    async def _respond(self, route: Route, request: Request, until_sent: ExitStack) -> Response:
        try:
            call = await Call.begin(self._context, route, request)
            until_sent.enter_context(self._context.limits.admit(call.principal, route.is_stream))
            if route.rule == PUBLIC:  # a slow body from a stranger must not occupy a slot
                body = await read_body(route, request)
            with self._slot():
                return await self._run(call, body if route.rule == PUBLIC else await read_body(route, request))
        except CrdtsyncError as error:
            return error_response(error)
        except Exception as error:
            log.exception("%s %s failed", route.method, route.template)
            return error_response(error)

    @contextmanager
    def _slot(self) -> Iterator[None]:
        if self._running >= CALLS_MAX:
            raise ServerBusy(f"The node is busy with {CALLS_MAX} HTTP requests.", hint="Try again in a moment.")
        self._running += 1
        try:
            yield
        finally:
            self._running -= 1

    async def _run(self, call: Call, body: bytes) -> Response:
        route, request = call.route, call.request
        read = partial(arguments, route, request, body)
        given = await call.run(read) if len(body) > INLINE_BYTES else read()
        path = "/".join(str(given[each.name]) for each in route.parameters if each.source == "path")
        begun = await call.run(call.guard.begin, call.principal, route.audit, path) if route.audit else ""
        with _audited(call, path, begun):
            if inspect.iscoroutinefunction(route.handler):
                response = response_of(await route.handler(call, **given))
            else:
                response = await call.run(lambda: response_of(route.handler(call, **given)))
        if route.audit or route.rule == WRITE:
            await call.run(_make_durable, call)
        elif route.method != "GET" and call.guard.audit.is_behind:  # a login or logout
            await call.run(call.guard.audit.flush)
        return response


def _make_durable(call: Call) -> None:
    """Wait until what the request has written is on disk, with its audit entry."""
    if call.guard.audit.is_behind:
        call.guard.audit.flush()
    if call.node.config.durability != "os":
        wait_durable(call)


def wait_durable(call: Call) -> None:
    """Wait until all writes so far are on disk. Raises NotDurable."""
    try:
        call.node.local.wait_durable()
    except JournalFailed as error:  # which would imply that the write was rejected
        raise NotDurable(error.message) from error


@contextmanager
def _audited(call: Call, path: str, begun: str) -> Iterator[None]:
    """Record the outcome of the block. Of an error only the class is kept, because its message may hold a value."""
    outcome, failure = "requested", []  # if the server stops first, the handler may still finish on its thread
    try:
        yield
        outcome = "ok"
    except Exception as error:
        outcome, failure = "failed", [describe(error)[1].error.name]
        raise
    finally:
        if call.route.audit:
            notes = dict(call.details)
            target = str(notes.pop("target", path)) or ",".join(notes.pop("ids", ()))
            detail = " ".join([*(f"{name}={value}" for name, value in notes.items()), *failure])
            call.guard.record(call.principal, call.route.audit, target, outcome, detail, begun)


def response_of(result: Any, status: int = 200, headers: dict[str, str] | None = None) -> Response:
    """Return the response for a handler's result."""
    if isinstance(result, Response):
        return result
    if result is None:
        return Response(status_code=204)
    return Response(msgspec.json.encode(result) + b"\n", status, headers, "application/json")


def error_response(error: BaseException) -> Response:
    status, failure = describe(error)
    if isinstance(error, TooManyRequests):
        return response_of(failure, status, {"Retry-After": str(error.retry_after)})
    return response_of(failure, status, ERROR_HEADERS.get(status))
