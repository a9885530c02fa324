"""The node's HTTP server: health checks, metrics, the JSON API, the console and the hub's webhooks."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from crdtsync.config import Config, is_loopback, split_address
from crdtsync.listener.asgi import Listener, missing_package
from crdtsync.listener.tls import RenewingContext
from crdtsync.node.node import Node
from crdtsync.web.addresses import check_http
from crdtsync.web.settings import make_web_settings

try:
    from crdtsync.web.app import Application
    from crdtsync.web.context import Context
except ModuleNotFoundError as missing:
    raise missing_package(missing) from missing

if TYPE_CHECKING:
    from crdtsync.hub import Hub

__all__ = ["Context", "HttpServer", "serve_http"]


def serve_http(
    node: Node, address: str = "127.0.0.1:7420", *, hub: Hub | None = None, cert: str = "", key: str = "",
    insecure: bool = False, **settings: Any,
) -> HttpServer:  # fmt: skip
    """Serve a node, and a hub that runs on it, over HTTP. Close the result before the hub and the node.

    `address` is host:port, where port 0 picks a free port. It serves HTTPS with the PEM files `cert` and `key`, or else
    with the node's certificate if it has one. Beyond loopback it needs TLS and enabled access control, or `insecure`.
    `settings` are those of `WebSettings`, for browsers and end users.

    Raises ConfigError, InsecureAddress, CertificateError or ListenFailed.
    """
    context = Context(make_web_settings(settings))
    context.add_node(node)
    if hub is not None:
        context.add_hub(hub)
    context.serve()
    try:
        return HttpServer(context, address, node.config, cert, key, insecure)
    except BaseException:
        context.close()
        raise


class HttpServer:
    """A running server, and a context manager that closes it. `address` is its host:port and `url` its base URL."""

    def __init__(self, context: Context, address: str, config: Config, cert: str, key: str, insecure: bool) -> None:
        check_http(address, config, cert, key, insecure)
        context.settings.check_node(config)
        cert, key = (cert, key) if cert else (config.tls_cert, config.tls_key)
        tls = RenewingContext(cert, key, config.tls_ca).context if cert else None
        context.is_loopback = is_loopback(split_address("http", address)[0])
        # A node with TLS may have `insecure` just for its metrics, and that must not open its data to the network.
        app = Application(context, insecure and not config.tls_cert)
        self._context, self._listener = context, Listener(app, address, "The HTTP server", tls)
        self.address = self._listener.address
        self.url = f"{'https' if tls else 'http'}://{self.address}"

    def close(self) -> None:
        """End the streams, finish the requests in progress and stop listening. Idempotent."""
        self._context.stop()
        self._listener.close()
        self._context.close()
        self._context.stop()  # for the audit entries of those last requests

    def __enter__(self) -> HttpServer:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
