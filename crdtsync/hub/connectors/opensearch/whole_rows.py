"""Documents as they are before the hub overwrites or deletes them, and the writes that put them back."""

from __future__ import annotations

from collections.abc import Sequence
from copy import deepcopy
from typing import Any, TypedDict

from opensearchpy import AuthorizationException

from crdtsync.hub.connector import Write
from crdtsync.hub.connectors.documents import stored_event
from crdtsync.hub.connectors.opensearch.server import PAGE, Server
from crdtsync.hub.connectors.opensearch.settings import index_of
from crdtsync.hub.connectors.opensearch.writer import ID_BYTES_MAX
from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.kit.whole_rows import WholeRow
from crdtsync.hub.spec import Flow

FORBIDDEN = "The user may not read the documents of the index."


class Content(TypedDict):
    id: str
    source: dict[str, Any]


def look_up(server: Server, flow: Flow, writes: Sequence[Write]) -> list[WholeRow | None]:
    """It also sees what the index has not refreshed yet."""
    ids, rows = [write.key for write in writes if 0 < len(write.key.encode()) <= ID_BYTES_MAX], {}
    for some in chunks(ids, PAGE):
        for id, source in _sources(server, index_of(flow), some).items():
            rows[id] = WholeRow(stored_event(flow, id, deepcopy(source)).data, Content(id=id, source=source))
    return [rows.get(write.key) for write in writes]


def _sources(server: Server, index: str, ids: list[str]) -> dict[str, dict[str, Any]]:
    try:
        documents = server.client.mget(index=index, body={"ids": ids})["docs"]
    except AuthorizationException:
        raise NotImplementedError(FORBIDDEN) from None
    sources = {}
    for document in documents:
        error = document.get("error")
        if error and error.get("type") == "security_exception":
            raise NotImplementedError(FORBIDDEN)
        if error and error.get("type") != "index_not_found_exception":
            raise server.item_failure(error)
        if document.get("found"):
            if "_source" not in document:
                raise NotImplementedError(f"The index {index} does not keep the `_source` of its documents.")
            sources[document["_id"]] = document["_source"]
    return sources


def restoring(content: Content) -> Write:
    """A forced write takes over the version that the index has, so it holds up no later write of the hub."""
    return Write(content["id"], {}, content["source"], content["source"], version=1, forced=True)
