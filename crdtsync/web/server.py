"""The node's HTTP server: health checks, metrics, the JSON API, the console and the hub's webhooks."""

from __future__ import annotations

from typing import TYPE_CHECKING

from crdtsync.asgi import Listener
from crdtsync.config import is_loopback, split_address
from crdtsync.node.node import Node
from crdtsync.web.app import Application
from crdtsync.web.context import Context

if TYPE_CHECKING:
    from crdtsync.hub import Hub


def serve_http(node: Node, address: str = "127.0.0.1:7420", *, hub: Hub | None = None) -> HttpServer:
    """Serve a node over HTTP until the result is closed."""
    context = Context()
    context.add_node(node)
    if hub is not None:
        context.add_hub(hub)
    return HttpServer(context, address)


class HttpServer:
    """A running server, and a context manager that closes it. `address` is its host:port and `url` its base URL."""

    def __init__(self, context: Context, address: str) -> None:
        self.context = context
        app = Application(context, is_loopback(split_address("http", address)[0]), False)
        self._listener = Listener(app, address, "The HTTP server")
        self.address = self._listener.address
        self.url = f"http://{self.address}"

    def close(self) -> None:
        """Stop listening and end the streams. Idempotent."""
        self._listener.close()

    def __enter__(self) -> HttpServer:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
