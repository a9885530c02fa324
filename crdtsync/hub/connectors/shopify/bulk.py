"""Scans all variants with a bulk operation, which costs no query points.  A position is [operation, byte offset]."""

from __future__ import annotations

import logging
import time
from collections.abc import Iterator
from typing import Any

from crdtsync.hub.connector import Page, Unavailable
from crdtsync.hub.connectors.httpclient import check_url
from crdtsync.hub.connectors.shopify import queries
from crdtsync.hub.connectors.shopify.api import Api
from crdtsync.hub.connectors.shopify.reader import Reader
from crdtsync.hub.connectors.shopify.records import variant_from_node
from crdtsync.hub.kit import jsontext
from crdtsync.hub.kit.batching import chunks

log = logging.getLogger(__name__)

RANGE_BYTES = 4 << 20  # more than any line: a description has at most 512 KiB
LINES_PER_PAGE = 500
WAIT_SECONDS = 2


def scan(reader: Reader, position: Any, total: int | None) -> Iterator[Page]:
    """If the operation fails, the variants are read by paging: a partial result would look like deletions."""
    api, asked = reader.api, reader.variant_queries
    if position is None:
        started = api.query(queries.START_BULK, query=asked.bulk)["bulkOperationRunQuery"]
        if started["userErrors"]:
            yield from _page_instead(reader, started["userErrors"][0]["message"], total)
            return
        position = [started["bulkOperation"]["id"], 0]
    id, offset = position
    while (state := api.query(queries.BULK, id=id)["bulkOperation"]) and state["status"] in ("CREATED", "RUNNING"):
        yield Page([], position, total)
        time.sleep(WAIT_SECONDS)
    if not state or state["status"] != "COMPLETED":
        yield from _page_instead(reader, (state["errorCode"] or state["status"]) if state else "EXPIRED", total)
        return
    while state["url"] and (lines := _download(api, state["url"], offset)):  # an empty result has no URL
        for part in chunks(lines, LINES_PER_PAGE):
            events = [variant_from_node(jsontext.loads(line), asked.shape) for line in part if line.strip()]
            for event in events:
                event.current = False  # the export may be hours old
            offset += sum(map(len, part))
            yield Page(events, [id, offset], total)


def _page_instead(reader: Reader, reason: str, total: int | None) -> Iterator[Page]:
    log.warning("Shopify's bulk operation failed (%s). Reading the products page by page instead.", reason)
    return reader.scan("products", "0", total)


def _download(api: Api, url: str, offset: int) -> list[bytes]:
    """Some complete lines from an offset on; none at the end.  The URL is signed, so it gets no access token."""
    try:
        check_url("url", url, insecure=api.settings.insecure)
    except ValueError:
        raise Unavailable("The result of the bulk operation is not served over HTTPS. Set bulk = false.") from None
    response = api.http.request("GET", url, headers={"Range": f"bytes={offset}-{offset + RANGE_BYTES - 1}"})
    if response.status == 416:
        return []
    if response.status not in (200, 206):
        raise Unavailable(f"Downloading the result of the bulk operation failed with HTTP {response.status}.")
    if response.status == 200:  # the server ignored the range
        return response.body[offset:].splitlines(keepends=True)
    lines = response.body.splitlines(keepends=True)
    if len(response.body) == RANGE_BYTES and not lines[-1].endswith(b"\n"):
        if len(lines) == 1:
            raise Unavailable("A line in the result of the bulk operation is too long. Set bulk = false.")
        lines.pop()
    return lines
