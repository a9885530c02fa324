"""Serves a node over HTTP for a test."""

from __future__ import annotations

import json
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


def ok(response: httpx.Response) -> Any:
    """Return the JSON of a response that must have succeeded."""
    assert response.status_code == 200, response.text
    return response.json()


def error_of(response: httpx.Response) -> tuple[int, str, str]:
    """Return the status, name and message of a response that must be an error."""
    assert response.is_error, response.text
    error = response.json()["error"]
    return response.status_code, error["name"], error["message"]


def pages(client: httpx.Client, url: str, **query: Any) -> list[list[Any]]:
    """Return the entries of each page of a listing."""
    found = [ok(client.get(url, params=query))]
    while found[-1]["cursor"] is not None:
        found.append(ok(client.get(url, params={**query, "cursor": found[-1]["cursor"]})))
    return [page[url.partition("/")[0]] for page in found]


def events(response: httpx.Response) -> Iterator[tuple[str, str, Any]]:
    """Yield the name, id and data of each server-sent event."""
    assert response.status_code == 200, response.read()
    fields: dict[str, str] = {}
    for line in response.iter_lines():
        if line:
            name, _, fields[name] = line.partition(": ")
        else:
            yield fields["event"], fields.get("id", ""), json.loads(fields["data"])
            fields = {}
