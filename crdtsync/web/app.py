"""The ASGI application of the `http` setting: probes, webhooks, the API and the console's files."""

from __future__ import annotations

from functools import cache, partial
from pathlib import Path

from starlette.datastructures import Headers
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Match
from starlette.routing import Route as Matcher

from crdtsync.asgi import App, Message, Receive, Send
from crdtsync.errors import CrdtsyncError, Denied
from crdtsync.threads import run_in_thread
from crdtsync.web import sites
from crdtsync.web.api import ROUTES
from crdtsync.web.context import Context, no_hub
from crdtsync.web.dispatch import Dispatcher, error_response
from crdtsync.web.failures import HttpError, not_found
from crdtsync.web.metrics import probes

CONSOLE = Path(__file__).parent / "console"
MEDIA_TYPES = {
    ".html": "text/html", ".css": "text/css", ".js": "text/javascript", ".svg": "image/svg+xml", ".png": "image/png",
    ".ico": "image/x-icon", ".woff2": "font/woff2",
}  # fmt: skip


class Application:
    """`loopback`: the server listens on a loopback address. `insecure`: beyond it, no login is needed."""

    def __init__(self, context: Context, loopback: bool, insecure: bool) -> None:
        self._context, self._loopback, self._insecure = context, loopback, insecure
        self._dispatcher = Dispatcher(context)
        self._routes = [(Matcher(route.path, route.handler, methods=[route.method]), route) for route in ROUTES]

    async def __call__(self, scope: Message, receive: Receive, send: Send) -> None:
        path = scope["path"]
        if path in probes.PATHS:
            return await self._context.probes(scope, receive, send)
        try:
            protected = self._context.serving()[1].enabled
            if not (protected or self._loopback or self._insecure):
                raise Denied(
                    "Access control is off, so this address serves only /livez, /readyz and /metrics.",
                    hint="Create a user with `crdtsync access user add`, then run `crdtsync access enable`.",
                )
            if path.startswith("/hooks/") or path == "/dapr/subscribe":
                return await self._webhooks(scope)(scope, receive, send)
            if self._loopback and not protected:  # otherwise a rebound name has no credentials, and proxies work
                sites.check_host(Headers(scope=scope))
            app = await self._api(scope, receive) if path.startswith("/api/") else await _console_file(scope)
        except CrdtsyncError as error:
            app = error_response(error)
        return await app(scope, receive, partial(_send_with_headers, send))

    def _webhooks(self, scope: Message) -> App:
        sites.check_not_browser(Headers(scope=scope))
        if self._context.webhooks is None:
            raise no_hub()
        return self._context.webhooks

    async def _api(self, scope: Message, receive: Receive) -> App:
        sites.check_origin(Headers(scope=scope))
        # Match before percent-decoding, so that an encoded slash or line break stays inside its parameter.
        scope["path"] = scope["raw_path"].decode("ascii")
        allowed = []
        for matcher, route in self._routes:
            match, found = matcher.matches(scope)
            if match is Match.FULL:
                return await self._dispatcher.respond(route, Request({**scope, **found}, receive))
            if match is Match.PARTIAL:
                allowed.append(route.method)
        if not allowed:
            raise not_found("There is no such route.", "/api/v1/openapi.json lists the routes.")
        response = error_response(HttpError(405, "BadRequest", f"This route takes {', '.join(allowed)}."))
        response.headers["Allow"] = ", ".join(allowed)
        return response


async def _console_file(scope: Message) -> App:
    """Return a file of the console. They are the same for everyone, so they need no login."""
    name = "index.html" if scope["path"] == "/" else scope["path"].removeprefix("/console/")
    if scope["method"] not in ("GET", "HEAD") or name not in _console_files():
        raise not_found("There is no such page.", "The console is at /, and the API under /api/v1/.")
    file = CONSOLE / name
    return Response(await run_in_thread(file.read_bytes), media_type=MEDIA_TYPES[file.suffix])


@cache
def _console_files() -> set[str]:
    return {file.relative_to(CONSOLE).as_posix() for file in CONSOLE.rglob("*") if file.suffix in MEDIA_TYPES}


async def _send_with_headers(send: Send, message: Message) -> None:
    if message["type"] == "http.response.start":
        message["headers"] = [*message["headers"], *sites.RESPONSE_HEADERS]
    await send(message)
