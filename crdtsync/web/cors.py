"""Cross-origin resource sharing (CORS): lets pages of the listed origins call the API.

Such a page must send a bearer token. Its cookies and its client certificate are ignored, because a browser adds those
by itself, on behalf of whoever is logged in to the console.
"""

from __future__ import annotations

from collections.abc import Collection

from starlette.datastructures import Headers
from starlette.responses import Response

from crdtsync.listener.asgi import Message
from crdtsync.web.sites import is_cross_origin

METHODS = "GET, HEAD, POST, PUT, PATCH, DELETE"
PREFLIGHT_SECONDS = 7200  # for which a browser may remember the answer; Chromium's limit


def allowed_origin(headers: Headers, origins: Collection[str]) -> str:
    """Return the origin of a request from a page of another origin that is listed, or ""."""
    origin = headers.get("origin", "")
    return origin if origin in origins and is_cross_origin(headers) else ""


def response_headers(origin: str) -> list[tuple[bytes, bytes]]:
    """Return the headers that let a page of an allowed origin read a response."""
    return [
        (b"access-control-allow-origin", origin.encode()),
        (b"access-control-expose-headers", b"Retry-After, WWW-Authenticate, Date"),
        (b"vary", b"Origin"),
    ]


def is_preflight(scope: Message, headers: Headers) -> bool:
    """Return whether a browser asks for permission to send a request."""
    return scope["method"] == "OPTIONS" and "access-control-request-method" in headers


def preflight_response(headers: Headers) -> Response:
    """Permit any method and header. The request itself is checked when it comes."""
    permitted = {
        "Access-Control-Allow-Methods": METHODS,
        "Access-Control-Allow-Headers": headers.get("access-control-request-headers", "authorization"),
        "Access-Control-Max-Age": str(PREFLIGHT_SECONDS),
    }
    if "access-control-request-private-network" in headers:  # a public page, and a node in the shop's own network
        permitted["Access-Control-Allow-Private-Network"] = "true"
    return Response(status_code=204, headers=permitted)
