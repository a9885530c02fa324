"""The ASGI application of the `http` setting: probes, webhooks, the API, the console and an application's files."""

from __future__ import annotations

from functools import partial

from starlette.datastructures import Headers
from starlette.routing import Match
from starlette.routing import Route as Matcher

from crdtsync.errors import CrdtsyncError, Denied
from crdtsync.listener.asgi import App, Message, Receive, Send
from crdtsync.web import cors, sites
from crdtsync.web.api import ROUTES
from crdtsync.web.context import Context, distrust, no_hub
from crdtsync.web.dispatch import Dispatcher, error_response
from crdtsync.web.failures import HttpError, not_found
from crdtsync.web.files import AppFolder, console_file
from crdtsync.web.metrics import probes


class Application:
    """`insecure`: beyond loopback, no login is needed."""

    def __init__(self, context: Context, insecure: bool) -> None:
        self._context, self._loopback, self._insecure = context, context.is_loopback, insecure
        self._folder = AppFolder(context.settings.http_app) if context.settings.http_app else None
        self._dispatcher = Dispatcher(context)
        self._routes = [(Matcher(route.path, route.handler, methods=[route.method]), route) for route in ROUTES]

    async def __call__(self, scope: Message, receive: Receive, send: Send) -> None:
        path, headers = scope["path"], Headers(scope=scope)
        origin = cors.allowed_origin(headers, self._context.settings.http_origins) if path.startswith("/api/") else ""
        added = sites.RESPONSE_HEADERS + (cors.response_headers(origin) if origin else [])
        app: App
        try:
            self._context.check_certificate(scope)
            if path in probes.PATHS:
                self._check_scraper(scope)
                return await self._context.probes(scope, receive, send)
            if origin and cors.is_preflight(scope, headers):  # first, or the page could not read the errors below
                app = cors.preflight_response(headers)
            elif path.startswith("/hooks/") or path == "/dapr/subscribe":
                return await self._webhooks(headers)(scope, receive, send)
            elif path.startswith("/api/"):
                app = self._api(scope, headers, origin)
            else:
                self._check_served(scope, headers)
                if self._folder is not None and self._folder.covers(path):
                    app, added = await self._folder.file(scope), sites.APP_HEADERS
                else:
                    app = await console_file(scope)
        except CrdtsyncError as error:
            app = error_response(error)
        return await app(scope, receive, partial(_send_with_headers, send, added))

    def _is_protected(self) -> bool:
        """Return whether access control is on. Raises Denied if this address needs it, or Unavailable."""
        protected = self._context.serving()[1].enabled
        if not (protected or self._loopback or self._insecure):
            raise Denied(
                "Access control is off, so this address serves only /livez, /readyz and /metrics.",
                hint="Create a user with `crdtsync access user add`, then run `crdtsync access enable`.",
            )
        return protected

    def _check_scraper(self, scope: Message) -> None:
        """Metrics name buckets and flows. Health checks name nothing, so a supervisor of any user gets them."""
        if self._loopback and scope["path"] == "/metrics" and scope["scheme"] == "http" and (reason := distrust(scope)):
            raise Denied(reason, hint="To publish the metrics alone, start the node with --metrics HOST:PORT.")

    def _check_served(self, scope: Message, headers: Headers) -> None:
        self._context.check_own_user(scope)
        if not self._is_protected() and self._loopback:  # otherwise a rebound name has no credentials, and proxies work
            sites.check_host(headers)

    def _webhooks(self, headers: Headers) -> App:
        self._is_protected()
        sites.check_not_browser(headers)
        if self._context.webhooks is None:
            raise no_hub()
        return self._context.webhooks

    def _api(self, scope: Message, headers: Headers, allowed_origin: str) -> App:
        self._context.check_enforced()
        self._check_served(scope, headers)
        if not allowed_origin:
            sites.check_origin(headers)
        # Match before percent-decoding, so that an encoded slash or line break stays inside its parameter.
        scope["path"] = scope["raw_path"].decode("ascii")
        allowed = []
        for matcher, route in self._routes:
            match, found = matcher.matches(scope)
            if match is Match.FULL:
                return partial(self._dispatcher.serve, route, found)
            if match is Match.PARTIAL:
                allowed.append(route.method)
        if not allowed:
            raise not_found("There is no such route.", "/api/v1/openapi.json lists the routes.")
        response = error_response(HttpError(405, "BadRequest", f"This route takes {', '.join(allowed)}."))
        response.headers["Allow"] = ", ".join(allowed)
        return response


async def _send_with_headers(send: Send, added: list[tuple[bytes, bytes]], message: Message) -> None:
    if message["type"] == "http.response.start":
        message["headers"] = [*message["headers"], *added]
    await send(message)
