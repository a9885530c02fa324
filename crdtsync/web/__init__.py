"""The node's HTTP server. `serve_http(node)` starts it; it needs `pip install '.[server]'`.

server     listens, with `addresses` (which are allowed) and `settings`
app        sends a request to the probes, the webhooks, the API or static `files`; `sites` refuses other sites,
           except those that `cors` admits
routing    declares API routes; `openapi` documents them and `dispatch` runs them, with `arguments` and `failures`
context    the node, hub and guard that handlers use; `logins` identifies the caller, and `limits` counts their requests
api        the routes
console    the web console's files
metrics    Prometheus metrics and health checks
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from crdtsync.web.server import HttpServer, serve_http

__all__ = ["HttpServer", "serve_http"]


def __getattr__(name: str) -> Any:
    """Import on first use, so that settings can be checked without the extra."""
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module("crdtsync.web.server"), name)
