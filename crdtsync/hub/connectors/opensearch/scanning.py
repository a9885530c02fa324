"""Reads an index back: the ids by a scroll, and their documents in pages that are bounded in bytes."""

from __future__ import annotations

import re
import time
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from typing import Any

import opensearchpy

from crdtsync.hub.connector import Page, Unavailable
from crdtsync.hub.connectors.documents import PageSize, stored_event
from crdtsync.hub.connectors.opensearch.indexes import Definitions, Index
from crdtsync.hub.connectors.opensearch.server import PAGE, Server
from crdtsync.hub.kit import jsontext
from crdtsync.hub.spec import Flow

REFRESH_WAIT_MAX = 10.0  # s
SECONDS_IN = {"ms": 0.001, "s": 1}


def scan(server: Server, index: Index, flow: Flow) -> Iterator[Page]:
    found = index.definitions()
    if not found and not server.client.indices.exists(index=index.name):
        return
    if any(map(_omits_fields, (found or {}).values())):
        raise NotImplementedError(f"The index {index.name} does not keep the whole `_source` of its documents.")
    _refresh(server, index.name, found or {})
    total, size = server.client.count(index=index.name).get("count"), PageSize()
    if total is None:
        raise NotImplementedError(f"The server does not answer searches of the index {index.name}.")
    hits = opensearchpy.helpers.scan(server.client, {"_source": False}, index=index.name, size=PAGE)
    try:
        while some := list(islice(hits, min(size.count, PAGE))):
            documents = _documents(server, some)
            size.adapt(len(jsontext.dumps(source)) for _, source in documents)
            yield Page([stored_event(flow, id, source) for id, source in documents], total=total)
    finally:
        with suppress(opensearchpy.TransportError):  # a scroll that cannot be cleared expires by itself
            hits.close()


def _omits_fields(definition: dict[str, Any]) -> bool:
    source = definition.get("mappings", {}).get("_source", {})
    return source.get("enabled") is False or bool(source.get("includes") or source.get("excludes"))


def _refresh(server: Server, name: str, found: Definitions) -> None:
    """A search does not see the writes since the last refresh, which would then count as missing."""
    try:
        server.client.indices.refresh(index=name)
    except opensearchpy.AuthorizationException:
        intervals = [each.get("settings", {}).get("index.refresh_interval", "1s") for each in found.values()]
        matches = [re.fullmatch(r"(\d+)(ms|s)", interval) for interval in intervals or ["1s"]]
        wait = max(int(match[1]) * SECONDS_IN[match[2]] if match else float("inf") for match in matches)
        if wait > REFRESH_WAIT_MAX:
            raise Unavailable(
                f"The index {name} is rarely refreshed, so a search may miss recent writes. Allow the user to refresh "
                f"it, or lower its `refresh_interval` to {REFRESH_WAIT_MAX:.0f}s."
            ) from None
        time.sleep(wait)


def _documents(server: Server, hits: list[dict[str, Any]]) -> list[tuple[str, Any]]:
    """The id and the source of each one that still exists."""
    documents = []
    addresses = [{"_index": hit["_index"], "_id": hit["_id"]} for hit in hits]
    for each in server.client.mget(body={"docs": addresses})["docs"]:
        if "error" in each:
            raise server.item_failure(each["error"])
        if each["found"]:
            documents.append((each["_id"], each.get("_source")))
    return documents
