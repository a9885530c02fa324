"""Serves a node over HTTP for a test."""

from __future__ import annotations

import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from typing import Any

import httpx

from crdtsync import Node
from crdtsync.web.server import serve_http


@cache
def _no_authorities() -> ssl.SSLContext:
    return ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)  # loading the system's takes longer than most tests


def client_of(url: str, **options: Any) -> httpx.Client:
    """Return a client whose relative URLs start at /api/v1/."""
    return httpx.Client(
        base_url=f"{url}/api/v1/", timeout=60, trust_env=False, **{"verify": _no_authorities(), **options}
    )


@contextmanager
def served(node: Node, **options: Any) -> Iterator[httpx.Client]:
    """Serve `node` on a free loopback port, with the options of `serve_http`, and yield a client."""
    with serve_http(node, "127.0.0.1:0", **options) as server, client_of(server.url) as client:
        yield client
