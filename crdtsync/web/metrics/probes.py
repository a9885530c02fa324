"""/metrics, /livez and /readyz as an ASGI application. They need no login and expose no data."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import TYPE_CHECKING

from crdtsync.errors import ConfigError, CrdtsyncError
from crdtsync.listener.asgi import Message, Receive, Send
from crdtsync.node.health import Health
from crdtsync.node.node import Node
from crdtsync.support.extras import install_advice
from crdtsync.support.threads import run_in_thread

try:
    from prometheus_client import CollectorRegistry, ProcessCollector
    from prometheus_client.exposition import choose_encoder

    from crdtsync.web.metrics.collector import NodeCollector
    from crdtsync.web.metrics.users import UserCollector
except ImportError as missing:
    raise ConfigError("Metrics need the package prometheus-client.", hint=install_advice("server")) from missing

if TYPE_CHECKING:
    from crdtsync.access.provider import Provider
    from crdtsync.hub import Hub
    from crdtsync.web.limits import UserLimits

log = logging.getLogger("crdtsync.metrics")

PATHS = ("/metrics", "/livez", "/readyz")
SCRAPES_MAX = 8  # concurrent; further ones get status 503
PLAIN = "text/plain; charset=utf-8"

Page = tuple[int, str, bytes]  # status, content type, body


class Probes:
    """`health` must not block: it runs on the event loop, so that busy threads cannot delay a health check."""

    def __init__(self, health: Callable[[], Health]) -> None:
        self._health, self._scrapes = health, 0
        self._registry = CollectorRegistry(auto_describe=False)
        ProcessCollector(registry=self._registry)

    def add_node(self, node: Node) -> None:
        self._registry.register(NodeCollector(node))

    def add_users(self, limits: UserLimits, provider: Provider | None) -> None:
        self._registry.register(UserCollector(limits, provider))

    def add_hub(self, hub: Hub) -> None:
        from crdtsync.web.metrics.hub import HubCollector

        self._registry.register(HubCollector(hub))

    async def __call__(self, scope: Message, receive: Receive, send: Send) -> None:
        try:
            status, content_type, body = await self._page(scope)
        except Exception:
            log.exception("a request for %s failed", scope["path"])
            status, content_type, body = _text(500, "Internal error; see the log.")
        headers = [
            (b"content-type", content_type.encode()), (b"content-length", b"%d" % len(body)),
            (b"x-content-type-options", b"nosniff"),
        ]  # fmt: skip
        await send({"type": "http.response.start", "status": status, "headers": headers})
        await send({"type": "http.response.body", "body": body})

    async def _page(self, scope: Message) -> Page:
        if scope["method"] not in ("GET", "HEAD"):
            return _text(501, "Only GET and HEAD are supported.")
        if scope["path"] not in PATHS:
            return _text(404, "Not found. Try /metrics, /livez or /readyz.")
        if scope["path"] == "/metrics":
            return await self._scrape(dict(scope["headers"]).get(b"accept", b"").decode("latin-1"))
        health = self._health()
        good = health.alive if scope["path"] == "/livez" else health.ready
        return _text(200, "ok") if good else _text(503, *health.reasons)

    async def _scrape(self, accept: str) -> Page:
        if self._scrapes >= SCRAPES_MAX:
            return _text(503, f"The node is busy with {SCRAPES_MAX} other scrapes.")
        try:
            encode, content_type = choose_encoder(accept)
        except (ValueError, TypeError):  # malformed version in the Accept header: use the default format
            encode, content_type = choose_encoder("")
        self._scrapes += 1
        try:
            return 200, content_type, await run_in_thread(encode, self._registry)
        except CrdtsyncError as error:  # closed, or too busy
            return _text(503, error.message)
        finally:
            self._scrapes -= 1


def _text(status: int, *lines: str) -> Page:
    return status, PLAIN, "".join(f"{line}\n" for line in lines).encode()
