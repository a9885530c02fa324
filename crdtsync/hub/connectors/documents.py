"""Documents that are read back from a cache or a search index."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any
from urllib.parse import unquote

from crdtsync.hub.connector import Event
from crdtsync.hub.kit import expressions
from crdtsync.hub.spec import Flow

PAGE_BYTES = 8 << 20
FIRST_PAGE = 8  # documents


def stored_event(flow: Flow, key: str, document: Any) -> Event:
    """The record that is stored under a key.  What is not an object counts as a record without fields.

    The key replaces the one in the document, so that a damaged document is still known as that record's.
    """
    data = document if isinstance(document, dict) else {}
    parts = [key] if len(flow.key_paths) == 1 else [unquote(part) for part in key.split("/")]
    if len(parts) != len(flow.key_paths):
        return Event(flow.resource, {}, current=True, ref=key)
    for expression, part in zip(flow.key_paths, parts, strict=True):
        if path := expressions.plain_path(expression):
            inner = data
            for name in path[:-1]:
                if not isinstance(inner.get(name), dict):
                    inner[name] = {}
                inner = inner[name]
            inner[path[-1]] = part
    return Event(flow.resource, data, current=True, ref=key)


class PageSize:
    """How many documents to ask for next, from a system that does not tell their sizes beforehand."""

    def __init__(self) -> None:
        self.count = FIRST_PAGE

    def adapt(self, sizes: Iterable[int]) -> None:
        """Take the bytes of each document of the last page."""
        self.count = max(min(4 * self.count, PAGE_BYTES // max(max(sizes, default=1), 1)), 1)
