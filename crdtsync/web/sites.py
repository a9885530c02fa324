"""Refuses requests that another web site makes through a user's browser."""

from __future__ import annotations

from starlette.datastructures import Headers

from crdtsync.config import is_loopback
from crdtsync.web.failures import HttpError

CSP = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; "
    "base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'"
)
RESPONSE_HEADERS = [
    (b"content-security-policy", CSP.encode()),
    (b"x-content-type-options", b"nosniff"),
    (b"referrer-policy", b"same-origin"),
    (b"cross-origin-resource-policy", b"same-origin"),
    (b"cross-origin-opener-policy", b"same-origin"),
    (b"cache-control", b"no-store"),
]


def check_origin(headers: Headers) -> None:
    """Refuse a request from a page of another origin. Programs send neither header. Raises HttpError."""
    site, origin = headers.get("sec-fetch-site"), headers.get("origin")
    if site is not None:
        foreign = site not in ("same-origin", "none")
    else:
        foreign = origin is not None and origin.partition("://")[2] != headers.get("host")
    if foreign:
        raise HttpError(403, "Denied", "Requests from other sites are refused.", "Call the API from a server instead.")


def check_not_browser(headers: Headers) -> None:
    """Refuse a webhook that a page sent. Some senders set Origin too, but to a bare host name. Raises HttpError."""
    origin = headers.get("origin", "")
    if "sec-fetch-site" in headers or "://" in origin or origin == "null":
        raise HttpError(403, "Denied", "Webhooks from a browser are refused.", "Send them from a server.")


def check_host(headers: Headers) -> None:
    """Refuse a name other than a loopback one, which another site can point here (DNS rebinding). Raises HttpError."""
    host = headers.get("host", "localhost").lower()
    name = host[1:].partition("]")[0] if host.startswith("[") else host.partition(":")[0]
    if not is_loopback(name):
        raise HttpError(
            403, "Denied", f"This server is on loopback and does not answer to the name {name[:100]!r}.",
            "Use 127.0.0.1 or localhost. To serve it through a proxy, run `crdtsync access enable` first.",
        )  # fmt: skip
